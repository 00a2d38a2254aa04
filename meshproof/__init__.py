"""Network verification and conformance tests for multi-region Kubernetes.

This module is the API for writing checks, in the built-in suites and in a team's own (docs/guides/own-checks.md).
The types of the facts are in `meshproof.model.facts`.
"""

from importlib import import_module
from typing import TYPE_CHECKING

from meshproof import paths

if paths.TOP_LEVEL != paths.PACKAGE:
    __path__.append(str(paths.TOP_LEVEL))

if TYPE_CHECKING:
    from meshproof.fixtures.checks import requirement as requirement
    from meshproof.model.advice import NextCheck as NextCheck
    from meshproof.model.facts.findings import gap_findings as gap_findings
    from meshproof.model.facts.gap import FactFamily as FactFamily
    from meshproof.model.facts.gap import Gap as Gap
    from meshproof.model.network_use import NetworkUse as NetworkUse
    from meshproof.model.plan import Plan as Plan
    from meshproof.model.subjects import ClusterRef as ClusterRef
    from meshproof.model.subjects import NodeRef as NodeRef
    from meshproof.model.subjects import ObjectRef as ObjectRef
    from meshproof.model.subjects import PathRef as PathRef
    from meshproof.model.subjects import PodRef as PodRef
    from meshproof.model.subjects import RegionRef as RegionRef
    from meshproof.model.subjects import Subject as Subject
    from meshproof.model.verdict import Finding as Finding
    from meshproof.model.verdict import Verdict as Verdict
    from meshproof.model.verdict import conclude as conclude
    from meshproof.model.verdict import not_applicable as not_applicable
    from meshproof.model.verdict import not_tested as not_tested
    from meshproof.probes.observers.observer import Phase as Phase
    from meshproof.probes.observers.observer import observer as observer
    from meshproof.probes.runtime.clusters import Clusters as Clusters
    from meshproof.probes.runtime.permissions import RbacRule as RbacRule
    from meshproof.probes.runtime.probe_pods import ProbeSet as ProbeSet
else:
    # Imported on first use: the command line and the lab's daemons must start without pytest and pydantic.
    _MODULES = {
        "requirement": "fixtures.checks",
        "NextCheck": "model.advice",
        "gap_findings": "model.facts.findings",
        **dict.fromkeys(("FactFamily", "Gap"), "model.facts.gap"),
        "NetworkUse": "model.network_use",
        "Plan": "model.plan",
        **dict.fromkeys(
            ("ClusterRef", "NodeRef", "ObjectRef", "PathRef", "PodRef", "RegionRef", "Subject"), "model.subjects"
        ),
        **dict.fromkeys(("Finding", "Verdict", "conclude", "not_applicable", "not_tested"), "model.verdict"),
        **dict.fromkeys(("Phase", "observer"), "probes.observers.observer"),
        "Clusters": "probes.runtime.clusters",
        "RbacRule": "probes.runtime.permissions",
        "ProbeSet": "probes.runtime.probe_pods",
    }

    def __getattr__(name: str) -> object:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
