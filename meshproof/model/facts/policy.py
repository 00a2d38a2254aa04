"""Facts about network policy: the objects in each cluster and the results of connection probes."""

from dataclasses import dataclass, field
from enum import Enum
from ipaddress import IPv4Address, IPv4Network, IPv6Address
from math import prod

from meshproof.model.cidr import IpAddress
from meshproof.model.facts.gap import FactFamily, Gap
from meshproof.model.facts.reachability import IcmpMessage, ProbeOutcome
from meshproof.model.plan import DATABASE, PolicyRole

LabelPairs = tuple[tuple[str, str], ...]

TEST_PODS_UNUSED = "test-pods-unused"
"""The gap part for a region in which policy treats database test pods differently from the real ones."""

INGRESS_SCANS = "ingress-scans"
"""The gap part for the port scans from pods without a role. "sweeps" is that for the scans between database pods."""

NODE_PROBES_DISABLED = "node-probes-disabled"
"""The gap part for probes from nodes and through NodePorts, if the environment file does not permit them."""


@dataclass(frozen=True)
class PolicyObject:
    """A policy, tier, network set or host endpoint as stored in the API.

    Attributes:
        api_version: group and version; both Kubernetes and Calico define a kind NetworkPolicy.
        namespace: "" for cluster-scoped kinds.
        document: the object as JSON, without status and managed fields.
        rejection: the message with which the status says that the engine did not accept it; "" if there is none.
    """

    region: str
    kind: str
    api_version: str
    namespace: str
    name: str
    document: str
    rejection: str = ""


@dataclass(frozen=True)
class PolicyEndpoint:
    """The attributes of a pod that a policy can match.

    Attributes:
        ports: (name, protocol, number) of each container port.
        template_labels: labels of its StatefulSet's pod template; None if no template was read.
        database_controller: for a database pod, the kind of its controller.
        other_networks: the networks that Multus attaches besides, or instead of, the cluster's pod network.
        non_member: it has the labels of the database's role, but is no database node.
        nameservers: those of `dnsConfig`, if they replace the cluster's in its resolv.conf.
        cache_addresses: for a pod of NodeLocal DNSCache, the addresses at which it answers.
    """

    region: str
    namespace: str
    name: str
    node: str
    address: IPv4Address | None
    host_network: bool
    labels: LabelPairs
    service_account: str = ""
    ports: tuple[tuple[str, str, int], ...] = ()
    template_labels: LabelPairs | None = None
    ipv6_address: IPv6Address | None = None
    database_controller: str = ""
    other_networks: tuple[str, ...] = ()
    non_member: bool = False
    nameservers: tuple[IPv4Address, ...] = ()
    cache_addresses: tuple[IPv4Address, ...] = ()

    def has_role(self, role: PolicyRole) -> bool:
        """Return whether the pod belongs to a role of the policy intent."""
        if self.non_member and role.name == DATABASE:
            return False
        return role.matches(dict(self.labels), self.namespace, self.service_account)


@dataclass(frozen=True)
class LabelledNamespace:
    """A namespace and its labels."""

    region: str
    name: str
    labels: LabelPairs


@dataclass(frozen=True)
class LabelledAccount:
    """A service account and its labels."""

    region: str
    namespace: str
    name: str
    labels: LabelPairs


@dataclass(frozen=True)
class PolicyService:
    """A Service that a policy rule can reference.

    Attributes:
        selector: None for a Service without one, such as `default/kubernetes`.
        address: the cluster IP; None if headless.
        ports: (protocol, port, targetPort), where targetPort is a number or a name.
    """

    region: str
    namespace: str
    name: str
    labels: LabelPairs
    selector: LabelPairs | None
    address: IPv4Address | None
    ports: tuple[tuple[str, int, str], ...]


@dataclass(frozen=True)
class Admission:
    """The result of a server-side dry run of a policy.

    Attributes:
        accepted: whether the API server accepted the policy; None if the dry run could not be made.
        dropped: dotted paths of the fields that the API server pruned.
    """

    region: str
    kind: str
    namespace: str
    name: str
    accepted: bool | None
    dropped: tuple[str, ...] = ()
    message: str = ""


@dataclass(frozen=True)
class RemoteEndpoints:
    """A policy engine's view of the pods of a remote cluster.

    Attributes:
        node: the node of a Cilium agent; "" for a cluster-wide view.
        remote: the remote region.
        source: "federation", "network-set" or "identity".
        in_sync: the sync status that the engine reports, if any.
        networks: CIDRs that the engine attributes to the remote database pods.
    """

    region: str
    node: str
    remote: str
    source: str
    in_sync: bool | None
    networks: tuple[IPv4Network, ...] = ()
    detail: str = ""


