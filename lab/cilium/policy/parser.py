"""Parse Cilium's own policies, following its policy reference, and Kubernetes NetworkPolicies with its semantics."""

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Network
from typing import Any

from meshproof.lab.cilium.policy.model import (
    CLUSTER_KEY,
    K8S,
    NAMESPACE_KEY,
    NAMESPACE_LABELS,
    AgentRule,
    CidrPeer,
    EndpointSelector,
    EndpointSelectorError,
    EntityPeer,
    InvalidPolicyError,
    PolicySemantics,
    PolicySpec,
    PortProtocol,
    RuleDirection,
    RulePeer,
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

PORT_PROTOCOLS = ("tcp", "udp", "sctp")
_MAX_PORTS = 40
_SECTIONS = (
    ("ingress", RuleDirection.INGRESS, False),
    ("ingressDeny", RuleDirection.INGRESS, True),
    ("egress", RuleDirection.EGRESS, False),
    ("egressDeny", RuleDirection.EGRESS, True),
)
_PEER_FIELDS = {
    RuleDirection.INGRESS: ("fromEndpoints", "fromEntities", "fromCIDR", "fromCIDRSet", "fromNodes", "fromGroups"),
    RuleDirection.EGRESS: (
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
_UNSUPPORTED_IN_RULES = frozenset({"fromRequires", "toRequires", "authentication"})
_UNSUPPORTED_IN_PORTS = frozenset({"rules", "serverNames", "listener", "terminatingTLS", "originatingTLS"})
_ICMP_TYPES = {"EchoReply": 0, "DestinationUnreachable": 3, "Redirect": 5, "EchoRequest": 8, "EchoReq": 8, "Echo": 8}
_END_PORT_SINCE = _DEFAULT_DENY_SINCE = (1, 16)

_KUBERNETES_PEER_FIELDS = {RuleDirection.INGRESS: "from", RuleDirection.EGRESS: "to"}


def read_policy(obj: Mapping[str, Any], semantics: PolicySemantics) -> tuple[PolicySpec, ...]:
    """Parse the `spec` and `specs` of a policy, which is cluster-wide if it has no namespace.

    Raises:
        InvalidPolicyError: the agent would reject the policy.
    """
    meta = obj["metadata"]
    namespace = str(meta.get("namespace") or "")
    name = "/".join(filter(None, ("cnp" if namespace else "ccnp", namespace, meta["name"])))
    specs = [*([obj["spec"]] if obj.get("spec") else []), *(obj.get("specs") or ())]
    if not specs:
        raise InvalidPolicyError(f"{name} has neither spec nor specs")
    try:
        return tuple(_SpecParser(name, namespace, semantics).read(spec) for spec in specs)
    except (EndpointSelectorError, TypeError, AttributeError, KeyError, ValueError) as error:
        raise InvalidPolicyError(f"{name} is invalid: {error}") from error


class _SpecParser:
    def __init__(self, name: str, namespace: str, semantics: PolicySemantics) -> None:
        self._name = name
        self._namespace = namespace
        self._semantics = semantics
        self._warnings: list[str] = []

    def read(self, spec: Mapping[str, Any]) -> PolicySpec:
        self._warnings = []
        if "nodeSelector" in spec:
            self._warnings.append(f"{self._name}: host policies (nodeSelector) are not enforced by the lab")
        if "nodeSelector" not in spec and "endpointSelector" not in spec:
            raise InvalidPolicyError("endpointSelector is missing")
        rules, isolates = [], set()
        default_deny = spec.get("enableDefaultDeny") or {} if self._semantics.version >= _DEFAULT_DENY_SINCE else {}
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
        return PolicySpec(self._name, subject, tuple(rules), frozenset(isolates), tuple(self._warnings))

    def _subject(self, selector: Mapping[str, Any]) -> EndpointSelector:
        """Parse a policy's endpointSelector, and restrict it to the policy's namespace if it has one."""
        parsed = read_selector(selector)
        return (
            parsed.without_key(NAMESPACE_KEY).with_requirements(has_value(NAMESPACE_KEY, self._namespace))
            if self._namespace
            else parsed
        )

    def _rule(self, entry: Mapping[str, Any], direction: RuleDirection, deny: bool, name: str) -> AgentRule | None:
        """Parse a rule. Return None for `{}`, which enables default deny and allows nothing."""
        peers = self._peers(entry, direction, name)
        ports, icmp_types = self._ports(entry, name), self._icmp_types(entry)
        self._warn_unsupported(name, entry, _UNSUPPORTED_IN_RULES)
        if ports is not None and icmp_types is not None:
            raise InvalidPolicyError(f"{name} has both toPorts and icmps")
        if peers is None and ports is None and icmp_types is None:
            return None
        return AgentRule(direction, deny, peers, ports, icmp_types, name)

    def _peers(self, entry: Mapping[str, Any], direction: RuleDirection, name: str) -> tuple[RulePeer, ...] | None:
        """Parse the sources or destinations of a Cilium policy rule.

        Return None, which matches all peers, if the rule has no peer field. An empty list matches no peer.
        """
        fields = [field for field in _PEER_FIELDS[direction] if entry.get(field) is not None]
        if sum(bool(entry[field]) for field in fields) > 1:
            raise InvalidPolicyError(f"{name} has peers of several kinds: {', '.join(fields)}")
        if not fields:
            return None
        peers: list[RulePeer] = []
        for field in fields:
            kind = field.removeprefix("from").removeprefix("to")
            for peer in entry[field]:
                if field in _UNSUPPORTED_PEERS:
                    self._warnings.append(f"{name}: {field} is not supported by the lab and matches no peer")
                elif kind == "Endpoints":
                    peers.append(self._peer_selector(peer))
                elif kind == "Entities":
                    peers.append(_entity(peer, name))
                else:
                    peers += self._cidr_peers(peer, name)
        return tuple(peers)

    def _peer_selector(self, selector: Mapping[str, Any]) -> EndpointSelector:
        """Parse a peer selector and add the implicit namespace and cluster requirements."""
        parsed = read_selector(selector)
        if parsed.is_reserved:
            return parsed
        has_namespace = parsed.has_key(NAMESPACE_KEY) or parsed.has_key_prefix(NAMESPACE_LABELS)
        if not has_namespace:
            parsed = parsed.with_requirements(
                has_value(NAMESPACE_KEY, self._namespace) if self._namespace else exists(NAMESPACE_KEY)
            )
        return with_default_cluster(parsed, self._semantics)

    def _cidr_peers(self, peer: Any, name: str) -> Iterator[CidrPeer]:
        if isinstance(peer, str):
            peer = {"cidr": peer if "/" in peer else f"{peer}/32"}
        if "cidr" not in peer:
            self._warnings.append(f"{name}: CIDR groups are not supported by the lab and match no peer")
            return
        if ":" in peer["cidr"]:
            return  # the lab has no IPv6
        cidr = IPv4Network(peer["cidr"], strict=False)
        excluded = tuple(IPv4Network(part, strict=False) for part in peer.get("except") or ())
        if not all(part.subnet_of(cidr) for part in excluded):
            raise InvalidPolicyError(f"{name} has an except CIDR outside {cidr}")
        yield CidrPeer(cidr, excluded)

    def _ports(self, entry: Mapping[str, Any], name: str) -> tuple[PortProtocol, ...] | None:
        if not entry.get("toPorts"):
            return None
        ports: list[PortProtocol] = []
        for group in entry["toPorts"]:
            self._warn_unsupported(name, group, _UNSUPPORTED_IN_PORTS)
            if len(group.get("ports") or ()) > _MAX_PORTS:
                raise InvalidPolicyError(f"{name} has more than {_MAX_PORTS} ports")
            for port in group.get("ports") or ():
                ports += _port(port, self._semantics, name)
        return tuple(ports)

    def _icmp_types(self, entry: Mapping[str, Any]) -> tuple[int, ...] | None:
        if not entry.get("icmps"):
            return None
        fields = [field for group in entry["icmps"] for field in group.get("fields") or ()]
        types = [field["type"] for field in fields if field.get("family", "IPv4") == "IPv4"]
        return tuple(_ICMP_TYPES[icmp_type] if icmp_type in _ICMP_TYPES else int(icmp_type) for icmp_type in types)

    def _warn_unsupported(self, name: str, entry: Mapping[str, Any], unsupported: frozenset[str]) -> None:
        for field in sorted(unsupported & {field for field, value in entry.items() if value}):
            self._warnings.append(f"{name}: {field} is ignored by the lab; the rest of the rule is enforced")


def with_default_cluster(selector: EndpointSelector, semantics: PolicySemantics) -> EndpointSelector:
    """Return a peer selector, limited to the local cluster if `policy-default-local-cluster` is on.

    A selector that already names a cluster is returned unchanged.
    """
    if not semantics.local_cluster or selector.has_key(CLUSTER_KEY):
        return selector
    return selector.with_requirements(has_value(CLUSTER_KEY, semantics.cluster))


def _entity(name: Any, rule: str) -> EntityPeer:
    if name not in ENTITIES:
        raise InvalidPolicyError(f"{rule}: unknown entity {name!r}")
    return EntityPeer(name)


def _port(port: Mapping[str, Any], semantics: PolicySemantics, name: str) -> Iterator[PortProtocol]:
    protocol = str(port.get("protocol") or "ANY").lower()
    if protocol not in (*PORT_PROTOCOLS, "any"):
        raise InvalidPolicyError(f"{name}: invalid port protocol {port['protocol']!r}")
    text = str(port.get("port", 0))
    for proto in PORT_PROTOCOLS if protocol == "any" else (protocol,):
        if not text.isdigit():
            yield PortProtocol(proto, name=text)
            continue
        first = int(text)
        last = int(port.get("endPort") or 0) if semantics.version >= _END_PORT_SINCE else 0
        if not 0 <= first <= 65535 or (last and not first <= last <= 65535):
            raise InvalidPolicyError(f"{name}: invalid port range {first}-{last or first}")
        yield PortProtocol(proto, first, last or first)


def read_network_policy(obj: Mapping[str, Any], semantics: PolicySemantics) -> PolicySpec:
    """Parse a NetworkPolicy. Raises InvalidPolicyError."""
    meta, spec = obj["metadata"], obj.get("spec") or {}
    name, namespace = f"knp/{meta['namespace']}/{meta['name']}", str(meta["namespace"])
    types = spec.get("policyTypes") or ["Ingress", *(["Egress"] if spec.get("egress") else [])]
    try:
        subject = _pod_selector(spec.get("podSelector") or {}).with_requirements(has_value(NAMESPACE_KEY, namespace))
        directions = [direction for direction in RuleDirection if direction.value.title() in types]
        rules = [
            AgentRule(
                direction,
                deny=False,
                peers=_kubernetes_peers(entry.get(_KUBERNETES_PEER_FIELDS[direction]), namespace, semantics),
                ports=tuple(map(_kubernetes_port, entry["ports"])) if entry.get("ports") else None,
                icmp_types=None,
                name=f"{name}/{direction.value}/{index}",
            )
            for direction in directions
            for index, entry in enumerate(spec.get(direction.value) or ())
        ]
    except (EndpointSelectorError, TypeError, AttributeError, KeyError, ValueError) as error:
        raise InvalidPolicyError(f"{name} is invalid: {error}") from error
    return PolicySpec(name, subject, tuple(rules), frozenset(directions))


def _kubernetes_peers(entries: Any, namespace: str, semantics: PolicySemantics) -> tuple[RulePeer, ...] | None:
    """Parse a NetworkPolicy's `from` or `to` list. Return None, which matches all peers, if it is missing or empty."""
    return tuple(_kubernetes_peer(entry, namespace, semantics) for entry in entries) if entries else None


def _kubernetes_peer(entry: Mapping[str, Any], namespace: str, semantics: PolicySemantics) -> RulePeer:
    if block := entry.get("ipBlock"):
        return CidrPeer(IPv4Network(block["cidr"]), tuple(map(IPv4Network, block.get("except") or ())))
    if entry.get("podSelector") is None and entry.get("namespaceSelector") is None:
        raise InvalidPolicyError(f"peer {entry!r} has no ipBlock, podSelector or namespaceSelector")
    pods = _pod_selector(entry.get("podSelector") or {})
    if entry.get("namespaceSelector") is None:
        pods = pods.with_requirements(has_value(NAMESPACE_KEY, namespace))
    else:
        namespaces = read_selector(entry["namespaceSelector"], lambda key: (K8S, NAMESPACE_LABELS + key))
        pods = pods.with_requirements(*(namespaces.requirements or (exists(NAMESPACE_KEY),)))
    return with_default_cluster(pods, semantics)


def _pod_selector(selector: Mapping[str, Any]) -> EndpointSelector:
    return read_selector(selector, lambda key: (K8S, key))


def _kubernetes_port(entry: Mapping[str, Any]) -> PortProtocol:
    protocol, port = str(entry.get("protocol") or "TCP").lower(), entry.get("port")
    if port is None:
        return PortProtocol(protocol)
    if isinstance(port, str) and not port.isdigit():
        return PortProtocol(protocol, name=port)
    return PortProtocol(protocol, int(port), int(entry.get("endPort") or port))
