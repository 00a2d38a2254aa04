"""Define the data model of policy evaluation: endpoints, policy objects and their field paths, flows and decisions.

In every engine, a policy applies only to endpoints in its own cluster: the source's cluster decides egress and the
target's cluster decides ingress.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from ipaddress import IPv4Address, IPv6Address
from typing import Any

from meshproof.model.cidr import IpAddress

type FieldPath = tuple[str | int, ...]
"""Keys and list indices, such as ("spec", "ingress", 0, "source")."""


class Engine(str, Enum):
    """The policy implementation. Each one also enforces Kubernetes NetworkPolicy."""

    CALICO = "calico"
    KUBERNETES = "kubernetes"
    CILIUM = "cilium"


class PolicyKind(str, Enum):
    """A policy kind. The value is the prefix of its rule paths."""

    GLOBAL_NETWORK_POLICY = "gnp"
    NETWORK_POLICY = "np"
    STAGED_GLOBAL_NETWORK_POLICY = "sgnp"
    KUBERNETES_NETWORK_POLICY = "knp"
    CLUSTER_NETWORK_POLICY = "kcnp"
    ADMIN_NETWORK_POLICY = "anp"
    BASELINE_ADMIN_NETWORK_POLICY = "banp"
    CILIUM_NETWORK_POLICY = "cilium"
    CILIUM_CLUSTERWIDE_NETWORK_POLICY = "ccnp"


TIERED_KINDS = frozenset(
    {PolicyKind.CLUSTER_NETWORK_POLICY, PolicyKind.ADMIN_NETWORK_POLICY, PolicyKind.BASELINE_ADMIN_NETWORK_POLICY}
)
"""The kinds of policy.networking.k8s.io, which form the Admin and Baseline tiers around NetworkPolicy."""


class Direction(str, Enum):
    """The traffic direction, relative to the selected endpoint."""

    INGRESS = "ingress"
    EGRESS = "egress"


class Protocol(str, Enum):
    """An IP protocol that rules can match."""

    TCP = "TCP"
    UDP = "UDP"
    SCTP = "SCTP"
    ICMP = "ICMP"
    ICMPV6 = "ICMPV6"
    IGMP = "IGMP"
    VRRP = "VRRP"
    GRE = "GRE"
    IPIP = "IPIP"
    IPV6 = "IPV6"
    ESP = "ESP"
    AH = "AH"

    @property
    def number(self) -> int:
        """The IANA protocol number."""
        return _IANA[self.value]


_IANA = {
    "ICMP": 1,
    "IGMP": 2,
    "IPIP": 4,
    "TCP": 6,
    "UDP": 17,
    "IPV6": 41,
    "GRE": 47,
    "ESP": 50,
    "AH": 51,
    "ICMPV6": 58,
    "VRRP": 112,
    "SCTP": 132,
}


class EndpointKind(str, Enum):
    """The type of an endpoint."""

    POD = "pod"
    HOST_POD = "hostpod"
    """A hostNetwork pod, which policy treats as its node."""

    NODE = "node"
    EXTERNAL = "external"


@dataclass(frozen=True)
class Endpoint:
    """An IP address with the metadata that policies match on.

    Attributes:
        cluster: "" for an external endpoint.
        ports: (name, protocol, number) of each container port.
        other_networks: networks of the pod to which policy does not apply.
        audited: Cilium only logs the traffic that it would deny.
        nameservers, cache_addresses: as in `PolicyEndpoint`.
    """

    name: str
    kind: EndpointKind
    address: IPv4Address
    cluster: str = ""
    namespace: str = ""
    node: str = ""
    service_account: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    ports: tuple[tuple[str, Protocol, int], ...] = ()
    ipv6_address: IPv6Address | None = None
    other_networks: tuple[str, ...] = ()
    audited: bool = False
    nameservers: tuple[IPv4Address, ...] = ()
    cache_addresses: tuple[IPv4Address, ...] = ()

    @property
    def addresses(self) -> tuple[IpAddress, ...]:
        """The endpoint's address in each IP family."""
        return (self.address, self.ipv6_address) if self.ipv6_address else (self.address,)


@dataclass(frozen=True)
class Policy:
    """A policy object in a cluster.

    Attributes:
        namespace: "" for cluster-scoped kinds.
        specs: the raw `spec` and the entries of `specs`.
        source: file and line, such as "policies.yaml:12"; "" if read from an API server.
        rejection: why the engine did not accept it, if its status says so.
    """

    cluster: str
    kind: PolicyKind
    name: str
    specs: tuple[Mapping[str, Any], ...]
    namespace: str = ""
    source: str = ""
    rejection: str = ""

    @property
    def path(self) -> str:
        """The identifier that prefixes the policy's rule paths: "gnp/deny-all", "np/web/allow-front"."""
        return "/".join(filter(None, (self.kind.value, self.namespace, self.name)))


