"""The two kinds of advice that a report gives for a finding, and their commands (docs/reference/advice.md).

Reports print these commands. meshproof never runs them.
"""

from dataclasses import dataclass
from enum import Enum

_READ_ONLY_VERBS = ("get", "describe", "logs")


@dataclass(frozen=True)
class Kubectl:
    """A kubectl command for a region's cluster.

    Attributes:
        arguments: those after the options that select the cluster and the namespace, starting with the verb.
        namespace: "" for a cluster-scoped object, or for a manifest that names its own.
        stdin: a manifest, for "-f -".
    """

    region: str
    arguments: tuple[str, ...]
    namespace: str = ""
    stdin: str = ""


@dataclass(frozen=True)
class Precondition:
    """A read-only command in a fix's script. The script changes nothing unless the command prints `output`."""

    command: Kubectl
    output: str


@dataclass(frozen=True)
class CiliumUpgrade:
    """A `helm upgrade` of the release `cilium` that sets some values, and keeps the chart version and other values.

    Attributes:
        values: each is KEY=VALUE.
        values_from: a command that prints further values. They can be credentials, which only the shell sees.
    """

    region: str
    namespace: str
    values: tuple[str, ...] = ()
    values_from: Kubectl | None = None


@dataclass(frozen=True)
class MeshConnect:
    """The command of Cilium's CLI that gives one cluster the `endpoints` (ADDRESS:PORT) of a `remote` region."""

    region: str
    namespace: str
    remote: str
    endpoints: tuple[str, ...]


@dataclass(frozen=True)
class RunCronJob:
    """A command of a fix that creates a Job from a CronJob, if the CronJob exists, and waits for completion."""

    region: str
    namespace: str
    name: str


Command = Kubectl | Precondition | CiliumUpgrade | MeshConnect | RunCronJob


class FixKind(str, Enum):
    """The kinds of fix that a report can advise. Each has a test in tests/cases/fixes, or else a `source` URL."""

    AS_NUMBER = "as-number"
    PEER_AS_NUMBER = "peer-as-number"
    ROUTE_REFLECTORS = "route-reflectors"
    BGP_PEER = "bgp-peer"
    PEER_ADDRESS = "peer-address"
    REMOTE_POOL = "remote-pool"
    REMOTE_POOL_SETTINGS = "remote-pool-settings"
    SERVICE_CIDR = "service-cidr"
    TUNNEL_SOURCES = "tunnel-sources"
    MESH_CA = "mesh-ca"
    MESH_API_SERVER = "mesh-api-server"
    MESH_CONNECTION = "mesh-connection"
    DNS_FORWARD = "dns-forward"
    REPLICAS = "replicas"
    MISSING_SERVICE = "missing-service"
    MISSING_POLICY = "missing-policy"
    NODE_CERTIFICATE = "node-certificate"
    JOIN_LIST = "join-list"
    SURVIVAL_GOAL = "survival-goal"

    @property
    def impact(self) -> str:
        """What the change interrupts, and when it takes effect, in full sentences."""
        return _IMPACTS.get(self, "It interrupts no traffic that works.")

    @property
    def interrupts_members(self) -> bool:
        """Whether the change can restart members of the database, or cut them off for a moment."""
        return self in (FixKind.AS_NUMBER, FixKind.ROUTE_REFLECTORS, FixKind.JOIN_LIST)

    @property
    def source(self) -> str:
        """The URL of the vendor's instructions for a fix that no lab can test; "" for a fix that is tested."""
        page = _COCKROACHDB_PAGES.get(self)
        return f"https://www.cockroachlabs.com/docs/stable/{page}" if page else ""


_IMPACTS = {
    FixKind.AS_NUMBER: "It restarts the cluster's BGP sessions, so traffic between its nodes can stop for seconds.",
    FixKind.ROUTE_REFLECTORS: "A new reflector restarts its BGP sessions, so its pods can lose traffic for seconds.",
    FixKind.REMOTE_POOL: "Traffic to that CIDR is no longer masqueraded, so connections that rely on that end.",
    FixKind.REMOTE_POOL_SETTINGS: "Connections to that CIDR that rely on the present settings end.",
    FixKind.MESH_CA: (
        "While an agent restarts, its node starts no pod, and connections through its proxy end. Hubble's certificates "
        "change too, and the release's values then have the CA's key. It does not help if cert-manager issues the "
        "certificates. The script waits for every agent, and so does not end while a node is down."
    ),
    FixKind.MESH_API_SERVER: "It can restart Cilium's agents. The clusters can take four minutes to connect.",
    FixKind.MESH_CONNECTION: (
        "It restarts clustermesh-apiserver, and can restart Cilium's agents. Until they have reconnected, which can "
        "take four minutes, the cluster learns of no new remote pods."
    ),
    FixKind.DNS_FORWARD: "The DNS pods restart, and lose their caches.",
    FixKind.MISSING_POLICY: "Traffic that the policy does not allow stops.",
    FixKind.NODE_CERTIFICATE: "It restarts nothing: a member that runs already loads it on SIGHUP.",
    FixKind.JOIN_LIST: "The region's database pods restart, one at a time.",
    FixKind.SURVIVAL_GOAL: "Replicas are copied between regions, and each write then waits for another region.",
}
_COCKROACHDB_PAGES = {
    FixKind.NODE_CERTIFICATE: "cockroach-cert",
    FixKind.JOIN_LIST: "cockroach-start",
    FixKind.SURVIVAL_GOAL: "multiregion-survival-goals",
}


@dataclass(frozen=True)
class Fix:
    """An advised change to an object that the facts prove to be missing or wrong. An unanswered probe is no proof.

    Attributes:
        text: the whole change, in full sentences.
        commands: the commands that make exactly this change. Each creates an absent object, or fails if its object has
            changed since it was read. Empty if the facts do not suffice to build such commands.
    """

    kind: FixKind
    text: str
    commands: tuple[Command, ...] = ()


@dataclass(frozen=True)
class NextCheck:
    """Advice on what to inspect, when the facts allow several causes or several fixes. It changes nothing.

    Attributes:
        text: the possible causes or fixes, in full sentences.
        command: a command that helps to choose among them. It replaces the requirement's `confirm` command.

    Raises:
        ValueError: the command is not read-only.
    """

    text: str
    command: Kubectl | None = None

    def __post_init__(self) -> None:
        if self.command and self.command.arguments[0] not in _READ_ONLY_VERBS:
            raise ValueError(f"a next check must be read-only, but has `kubectl {self.command.arguments[0]}`")


Advice = Fix | NextCheck
