"""Parse Cilium's policy kinds, and evaluate a flow as Cilium does: deny rules, then allow rules, then default deny.

Pods and nodes match by security identity and not by CIDR, unless `policy-cidr-match-mode` includes them.

Cilium implicitly scopes a selector to the policy's namespace (any namespace if clusterwide) and, by default, to the
local cluster, unless it uses reserved labels. An empty rule matches nothing, and so does an empty list of peers other
than FQDNs, Services and groups.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from ipaddress import IPv4Address
from typing import Any

from meshproof.analysis.policy import kubernetes
from meshproof.analysis.policy.additive import (
    PORT_PROTOCOLS,
    AdditiveRule,
    EffectiveRules,
    InvalidPolicies,
    IpBlock,
    ParsedSpec,
    PortMatch,
    RuleMatcher,
    RulePeers,
    SpecIndex,
    parse_port,
    parse_specs,
)
from meshproof.analysis.policy.identity import (
    API_SERVER,
    CLUSTER,
    ENTITIES,
    HOST,
    NAMESPACE,
    NAMESPACE_LABELS,
    REMOTE_NODE,
    RESERVED,
    SPECIAL_ENTITIES,
    WORLD,
    Identities,
    build_pod_selector,
    same_node,
)
from meshproof.analysis.policy.model import (
    Direction,
    DirectionDecision,
    Endpoint,
    EndpointKind,
    EngineOptions,
    Flow,
    Policy,
    PolicyKind,
    PolicySnapshot,
    Protocol,
    Service,
)
from meshproof.analysis.policy.selectors.label_selector import (
    LabelRequirement,
    Selector,
    equals,
    exists,
    matches,
    parse_label_selector,
)
from meshproof.analysis.policy.sets import parse_cidr
from meshproof.analysis.policy.settings import NON_DEFAULT_DENY, why_ignored, why_unenforced

_CILIUM_KINDS = (PolicyKind.CILIUM_NETWORK_POLICY, PolicyKind.CILIUM_CLUSTERWIDE_NETWORK_POLICY)

_PEER_PREFIXES = {Direction.INGRESS: "from", Direction.EGRESS: "to"}
_UNRESOLVED = ("Nodes", "Groups", "FQDNs")
_ABSENT_IF_EMPTY = ("FQDNs", "Services", "Groups")
"""The peer lists that Cilium treats as missing if empty, so that the rule's ports are open to every peer."""

_ICMP_TYPES = {
    "EchoReply": 0,
    "DestinationUnreachable": 3,
    "Redirect": 5,
    "Echo": 8,
    "EchoRequest": 8,
    "RouterAdvertisement": 9,
    "RouterSelection": 10,
    "TimeExceeded": 11,
    "ParameterProblem": 12,
    "Timestamp": 13,
    "TimestampReply": 14,
    "Photuris": 40,
    "ExtendedEchoRequest": 42,
    "ExtendedEchoReply": 43,
}
_ICMPV6_TYPES = {
    name: number
    for first, names in {
        1: "DestinationUnreachable PacketTooBig TimeExceeded ParameterProblem",
        128: "EchoRequest EchoReply MulticastListenerQuery MulticastListenerReport MulticastListenerDone",
        133: "RouterSolicitation RouterAdvertisement NeighborSolicitation NeighborAdvertisement RedirectMessage",
        138: "RouterRenumbering ICMPNodeInformationQuery ICMPNodeInformationResponse",
        141: "InverseNeighborDiscoverySolicitation InverseNeighborDiscoveryAdvertisement",
        144: "HomeAgentAddressDiscoveryRequest HomeAgentAddressDiscoveryReply",
        146: "MobilePrefixSolicitation MobilePrefixAdvertisement",
        157: "DuplicateAddressRequestCodeSuffix DuplicateAddressConfirmationCodeSuffix",
        160: "ExtendedEchoRequest ExtendedEchoReply",
    }.items()
    for number, name in enumerate(names.split(), first)
}
_DEFAULT_HEALTH_PORT = 4240
_LAYER_7 = ("serverNames", "listener", "terminatingTLS", "originatingTLS")


