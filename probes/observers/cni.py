"""Declare the fact families whose source depends on the CNI or the cloud. Their types are the same for all."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial

from meshproof.kube.availability import Part
from meshproof.model.changes import Dependency
from meshproof.model.cni import CALICO, Cni
from meshproof.model.facts import (
    Addressing,
    CloudNetworks,
    Components,
    Federation,
    Forwarding,
    MeshConfiguration,
    Routing,
)
from meshproof.model.fleet import Capability
from meshproof.model.plan import BgpTopology
from meshproof.probes.observers import native
from meshproof.probes.observers.availability import observe_down
from meshproof.probes.observers.calico import node_status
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
from meshproof.probes.observers.dns.discovery import corefile_rules
from meshproof.probes.observers.observer import Phase, observer
from meshproof.probes.observers.routing.kernel import MAIN_TABLE, observe_kernels
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import (
    CILIUM_CONFIG,
    CILIUM_GROUP,
    OPERATOR_GROUP,
    RbacRule,
    RbacScope,
    agent_exec_rules,
    events_rule,
)
from meshproof.probes.runtime.probe_pods import ProbeSet


def global_service_kind(cni: Cni) -> GlobalServiceKind:
    """Return a CNI's multi-cluster Service mechanism. Raises LookupError if it has none."""
    match cni:
        case Cni.CALICO_BGP:
            return FEDERATED
        case Cni.CILIUM_CLUSTERMESH:
            return GLOBAL
        case Cni.NATIVE:
            raise LookupError("native routing has no multi-cluster Services")


type _Observer[F] = Callable[[Clusters, ProbeSet], F]


def _by_cni[F](
    clusters: Clusters, of_calico: _Observer[F], of_cilium: _Observer[F], of_native: _Observer[F]
) -> _Observer[F]:
    match clusters.fleet.plan.cni:
        case Cni.CALICO_BGP:
            return of_calico
        case Cni.CILIUM_CLUSTERMESH:
            return of_cilium
        case Cni.NATIVE:
            return of_native


@observer("networks", phase=Phase.IMMEDIATE, needs=(), depends_on=Dependency.NETWORK)
def observe_networks(clusters: Clusters, _probe_set: ProbeSet) -> CloudNetworks:
    """Read the VPCs, route tables and security groups from the provider."""
    return clusters.networks()


def _calico_rules(scope: RbacScope, purpose: str, *kinds: str) -> Iterator[RbacRule]:
    if scope.cni is Cni.CALICO_BGP:
        yield from (RbacRule("list", group, kind, None, purpose) for group in CALICO.api_groups for kind in kinds)


def _addressing_rules(scope: RbacScope) -> Iterator[RbacRule]:
    purpose = "to read the address pools and their allocation"
    yield from _calico_rules(scope, purpose, "blockaffinities", "ipamblocks", "ippools")
    if scope.cni is Cni.CILIUM_CLUSTERMESH:
        yield from (RbacRule("list", CILIUM_GROUP, kind, None, purpose) for kind in ("ciliumendpoints", "ciliumnodes"))
        yield RbacRule("get", "", "configmaps", scope.cni_namespace, "to read Cilium's settings", CILIUM_CONFIG)


@observer("addressing", phase=Phase.SNAPSHOT, needs=(), rbac=_addressing_rules)
def observe_addressing(clusters: Clusters, probe_set: ProbeSet) -> Addressing:
    """Read the address pools and the blocks of each node."""
    return _by_cni(clusters, calico_addressing, cilium_addressing, native.observe_addressing)(clusters, probe_set)


def _configuration_rules(scope: RbacScope) -> Iterator[RbacRule]:
    kinds = ("bgpconfigurations", "bgppeers", "felixconfigurations", "remoteclusterconfigurations")
    yield from _calico_rules(scope, "to read Calico's settings and peerings", *kinds)
    for rule in _calico_rules(scope, "to name the filter that rejects a route", "bgpfilters"):
        yield replace(rule, optional=True)
    yield from corefile_rules(scope)


