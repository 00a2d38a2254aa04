"""Parse CiliumNetworkPolicy and CiliumClusterwideNetworkPolicy objects, following Cilium's policy reference."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Network
from typing import Any

from lab.cilium.policy.model import (
    Dialect,
    Direction,
    Entity,
    Networks,
    Peer,
    PolicyError,
    PolicyRule,
    PolicySpec,
    Port,
)
from lab.cilium.policy.selectors import (
    CLUSTER_KEY,
    NAMESPACE_KEY,
    NAMESPACE_LABELS,
    Selector,
    SelectorError,
    exists,
    has_value,
    read_selector,
)

ENTITIES = frozenset(
    {
        "all",
        "cluster",
        "health",
        "host",
        "ingress",
        "init",
        "kube-apiserver",
        "none",
        "remote-node",
        "unmanaged",
        "world",
        "world-ipv4",
        "world-ipv6",
    }
)
"""The valid values of `fromEntities` and `toEntities`."""

WITH_PORTS = ("tcp", "udp", "sctp")
_MOST_PORTS = 40
_SECTIONS = (
    ("ingress", Direction.INGRESS, False),
    ("ingressDeny", Direction.INGRESS, True),
    ("egress", Direction.EGRESS, False),
    ("egressDeny", Direction.EGRESS, True),
)
_PEER_FIELDS = {
    Direction.INGRESS: ("fromEndpoints", "fromEntities", "fromCIDR", "fromCIDRSet", "fromNodes", "fromGroups"),
    Direction.EGRESS: (
        "toEndpoints",
        "toEntities",
        "toCIDR",
        "toCIDRSet",
        "toNodes",
        "toGroups",
        "toServices",
        "toFQDNs",
    ),
}
_UNSUPPORTED_PEERS = frozenset({"fromNodes", "toNodes", "fromGroups", "toGroups", "toServices", "toFQDNs"})
_UNSUPPORTED_BESIDE = frozenset({"fromRequires", "toRequires", "authentication"})
_UNSUPPORTED_IN_PORTS = frozenset({"rules", "serverNames", "listener", "terminatingTLS", "originatingTLS"})
_ICMP_TYPES = {"EchoReply": 0, "DestinationUnreachable": 3, "Redirect": 5, "EchoRequest": 8, "EchoReq": 8, "Echo": 8}
_END_PORT_SINCE = _DEFAULT_DENY_SINCE = (1, 16)


def read_policy(obj: Mapping[str, Any], semantics: Dialect) -> tuple[PolicySpec, ...]:
    """Parse the `spec` and `specs` of a policy, which is cluster-wide if it has no namespace.

    Raises:
        InvalidPolicyError: the agent would reject the policy.
    """
    meta = obj["metadata"]
    namespace = str(meta.get("namespace") or "")
    name = "/".join(filter(None, ("cnp" if namespace else "ccnp", namespace, meta["name"])))
    specs = [*([obj["spec"]] if obj.get("spec") else []), *(obj.get("specs") or ())]
    if not specs:
        raise PolicyError(f"{name} has neither spec nor specs")
    try:
        return tuple(_Reader(name, namespace, semantics).read(spec) for spec in specs)
    except (SelectorError, TypeError, AttributeError, KeyError, ValueError) as error:
        raise PolicyError(f"{name} is invalid: {error}") from error


class _Reader:
    def __init__(self, name: str, namespace: str, semantics: Dialect) -> None:
        self._name = name
        self._namespace = namespace
        self._dialect = semantics
        self._notes: list[str] = []

    def read(self, spec: Mapping[str, Any]) -> PolicySpec:
        self._notes = []
        if "nodeSelector" in spec:
            self._notes.append(f"{self._name}: host policies (nodeSelector) are not enforced by the lab")
        if "nodeSelector" not in spec and "endpointSelector" not in spec:
            raise PolicyError("endpointSelector is missing")
        rules, isolates = [], set()
        default_deny = spec.get("enableDefaultDeny") or {} if self._dialect.version >= _DEFAULT_DENY_SINCE else {}
        for section, direction, deny in _SECTIONS:
            entries = spec.get(section) or ()
            if entries and default_deny.get(direction.value) is not False:
                isolates.add(direction)
            for index, entry in enumerate(entries):
                rule = self._rule(entry, direction, deny, f"{self._name}/{section}/{index}")
                rules += [rule] if rule is not None else []
        if "nodeSelector" in spec:
            rules, isolates = [], set()
        subject = self._subject(spec.get("endpointSelector") or {})
        return PolicySpec(self._name, subject, tuple(rules), frozenset(isolates), tuple(self._notes))

    def _subject(self, selector: Mapping[str, Any]) -> Selector:
        """Parse the endpointSelector. A namespaced policy always applies to its own namespace."""
        parsed = read_selector(selector)
        return (
            parsed.without(NAMESPACE_KEY).also(has_value(NAMESPACE_KEY, self._namespace)) if self._namespace else parsed
        )

    def _rule(self, entry: Mapping[str, Any], direction: Direction, deny: bool, name: str) -> PolicyRule | None:
        """Parse a rule. Return None for `{}`, which enables default deny and allows nothing."""
        peers = self._peers(entry, direction, name)
        ports, icmp_types = self._ports(entry, name), self._icmp_types(entry)
        self._note_fields(name, entry, _UNSUPPORTED_BESIDE)
        if ports is not None and icmp_types is not None:
            raise PolicyError(f"{name} has both toPorts and icmps")
        if peers is None and ports is None and icmp_types is None:
            return None
        return PolicyRule(direction, deny, peers, ports, icmp_types, name)

    def _peers(self, entry: Mapping[str, Any], direction: Direction, name: str) -> tuple[Peer, ...] | None:
        """Parse a rule's peers. An empty list matches no peer; an absent one matches all and yields None."""
        fields = [field for field in _PEER_FIELDS[direction] if entry.get(field) is not None]
        if sum(bool(entry[field]) for field in fields) > 1:
            raise PolicyError(f"{name} has peers of several kinds: {', '.join(fields)}")
        if not fields:
            return None
        peers: list[Peer] = []
        for field in fields:
            kind = field.removeprefix("from").removeprefix("to")
            for peer in entry[field]:
                if field in _UNSUPPORTED_PEERS:
                    self._notes.append(f"{name}: {field} is not supported by the lab and matches no peer")
                elif kind == "Endpoints":
                    peers.append(self._peer_selector(peer))
                elif kind == "Entities":
                    peers.append(_entity(peer, name))
                else:
                    peers += self._networks(peer, name)
        return tuple(peers)

    def _peer_selector(self, selector: Mapping[str, Any]) -> Selector:
        """Parse a peer selector and add the implicit namespace and cluster requirements."""
        parsed = read_selector(selector)
        if parsed.is_reserved:
            return parsed
        has_namespace = parsed.names(NAMESPACE_KEY) or parsed.names_any(NAMESPACE_LABELS)
        if not has_namespace:
            parsed = parsed.also(
                has_value(NAMESPACE_KEY, self._namespace) if self._namespace else exists(NAMESPACE_KEY)
            )
        return in_cluster(parsed, self._dialect)

    def _networks(self, peer: Any, name: str) -> Iterator[Networks]:
        if isinstance(peer, str):
            peer = {"cidr": peer if "/" in peer else f"{peer}/32"}
        if "cidr" not in peer:
            self._notes.append(f"{name}: CIDR groups are not supported by the lab and match no peer")
            return
        if ":" in peer["cidr"]:
            return  # the lab has no IPv6
        cidr = IPv4Network(peer["cidr"], strict=False)
        excluded = tuple(IPv4Network(part, strict=False) for part in peer.get("except") or ())
        if not all(part.subnet_of(cidr) for part in excluded):
            raise PolicyError(f"{name} has an except CIDR outside {cidr}")
        yield Networks(cidr, excluded)

    def _ports(self, entry: Mapping[str, Any], name: str) -> tuple[Port, ...] | None:
        if not entry.get("toPorts"):
            return None
        ports: list[Port] = []
        for group in entry["toPorts"]:
            self._note_fields(name, group, _UNSUPPORTED_IN_PORTS)
            if len(group.get("ports") or ()) > _MOST_PORTS:
                raise PolicyError(f"{name} has more than {_MOST_PORTS} ports")
            for port in group.get("ports") or ():
                ports += _port(port, self._dialect, name)
        return tuple(ports)

    def _icmp_types(self, entry: Mapping[str, Any]) -> tuple[int, ...] | None:
        if not entry.get("icmps"):
            return None
        fields = [field for group in entry["icmps"] for field in group.get("fields") or ()]
        types = [field["type"] for field in fields if field.get("family", "IPv4") == "IPv4"]
        return tuple(_ICMP_TYPES[icmp_type] if icmp_type in _ICMP_TYPES else int(icmp_type) for icmp_type in types)

    def _note_fields(self, name: str, entry: Mapping[str, Any], unsupported: frozenset[str]) -> None:
        for field in sorted(unsupported & {field for field, value in entry.items() if value}):
            self._notes.append(f"{name}: {field} is ignored by the lab; the rest of the rule is enforced")