class CiliumEngine:
    """Decides whether the network policies allow a flow, as Cilium enforces them.

    The Admin tier of ClusterNetworkPolicy is evaluated before all other policy kinds, and its Baseline tier after them.
    Host policies (`nodeSelector`) are not evaluated.
    """

    def __init__(self, snapshot: PolicySnapshot) -> None:
        identities = Identities(snapshot)
        self._snapshot = snapshot
        specs, self.invalid_policies = parse_cilium_policies(snapshot, identities)
        self.index = SpecIndex(specs, identities)
        self.cluster_policies = kubernetes.ClusterPolicies(snapshot, identities)
        self.invalid_policies += self.cluster_policies.invalid_policies

    def decide_direction(self, flow: Flow, direction: Direction) -> DirectionDecision:
        """Return whether policy allows a flow's egress at its source or ingress at its target, and by which rule."""
        pod, peer = (flow.target, flow.source) if direction is Direction.INGRESS else (flow.source, flow.target)
        options = self._snapshot.options_of(pod.cluster)
        if pod.kind is not EndpointKind.POD or why_unenforced(self._snapshot, pod):
            return DirectionDecision(True, "not-policed")
        if peer is pod:
            return DirectionDecision(True, "itself")
        matcher = RuleMatcher(self.index.identities, options.cidrs_match("pods"), options.cidrs_match("nodes"))
        admin = self.cluster_policies.decide(kubernetes.ADMIN, matcher, flow, direction)
        decision = admin or self._evaluate_rules(matcher, options, flow, direction)
        unresolved = self.cluster_policies.unresolved(matcher, flow, direction)
        return replace(decision, unresolved=unresolved) if unresolved else decision

    def _evaluate_rules(
        self, matcher: RuleMatcher, options: EngineOptions, flow: Flow, direction: Direction
    ) -> DirectionDecision:
        """Return the decision of a pod's deny, then allow rules on a flow that the Admin tier does not decide."""
        rules = self.index.effective_rules(flow.subject(direction), direction)
        if rule := matcher.first_match(rules.deny_rules, flow, direction):
            return DirectionDecision(False, rule.path)
        decision = self._evaluate_allow(rules, matcher, options, flow, direction)
        unresolved = matcher.first_unresolved(
            rules.deny_rules if decision.allowed else rules.allow_rules, flow, direction
        )
        return replace(decision, unresolved=unresolved.path) if unresolved else decision

    def _evaluate_allow(
        self, rules: EffectiveRules, matcher: RuleMatcher, options: EngineOptions, flow: Flow, direction: Direction
    ) -> DirectionDecision:
        """Return the decision of the allow rules, the Baseline tier or a default on a flow matching no deny rule."""
        pod, peer = (flow.target, flow.source) if direction is Direction.INGRESS else (flow.source, flow.target)
        if (
            direction is Direction.INGRESS
            and peer.kind is not EndpointKind.POD
            and same_node(pod, peer)
            and options.allow_localhost != "policy"
        ):
            return DirectionDecision(True, "localhost")
        rule = matcher.first_match(rules.allow_rules, flow, direction)
        if not (rule or rules.isolated_by) and (
            baseline := self.cluster_policies.decide(kubernetes.BASELINE, matcher, flow, direction)
        ):
            return baseline
        if not rules.isolated_by and options.enforcement_mode != "always":
            return DirectionDecision(True, "default-allow")
        if rule:
            return DirectionDecision(True, rule.path, layer_7=rule.layer_7)
        return DirectionDecision(False, "default-deny", isolated_by=rules.isolated_by)


def parse_cilium_policies(
    snapshot: PolicySnapshot, identities: Identities
) -> tuple[tuple[ParsedSpec, ...], InvalidPolicies]:
    """Parse the policies that Cilium enforces on pods and return (specs, invalid policies)."""

    def parse(policy: Policy) -> Iterable[ParsedSpec]:
        cluster = identities.cluster_name(policy.cluster)
        if policy.kind in _CILIUM_KINDS:
            return parse_cilium_specs(policy, cluster, snapshot)
        local_peers = snapshot.options_of(policy.cluster).default_local_cluster
        return (kubernetes.parse_network_policy(policy, cluster, local_peers=local_peers, meshed=True),)

    kinds = (*_CILIUM_KINDS, PolicyKind.KUBERNETES_NETWORK_POLICY)
    return parse_specs((policy for policy in snapshot.policies if policy.kind in kinds), parse)


