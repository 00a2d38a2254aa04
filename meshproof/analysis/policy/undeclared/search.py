"""Find the rules that allow flows which `policy.allow` does not declare, and choose probes that confirm them."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.additive import PORT_PROTOCOLS
from meshproof.analysis.policy.cluster_dns import (
    DNS_LABEL,
    DNS_PORT,
    DNS_PROTOCOLS,
    dns_cache,
    dns_servers,
    resolver_at,
)
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.identity import Identities, same_node
from meshproof.analysis.policy.model import Direction, Endpoint, EndpointKind, Flow, PolicySnapshot, Protocol
from meshproof.analysis.policy.selectors.satisfiable import UndecidedError, selector_keys, solve
from meshproof.analysis.policy.selectors.syntax import EndsWith, Equal, Has, In, NotIn, Selector
from meshproof.analysis.policy.sets import ipv4_set
from meshproof.analysis.policy.settings import describe_bypasses
from meshproof.analysis.policy.undeclared import flows
from meshproof.analysis.policy.undeclared.allowed import build_chains, describe_rejected, describe_unmodelled
from meshproof.analysis.policy.undeclared.flows import (
    ADDRESS,
    PORT,
    TIE,
    UNRESOLVED,
    all_of,
    allowed_by_rule,
    among,
    any_of,
    none_of,
    with_labels,
    with_protocol,
)
from meshproof.analysis.policy.undeclared.witness import PACKETS, PeerClasses, Witness, find_witness, with_attributes
from meshproof.model.cidr import IpAddress
from meshproof.model.plan import DATABASE, ExternalFlow, Plan, PolicyPlan, PolicyRole

_UNKNOWNS = {
    UNRESOLVED: "a Service, group or node selector is not resolved",
    TIE: "another policy has the same `order`, and Calico's releases break ties differently",
}

_NODE_LOCAL_DNS = IPv4Address("169.254.20.10")
"""The customary address of NodeLocal DNSCache, which policies allow in advance."""

_NAMED_PORT = Has(flows.PORT_NAME[PORT])
"""The flows that need a future pod to name a port. It could name any, so only existing peers are evaluated."""

_SENDABLE = all_of(
    flows.IPV4,
    among(flows.SOURCE_PORT, [Flow.source_port]),
    any_of(
        with_protocol(*PORT_PROTOCOLS), all_of(with_protocol(Protocol.ICMP), among(flows.ICMP, [Flow.icmp_type * 256]))
    ),
)


@dataclass(frozen=True)
class ExcessFlows:
    """The flows of a database pod that one policy rule allows and that `policy.allow` does not declare.

    Attributes:
        pod: the first database pod of its cluster that has these flows.
        rule: the rule's path, or `DEFAULT_ALLOW`.
        internal: the peers are database pods too.
        peer: a description of the peer in the example flow, `witness`.
    """

    pod: Endpoint
    direction: Direction
    rule: str
    internal: bool
    flows: Selector
    witness: Witness
    peer: str


@dataclass(frozen=True)
class UndeclaredFlowsGap:
    """A reason why a cluster's undeclared flows are not known exactly in one direction.

    Attributes:
        may_deny: the unmodelled feature could deny flows that were computed as allowed.
    """

    cluster: str
    direction: Direction
    reason: str
    may_deny: bool = False


@dataclass(frozen=True)
class UndeclaredFlows:
    """The database flows that policies allow beyond `policy.allow`, and the reasons why that list may be inexact.

    If both fields are empty, the policies allow nothing undeclared.
    """

    excess: tuple[ExcessFlows, ...] = ()
    unknown: tuple[UndeclaredFlowsGap, ...] = ()


def restricted_directions(plan: Plan) -> tuple[Direction, ...]:
    """Return the directions in which the undeclared flows of database pods must be denied."""
    return (Direction.INGRESS,) if plan.policy and plan.policy.ingress_only else tuple(Direction)


def find_undeclared_flows(
    plan: Plan, snapshot: PolicySnapshot, database: Sequence[Endpoint], transient: Iterable[IpAddress] = ()
) -> UndeclaredFlows:
    """Return the flows to and from the database that the policies allow beyond `plan.policy`.

    Args:
        plan: its `policy` section must have the role `database`.
        snapshot: the policies and existing pods.
        database: the database pods among `snapshot.endpoints`.
        transient: addresses of test pods and terminating pods, which a network set may still list.
    """
    assert plan.policy is not None
    evaluator, search = Evaluator(snapshot), _Search(plan, PeerClasses(plan, snapshot, transient), database)
    for pod in database:
        for direction in restricted_directions(plan):
            chains = build_chains(evaluator, pod, direction)
            for reason in describe_unmodelled(evaluator, pod, direction, chains):
                search.unknown.append(UndeclaredFlowsGap(pod.cluster, direction, reason, may_deny=True))
            for reason in (*describe_bypasses(snapshot, pod, direction), *describe_rejected(snapshot, pod, direction)):
                search.unknown.append(UndeclaredFlowsGap(pod.cluster, direction, reason))
            undeclared = none_of(intended_flows(plan, plan.policy, snapshot, pod, direction))
            for rule, allowed in allowed_by_rule(chains).items():
                search.examine(pod, direction, rule, all_of(undeclared, allowed))
    return UndeclaredFlows(tuple(search.excess.values()), tuple(dict.fromkeys(search.unknown)))


class _Search:
    def __init__(self, plan: Plan, peers: PeerClasses, database: Sequence[Endpoint]) -> None:
        assert plan.policy is not None
        role = plan.policy.role(DATABASE)
        self._role, self._ports = with_labels({role.key: role.value}), database_of(plan).ports
        self._peers, self._database = peers, database
        self._examined: set[tuple[str, Direction, str, Selector]] = set()
        self.excess: dict[tuple[str, Direction, str, bool], ExcessFlows] = {}
        self.unknown: list[UndeclaredFlowsGap] = []

    def examine(self, pod: Endpoint, direction: Direction, rule: str, flows: Selector) -> None:
        """Record in `excess` examples of `flows`, the undeclared flows that a rule allows for a pod, if there are any.

        If it cannot be decided whether there are any, the reason is added to `unknown`.
        """
        key = pod.cluster, direction, rule
        if (*key, flows) in self._examined:  # replicas mostly share their rules
            return
        self._examined.add((*key, flows))
        try:
            unknowns = [unknown for unknown in _UNKNOWNS if unknown.key in selector_keys(flows)]
            witnesses = list(self._witnesses(pod, all_of(*map(none_of, unknowns), flows)))
            certain = {internal for internal, *_ in witnesses}
            if unknowns and any(internal not in certain for internal, *_ in self._witnesses(pod, flows)):
                reason = f"{rule} may allow undeclared flows: {'; '.join(map(_UNKNOWNS.__getitem__, unknowns))}"
                self.unknown.append(UndeclaredFlowsGap(pod.cluster, direction, reason))
        except UndecidedError:
            self.unknown.append(
                UndeclaredFlowsGap(pod.cluster, direction, f"the conditions of {rule} exceed the solver's limits")
            )
            return
        for internal, part, witness in witnesses:
            peer = witness.describe_peer(self._peers.pods)
            self.excess.setdefault(
                (*key, internal),
                ExcessFlows(
                    pod=pod, direction=direction, rule=rule, internal=internal, flows=part, witness=witness, peer=peer
                ),
            )

    def _witnesses(self, pod: Endpoint, flows: Selector) -> Iterator[tuple[bool, Selector, Witness]]:
        """Yield (whether the peer is a database pod, the part of `flows` with such peers, an example flow of the part).

        There are at most two results: one for other peers, and one for database peers.
        """
        if not solve(flows, PACKETS):
            return
        outside, inside = all_of(none_of(self._role), flows), all_of(self._role, flows)
        keys = selector_keys(inside)
        replicas = [*self._peers.existing((other for other in self._database if other is not pod), keys)]
        if witness := find_witness(outside, self._peers.classes(keys, pod.cluster), self._ports):
            yield False, outside, witness
        else:
            # A rule that admits other pods also admits them with the database label; do not report it twice.
            replicas += self._peers.classes(keys, pod.cluster)
        if witness := find_witness(inside, replicas, self._ports):
            yield True, inside, witness


def intended_flows(
    plan: Plan, intent: PolicyPlan, snapshot: PolicySnapshot, pod: Endpoint, direction: Direction
) -> Selector:
    """Return the flows permitted for a database pod: `intent.allow`, DNS queries and ingress from its own node."""
    names = {region.name: Identities(snapshot).cluster_name(region.name) for region in plan.regions}
    clusters: dict[str, Selector] = {region: Equal(flows.CLUSTER, name) for region, name in names.items()}
    clusters[""] = NotIn(flows.CLUSTER, frozenset(names.values()))
    implied = _own_node(snapshot, pod) if direction is Direction.INGRESS else _dns(plan, snapshot, pod)
    external = (
        all_of(any_of(*external_hosts(flow)), with_protocol(Protocol.TCP), among(PORT, flow.ports))
        for flow in intent.external_flows(pod.cluster, ingress=direction is Direction.INGRESS)
    )
    return any_of(*_declared(intent, clusters, pod.cluster, direction), *external, implied)


def _declared(
    intent: PolicyPlan, clusters: dict[str, Selector], local_region: str, direction: Direction
) -> Iterator[Selector]:
    for role in intent.roles:
        by_ports: dict[frozenset[int], list[Selector]] = {}
        for region, cluster in clusters.items():
            peer, local = (role.name, region), (DATABASE, local_region)
            if ports := intent.ports(peer, local) if direction is Direction.INGRESS else intent.ports(local, peer):
                by_ports.setdefault(ports, []).append(cluster)
        for ports, peer_clusters in by_ports.items():
            yield all_of(
                _pods(role),
                flows.ALL_FLOWS if len(peer_clusters) == len(clusters) else any_of(*peer_clusters),
                any_of(all_of(with_protocol(Protocol.TCP), among(PORT, ports)), _NAMED_PORT),
            )


def _pods(role: PolicyRole) -> Selector:
    return all_of(
        with_labels(role.labels),
        In(flows.NAMESPACE, frozenset(role.namespaces)) if role.namespaces else flows.ALL_FLOWS,
        Equal(flows.ACCOUNT, role.service_account) if role.service_account else flows.ALL_FLOWS,
    )


def external_hosts(flow: ExternalFlow) -> Iterator[Selector]:
    """Yield alternative conditions that together match the hosts of an external flow, by CIDR or DNS name."""
    outside = Equal(flows.KIND, flows.WORLD)
    yield flows.within(ADDRESS, ipv4_set(flow.cidrs))
    if any(cidr.prefixlen == 0 for cidr in flow.cidrs):  # any host, in either IP family
        yield outside
    for name in flow.dns_names:
        yield all_of(outside, EndsWith(flows.NAME, name[1:]) if name.startswith("*") else Equal(flows.NAME, name))


def _own_node(snapshot: PolicySnapshot, pod: Endpoint) -> Selector:
    on_node = (
        endpoint
        for endpoint in snapshot.endpoints
        if endpoint.kind is not EndpointKind.POD and same_node(pod, endpoint)
    )
    return any_of(
        Equal(flows.KIND, flows.HOST), among(ADDRESS, (ip for endpoint in on_node for ip in endpoint.addresses))
    )


def _dns(plan: Plan, snapshot: PolicySnapshot, pod: Endpoint) -> Selector:
    """Return the flows to a pod's resolvers, and to the cluster's DNS servers and cache, even if it uses others."""
    region, cache = plan.region(pod.cluster), dns_cache(plan, snapshot, pod.cluster)
    addresses = dict.fromkeys((*pod.nameservers, region.resolver, region.dns_address))
    addresses |= dict.fromkeys(address for each in (cache.pods if cache else ()) for address in each.cache_addresses)
    resolvers = [resolver_at(plan, snapshot, pod.cluster, address) for address in addresses]
    untranslated = any_of(
        among(ADDRESS, (*addresses, _NODE_LOCAL_DNS)),
        Equal(flows.KIND, flows.HOST) if any(resolver.on_node for resolver in resolvers) else flows.NO_FLOWS,
        with_labels(dict([DNS_LABEL])) if dns_servers(plan, snapshot, pod.cluster) is None else flows.NO_FLOWS,
    )
    allowed = [all_of(untranslated, _queries(dict.fromkeys(DNS_PROTOCOLS, DNS_PORT)))]
    for pods in (dns_servers(plan, snapshot, pod.cluster), cache, *(resolver.backends for resolver in resolvers)):
        if pods:
            allowed.append(all_of(with_labels(pods.labels), _queries(pods.ports)))
    return any_of(*dict.fromkeys(allowed))


def _queries(ports: Mapping[Protocol, int]) -> Selector:
    by_protocol = (all_of(with_protocol(kind), among(PORT, {DNS_PORT, port})) for kind, port in ports.items())
    return any_of(*by_protocol, _NAMED_PORT)


def choose_probe_flow(
    plan: Plan, snapshot: PolicySnapshot, excess: ExcessFlows, test_pod: Endpoint, vantage_points: Sequence[Endpoint]
) -> Flow | None:
    """Return a flow between the test pod and a vantage point that can confirm the undeclared flows `excess`, or None.

    Args:
        plan: external hosts are contacted only on the port in `plan.egress`.
        snapshot: the policies, and all the endpoints in the other arguments.
        excess: the flows to confirm.
        test_pod: has the database's labels, and must be subject to the same rule as the database pod.
        vantage_points: pods, nodes and the egress host, in order of preference.
    """
    peers, evaluator, keys = PeerClasses(plan, snapshot), Evaluator(snapshot), selector_keys(excess.flows)
    ingress = excess.direction is Direction.INGRESS
    for peer in (point for point in vantage_points if point is not test_pod):
        (usable,) = peers.existing([peer], keys)
        if peer.kind is not EndpointKind.POD:  # it has no test listener, and only TCP responds without one
            usable = all_of(usable, with_protocol(Protocol.TCP))
        if peer.kind is EndpointKind.EXTERNAL:
            usable = all_of(usable, among(flows.PORT, [plan.egress.port] if plan.egress and not ingress else []))
        if witness := _sendable(plan, excess, usable):
            protocol = next(protocol for protocol in Protocol if protocol.number == witness.protocol)
            port = witness.port if protocol in PORT_PROTOCOLS else 0
            probed, real = (
                Flow(peer, pod, protocol, port) if ingress else Flow(pod, peer, protocol, port)
                for pod in (test_pod, excess.pod)
            )
            deciders = {evaluator.decide_direction(flow, excess.direction).decider for flow in (probed, real)}
            if len(deciders) == 1 or all(decider.startswith("profile/") for decider in deciders):
                return probed
    return None


def labels_to_probe(
    plan: Plan, snapshot: PolicySnapshot, excess: ExcessFlows, namespace: str
) -> tuple[str, dict[str, str]] | None:
    """Return (region, pod labels) for a new pod in `namespace` to be a peer of the flows `excess`, and so test them.

    The pod has the default service account. The result is None if no such pod is found, or it needs no label.
    """
    keys = selector_keys(excess.flows)
    fixed = {flows.NAMESPACE: namespace, flows.ACCOUNT: "default"}
    absent = [*flows.PORT_NAME.values(), *(key for key in keys if key.startswith(flows.ACCOUNT_LABEL))]
    for region in sorted((region.name for region in plan.regions), key=lambda name: name != excess.pod.cluster):
        new_pod = all_of(
            with_attributes(fixed, [*fixed, *absent]), PeerClasses(plan, snapshot).hypothetical(region, keys)
        )
        if (witness := _sendable(plan, excess, new_pod)) and witness.labels():
            return region, witness.labels()
    return None


def _sendable(plan: Plan, excess: ExcessFlows, peer: Selector) -> Witness | None:
    with suppress(UndecidedError):
        ports = (excess.witness.port, *database_of(plan).ports)
        return find_witness(all_of(peer, _SENDABLE, excess.flows), [flows.ALL_FLOWS], ports)
    return None