@dataclass(frozen=True)
class UnmodelledPolicy:
    """A policy that a cluster may enforce and the evaluator does not model. `reason` says why, as a verb phrase."""

    cluster: str
    kind: str
    name: str
    spec: Mapping[str, Any]
    namespace: str = ""
    reason: str = "is of a kind that is not modelled"

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"


@dataclass(frozen=True)
class NetworkSet:
    """A Calico GlobalNetworkSet, or a NetworkSet when it has a namespace: labels for addresses and DNS names."""

    cluster: str
    name: str
    nets: tuple[str, ...]
    labels: Mapping[str, str] = field(default_factory=dict)
    namespace: str = ""
    domains: tuple[str, ...] = ()


@dataclass(frozen=True)
class Tier:
    """A Calico tier; `order` None comes last."""

    cluster: str
    name: str
    order: float | None = None
    default_action: str = "Deny"


@dataclass(frozen=True)
class HostEndpoint:
    """A Calico HostEndpoint: a node interface that policies can select.

    Attributes:
        interface: "*" for all interfaces; "" if identified by address only.
        addresses: `expectedIPs`, the only addresses that rule selectors match it by.
    """

    cluster: str
    name: str
    node: str
    interface: str = ""
    addresses: tuple[IpAddress, ...] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
    profiles: tuple[str, ...] = ()
    ports: tuple[tuple[str, Protocol, int], ...] = ()


@dataclass(frozen=True)
class Service:
    """A Kubernetes Service that rules can refer to.

    Attributes:
        backends: (address, protocol, port) of each backend, ready or not.
        address, ports: as in `PolicyService`.
    """

    cluster: str
    namespace: str
    name: str
    backends: tuple[tuple[IPv4Address, Protocol, int], ...] = ()
    labels: Mapping[str, str] = field(default_factory=dict)
    selector: Mapping[str, str] | None = None
    address: IPv4Address | None = None
    ports: tuple[tuple[str, int, str], ...] = ()


@dataclass(frozen=True)
class CidrGroup:
    """A CiliumCIDRGroup, which rules refer to by name or by label."""

    cluster: str
    name: str
    cidrs: tuple[str, ...]
    labels: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class EngineOptions:
    """Engine settings that affect policy semantics.

    Attributes:
        federation: Calico Enterprise federated endpoint identity: selectors match remote endpoints.
        default_endpoint_to_host_action: Felix's action for traffic from a pod to its node.
        default_local_cluster: Cilium's `policy-default-local-cluster`: selectors default to the local cluster.
        enforcement_mode: Cilium's `enable-policy`: default, always or never.
        allow_localhost: Cilium's `allow-localhost`: auto, always or policy.
        cidr_match_mode: Cilium's `policy-cidr-match-mode`: "", or nodes and pods with commas.
        cluster_names: Cluster Mesh names by `Endpoint.cluster`, where they differ.
        label_filter: Cilium's `labels`.
        meshed: Cilium knows the identities of remote pods. Otherwise they are external hosts to it.
        settings: all observed settings, with lowercase values; empty for manifests.
    """

    federation: bool = False
    default_endpoint_to_host_action: str = "Drop"
    default_local_cluster: bool = True
    enforcement_mode: str = "default"
    allow_localhost: str = "auto"
    cidr_match_mode: str = ""
    pod_cidrs: tuple[str, ...] = ()
    cluster_names: Mapping[str, str] = field(default_factory=dict)
    label_filter: str = ""
    meshed: bool = True
    settings: Mapping[str, str] = field(default_factory=dict)

    def cidrs_match(self, kind: str) -> bool:
        """Return whether Cilium's CIDR rules also match "nodes" or "pods"."""
        return kind in self.cidr_match_mode.split(",")