@observer("configuration", needs=(), rbac=_configuration_rules, depends_on=Dependency.NETWORK)
def observe_configuration(clusters: Clusters, probe_set: ProbeSet) -> MeshConfiguration:
    """Read each cluster's identity in the mesh, its peers and its DNS forwarding."""
    return _by_cni(clusters, calico_configuration, cilium_configuration, native.observe_configuration)(
        clusters, probe_set
    )


def _routing_rules(scope: RbacScope) -> Iterator[RbacRule]:
    yield from agent_exec_rules(scope)
    if scope.has(Capability.BGP):
        yield from node_status.RULES


@observer("routing", phase=Phase.SNAPSHOT, rbac=_routing_rules)
def observe_routing(clusters: Clusters, probe_set: ProbeSet) -> Routing:
    """Read Calico's BGP sessions and routes: from BIRD if the tier allows exec, and otherwise from CalicoNodeStatus."""
    plan = clusters.fleet.plan
    if plan.cni is not Cni.CALICO_BGP or plan.bgp is BgpTopology.NONE:
        return Routing((), ())
    if Capability.CNI_AGENTS in clusters.fleet.effective_capabilities:
        return calico_routing(clusters, probe_set)
    return node_status.observe_node_statuses(clusters)


@observer("forwarding", phase=Phase.SNAPSHOT, needs=["cni-agents"], rbac=agent_exec_rules)
def observe_forwarding(clusters: Clusters, probe_set: ProbeSet) -> Forwarding:
    """Read each node's routes, or Cilium's maps."""
    # The Amazon VPC CNI adds a table with a default route for each ENI, which would mask the main table's.
    main_table = partial(observe_kernels, table=MAIN_TABLE)
    return _by_cni(clusters, calico_forwarding, cilium_forwarding, main_table)(clusters, probe_set)


def _component_rules(scope: RbacScope) -> Iterator[RbacRule]:
    yield from agent_exec_rules(scope)
    purpose = "to read the status of the CNI's components"
    for kind, name in scope.cni.traits.workload_resources:
        yield RbacRule("get", "apps", kind, scope.cni_namespace, purpose, name)
    if scope.cni.has_mesh:
        yield events_rule(scope.cni_namespace)
    if scope.cni is Cni.CALICO_BGP:
        yield RbacRule("list", OPERATOR_GROUP, "tigerastatuses", None, purpose)


@observer("components", needs=(), rbac=_component_rules)
def observe_components(clusters: Clusters, probe_set: ProbeSet) -> Components:
    """Read the health and versions of the CNI's components, and each node's datapath as far as the tier allows."""
    observe = _by_cni(clusters, calico_components, cilium_components, native.observe_components)
    return replace(observe(clusters, probe_set), down=observe_down(clusters, Part.CNI))


def _federation_rules(scope: RbacScope) -> Iterator[RbacRule]:
    if not scope.has(Capability.FEDERATION):
        return
    purpose = "to test that a global Service reaches backends in every cluster"
    yield from (RbacRule(verb, "", "services", scope.fleet.probe_namespace, purpose) for verb in ("create", "delete"))
    yield RbacRule("list", "discovery.k8s.io", "endpointslices", None, purpose)
    if scope.cni is Cni.CILIUM_CLUSTERMESH:
        yield RbacRule("get", "", "configmaps", scope.cni_namespace, "to read Cilium's settings", CILIUM_CONFIG)
        yield RbacRule("list", CILIUM_GROUP, "ciliumnodes", None, "to read the addresses that the cluster publishes")
    if scope.cni is Cni.CALICO_BGP:
        yield RbacRule("watch", "discovery.k8s.io", "endpointslices", None, purpose, optional=True)
        yield RbacRule("create", "authorization.k8s.io", "subjectaccessreviews", None, "to audit remote clusters")
        yield RbacRule("get", "", "pods/log", scope.cni_namespace, "to read remote cluster status from Typha's log")


@observer("federation", phase=Phase.IMMEDIATE, rbac=_federation_rules)
def observe_federation(clusters: Clusters, probe_set: ProbeSet) -> Federation:
    """Read each cluster's connections to the datastores of the others. Native routing has none."""
    return _by_cni(clusters, calico_federation, cilium_federation, lambda _clusters, _pods: Federation())(
        clusters, probe_set
    )
