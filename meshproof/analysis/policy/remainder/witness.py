"""Pick and describe a witness: a concrete example of a set of flows."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address

from meshproof.analysis.policy.additive import PORT_PROTOCOLS
from meshproof.analysis.policy.calico.rules import ALL_ICMP
from meshproof.analysis.policy.model import Endpoint, Protocol
from meshproof.analysis.policy.remainder import flows
from meshproof.analysis.policy.remainder.flows import (
    ADDRESS,
    PORT,
    PROTOCOL,
    all_of,
    among,
    none_of,
    with_protocol,
    within,
)
from meshproof.analysis.policy.remainder.peers import with_attributes
from meshproof.analysis.policy.selectors.satisfiable import selector_keys, solve
from meshproof.analysis.policy.selectors.terms import Selector
from meshproof.analysis.policy.sets.cidrs import ALL_IPV4, ALL_IPV6, address_at, dual_stack_set
from meshproof.analysis.policy.sets.intervals import IntervalSet
from meshproof.analysis.policy.sets.ports import LAST_PORT
from meshproof.model.formatting import format_list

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
_PROTOCOL_NAMES = {each.number: each.value for each in Protocol}
_KIND_NAMES = {flows.WORLD: "host", flows.NODE: "node", flows.HOST: "the pod's own node"}
_MAX_LISTED = 6


@dataclass(frozen=True)
class Witness:
    """A flow between a selected pod and a peer.

    Attributes:
        peer: the peer's attributes (see `flows`) that the flow depends on.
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
            pod = next(each for each in pods if self.address in each.addresses)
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
    """Return a flow of the set for the first peer class that has one, preferring TCP and `ports`.

    Raises:
        UndecidedError: the solver's limits were exceeded.
    """
    flow_set = all_of(flow_set, PACKETS)
    peer = next((each for each in peers if solve(each, flow_set)), None) if solve(flow_set) else None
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
        yield from (_PROTOCOL_NAMES.get(each, f"IP protocol {each}") for each in range(256) if each in others)


def _values(flow_set: Selector, key: str) -> IntervalSet:
    """Return every value that a numeric attribute takes in the set."""
    values = IntervalSet()
    while solution := solve(none_of(within(key, values)), flow_set):
        values |= solution.numbers[key]
    return values