@dataclass(frozen=True)
class PolicySnapshot:
    """A snapshot of all inputs to policy evaluation, across clusters.

    Attributes:
        namespaces: labels by (cluster, namespace).
        service_accounts: labels by (cluster, namespace, name).
        options: the default engine settings.
        options_by_cluster: the engine settings of single clusters, which can differ during an upgrade.
        ignored: the policies that their cluster's CNI does not enforce. They are not in `policies`.
        rejected: the ignored policies that the engine did not accept.
    """

    engine: Engine
    endpoints: tuple[Endpoint, ...]
    policies: tuple[Policy, ...]
    namespaces: Mapping[tuple[str, str], Mapping[str, str]] = field(default_factory=dict)
    service_accounts: Mapping[tuple[str, str, str], Mapping[str, str]] = field(default_factory=dict)
    network_sets: tuple[NetworkSet, ...] = ()
    tiers: tuple[Tier, ...] = ()
    host_endpoints: tuple[HostEndpoint, ...] = ()
    services: tuple[Service, ...] = ()
    cidr_groups: tuple[CidrGroup, ...] = ()
    options: EngineOptions = field(default_factory=EngineOptions)
    options_by_cluster: Mapping[str, EngineOptions] = field(default_factory=dict)
    unmodelled: tuple[UnmodelledPolicy, ...] = ()
    ignored: tuple[DeadRule, ...] = ()
    rejected: tuple[Policy, ...] = ()

    def options_of(self, cluster: str) -> EngineOptions:
        """Return the policy engine settings of a cluster."""
        return self.options_by_cluster.get(cluster, self.options)


@dataclass(frozen=True)
class Flow:
    """The first packet of a connection, after Service DNAT and without SNAT.

    Attributes:
        port: the destination port; 0 for ICMP.
        source_port: defaults to an ephemeral port.
        icmp_type: defaults to echo request.
        family: the IP version.
    """

    source: Endpoint
    target: Endpoint
    protocol: Protocol
    port: int
    source_port: int = 49152
    icmp_type: int = 8
    icmp_code: int = 0
    family: int = 4

    def address_of(self, endpoint: Endpoint) -> IpAddress:
        """Return the address of an endpoint in the flow's family. Raises ValueError if it has none."""
        address = endpoint.ipv6_address if self.family == 6 else endpoint.address
        if address is None:
            raise ValueError(f"{endpoint.name} has no IPv6 address")
        return address

    def subject(self, direction: Direction) -> Endpoint:
        """Return the endpoint whose policies decide this flow: the target for ingress, the source for egress."""
        return self.target if direction is Direction.INGRESS else self.source


@dataclass(frozen=True)
class DirectionDecision:
    """The egress or ingress decision for a flow.

    Attributes:
        decider: the path of the matching rule ("gnp/name/ingress/0") or the name of a default ("default-deny",
            "tier/default/end", "not-policed").
        layer_7: allowed at L4, with requests still subject to L7 rules.
        unresolved: a rule or policy that may change the decision but cannot be evaluated offline, such as toFQDNs.
        isolated_by: for a default denial, the paths of the policies that select the endpoint.
        passed_by: if Calico's profile allows the flow, the last Pass rule that led there.
    """

    allowed: bool
    decider: str
    layer_7: bool = False
    unresolved: str = ""
    isolated_by: tuple[str, ...] = field(default=(), compare=False)
    passed_by: str = field(default="", compare=False)

    @property
    def deciding_tier(self) -> str:
        """The Calico tier whose default action is the decider; "" for any other decider."""
        return self.decider.split("/")[1] if self.decider.startswith("tier/") else ""


@dataclass(frozen=True)
class PolicyDecision:
    """The egress and ingress decisions for a flow."""

    egress: DirectionDecision
    ingress: DirectionDecision

    @property
    def allowed(self) -> bool:
        """Whether both egress and ingress allow the flow."""
        return self.egress.allowed and self.ingress.allowed

    @property
    def unresolved(self) -> str:
        """A rule or policy that may change the decision; "" if the decision is certain."""
        return self.egress.unresolved or self.ingress.unresolved

    @property
    def decider(self) -> str:
        """The rule or default that decides the flow: that of egress if egress is denied, else that of ingress."""
        return self.egress.decider if not self.egress.allowed else self.ingress.decider


@dataclass(frozen=True)
class DeadRule:
    """A rule or policy that never matches.

    Attributes:
        rule: its path, such as "gnp/name/ingress/0"; unique within `cluster`.
        reason: a linter rule id (docs/guides/policy-lint.md).
        by: the rules that take precedence, for "shadowed" and "covered-by-deny".
        conflict: why a selector of a rule is unsatisfiable, without naming the selector.
    """

    rule: str
    reason: str
    by: str = ""
    explanation: str = ""
    cluster: str = ""
    conflict: str = ""


def format_field_path(path: FieldPath) -> str:
    """Format a path as "spec.ingress[0].source"."""
    return "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path).lstrip(".")


@dataclass(frozen=True)
class FieldIssue:
    """A validation error or warning at a field; `check` is the linter rule id."""

    path: FieldPath
    message: str
    remedy: str = ""
    check: str = "invalid"
    detail: str = ""