@dataclass(frozen=True)
class PolicyScope:
    """The part of a cluster that the facts cover; see `meshproof.analysis.policy.conformance.scope`.

    Attributes:
        namespaces: the namespaces whose policies were examined.
        omitted_objects: the number of other teams' policies and network sets.
        keeps_counterparts: whether a database policy that selects no pod was kept. If not, it may be among the omitted.
    """

    region: str
    namespaces: tuple[str, ...]
    omitted_objects: int = 0
    keeps_counterparts: bool = False

    @property
    def may_omit_database_policy(self) -> bool:
        """Whether a policy for the database can exist although the facts lack it."""
        return self.omitted_objects > 0 and not self.keeps_counterparts


@dataclass(frozen=True)
class Policies(FactFamily):
    """The policy objects of all clusters and the objects that they select.

    Attributes:
        settings: (region, key, value) of CNI settings that affect evaluation, such as "enable-policy". See
            `meshproof.analysis.policy.settings`.
        audited: (region, address) of the Cilium endpoints that were seen in policy audit mode.
        transient: addresses of the terminating pods and test pods, which `endpoints` omits.
        scopes: one per region; empty if other teams' objects have not been omitted.
    """

    objects: tuple[PolicyObject, ...]
    endpoints: tuple[PolicyEndpoint, ...]
    namespaces: tuple[LabelledNamespace, ...] = ()
    accounts: tuple[LabelledAccount, ...] = ()
    admissions: tuple[Admission, ...] = ()
    remotes: tuple[RemoteEndpoints, ...] = ()
    settings: tuple[tuple[str, str, str], ...] = ()
    services: tuple[PolicyService, ...] = ()
    gaps: tuple[Gap, ...] = ()
    transient: tuple[IpAddress, ...] = ()
    audited: tuple[tuple[str, IPv4Address], ...] = ()
    scopes: tuple[PolicyScope, ...] = ()


class ProbeMode(str, Enum):
    """How a flow was probed."""

    DIRECT = "direct"
    """From a pod to the target's own address."""

    NODE = "node"
    """From a node's host network to a pod."""

    NODE_PORT = "node-port"
    """Through a NodePort Service."""

    SPOOFED = "spoofed"
    """With a database pod's source address, to an unrestricted probe pod."""

    FRAGMENTED = "fragmented"
    """In IP fragments."""

    LABELLED_LATER = "labelled-later"
    """To a pod that was labelled while running."""

    ESTABLISHED = "established"
    """Over a connection that was established before the policy selected the pod."""

    NEW_POD = "new-pod"
    """To a pod that has just been created with its labels."""


class PeerKind(str, Enum):
    """The kind of a probe's source or target."""

    ROLE = "role"
    """A test pod with the labels of a role."""

    NO_ROLE = "no-role"
    """A test pod without role labels."""

    MEMBER = "member"
    """A real pod of a role. With `probes.workload_access`, probes are also sent from its network namespace."""

    NODE = "node"
    """A node's host network."""

    DNS = "dns"
    """The DNS server of a cluster."""

    OUTSIDE = "outside"
    """A host outside every region."""

    API_SERVER = "api-server"
    """A Kubernetes API server."""


@dataclass(frozen=True)
class Participant:
    """A source or target of probes.

    Attributes:
        role: its role in the policy intent, or "".
        listening: (protocol, port) of each test listener.
        healthy: its loopback self-check passed before and after probing. If False, a timeout proves nothing.
        family: the IP version of its probes. With dual stack, a pod is a participant once per family.
        labels: for a pod that the run has created, its labels other than those of its role.
        idle: it is a lab's placeholder for a real pod, and listens on no port.
    """

    region: str
    kind: PeerKind
    name: str
    address: IPv4Address
    role: str = ""
    node: str = ""
    namespace: str = ""
    listening: tuple[tuple[str, int], ...] = ()
    healthy: bool = True
    ipv6_address: IPv6Address | None = None
    family: int = 4
    labels: LabelPairs = ()
    idle: bool = False

    @property
    def ip(self) -> IpAddress:
        """The address that is probed: the IPv6 one if `family` is 6 and there is one, otherwise the IPv4 one."""
        return self.ipv6_address if self.family == 6 and self.ipv6_address else self.address


