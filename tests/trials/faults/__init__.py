"""The fault catalogue, with one module or package for each area of the suites.

Modules are discovered. Each has a function `faults(lab)` that derives its faults from a topology of three regions with
two or more nodes each. In an area, `calico` and `cilium` apply to one CNI, and every other module to both.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from importlib import import_module
from pkgutil import iter_modules

from meshproof.lab.topology import TOPOLOGIES, LabTopology
from meshproof.model.cni import Cni
from meshproof.provision.lab_options import AWS_CALICO, AZURE_CILIUM
from tests.trials.faults.expectations import FLOW_PATHS, SAME_PATHS, ids
from tests.trials.faults.model import Fault

AREAS = (
    "addressing",
    "underlay",
    "routing",
    "mtu",
    "reachability",
    "control_plane",
    "policy",
    "dns",
    "flows",
    "tls",
    "formation",
    "survival",
)
"""The modules of the fault catalogue, lowest layer first."""


_CNI_MODULES = {"calico": Cni.CALICO_BGP, "cilium": Cni.CILIUM_CLUSTERMESH}


def catalogue(lab: LabTopology) -> tuple[Fault, ...]:
    """Return all faults that are defined for the lab's topology and CNI, lowest network layer first.

    Raises:
        ValueError: the lab does not have three regions and the stand-in for Calico or Cilium.
    """
    if len(lab.regions) != 3 or not lab.simulated_cni:
        raise ValueError(
            f"lab {lab.name} has no faults: it is {lab.profile} with {len(lab.regions)} regions; "
            f"start {' or '.join(CATALOGUES)} with 3 regions and without --images"
        )
    return tuple(_with_same_paths(fault) for area in AREAS for fault in discover_faults(f"{__name__}.{area}", lab))


def supported_faults(lab: LabTopology) -> list[Fault]:
    """Return the lab's `catalogue`, without the faults that need a database if it runs none."""
    return [fault for fault in catalogue(lab) if lab.database or not fault.database]


def _catalogue(profile: str, slowdown: float = 1.0) -> tuple[Fault, ...]:
    return catalogue(replace(TOPOLOGIES[profile]("faults"), slowdown=slowdown))


def _with_same_paths(fault: Fault) -> Fault:
    failing = fault.follows | {fault.requirement}
    if any(requirement.startswith(FLOW_PATHS) for requirement in failing):
        fault = replace(fault, follows=fault.follows | ids("NET-FLOW", 1, 2) - {fault.requirement})
    if fault.place:  # its `follows` were written for these requirements
        return fault
    return replace(fault, follows=fault.follows.union(*(more for ids, more in SAME_PATHS if failing & ids)))


def discover_faults(name: str, lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults of a module, or of all modules of a package, that apply to the lab's CNI."""
    if _CNI_MODULES.get(name.rpartition(".")[2], lab.cni) is not lab.cni:
        return
    if hasattr(module := import_module(name), "__path__"):
        for child in iter_modules(module.__path__, f"{name}."):
            yield from discover_faults(child.name, lab)
    if hasattr(module, "faults"):
        yield from module.faults(lab)


CATALOGUES: dict[str, Callable[..., tuple[Fault, ...]]] = {
    profile: partial(_catalogue, profile) for profile in (AWS_CALICO, AZURE_CILIUM)
}
"""By profile, a function that returns the faults for its default lab, optionally with a `slowdown`."""
