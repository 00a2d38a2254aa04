"""Observers collect facts from the clusters, one fact family each, once per run.

A failed request is recorded as a `Gap` with its error message, and the remaining facts are kept. CNI-specific observers
produce the same fact types, so that judges can be shared.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from meshproof.model.facts import Addressing, Components, Federation, Forwarding, MeshConfiguration, Routing
from meshproof.model.plan import Cni
from meshproof.probes.observers import calico, cilium, native
from meshproof.probes.observers.control_plane.global_service import GlobalServiceKind
from meshproof.probes.observers.dns.resolution import observe_dns
from meshproof.probes.observers.formation.database import observe_database
from meshproof.probes.observers.formation.workloads import observe_database_workloads
from meshproof.probes.observers.inventory import observe_inventory
from meshproof.probes.observers.mtu.encapsulation import observe_encapsulation
from meshproof.probes.observers.mtu.path_mtu import observe_mtu
from meshproof.probes.observers.observer import Observer
from meshproof.probes.observers.policy.enforcement import observe_enforcement
from meshproof.probes.observers.policy.objects import observe_policies
from meshproof.probes.observers.reachability.database import observe_database_ports, observe_database_routes
from meshproof.probes.observers.reachability.idle import observe_conntrack, observe_idle
from meshproof.probes.observers.reachability.loss import observe_loss
from meshproof.probes.observers.reachability.matrix import observe_reachability
from meshproof.probes.observers.reachability.paths import observe_paths
from meshproof.probes.observers.reachability.performance import observe_performance
from meshproof.probes.observers.tls.observer import observe_tls
from meshproof.probes.observers.underlay.nodes import observe_underlay
from meshproof.probes.runtime.mesh import Mesh
from meshproof.probes.runtime.probe_pods import ProbeSet

COMMON: Mapping[str, Observer] = MappingProxyType(
    {
        "inventory": observe_inventory,
        "reachability": observe_reachability,
        "paths": observe_paths,
        "performance": observe_performance,
        "loss": observe_loss,
        "idle": observe_idle,
        "conntrack": observe_conntrack,
        "database_ports": observe_database_ports,
        "database_routes": observe_database_routes,
        "underlay": observe_underlay,
        "mtu": observe_mtu,
        "encapsulation": observe_encapsulation,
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
GLOBAL_SERVICE_KINDS: Mapping[Cni, GlobalServiceKind] = MappingProxyType(
    {Cni.CALICO_BGP: calico.services.FEDERATED, Cni.CILIUM_CLUSTERMESH: cilium.services.GLOBAL}
)
"""The multi-cluster Service mechanism of each CNI."""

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
"""Defaults for families that a CNI has no observer for, such as BGP routing with Cilium."""


def observe(family: str, mesh: Mesh, probe_set: ProbeSet) -> Any:
    """Collect a fact family with the observer for the plan's CNI. Raises KeyError for an unknown family."""
    observer = COMMON.get(family) or BY_CNI[mesh.fleet.plan.cni].get(family)
    return observer(mesh, probe_set) if observer else EMPTY[family]