def parse_cilium_specs(policy: Policy, cluster: str, snapshot: PolicySnapshot) -> Iterator[ParsedSpec]:
    """Parse each spec of a policy, except host policies. `cluster` is the Cluster Mesh name of its cluster."""
    for number, spec in enumerate(policy.specs):
        if spec.get("nodeSelector") is None:
            prefix = f"{policy.path}/specs/{number}" if number else policy.path
            yield _SpecParser(policy, cluster, snapshot).parse(spec, prefix)


class _SpecParser:
    def __init__(self, policy: Policy, cluster: str, snapshot: PolicySnapshot) -> None:
        self._namespace = policy.namespace if policy.kind is PolicyKind.CILIUM_NETWORK_POLICY else ""
        self._policy, self._local, self._snapshot = policy, equals(CLUSTER, cluster), snapshot
        settings = snapshot.options_of(policy.cluster).settings
        without_sctp = settings and settings.get("enable-sctp") != "true"  # the datapath then drops all SCTP
        self._any_protocol = (Protocol.TCP, Protocol.UDP) if without_sctp else PORT_PROTOCOLS
        self._always_isolates = settings.get(NON_DEFAULT_DENY) == "false"

    def parse(self, spec: Mapping[str, Any], prefix: str) -> ParsedSpec:
        default_deny = {} if self._always_isolates else spec.get("enableDefaultDeny") or {}
        sections = [
            (direction, deny, spec.get(direction.value + ("Deny" if deny else "")) or ())
            for direction in Direction
            for deny in (False, True)
        ]
        return ParsedSpec(
            policy=self._policy,
            path=prefix,
            subject=(self._local, *self._subject(spec)),
            rules=tuple(
                self._rule(rule or {}, direction, deny, f"{prefix}/{direction.value}{'Deny' if deny else ''}/{number}")
                for direction, deny, rules in sections
                for number, rule in enumerate(rules)
            ),
            isolates=frozenset(
                direction
                for direction, _, rules in sections
                if rules and default_deny.get(direction.value) is not False
            ),
        )

    def _subject(self, spec: Mapping[str, Any]) -> Selector:
        if spec.get("endpointSelector") is None:
            return (equals(NAMESPACE),)  # Cilium rejects such a policy, so it selects nothing.
        selector = parse_cilium_selector(spec["endpointSelector"])
        if self._namespace:
            return (equals(NAMESPACE, self._namespace), *(term for term in selector if term.key != NAMESPACE))
        return (exists(NAMESPACE), *selector)

    def _rule(self, rule: Mapping[str, Any], direction: Direction, deny: bool, path: str) -> AdditiveRule:
        peers, empty_reason = self._peers(rule, _PEER_PREFIXES[direction])
        ports = _ports(rule, self._any_protocol)
        if peers is None and ports is None:
            peers, empty_reason = RulePeers(), "empty-rule"
        return AdditiveRule(
            path, direction, deny, peers, ports, layer_7=not deny and _is_layer_7(rule), empty_reason=empty_reason
        )

    def _peers(self, rule: Mapping[str, Any], prefix: str) -> tuple[RulePeers | None, str]:
        """Return (a rule's peers or None for any peer, the reason why they can match nothing or "").

        `prefix` is "from" or "to". The reason is "empty-peer-list" or "entity-none".
        """
        fields = self._peer_fields(rule, prefix)
        if not fields:
            return None, ""
        selectors = [self._peer(selector) for selector in fields.get("Endpoints", ())]
        for entity in fields.get("Entities", ()):
            selectors += self._entity(entity)
        services = [peer for service in fields.get("Services", ()) for peer in self._services(service)]
        blocks = list(self._cidr_blocks(fields))
        for service in services:
            if service.selector is None:
                blocks += (IpBlock(parse_cidr(f"{address}/32")) for address, *_ in service.backends)
            else:
                selectors.append(self._backends(service))
        peers = RulePeers(
            selectors=tuple(selectors),
            blocks=tuple(blocks),
            unresolved=", ".join(prefix + name for name in self._unresolved_fields(fields)),
            domains=tuple(name for fqdn in fields.get("FQDNs", ()) for name in fqdn.values()),
        )
        if not any(fields.values()):
            return peers, "empty-peer-list"
        return peers, "entity-none" if fields == {"Entities": ["none"]} else ""

    @staticmethod
    def _peer_fields(rule: Mapping[str, Any], prefix: str) -> dict[str, Any]:
        """Return the fields of a rule that select peers, with `prefix` ("from" or "to") removed from their names."""
        fields = {}
        for key, peers in rule.items():
            if not key.startswith(prefix) or key in ("toPorts", "fromRequires", "toRequires") or peers is None:
                continue
            name = key.removeprefix(prefix)
            if peers or name not in _ABSENT_IF_EMPTY:
                fields[name] = peers
        return fields

    def _cidr_blocks(self, fields: Mapping[str, Any]) -> Iterator[IpBlock]:
        for cidr in fields.get("CIDR", ()):
            yield IpBlock(parse_cidr(cidr))
        for entry in fields.get("CIDRSet", ()):
            for cidr in self._resolve_cidrs(entry) or ():
                yield IpBlock(parse_cidr(cidr), tuple(map(parse_cidr, entry.get("except") or ())))

    def _unresolved_fields(self, fields: Mapping[str, Any]) -> list[str]:
        names = [name for name in _UNRESOLVED if fields.get(name)]
        if any(self._resolve_cidrs(entry) is None for entry in fields.get("CIDRSet", ())):
            names.append("CIDRSet")
        if fields.get("Services") and not self._snapshot.services:
            names.append("Services")
        return names

    def _peer(self, document: Mapping[str, Any]) -> Selector:
        selector = parse_cilium_selector(document)
        keys = {requirement.key for requirement in selector}
        if any(key.startswith(RESERVED) for key in keys):
            return selector
        has_namespace = NAMESPACE in keys
        has_namespace_labels = any(key.startswith(NAMESPACE_LABELS) for key in keys)
        implicit: list[LabelRequirement] = []
        if not has_namespace and not (self._namespace and has_namespace_labels):
            implicit.append(equals(NAMESPACE, self._namespace) if self._namespace else exists(NAMESPACE))
        if CLUSTER not in keys and self._snapshot.options_of(self._policy.cluster).default_local_cluster:
            implicit.append(self._local)
        return (*implicit, *selector)

    def _entity(self, name: str) -> tuple[Selector, ...]:
        if name not in ENTITIES:
            raise ValueError(f"unknown entity {name!r}")
        if name == "none":
            return ()
        if name == "all":
            return ((),)
        if name in ("cluster", "cluster-mesh"):
            reserved = (HOST, REMOTE_NODE, API_SERVER, *(RESERVED + entity for entity in SPECIAL_ENTITIES))
            return ((self._local if name == "cluster" else exists(CLUSTER),), *((exists(key),) for key in reserved))
        return ((exists(WORLD if name == "world" else RESERVED + name),),)

    def _resolve_cidrs(self, item: Mapping[str, Any]) -> tuple[str, ...] | None:
        """Resolve a CIDRSet entry to CIDRs; None if it refers to no known CiliumCIDRGroup."""
        if item.get("cidr") is not None:
            return (item["cidr"],)
        selector = parse_label_selector(item.get("cidrGroupSelector"))
        groups = [
            group.cidrs
            for group in self._snapshot.cidr_groups
            if group.cluster == self._policy.cluster
            and (group.name == item["cidrGroupRef"] if item.get("cidrGroupRef") else matches(selector, group.labels))
        ]
        return tuple(cidr for cidrs in groups for cidr in cidrs) if groups else None

    def _services(self, item: Mapping[str, Any]) -> Iterator[Service]:
        by_name, by_selector = item.get("k8sService") or {}, item.get("k8sServiceSelector")
        namespace = (by_name or by_selector or {}).get("namespace") or self._policy.namespace
        selector = parse_label_selector((by_selector or {}).get("selector"))
        for service in self._snapshot.services:
            if service.cluster != self._policy.cluster or (namespace and service.namespace != namespace):
                continue
            selected = service.name == by_name.get("serviceName") if by_name else matches(selector, service.labels)
            if selected:
                yield service

    def _backends(self, service: Service) -> Selector:
        return (
            self._local,
            equals(NAMESPACE, service.namespace),
            *build_pod_selector(None, {"matchLabels": service.selector or {}}),
        )


