"""Build the network policies that admit the traffic of a run's own pods in a cluster that denies by default.

They never select a pod with the database's label, so database test pods have the same policy as the real ones. With
pods and nodes they allow every port and protocol: a probe that our own pod drops would hide a hole at its other end.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from ipaddress import ip_network

from meshproof.analysis.policy.cluster_dns import DNS_PORT
from meshproof.analysis.policy.identity import CLUSTER, NAMESPACE
from meshproof.analysis.policy.model import Direction, Engine
from meshproof.analysis.policy.probe_policies import DEFAULT_TIER_PREFIX, PROBES, TIMER, undeclared_port
from meshproof.analysis.policy.read import engine_of
from meshproof.kube.cluster import KubeObject
from meshproof.kube.labels import NOT_ADMITTED, OUTAGE, OWNED, ROLE
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.flows import FlowEnd
from meshproof.model.formatting import grouped
from meshproof.model.plan import DATABASE, Plan
from meshproof.probes.runtime.cni_api import STORED_GROUP, VERSIONS
from meshproof.probes.runtime.permissions import installed_name
from meshproof.probes.runtime.rbac import installed_metadata
from meshproof.probes.runtime.workloads import client_namespace, namespace_of_test_pod

OVERRIDING_ORDER = 999
"""The Calico order just before NetworkPolicy (1000). A policy without an order comes after all that have one."""

API_SERVER_PORTS = (443, 6443)


@dataclass(frozen=True)
class Destination:
    """A port that a run's pods connect to. `address` is an IP or a CIDR, or "" if it is not known in advance."""

    protocol: str
    port: int
    address: str = ""

    @property
    def cidrs(self) -> list[str]:
        """The destination's address as a list of one CIDR; empty if it may be any address."""
        return [str(ip_network(self.address))] if self.address else []


@dataclass(frozen=True)
class _Pods:
    """A pod selector: all of `labels` and none of `excluded`. A label value of None matches any value."""

    labels: Mapping[str, str | None]
    excluded: Mapping[str, str | None] = field(default_factory=dict)


@dataclass(frozen=True)
class _Allowance:
    """A CNI-neutral policy: `pods` may exchange all traffic with the `mesh` CIDRs, and reach `destinations`."""

    name: str
    namespace: str
    pods: _Pods
    directions: Sequence[Direction]
    mesh: Sequence[str]
    destinations: Sequence[Destination]
    node_port_target: int | None = None
    """The TCP port that the control of the NodePort test reaches."""


