"""Compile Cilium policies into per-pod rule chains, resolving selectors to IP addresses as an agent's ipcache does.

Deny rules take precedence over allow rules. Policies are otherwise unordered.

Remote pods come from the cached kvstore contents of their clusters. An unknown address has the `world` identity.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network

from meshproof.lab.cilium import keys
from meshproof.lab.cilium.policy.model import (
    CLUSTER_KEY,
    RESERVED,
    AgentRule,
    CidrPeer,
    EndpointSelector,
    EntityPeer,
    PolicySpec,
    PortProtocol,
    RuleDirection,
    has_value,
)
from meshproof.lab.cilium.remote import RemoteClusterSync
from meshproof.lab.cilium.state import HOST, REMOTE_NODE, RESERVED_LABELS, WORLD, Labels, NodeEntry, NodeSource
from meshproof.lab.cilium.watch import CiliumWatch
from meshproof.lab.kube.client import KubeObject
from meshproof.lab.policy.table import FilterAction, FilterChain, FilterRule, PacketMatch, PodRules

_KUBE_API_SERVER = f"{RESERVED}:kube-apiserver"
_NODE_LABELS = frozenset({f"{RESERVED}:host", f"{RESERVED}:remote-node"})

NamedPorts = Mapping[tuple[str, str], int]
"""Port numbers by (name, lowercase protocol)."""

_WORLD = frozenset({"world", "world-ipv4"})


@dataclass(frozen=True)
class PolicyIpcache:
    """All addresses that have a security identity.

    Attributes:
        labels: the identity labels of each address; empty if the identity itself is unknown.
        ports: the named ports of the local cluster's pods.
    """

    labels: Mapping[IPv4Address, Labels]
    ports: Mapping[IPv4Address, NamedPorts] = field(default_factory=dict)

    def selected(self, selector: EndpointSelector) -> frozenset[IPv4Network]:
        """Return the addresses whose identity matches a selector."""
        return self._filter(selector.matches)

    def entity(self, name: str, cluster: str) -> frozenset[IPv4Network]:
        """Return the addresses of the Cilium entity `name`, such as `host`.

        `name` must not be `all` or `world`, whose addresses cannot be enumerated.
        """
        if name == "cluster":
            in_cluster = has_value(CLUSTER_KEY, cluster)
            return self._filter(lambda labels: in_cluster.matches(labels) or any(map(_is_reserved, labels)))
        return self._filter(lambda labels: f"{RESERVED}:{name}" in labels)

    @cached_property
    def addresses(self) -> frozenset[IPv4Network]:
        """All addresses, as /32 prefixes."""
        return frozenset(IPv4Network(int(address)) for address in self.labels)

    @cached_property
    def nodes(self) -> frozenset[IPv4Network]:
        """The addresses of local and remote nodes."""
        return self._filter(lambda labels: not _NODE_LABELS.isdisjoint(labels))

    def _filter(self, matches: Callable[[Labels], bool]) -> frozenset[IPv4Network]:
        # Replicas share an identity, so evaluate each label set only once.
        matching = {labels for labels in set(self.labels.values()) if matches(labels)}
        return frozenset(IPv4Network(int(address)) for address, labels in self.labels.items() if labels in matching)


def _is_reserved(label: str) -> bool:
    return label.startswith(f"{RESERVED}:")


def build_policy_ipcache(
    watch: CiliumWatch, nodes: Iterable[NodeEntry], remotes: Collection[RemoteClusterSync]
) -> PolicyIpcache:
    """Build the ipcache from the local cluster's resources, all known nodes and the remote cluster caches."""
    labels: dict[IPv4Address, Labels] = {}
    api_servers = _api_servers(watch)
    for node in nodes:
        role = RESERVED_LABELS[HOST if node.source is NodeSource.LOCAL else REMOTE_NODE]
        for address in filter(None, (node.address, node.router)):
            labels[address] = (*role, _KUBE_API_SERVER) if address in api_servers else role
    local_identities = {int(obj["metadata"]["name"]): keys.parse_cilium_identity(obj) for obj in watch.identities}
    for obj in watch.endpoints:
        if endpoint := keys.parse_cilium_endpoint(obj):
            labels[endpoint.address] = local_identities.get(endpoint.identity, ())
    for remote in remotes:
        remote_identities = dict(remote.cache.identities.values())
        for endpoint in remote.cache.endpoints.values():
            labels[endpoint.address] = remote_identities.get(endpoint.identity, ())
    return PolicyIpcache(labels, _named_ports(watch.pods))