def parse_cilium_selector(document: Mapping[str, Any]) -> Selector:
    """Parse a selector, and strip the `k8s:` and `any:` source prefixes from its label keys."""
    return tuple(
        LabelRequirement(term.key.removeprefix("k8s:").removeprefix("any:"), term.operator, term.values)
        for term in parse_label_selector(document)
    )


def policies_denying_health(snapshot: PolicySnapshot) -> list[str]:
    """Return the names of the clusterwide policies that keep other nodes from probing Cilium's health endpoints.

    Only a default deny counts, and only if it denies both ping and HTTP from every node. If a probe may be allowed, its
    failure can still show a network fault. Raises ValueError if `cluster-health-port` is not a number.
    """

    def parse(policy: Policy) -> Iterator[ParsedSpec]:
        parser = _SpecParser(policy, policy.cluster, snapshot)
        return (parser.parse(spec, policy.path) for spec in policy.specs if _selects_health(spec))

    specs, invalid = parse_specs((policy for policy in snapshot.policies if not why_ignored(snapshot, policy)), parse)
    if invalid or why_unenforced(snapshot, Endpoint("health", EndpointKind.POD, IPv4Address(0))):
        return []
    port = int(snapshot.options.settings.get("cluster-health-port") or _DEFAULT_HEALTH_PORT)
    probes = (Protocol.TCP, port), (Protocol.ICMP, _ICMP_TYPES["EchoRequest"])
    rules = [rule for spec in specs for rule in spec.rules]
    for rule in rules:
        if not _may_allow_nodes(rule, snapshot.options):
            continue
        if any(_has_port(rule, *probe) for probe in probes):
            return []
    return sorted({spec.policy.name for spec in specs if Direction.INGRESS in spec.isolates})