@dataclass(frozen=True, slots=True)
class FlowTrial:
    """The result of one connection attempt or datagram.

    Attributes:
        source: index into `Enforcement.participants`; `target` likewise.
        protocol: "TCP", "UDP", "SCTP" or "ICMP".
        port: the destination port; 0 for ICMP.
        received: whether the target's listener recorded it; None if there is no listener or it could not be queried.
        control: whether the positive controls passed before and after; None if there are none.
        before_labelling: with the mode `LABELLED_LATER`, whether it was sent while the relabelled pod had no role.
        rtt: the round-trip time in seconds, if the target answered.
        icmp: the ICMP error that ended it, if any.
    """

    source: int
    target: int
    protocol: str
    port: int
    outcome: ProbeOutcome
    mode: ProbeMode = ProbeMode.DIRECT
    received: bool | None = None
    control: bool | None = None
    detail: str = ""
    before_labelling: bool = False
    rtt: float | None = field(default=None, compare=False)
    icmp: IcmpMessage | None = None


MAX_SCAN_LOSS = 0.005
"""The tolerated probability that a scan misses a port. One lost control of a full scan exceeds it."""


class ScanWidth(str, Enum):
    """The value of `--port-scan`: how many TCP ports are scanned."""

    NONE = "none"
    SAMPLE = "sample"
    AUTO = "auto"
    """Like INGRESS where a scan leaves no state, and like SAMPLE elsewhere."""
    INGRESS = "ingress"
    """All to each database pod whose node has room for that, and a sample between database pods."""
    ALL = "all"


@dataclass(frozen=True)
class PortScan:
    """A port scan of one target from one source.

    Attributes:
        source: index into `Enforcement.participants`; `target` likewise.
        first: the first port of the range; `last` is the last one, inclusive.
        ports: the sampled ports; empty if the entire range was scanned.
        reached: ports that responded. A TCP reset counts, since the SYN passed the policy.
        undecided: ports with a probe error or, if `timed_out`, for which no time was left.
        accepted: the TCP ports among `reached` that accepted the connection; None if that was not recorded.
        control: whether positive controls passed before and after; None if the declared ports are the control.
        limited_by: why only a sample of ports was scanned although a full scan was intended, or "".
        loss: (lost, sent) of the control SYNs during each pass over the ports; empty if there were none.
    """

    source: int
    target: int
    protocol: str
    first: int
    last: int
    reached: tuple[int, ...]
    undecided: tuple[int, ...] = ()
    seconds: float = 0.0
    ports: tuple[int, ...] = ()
    accepted: tuple[int, ...] | None = None
    control: bool | None = None
    limited_by: str = ""
    timed_out: bool = False
    loss: tuple[tuple[int, int], ...] = ()

    @property
    def lossy(self) -> bool:
        """Whether packet loss was so high that the scan may have missed an open port in every pass.

        The loss is measured with control SYNs that are sent during each pass.
        """
        return bool(self.loss) and prod(lost / sent for lost, sent in self.loss) > MAX_SCAN_LOSS


@dataclass(frozen=True)
class WitnessProbe:
    """The probe of a connection that a network policy rule allows, but the declared policy intent does not list.

    Attributes:
        region: the cluster that has the rule.
        direction: "ingress" or "egress" of the database pod.
        rule: its path ("gnp/name/ingress/0").
        internal: the peer has the database's label too.
        arrived: whether the probe reached its target; None if no probe could be sent.
        detail: the flow that was sent, or why none was.
    """

    region: str
    direction: str
    rule: str
    internal: bool
    arrived: bool | None
    detail: str


@dataclass(frozen=True)
class Enforcement(FactFamily):
    """The results of probing policy enforcement.

    Attributes:
        ipv6: regions whose pods have IPv6 addresses; None if unknown. They are probed only if the plan is dual-stack.
    """

    EXTRA_PARTS = (
        "changes",
        "sctp",
        "node-ports",
        "closed-node-ports",
        "spoofing",
        "spoofing-disabled",
        TEST_PODS_UNUSED,
        INGRESS_SCANS,
        NODE_PROBES_DISABLED,
    )

    participants: tuple[Participant, ...]
    trials: tuple[FlowTrial, ...]
    sweeps: tuple[PortScan, ...] = ()
    gaps: tuple[Gap, ...] = ()
    ipv6: tuple[str, ...] | None = None
    witnesses: tuple[WitnessProbe, ...] = ()


@dataclass(frozen=True)
class PolicyRemoval(FactFamily):
    """The results of the same test pod flows before, during and after a temporary NetworkPolicy that denies them.

    Attributes:
        before: the results before the policy is created.
        during: the results while the policy exists.
        after: the results after the policy has been deleted.
    """

    EXTRA_PARTS = ("trials", "node-ports")

    participants: tuple[Participant, ...]
    before: tuple[FlowTrial, ...]
    during: tuple[FlowTrial, ...]
    after: tuple[FlowTrial, ...]
    gaps: tuple[Gap, ...] = ()
