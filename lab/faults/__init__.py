"""The fault catalogue, with one module or package for each area of the suites.

Modules are discovered. A module has a function `faults(lab)`, or a tuple `FAULTS` that names nodes of the simulated
profile. In an area, `calico` and `cilium` apply to one CNI, and every other module to both.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from importlib import import_module
from pkgutil import iter_modules

from analysis.core.plan import Cni
from lab.faults.expectations import SAME_PATHS
from lab.faults.model import Fault
from lab.topology import TOPOLOGIES, LabTopology
from provision.lab_options import AWS_CALICO, AZURE_CILIUM

AREAS = (
    "addressing",
    "underlay",
    "routing",
    "mtu",
    "reachability",
    "control_plane",
    "policy",
    "dns",
    "tls",
    "formation",
    "survival",
)
"""Lowest layer first."""

K3S_ONLY = frozenset({"MESH-CP-013", "MESH-CP-019"})
"""Requirements on k3s' embedded etcd, which do not apply to kubeadm nodes."""

_CNI_MODULES = {"calico": Cni.CALICO_BGP, "cilium": Cni.CILIUM_CLUSTERMESH}
_SIMULATED = {Cni.CALICO_BGP: AWS_CALICO, Cni.CILIUM_CLUSTERMESH: AZURE_CILIUM}


def _catalogue(profile: str) -> tuple[Fault, ...]:
    lab = TOPOLOGIES[profile]("faults")
    return tuple(_with_same_paths(fault) for area in AREAS for fault in _discover(f"{__name__}.{area}", lab))


def _real_node_catalogue(profile: str, covered_by: str = "") -> tuple[Fault, ...]:
    """Return the first fault of each applicable requirement that has none in the profile `covered_by`."""
    from lab.faults.real_nodes import adapt

    covered = {fault.requirement for fault in CATALOGUES[covered_by]()} if covered_by else set()
    lab, faults = TOPOLOGIES[profile]("faults"), []
    for fault in _catalogue(profile):
        if fault.requirement not in covered | K3S_ONLY:
            covered.add(fault.requirement)
            faults.append(adapt(lab, fault))
    return tuple(faults)


def _with_same_paths(fault: Fault) -> Fault:
    if fault.place:  # its `follows` were written for these requirements
        return fault
    failing = fault.follows | {fault.requirement}
    return replace(fault, follows=fault.follows.union(*(more for ids, more in SAME_PATHS if failing & ids)))


def _discover(name: str, lab: LabTopology) -> Iterator[Fault]:
    if _CNI_MODULES.get(name.rpartition(".")[2], lab.cni) is not lab.cni:
        return
    if hasattr(module := import_module(name), "__path__"):
        for child in iter_modules(module.__path__, f"{name}."):
            yield from _discover(child.name, lab)
    if hasattr(module, "FAULTS"):
        nodes = len(TOPOLOGIES[_SIMULATED[lab.cni]]("faults").regions[0].nodes)
        yield from (replace(fault, nodes=nodes) for fault in module.FAULTS)
    if hasattr(module, "faults"):
        yield from (replace(fault, nodes=len(lab.regions[0].nodes)) for fault in module.faults(lab))


CATALOGUES: dict[str, Callable[[], tuple[Fault, ...]]] = {
    AWS_CALICO: partial(_catalogue, AWS_CALICO),
    AZURE_CILIUM: partial(_catalogue, AZURE_CILIUM),
}
"""By profile, a function that returns its faults. On real nodes, each requirement has one fault in one profile."""
