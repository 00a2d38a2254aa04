"""The fault catalogue, with one module or package for each area of the suites.

Modules are discovered. In an area, `calico` and `cilium` list the faults of one CNI in `FAULTS`; every other module has
a function `faults(lab)` that is called for each profile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from importlib import import_module
from pkgutil import iter_modules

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

_CNI_MODULES = {"calico": AWS_CALICO, "cilium": AZURE_CILIUM}


def _catalogue(profile: str) -> tuple[Fault, ...]:
    lab = TOPOLOGIES[profile]("faults")
    return tuple(_with_same_paths(fault) for area in AREAS for fault in _discover(f"{__name__}.{area}", lab))


def _with_same_paths(fault: Fault) -> Fault:
    if fault.place:  # its `follows` were written for these requirements
        return fault
    failing = fault.follows | {fault.requirement}
    return replace(fault, follows=fault.follows.union(*(more for ids, more in SAME_PATHS if failing & ids)))


def _discover(name: str, lab: LabTopology) -> Iterator[Fault]:
    if profile := _CNI_MODULES.get(name.rpartition(".")[2]):
        yield from import_module(name).FAULTS if profile == lab.profile else ()
    elif hasattr(module := import_module(name), "__path__"):
        for child in iter_modules(module.__path__, f"{name}."):
            yield from _discover(child.name, lab)
    else:
        yield from module.faults(lab)


CATALOGUES: dict[str, Callable[[], tuple[Fault, ...]]] = {
    profile: partial(_catalogue, profile) for profile in _CNI_MODULES.values()
}
"""By profile, a function that returns its faults. They name nodes and addresses of a lab of the default size."""