def network_policies(
    fleet: Fleet,
    region: str,
    *,
    only: Container[tuple[str, Direction]] | None = None,
    engine: Engine | None = None,
    calico_group: str = STORED_GROUP,
    api_servers: Sequence[Destination] = (),
    overriding: bool = False,
) -> list[KubeObject]:
    """Build the namespaced network policies that admit the traffic of a run's own pods in one region.

    Args:
        fleet: the environment. If it does not allow probe pods, no policy is built.
        region: selects the namespace of the client pods.
        only: the (namespace, direction) pairs to admit; by default all.
        engine: the CNI whose kind of network policy to build; by default the planned CNI.
        calico_group: the API group for Calico's kind.
        api_servers: the endpoints of the Service `kubernetes`, which may be outside the mesh.
        overriding: the user has consented to precedence over Calico's Deny rules.
    """
    if Capability.PROBE_PODS not in fleet.effective_capabilities:
        return []
    policies = []
    for allowance in _allowances(fleet, region, api_servers):
        directions = [
            direction for direction in allowance.directions if only is None or (allowance.namespace, direction) in only
        ]
        if not directions:
            continue
        installation = fleet.outage_namespace if allowance.name == TIMER else fleet.probe_namespace
        name = installed_name(fleet.probe_namespace, allowance.name)
        match engine or engine_of(fleet.plan.cni):
            case Engine.CALICO:
                kind = {"apiVersion": f"{calico_group}/{VERSIONS[calico_group]}", "kind": "NetworkPolicy"}
                name = DEFAULT_TIER_PREFIX + name if calico_group == STORED_GROUP else name
                spec = ({"order": OVERRIDING_ORDER} if overriding else {}) | _calico_spec(allowance, directions)
            case Engine.CILIUM:
                kind = {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy"}
                spec = _cilium_spec(allowance, directions)
            case _:
                kind = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy"}
                spec = _kubernetes_spec(allowance, directions)
        policies.append({**kind, "metadata": installed_metadata(installation, name, allowance.namespace), "spec": spec})
    return policies


def _allowances(fleet: Fleet, region: str, api_servers: Sequence[Destination]) -> Iterator[_Allowance]:
    plan = fleet.plan
    ipv6 = (peer.ipv6_pod_cidr for peer in plan.regions if peer.ipv6_pod_cidr)
    mesh = list(dict.fromkeys(map(str, (*plan.pod_cidrs, *plan.node_cidrs, *ipv6))))
    destinations = list(dict.fromkeys((*_destinations(plan), *api_servers, *_in_vpcs(plan, api_servers))))
    excluded: dict[str, str | None] = {NOT_ADMITTED: None}
    if plan.policy and plan.protects_database:
        excluded |= plan.policy.role(DATABASE).labels

    own_namespaces = dict.fromkeys((fleet.probe_namespace, namespace_of_test_pod(fleet, None)))
    own_pods = _Pods({OWNED: "true"}, excluded)
    tests_node_ports = Capability.NODE_PROBES in fleet.effective_capabilities
    port = undeclared_port(plan.policy) if plan.policy and tests_node_ports else None
    for namespace in own_namespaces:
        yield _Allowance(PROBES, namespace, own_pods, list(Direction), mesh, destinations, node_port_target=port)
    if (namespace := client_namespace(fleet, region)) not in own_namespaces:
        # Not the test pods in that namespace, which must have the policy of the pods that they represent.
        clients = _Pods({OWNED: "true", ROLE: "pod"}, excluded)
        yield _Allowance(PROBES, namespace, clients, [Direction.EGRESS], mesh, destinations)
    if fleet.outage_timer and Capability.DISRUPTION in fleet.effective_capabilities:
        # At any address, because the timer must still work after an API server has been replaced.
        ports = sorted({server.port for server in api_servers}) or API_SERVER_PORTS
        servers = [Destination("TCP", port) for port in ports]
        yield _Allowance(
            TIMER, fleet.outage_namespace, _Pods({OUTAGE: None}, excluded), [Direction.EGRESS], (), servers
        )


def _destinations(plan: Plan) -> Iterator[Destination]:
    """Yield the destinations of probes outside the mesh: DNS (at any address), the egress target and flow targets.

    DNS has no address, because only a Corefile lists the servers.
    """
    yield Destination("UDP", DNS_PORT)
    yield Destination("TCP", DNS_PORT)
    if plan.egress:
        yield Destination("TCP", plan.egress.port, str(plan.egress.address))
    for flow in plan.flows:
        target = FlowEnd.parse(flow.target)
        if target.address or target.host:
            yield Destination(flow.protocol.upper(), flow.port, target.address)


def _in_vpcs(plan: Plan, api_servers: Sequence[Destination]) -> Iterator[Destination]:
    """Yield the destinations that probes may need in each VPC CIDR that is not a node CIDR.

    They are the SQL port and, if `api_servers` is empty, the API server's ports, because a load balancer for SQL and
    the API server may be at unknown addresses in those CIDRs.
    """
    ports = [*([plan.database.sql_port] if plan.database else []), *([] if api_servers else API_SERVER_PORTS)]
    for cidr in plan.underlay_cidrs:
        if cidr not in plan.node_cidrs:
            yield from (Destination("TCP", port, str(cidr)) for port in ports)


def _kubernetes_spec(allowance: _Allowance, directions: Sequence[Direction]) -> KubeObject:
    # With some CNIs, an ipBlock does not match the pods of the cluster.
    peers = [{"namespaceSelector": {}}, *_ip_blocks(allowance.mesh)]
    egress: list[KubeObject] = [{"to": peers}] if allowance.mesh else []
    for destination in allowance.destinations:
        hosts = {"to": _ip_blocks(destination.cidrs)} if destination.cidrs else {}
        egress.append({**hosts, "ports": [{"protocol": destination.protocol, "port": destination.port}]})
    return {
        "podSelector": _label_selector(allowance.pods),
        "policyTypes": [direction.value.title() for direction in directions],
        **_sections(directions, ingress=[{"from": peers}], egress=egress),
    }


def _ip_blocks(cidrs: Iterable[str]) -> list[KubeObject]:
    return [{"ipBlock": {"cidr": cidr}} for cidr in cidrs]


def _calico_spec(allowance: _Allowance, directions: Sequence[Direction]) -> KubeObject:
    families = grouped((ip_network(cidr).version, cidr) for cidr in allowance.mesh).values()  # a rule cannot mix them
    ingress = [{"action": "Allow", "source": {"nets": nets}} for nets in families]
    egress: list[KubeObject] = [{"action": "Allow", "destination": {"nets": nets}} for nets in families]
    for destination in allowance.destinations:
        hosts = {"nets": destination.cidrs} if destination.cidrs else {}
        egress.append(
            {"action": "Allow", "protocol": destination.protocol, "destination": {**hosts, "ports": [destination.port]}}
        )
    terms = [f"has({key})" if value is None else f"{key} == '{value}'" for key, value in allowance.pods.labels.items()]
    for key, value in allowance.pods.excluded.items():
        terms.append(f"!has({key})" if value is None else f"{key} != '{value}'")
    return {
        "selector": " && ".join(terms),
        "types": [direction.value.title() for direction in directions],
        **_sections(directions, ingress=ingress, egress=egress),
    }


def _cilium_spec(allowance: _Allowance, directions: Sequence[Direction]) -> KubeObject:
    # CIDRs match only addresses without an identity. A selector that omits a key is local to the namespace or cluster.
    peers = {
        "Endpoints": [_label_selector(_Pods({f"k8s:{NAMESPACE}": None, f"k8s:{CLUSTER}": None}))],
        "Entities": ["host", "remote-node", "kube-apiserver"],
        "CIDR": allowance.mesh,
    }
    ingress: list[KubeObject] = [{f"from{kind}": values} for kind, values in peers.items()]
    if allowance.node_port_target:  # after kube-proxy's SNAT, Cilium 1.19.4 gives a packet the identity `world`
        port = {"port": str(allowance.node_port_target), "protocol": "TCP"}
        ingress.append({"fromEntities": ["world"], "toPorts": [{"ports": [port]}]})
    egress: list[KubeObject] = [{f"to{kind}": values} for kind, values in peers.items() if allowance.mesh]
    for destination in allowance.destinations:
        hosts = {"toCIDR": destination.cidrs} if destination.cidrs else {"toEntities": ["all"]}
        egress.append(
            {**hosts, "toPorts": [{"ports": [{"port": str(destination.port), "protocol": destination.protocol}]}]}
        )
    return {
        "endpointSelector": _label_selector(allowance.pods),
        "enableDefaultDeny": {"ingress": False, "egress": False},
        **_sections(directions, ingress=ingress, egress=egress),
    }


def _sections(directions: Sequence[Direction], **rules: Sequence[KubeObject]) -> KubeObject:
    """Return a policy's rule lists for `directions`, as copies: YAML would print a shared list as an alias."""
    return {direction.value: deepcopy(rules[direction.value]) for direction in directions}


def _label_selector(pods: _Pods) -> KubeObject:
    expressions: list[KubeObject] = []
    for labels, by_value, by_key in ((pods.labels, "In", "Exists"), (pods.excluded, "NotIn", "DoesNotExist")):
        for key, value in labels.items():
            test = {"operator": by_key} if value is None else {"operator": by_value, "values": [value]}
            expressions.append({"key": key, **test})
    return {"matchExpressions": expressions}
