"""Declare the fact families whose source depends on the CNI or the cloud. Their types are the same for all."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TypeVar

from meshproof.model.facts import (
    Addressing,
    CloudNetworks,
    Components,
    Federation,
    Forwarding,
    MeshConfiguration,
    Routing,
)
from meshproof.model.plan import Cni
from meshproof.probes.observers import native
from meshproof.probes.observers.calico.addressing import observe_addressing as calico_addressing
from meshproof.probes.observers.calico.components import observe_components as calico_components
from meshproof.probes.observers.calico.configuration import observe_configuration as calico_configuration
from meshproof.probes.observers.calico.federation import observe_federation as calico_federation
from meshproof.probes.observers.calico.forwarding import observe_forwarding as calico_forwarding
from meshproof.probes.observers.calico.routing import observe_routing as calico_routing
from meshproof.probes.observers.calico.services import FEDERATED
from meshproof.probes.observers.cilium.addressing import observe_addressing as cilium_addressing
from meshproof.probes.observers.cilium.components import observe_components as cilium_components
from meshproof.probes.observers.cilium.configuration import observe_configuration as cilium_configuration
from meshproof.probes.observers.cilium.federation import observe_federation as cilium_federation
from meshproof.probes.observers.cilium.forwarding import observe_forwarding as cilium_forwarding
from meshproof.probes.observers.cilium.services import GLOBAL
from meshproof.probes.observers.control_plane.global_service import GlobalServiceKind
from meshproof.probes.observers.observer import Phase, observer
from meshproof.probes.observers.routing.kernel import MAIN_TABLE, observe_kernels
from meshproof.probes.runtime.mesh import Mesh
from meshproof.probes.runtime.probe_pods import ProbeSet

F = TypeVar("F")

GLOBAL_SERVICE_KINDS: Mapping[Cni, GlobalServiceKind] = {Cni.CALICO_BGP: FEDERATED, Cni.CILIUM_CLUSTERMESH: GLOBAL}
"""The multi-cluster Service mechanism of each CNI."""


def _by_cni(mesh: Mesh, *observers: Callable[[Mesh, ProbeSet], F]) -> Callable[[Mesh, ProbeSet], F]:
    """Choose among the observers for Calico, Cilium and native routing."""
    return observers[(Cni.CALICO_BGP, Cni.CILIUM_CLUSTERMESH, Cni.NATIVE).index(mesh.fleet.plan.cni)]


@observer("networks", phase=Phase.IMMEDIATE)
def observe_networks(mesh: Mesh, _probe_set: ProbeSet) -> CloudNetworks:
    """Read the VPCs, route tables and security groups from the provider."""
    return mesh.networks()


@observer("addressing", phase=Phase.SNAPSHOT)
def observe_addressing(mesh: Mesh, probe_set: ProbeSet) -> Addressing:
    """Read the address pools and the blocks of each node."""
    return _by_cni(mesh, calico_addressing, cilium_addressing, native.observe_addressing)(mesh, probe_set)


@observer("configuration")
def observe_configuration(mesh: Mesh, probe_set: ProbeSet) -> MeshConfiguration:
    """Read each cluster's identity in the mesh, its peers and its DNS forwarding."""
    return _by_cni(mesh, calico_configuration, cilium_configuration, native.observe_configuration)(mesh, probe_set)


@observer("routing", phase=Phase.SNAPSHOT)
def observe_routing(mesh: Mesh, probe_set: ProbeSet) -> Routing:
    """Read the BGP sessions and routes. Only Calico has any."""
    return calico_routing(mesh, probe_set) if mesh.fleet.plan.cni is Cni.CALICO_BGP else Routing((), ())


@observer("forwarding", phase=Phase.SNAPSHOT)
def observe_forwarding(mesh: Mesh, probe_set: ProbeSet) -> Forwarding:
    """Read each node's routes, or Cilium's maps."""
    # The Amazon VPC CNI adds a table with a default route for each ENI, which would mask the main table's.
    main_table = partial(observe_kernels, table=MAIN_TABLE)
    return _by_cni(mesh, calico_forwarding, cilium_forwarding, main_table)(mesh, probe_set)


@observer("components")
def observe_components(mesh: Mesh, probe_set: ProbeSet) -> Components:
    """Read the health and versions of the CNI's components, and each node's datapath."""
    return _by_cni(mesh, calico_components, cilium_components, native.observe_components)(mesh, probe_set)


@observer("federation", phase=Phase.IMMEDIATE)
def observe_federation(mesh: Mesh, probe_set: ProbeSet) -> Federation:
    """Read each cluster's connections to the datastores of the others. Native routing has none."""
    return _by_cni(mesh, calico_federation, cilium_federation, lambda _mesh, _pods: Federation())(mesh, probe_set)
