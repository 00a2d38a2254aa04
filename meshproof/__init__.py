"""Network verification and conformance tests for multi-region Kubernetes.

This module is the API for writing checks, in the built-in suites and in a team's own (docs/guides/own-checks.md).
The types of the facts are in `meshproof.model.facts`.
"""

from meshproof import paths

# Lazy: the command line and the lab's daemons must start without pytest and pydantic.
lazy from meshproof.fixtures.checks import requirement
lazy from meshproof.model.advice import NextCheck
lazy from meshproof.model.facts.findings import gap_findings
lazy from meshproof.model.facts.gap import FactFamily, Gap
lazy from meshproof.model.network_use import NetworkUse
lazy from meshproof.model.plan import Plan
lazy from meshproof.model.subjects import ClusterRef, NodeRef, ObjectRef, PathRef, PodRef, RegionRef, Subject
lazy from meshproof.model.verdict import Finding, Verdict, conclude, not_applicable, not_tested
lazy from meshproof.probes.observers.observer import Phase, observer
lazy from meshproof.probes.runtime.clusters import Clusters
lazy from meshproof.probes.runtime.permissions import RbacRule
lazy from meshproof.probes.runtime.probe_pods import ProbeSet

__all__ = [
    "ClusterRef",
    "Clusters",
    "FactFamily",
    "Finding",
    "Gap",
    "NetworkUse",
    "NextCheck",
    "NodeRef",
    "ObjectRef",
    "PathRef",
    "Phase",
    "Plan",
    "PodRef",
    "ProbeSet",
    "RbacRule",
    "RegionRef",
    "Subject",
    "Verdict",
    "conclude",
    "gap_findings",
    "not_applicable",
    "not_tested",
    "observer",
    "requirement",
]

if paths.TOP_LEVEL != paths.PACKAGE:
    __path__.append(str(paths.TOP_LEVEL))
