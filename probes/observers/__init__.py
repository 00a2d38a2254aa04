"""Observers: each gathers one family of facts, in bulk and once per run.

An observer never fails for a part that it could not see: that part becomes a `Gap` with the instrument's words, and
the rest is kept. Which verdict follows from a gap is the judges' business. Probing is the same whatever the CNI; what a
CNI knows is asked by observers of its own, which deliver the same facts.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from analysis.core.plan import Cni
from analysis.facts import Addressing, Components, Federation, Forwarding, MeshConfiguration, Routing
from probes.observers import calico, cilium, native
from probes.observers.control_plane.global_service import Kind
from probes.observers.dns.resolution import observe_dns
from probes.observers.formation.database import observe_database
from probes.observers.formation.workloads import observe_database_workloads
from probes.observers.inventory import observe_inventory
from probes.observers.mtu.encapsulation import observe_wire
from probes.observers.mtu.path_mtu import observe_mtu
from probes.observers.observer import Observer
from probes.observers.policy.enforcement import observe_enforcement
from probes.observers.policy.objects import observe_policies
from probes.observers.reachability.matrix import observe_reachability
from probes.observers.reachability.paths import observe_paths
from probes.observers.reachability.performance import observe_quality
from probes.observers.tls.observer import observe_tls
from probes.observers.underlay.nodes import observe_underlay
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbeSet

COMMON: Mapping[str, Observer] = MappingProxyType(
    {
        "inventory": observe_inventory,
        "reachability": observe_reachability,
        "paths": observe_paths,
        "performance": observe_quality,
        "underlay": observe_underlay,
        "mtu": observe_mtu,
        "encapsulation": observe_wire,
        "dns": observe_dns,
        "workloads": observe_database_workloads,
        "database": observe_database,
        "tls": observe_tls,
        "policies": observe_policies,
        "enforcement": observe_enforcement,
    }
)
BY_CNI: Mapping[Cni, Mapping[str, Observer]] = MappingProxyType(
    {Cni.CALICO_BGP: calico.OBSERVERS, Cni.CILIUM_CLUSTERMESH: cilium.OBSERVERS, Cni.NATIVE: native.OBSERVERS}
)
SPANNING: Mapping[Cni, Kind] = MappingProxyType(
    {Cni.CALICO_BGP: calico.services.FEDERATED, Cni.CILIUM_CLUSTERMESH: cilium.services.GLOBAL}
)
"""How each CNI has services span clusters."""

EMPTY = MappingProxyType(
    {
        "addressing": Addressing((), ()),
        "configuration": MeshConfiguration(()),
        "routing": Routing((), ()),
        "forwarding": Forwarding((), ()),
        "components": Components(()),
        "federation": Federation(),
    }
)
"""Families that a CNI may not have at all: Cilium keeps no BGP sessions."""


def observe(family: str, mesh: Mesh, probe_set: ProbeSet) -> Any:
    """Gather the family of that name in the way of the plan's CNI.

    Raises:
        KeyError: no such family.
    """
    observer = COMMON.get(family) or BY_CNI[mesh.fleet.plan.cni].get(family)
    return observer(mesh, probe_set) if observer else EMPTY[family]