def _selects_health(spec: Mapping[str, Any]) -> bool:
    """Return whether a spec selects Cilium's health endpoint, which `ParsedSpec.subject` does not cover."""
    selector = spec.get("endpointSelector")
    return selector is not None and matches(parse_cilium_selector(selector), {f"{RESERVED}health": ""})


def _may_allow_nodes(rule: AdditiveRule, options: EngineOptions) -> bool:
    if rule.deny or rule.direction is not Direction.INGRESS:
        return False
    if rule.peers is None or rule.peers.unresolved:
        return True
    if rule.peers.blocks and options.cidrs_match("nodes"):
        return True
    nodes = {REMOTE_NODE: ""}, {REMOTE_NODE: "", API_SERVER: ""}
    return any(matches(selector, labels) for selector in rule.peers.selectors for labels in nodes)


def _has_port(rule: AdditiveRule, protocol: Protocol, number: int) -> bool:
    if rule.ports is None:
        return True
    numbered = [port for port in rule.ports if not port.name]
    return any(port.protocol is protocol and port.first <= number <= port.last for port in numbered)


def _ports(rule: Mapping[str, Any], any_protocol: tuple[Protocol, ...]) -> tuple[PortMatch, ...] | None:
    ports: list[PortMatch] = []
    for port_rule in rule.get("toPorts") or ():
        for port in port_rule.get("ports") or ({"port": "0"},):
            name = (port.get("protocol") or "ANY").upper()
            protocols = any_protocol if name == "ANY" else (Protocol(name),)
            ports += (parse_port(protocol, port.get("port"), port.get("endPort")) for protocol in protocols)
    for icmp_rule in rule.get("icmps") or ():
        for entry in icmp_rule.get("fields") or ():
            protocol = Protocol.ICMP if entry.get("family", "IPv4") == "IPv4" else Protocol.ICMPV6
            names = _ICMP_TYPES if protocol is Protocol.ICMP else _ICMPV6_TYPES
            number = int(names.get(str(entry["type"]), entry["type"]))
            ports.append(PortMatch(protocol, number, number))
    return tuple(ports) if rule.get("toPorts") or rule.get("icmps") else None


def _is_layer_7(rule: Mapping[str, Any]) -> bool:
    authentication = rule.get("authentication") or {}
    return authentication.get("mode", "disabled") != "disabled" or any(
        port_rule.get("rules") or any(port_rule.get(key) for key in _LAYER_7) for port_rule in rule.get("toPorts") or ()
    )
