"""Define compiled policy as ordered per-pod rules on IP addresses, and render that of a node as an nftables table.

The forward hook accepts established connections. A new connection traverses the source pod's egress chain and then the
destination pod's ingress chain, for whichever is local. The input hook filters traffic from pods to their node. Traffic
from a node to its pods is not filtered, as in Calico and Cilium. Pods without policy cost one lookup per verdict map.

For debugging, chains are named by direction and veth (`egress-DEVICE`), and rules have counters and name their policy.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Address, IPv4Network, collapse_addresses

_PORT_PROTOCOLS = "{ tcp, udp, sctp }"
_MAX_COMMENT_BYTES = 127

_Sets = Mapping[frozenset[IPv4Network], str]


class FilterAction(str, Enum):
    """The verdict for a matching packet."""

    ACCEPT = "accept"
    DROP = "drop"
    PASS = "pass"  # noqa: S105 - a verdict
    """Continue with the next chain, as between Calico tiers."""


@dataclass(frozen=True)
class PacketMatch:
    """The match criteria of a rule. All must match; None matches anything and an empty collection nothing.

    The `not_` fields list exclusions.

    Attributes:
        peers: source CIDRs for ingress, destination CIDRs for egress.
        protocol: "tcp", "udp", "sctp", "icmp" or a protocol number as a string.
        ports: inclusive (first, last) ranges of destination ports.
    """

    peers: frozenset[IPv4Network] | None = None
    not_peers: frozenset[IPv4Network] = frozenset()
    protocol: str | None = None
    not_protocol: str | None = None
    ports: tuple[tuple[int, int], ...] | None = None
    not_ports: tuple[tuple[int, int], ...] = ()
    source_ports: tuple[tuple[int, int], ...] | None = None
    icmp_type: int | None = None
    icmp_code: int | None = None


@dataclass(frozen=True)
class FilterRule:
    """A packet filter rule. `comment` names the originating policy in `nft list` output."""

    action: FilterAction
    match: PacketMatch
    comment: str = ""


@dataclass(frozen=True)
class FilterChain:
    """The rules of one direction. The first match wins, and `default_action` applies if there is none.

    PASS continues with `next_chain`, or accepts if that is None.
    """

    rules: tuple[FilterRule, ...]
    default_action: FilterAction = FilterAction.DROP
    next_chain: FilterChain | None = None


@dataclass(frozen=True)
class PodRules:
    """The compiled policy of one pod.

    Attributes:
        device: the host-side veth.
        ingress: the ingress rules, or None if no ingress policy is enforced; likewise `egress`.
    """

    device: str
    address: IPv4Address
    ingress: FilterChain | None
    egress: FilterChain | None


def policy_table(name: str, pods: Iterable[PodRules], to_host: FilterAction = FilterAction.ACCEPT) -> str:
    """Render the compiled network policy of a node's pods as an nftables table.

    Args:
        name: family and table name, such as "ip calico-policy".
        pods: the node's pods. Those without policy may be omitted unless `to_host` is DROP.
        to_host: the verdict for pod-to-node packets that egress policy allows (Calico's `DefaultEndpointToHostAction`).
    """
    ordered = sorted(pods, key=lambda pod: pod.device)
    ingress = {pod.device: pod.ingress for pod in ordered if pod.ingress is not None}
    egress = {pod.device: pod.egress for pod in ordered if pod.egress is not None}
    sets = _named_sets((*ingress.values(), *egress.values()))
    parts = [_set(set_name, cidrs) for cidrs, set_name in sets.items()]
    for device, chain in ingress.items():
        parts += _chains(f"ingress-{device}", "saddr", chain, sets)
    for device, chain in egress.items():
        parts += _chains(f"egress-{device}", "daddr", chain, sets)
    from_pods, to_pods = _jump("iifname", "egress", egress), _jump("oifname", "ingress", ingress)
    parts += _hook("forward", [*from_pods, *to_pods])
    blocked = [f'"{pod.device}"' for pod in ordered] if to_host is FilterAction.DROP else []
    drop_rules = [f"iifname {{ {', '.join(blocked)} }} counter drop"] if blocked else []
    parts += _hook("input", [*from_pods, *drop_rules])
    return f"table {name} {{\n{''.join(parts)}}}\n"


def _named_sets(chains: Iterable[FilterChain]) -> _Sets:
    """Return an nftables set name for each distinct set of CIDRs in the chains, so that rules can share sets."""
    names: dict[frozenset[IPv4Network], str] = {}
    for rule in (rule for first in chains for chain in _sequence(first) for rule in chain.rules):
        for cidrs in (rule.match.peers, rule.match.not_peers):
            if cidrs:
                names.setdefault(cidrs, f"peers-{len(names) + 1}")
    return names


def _set(name: str, cidrs: frozenset[IPv4Network]) -> str:
    # nftables rejects overlapping elements in an interval set.
    elements = ", ".join(map(str, collapse_addresses(cidrs)))
    return _block(f"set {name}", ["type ipv4_addr", "flags interval", f"elements = {{ {elements} }}"])


def _sequence(chain: FilterChain | None) -> Iterator[FilterChain]:
    while chain is not None:
        yield chain
        chain = chain.next_chain


def _chains(name: str, peer_field: str, first: FilterChain, sets: _Sets) -> Iterator[str]:
    names = [name, *(f"{name}-{number}" for number, _ in enumerate(_sequence(first.next_chain), 2))]
    for current, following, chain in zip(names, [*names[1:], None], _sequence(first), strict=True):
        # `return` resumes the base chain, which then checks the other pod. `goto` adds no frame to return to.
        verdicts = {
            FilterAction.ACCEPT: "return",
            FilterAction.DROP: "drop",
            FilterAction.PASS: f"goto {following}" if following else "return",
        }
        lines = [_rule(rule, peer_field, sets, verdicts) for rule in chain.rules if not _matches_nothing(rule.match)]
        if chain.default_action is FilterAction.DROP:
            lines.append('counter drop comment "no rule allows it"')
        elif chain.default_action is FilterAction.PASS:
            lines.append(verdicts[FilterAction.PASS])
        yield _block(f"chain {current}", lines)


def _matches_nothing(match: PacketMatch) -> bool:
    """Return whether a match has an empty collection of peers or ports, so that no packet can satisfy it.

    Such a rule is omitted, since nft rejects empty anonymous sets.
    """
    return any(values is not None and not values for values in (match.peers, match.ports, match.source_ports))


def _rule(rule: FilterRule, peer_field: str, sets: _Sets, verdicts: Mapping[FilterAction, str]) -> str:
    comment = rule.comment.replace('"', "'").encode()[:_MAX_COMMENT_BYTES].decode(errors="ignore")
    tokens = [*_conditions(rule.match, peer_field, sets), "counter", verdicts[rule.action]]
    return " ".join([*tokens, f'comment "{comment}"'] if comment else tokens)


def _conditions(match: PacketMatch, peer_field: str, sets: _Sets) -> Iterator[str]:
    if match.peers is not None:
        yield f"ip {peer_field} @{sets[match.peers]}"
    if match.not_peers:
        yield f"ip {peer_field} != @{sets[match.not_peers]}"
    yield from _protocol_conditions(match)
    if match.ports is not None:
        yield f"th dport {_port_set(match.ports)}"
    if match.not_ports:
        yield f"th dport != {_port_set(match.not_ports)}"
    if match.source_ports is not None:
        yield f"th sport {_port_set(match.source_ports)}"
    if match.icmp_type is not None:
        yield f"icmp type {match.icmp_type}"
    if match.icmp_code is not None:
        yield f"icmp code {match.icmp_code}"


def _protocol_conditions(match: PacketMatch) -> Iterator[str]:
    by_port = match.ports is not None or match.not_ports or match.source_ports is not None
    if match.protocol is not None:
        yield f"meta l4proto {match.protocol}"
    elif by_port:
        # Otherwise nft would read the first header bytes of any protocol as ports.
        yield f"meta l4proto {_PORT_PROTOCOLS}"
    if match.not_protocol is not None:
        yield f"meta l4proto != {match.not_protocol}"


def _port_set(ranges: Iterable[tuple[int, int]]) -> str:
    merged: list[tuple[int, int]] = []
    for first, last in sorted(ranges):
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(last, merged[-1][1]))
        else:
            merged.append((first, last))
    return f"{{ {', '.join(str(a) if a == b else f'{a}-{b}' for a, b in merged)} }}"


def _jump(interface_field: str, direction: str, chains: Iterable[str]) -> list[str]:
    targets = [f'"{device}" : jump {direction}-{device}' for device in chains]
    return [f"{interface_field} vmap {{ {', '.join(targets)} }}"] if targets else []


def _hook(hook: str, lines: list[str]) -> list[str]:
    if not lines:
        return []
    head = [f"type filter hook {hook} priority filter", "ct state established,related accept"]
    return [_block(f"chain {hook}", [*head, *lines])]


def _block(head: str, lines: Iterable[str]) -> str:
    return f"    {head} {{\n{''.join(f'        {line}{chr(10)}' for line in lines)}    }}\n"