def named_ports(pod: KubeObject) -> dict[tuple[str, str], int]:
    """Return the numbers of a pod's named ports, by (name, lowercase protocol)."""
    return {
        (str(port["name"]), str(port.get("protocol") or "TCP").lower()): int(port["containerPort"])
        for container in pod["spec"].get("containers") or ()
        for port in container.get("ports") or ()
        if port.get("name")
    }


def _named_ports(pods: Iterable[KubeObject]) -> dict[IPv4Address, NamedPorts]:
    by_address: dict[IPv4Address, NamedPorts] = {}
    for pod in pods:
        address = (pod.get("status") or {}).get("podIP")
        if address and not pod["spec"].get("hostNetwork") and (ports := named_ports(pod)):
            by_address[IPv4Address(address)] = ports
    return by_address


def _api_servers(watch: CiliumWatch) -> frozenset[IPv4Address]:
    """Return the endpoint addresses of the `kubernetes` Service."""
    return frozenset(
        IPv4Address(address)
        for obj in watch.slices
        if (obj["metadata"]["namespace"], obj["metadata"]["name"]) == ("default", "kubernetes")
        for endpoint in obj.get("endpoints") or ()
        for address in endpoint.get("addresses") or ()
    )


class EnforcementMode(str, Enum):
    """The agent's `enable-policy` setting."""

    DEFAULT = "default"
    """Default deny applies to a direction once a policy has rules for it."""

    ALWAYS = "always"
    """Default deny applies to all endpoints."""

    NEVER = "never"
    """Policies are not enforced."""


@dataclass(frozen=True)
class EnforcementSettings:
    """The cilium-config settings that affect enforcement.

    Attributes:
        cluster: the name of the local cluster.
        nodes_by_address: CIDR rules also match nodes (`policy-cidr-match-mode: nodes`).
    """

    cluster: str
    mode: EnforcementMode = EnforcementMode.DEFAULT
    nodes_by_address: bool = False

    @classmethod
    def from_settings(cls, cluster: str, settings: Mapping[str, str]) -> EnforcementSettings:
        """Read cilium-config; audit mode disables enforcement. Raises ValueError for an invalid `enable-policy`."""
        mode = EnforcementMode(settings.get("enable-policy", "default"))
        audit_mode = settings.get("policy-audit-mode") == "true"
        by_address = "nodes" in settings.get("policy-cidr-match-mode", "").split(",")
        return cls(cluster, EnforcementMode.NEVER if audit_mode else mode, by_address)


@dataclass(frozen=True)
class EnforcedEndpoint:
    """A local pod with its identity labels and host-side veth (`device`)."""

    address: IPv4Address
    labels: Labels
    device: str
    ports: NamedPorts = field(default_factory=dict)


@dataclass(frozen=True)
class _ResolvedPeers:
    """The resolved peers of a rule: `included` (None for all addresses) minus `excluded`."""

    included: frozenset[IPv4Network] | None
    excluded: frozenset[IPv4Network] = frozenset()


def translate(
    pods: Iterable[EnforcedEndpoint],
    policies: Sequence[PolicySpec],
    ipcache: PolicyIpcache,
    settings: EnforcementSettings,
) -> tuple[PodRules, ...]:
    """Return the rule chains of the pods on which policy is enforced."""
    if settings.mode is EnforcementMode.NEVER:
        return ()
    builder = _ChainBuilder(ipcache, settings)
    compiled = []
    for pod in pods:
        selecting = [policy for policy in policies if policy.subject.matches(pod.labels)]
        ingress, egress = (builder.chain(pod, selecting, direction) for direction in RuleDirection)
        if ingress is not None or egress is not None:
            compiled.append(PodRules(pod.device, pod.address, ingress, egress))
    return tuple(compiled)


