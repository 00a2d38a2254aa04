"""Enumerate the possible peers of a pod, and pick and describe a witness: a concrete example of a set of flows."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address

from meshproof.analysis.policy.additive import PORT_PROTOCOLS
from meshproof.analysis.policy.calico.rules import ALL_ICMP
from meshproof.analysis.policy.identity import SPECIAL_ENTITIES, Identities
from meshproof.analysis.policy.model import Endpoint, EndpointKind, Engine, PolicySnapshot, Protocol
from meshproof.analysis.policy.selectors.satisfiable import selector_keys, solve
from meshproof.analysis.policy.selectors.syntax import Equal, Has, In, Not, NotIn, Selector
from meshproof.analysis.policy.sets import ALL_IPV4, ALL_IPV6, LAST_PORT, IntervalSet, address_at, dual_stack_set
from meshproof.analysis.policy.undeclared import flows
from meshproof.analysis.policy.undeclared.flows import (
    ADDRESS,
    KIND,
    PORT,
    PROTOCOL,
    all_of,
    among,
    any_of,
    none_of,
    with_protocol,
    within,
)
from meshproof.model.cidr import IpAddress
from meshproof.model.formatting import format_list
from meshproof.model.plan import Plan

_KINDS = {EndpointKind.POD: flows.POD, EndpointKind.EXTERNAL: flows.WORLD}
_ANY_POD = all_of(Equal(KIND, flows.POD), Has(flows.HYPOTHETICAL), Has(flows.NAMESPACE), Has(flows.ACCOUNT))

_PORTS = IntervalSet(((1, LAST_PORT),))
_DOMAINS = {
    ADDRESS: ALL_IPV4 | ALL_IPV6,
    flows.OWN_IPV6: ALL_IPV6,
    PROTOCOL: IntervalSet(((1, 255),)),
    PORT: _PORTS,
    flows.SOURCE_PORT: _PORTS,
    flows.ICMP: ALL_ICMP,
}
PACKETS = all_of(
    *(within(key, numbers) for key, numbers in _DOMAINS.items()),
    none_of(all_of(with_protocol(Protocol.ICMP), flows.IPV6), all_of(with_protocol(Protocol.ICMPV6), flows.IPV4)),
)
"""All well-formed first packets."""

_EXAMPLES = dual_stack_set(["192.0.2.1", "2001:db8::1"])
_PROTOCOL_NAMES = {protocol.number: protocol.value for protocol in Protocol}
_KIND_NAMES = {flows.WORLD: "host", flows.NODE: "node", flows.HOST: "the pod's own node"}
_MAX_LISTED = 6


class PeerClasses:
    """Groups a pod's possible peers into classes that policies treat alike.

    The methods' `keys` are the peer attributes, such as labels, that the policies test.
    An address in use belongs to its current pod. A new pod can get any free address of its cluster's pod CIDR.

    Args:
        plan: provides the pod and node CIDRs.
        snapshot: provides the existing pods and namespaces.
        transient: addresses in use by pods that are not in `snapshot`.
    """

    def __init__(self, plan: Plan, snapshot: PolicySnapshot, transient: Iterable[IpAddress] = ()) -> None:
        self._plan, self._snapshot, self._cluster_name = plan, snapshot, Identities(snapshot).cluster_name
        self.pods = [endpoint for endpoint in snapshot.endpoints if endpoint.kind is EndpointKind.POD]
        self._nodes = dual_stack_set(
            {ip for endpoint in snapshot.endpoints if endpoint.kind not in _KINDS for ip in endpoint.addresses}
        )
        self._taken = dual_stack_set({*transient, *(ip for pod in self.pods for ip in pod.addresses)})
        self._ipv6_pods = dual_stack_set(region.ipv6_pod_cidr for region in plan.regions if region.ipv6_pod_cidr)

    def classes(self, keys: Collection[str], local_region: str) -> Iterator[Selector]:
        """Yield a condition for each class of peers. Existing and local pods come first, as the better examples."""
        yield from self.existing(sorted(self.pods, key=lambda pod: pod.cluster != local_region), keys)
        regions = sorted(self._plan.regions, key=lambda region: region.name != local_region)
        yield from (all_of(self.hypothetical(region.name, keys), flows.IPV4) for region in regions)
        no_pod = with_attributes({}, _pod_keys(keys))
        outside = (ALL_IPV4 | ALL_IPV6) - dual_stack_set(self._plan.pod_cidrs) - self._taken - self._nodes
        yield all_of(Equal(KIND, flows.WORLD), within(ADDRESS, outside - self._ipv6_pods), no_pod)
        for nodes in (
            self._nodes,
            (dual_stack_set(self._plan.node_cidrs) | (ALL_IPV6 - self._ipv6_pods)) - self._taken,
        ):
            yield from (all_of(Equal(KIND, kind), within(ADDRESS, nodes), no_pod) for kind in (flows.NODE, flows.HOST))
        yield from (all_of(self.hypothetical(region.name, keys), flows.IPV6) for region in regions)
        if self._snapshot.engine is Engine.CILIUM:
            yield all_of(In(KIND, frozenset(SPECIAL_ENTITIES)), no_pod)
            planned = frozenset(self._cluster_name(region.name) for region in regions)
            yield all_of(_ANY_POD, Has(flows.CLUSTER), NotIn(flows.CLUSTER, planned))

    def existing(self, endpoints: Iterable[Endpoint], keys: Collection[str]) -> Iterator[Selector]:
        """Yield a condition for each group of the endpoints that have the same values of the attributes `keys`."""
        tested = sorted({KIND, flows.CLUSTER, flows.NAME, flows.API_SERVER, *_pod_keys(keys)})
        groups: defaultdict[tuple[str | None, ...], list[IpAddress]] = defaultdict(list)
        for endpoint in endpoints:
            groups[tuple(map(self._attributes(endpoint).get, tested))].extend(endpoint.addresses)
        for values, addresses in groups.items():
            yield all_of(with_attributes(dict(zip(tested, values, strict=True)), tested), among(ADDRESS, addresses))

    def hypothetical(self, region: str, keys: Collection[str]) -> Selector:
        """Match any pod that could be created in a region. Existing namespaces keep their labels."""
        tested = [key for key in keys if key.startswith(flows.NAMESPACE_LABEL)]
        groups: defaultdict[Selector, set[str]] = defaultdict(set)
        for cluster, name in self._snapshot.namespaces:
            if cluster == region:
                groups[with_attributes(self._namespace_attributes(cluster, name), tested)].add(name)
        ipv6 = dual_stack_set([self._plan.region(region).ipv6_pod_cidr or "::/0"]) - self._taken - self._nodes
        return all_of(
            _ANY_POD,
            Equal(flows.CLUSTER, self._cluster_name(region)),
            within(ADDRESS, (dual_stack_set(self._plan.region(region).pod_cidrs) - self._taken - self._nodes) | ipv6),
            *(any_of(NotIn(flows.NAMESPACE, frozenset(names)), labels) for labels, names in groups.items()),
        )

    def _attributes(self, endpoint: Endpoint) -> dict[str, str]:
        kind = {KIND: _KINDS.get(endpoint.kind, flows.NODE)}
        if endpoint.kind is not EndpointKind.POD:
            return kind
        account = self._snapshot.service_accounts.get(
            (endpoint.cluster, endpoint.namespace, endpoint.service_account), {}
        )
        return {
            **kind,
            **self._namespace_attributes(endpoint.cluster, endpoint.namespace),
            **{flows.LABEL + key: value for key, value in endpoint.labels.items()},
            **{flows.ACCOUNT_LABEL + key: value for key, value in account.items()},
            flows.CLUSTER: self._cluster_name(endpoint.cluster),
            flows.NAMESPACE: endpoint.namespace,
            flows.ACCOUNT: endpoint.service_account or "default",
        }

    def _namespace_attributes(self, cluster: str, name: str) -> dict[str, str]:
        labels = self._snapshot.namespaces.get((cluster, name), {})
        return {flows.namespace_label(key): value for key, value in labels.items()}


def with_attributes(values: Mapping[str, str | None], keys: Iterable[str]) -> Selector:
    """Return a condition that each peer attribute in `keys` has its value in `values`, or is absent if it has none."""
    return all_of(*(Not(Has(key)) if (value := values.get(key)) is None else Equal(key, value) for key in sorted(keys)))


def _pod_keys(keys: Iterable[str]) -> list[str]:
    return [key for key in keys if key.startswith("pod.")]


@dataclass(frozen=True)
class Witness:
    """One concrete example of a set of flows between a pod and a peer.

    Attributes:
        peer: the peer's attributes that the flow depends on, such as its cluster, namespace and labels.
        protocol: IANA number.
        port: the destination port; meaningless for protocols without ports.
        source_port: 0 if unrestricted.
        extent: all protocols and ports of the set for this peer ("TCP 1-1023 and UDP 53").
    """

    peer: Mapping[str, str]
    address: IPv4Address | IPv6Address
    protocol: int
    port: int
    source_port: int
    extent: str

    def labels(self, prefix: str = flows.LABEL) -> dict[str, str]:
        """Return the labels that the peer needs; `prefix` chooses pod, namespace or service account labels."""
        return {key.removeprefix(prefix): value for key, value in sorted(self.peer.items()) if key.startswith(prefix)}

    @property
    def packet(self) -> str:
        """Protocol and ports: "TCP 26257", "ICMP"."""
        name = _PROTOCOL_NAMES.get(self.protocol, f"IP protocol {self.protocol}")
        source = f" (source port {self.source_port})" if self.source_port else ""
        return f"{name} {self.port}{source}" if name in PORT_PROTOCOLS else name

    def describe_peer(self, pods: Iterable[Endpoint]) -> str:
        """Describe the peer for a finding, by name if it is one of the existing `pods`."""
        peer, kind = self.peer, self.peer[flows.KIND]
        if flows.API_SERVER in peer:
            return "the Kubernetes API server"
        if kind == flows.HOST:
            return _KIND_NAMES[kind]
        if kind in _KIND_NAMES:
            return f"{_KIND_NAMES[kind]} {peer.get(flows.NAME, self.address)}"
        if kind != flows.POD:
            return f"entity {kind}"
        if flows.HYPOTHETICAL not in peer:
            pod = next(pod for pod in pods if self.address in pod.addresses)
            return f"pod {pod.namespace}/{pod.name} of {pod.cluster} ({self.address})"
        details = [f"namespace {peer[flows.NAMESPACE]}", f"service account {peer[flows.ACCOUNT]}"]
        for owner, prefix in (
            ("", flows.LABEL),
            ("namespace ", flows.NAMESPACE_LABEL),
            ("account ", flows.ACCOUNT_LABEL),
        ):
            details += [f"{owner}label {key}={value}" for key, value in self.labels(prefix).items()]
        details += [f"port name {peer[key]}" for key in flows.PORT_NAME.values() if key in peer]
        return f"a new pod of {peer[flows.CLUSTER]} ({', '.join(details)}, address {self.address})"


def find_witness(flow_set: Selector, peers: Iterable[Selector], ports: Sequence[int] = ()) -> Witness | None:
    """Return one example flow from `flow_set`, or None if it has no flow with any of `peers`.

    The example's peer satisfies the first possible condition in `peers`. TCP and the `ports` are preferred.

    Raises:
        UndecidedError: the solver's limits were exceeded.
    """
    flow_set = all_of(flow_set, PACKETS)
    peer = next((peer for peer in peers if solve(peer, flow_set)), None) if solve(flow_set) else None
    if peer is None:
        return None
    narrowed = all_of(peer, flow_set)
    for preference in (
        with_protocol(Protocol.TCP),
        with_protocol(Protocol.UDP),
        *(among(PORT, [port]) for port in ports),
    ):
        if solve(preference, narrowed):
            narrowed = all_of(preference, narrowed)
    solution = solve(narrowed)
    assert solution is not None
    lowest = {key: numbers.intervals[0][0] for key, numbers in solution.numbers.items()}
    address = (solution.numbers[ADDRESS] & _EXAMPLES or solution.numbers[ADDRESS]).intervals[0][0]
    same_peer = all_of(
        with_attributes(solution.labels, selector_keys(flow_set) - _DOMAINS.keys()), among(ADDRESS, [address]), flow_set
    )
    return Witness(
        solution.labels,
        address_at(address),
        lowest[PROTOCOL],
        lowest[PORT],
        0 if solution.numbers[flows.SOURCE_PORT] == _PORTS else lowest[flows.SOURCE_PORT],
        format_list(_extent(same_peer)),
    )


def _extent(flow_set: Selector) -> Iterator[str]:
    for protocol in PORT_PROTOCOLS:
        if ports := _values(all_of(with_protocol(protocol), flow_set), PORT):
            ranges = (str(first) if first == last else f"{first}-{last}" for first, last in ports.intervals)
            yield f"{protocol.value} {format_list(ranges, _MAX_LISTED)}"
    others = _values(all_of(none_of(with_protocol(*PORT_PROTOCOLS)), flow_set), PROTOCOL)
    if len(others) > _MAX_LISTED:
        yield f"{len(others)} other IP protocols"
    else:
        yield from (_PROTOCOL_NAMES.get(number, f"IP protocol {number}") for number in range(256) if number in others)


def _values(flow_set: Selector, key: str) -> IntervalSet:
    """Return every value that a numeric attribute takes in the set."""
    values = IntervalSet()
    while solution := solve(none_of(within(key, values)), flow_set):
        values |= solution.numbers[key]
    return values