def in_cluster(selector: Selector, semantics: Dialect) -> Selector:
    """Restrict a peer selector that names no cluster to the local one, if that is the agent's default."""
    if not semantics.local_cluster or selector.names(CLUSTER_KEY):
        return selector
    return selector.also(has_value(CLUSTER_KEY, semantics.cluster))


def _entity(name: Any, rule: str) -> Entity:
    if name not in ENTITIES:
        raise PolicyError(f"{rule}: unknown entity {name!r}")
    return Entity(name)


def _port(port: Mapping[str, Any], semantics: Dialect, name: str) -> Iterator[Port]:
    protocol = str(port.get("protocol") or "ANY").lower()
    if protocol not in (*WITH_PORTS, "any"):
        raise PolicyError(f"{name}: invalid port protocol {port['protocol']!r}")
    text = str(port.get("port", 0))
    for proto in WITH_PORTS if protocol == "any" else (protocol,):
        if not text.isdigit():
            yield Port(proto, name=text)
            continue
        first = int(text)
        last = int(port.get("endPort") or 0) if semantics.version >= _END_PORT_SINCE else 0
        if not 0 <= first <= 65535 or (last and not first <= last <= 65535):
            raise PolicyError(f"{name}: invalid port range {first}-{last or first}")
        yield Port(proto, first, last or first)