class _ChainBuilder:
    """Builds rule chains, and caches resolved peers because pods with the same identity share rules."""

    def __init__(self, ipcache: PolicyIpcache, settings: EnforcementSettings) -> None:
        self._ipcache = ipcache
        self._settings = settings
        self._addresses: dict[AgentRule, tuple[_ResolvedPeers, ...]] = {}

    def chain(
        self, pod: EnforcedEndpoint, policies: Sequence[PolicySpec], direction: RuleDirection
    ) -> FilterChain | None:
        rules = [rule for policy in policies for rule in policy.rules if rule.direction is direction]
        default_deny = self._settings.mode is EnforcementMode.ALWAYS or any(
            direction in policy.isolates for policy in policies
        )
        if not default_deny and not rules:
            return None
        groups = [self._compile_rule(rule, pod) for rule in sorted(rules, key=lambda rule: not rule.deny)]
        return FilterChain(
            tuple(rule for group in groups for rule in group),
            FilterAction.DROP if default_deny else FilterAction.ACCEPT,
        )

    def _compile_rule(self, rule: AgentRule, pod: EnforcedEndpoint) -> Iterator[FilterRule]:
        action = FilterAction.DROP if rule.deny else FilterAction.ACCEPT
        for addresses in self._peers(rule):
            for match in self._matches(rule, pod, addresses):
                yield FilterRule(action, match, rule.name)

    def _matches(self, rule: AgentRule, pod: EnforcedEndpoint, peers: _ResolvedPeers) -> Iterator[PacketMatch]:
        if rule.icmp_types is not None:
            for number in rule.icmp_types:
                yield PacketMatch(peers.included, peers.excluded, protocol="icmp", icmp_type=number)
        elif rule.ports is None:
            yield PacketMatch(peers.included, peers.excluded)
        else:
            for port in (port for port in rule.ports if port.name):
                yield from self._named_port_matches(port, rule, pod, peers)
            for protocol, ranges in _by_protocol(port for port in rule.ports if not port.name).items():
                yield PacketMatch(peers.included, peers.excluded, protocol=protocol, ports=ranges)

    def _named_port_matches(
        self, port: PortProtocol, rule: AgentRule, pod: EnforcedEndpoint, peers: _ResolvedPeers
    ) -> Iterator[PacketMatch]:
        """Yield the packet matches for a rule's named port, with the port number that each destination pod gives it.

        Destination pods without that port do not match.
        """
        key = (port.name, port.protocol)
        if rule.direction is RuleDirection.INGRESS:
            if (number := pod.ports.get(key)) is not None:
                yield PacketMatch(peers.included, peers.excluded, protocol=port.protocol, ports=((number, number),))
            return
        by_number: dict[int, set[IPv4Network]] = {}
        for address, ports in self._ipcache.ports.items():
            network = IPv4Network(address)
            if key in ports and (peers.included is None or network in peers.included) and network not in peers.excluded:
                by_number.setdefault(ports[key], set()).add(network)
        for number, networks in sorted(by_number.items()):
            yield PacketMatch(frozenset(networks), protocol=port.protocol, ports=((number, number),))

    def _peers(self, rule: AgentRule) -> tuple[_ResolvedPeers, ...]:
        if rule not in self._addresses:
            self._addresses[rule] = tuple(self._resolve_peers(rule))
        return self._addresses[rule]

    def _resolve_peers(self, rule: AgentRule) -> Iterator[_ResolvedPeers]:
        if rule.peers is None or EntityPeer("all") in rule.peers:
            yield _ResolvedPeers(None)
            return
        identified: set[IPv4Network] = set()
        for peer in rule.peers:
            match peer:
                case EndpointSelector():
                    identified |= self._ipcache.selected(peer)
                    if peer.matches(RESERVED_LABELS[WORLD]):
                        yield _ResolvedPeers(None, self._ipcache.addresses)
                case EntityPeer(name) if name in _WORLD:
                    yield _ResolvedPeers(None, self._ipcache.addresses)
                case EntityPeer(name):
                    identified |= self._ipcache.entity(name, self._settings.cluster)
                case CidrPeer(network, excluded):
                    nodes = self._ipcache.nodes if self._settings.nodes_by_address else frozenset()
                    identities = {address for address in self._ipcache.addresses - nodes if address.subnet_of(network)}
                    yield _ResolvedPeers(frozenset({network}), frozenset({*excluded, *identities}))
        if identified:
            yield _ResolvedPeers(frozenset(identified))


def _by_protocol(ports: Iterable[PortProtocol]) -> dict[str, tuple[tuple[int, int], ...] | None]:
    """Return the (first, last) port ranges of each protocol, or None for a protocol of which all ports match."""
    grouped: dict[str, tuple[tuple[int, int], ...] | None] = {}
    for port in ports:
        ranges = grouped.get(port.protocol, ())
        grouped[port.protocol] = None if ranges is None or port.first == 0 else (*ranges, (port.first, port.last))
    return grouped
