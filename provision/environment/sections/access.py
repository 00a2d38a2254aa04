"""The environment file's sections for probe sources: `outside`, `ssh` and `probes`."""

from typing import Annotated, Literal

from meshproof.model.fleet import DEFAULT_FULL_MESH_LIMIT, DEFAULT_REQUEST_TIMEOUT, PodSettings
from meshproof.model.section import Section, setting
from meshproof.model.values import (
    Address,
    Command,
    Cpu,
    DnsLabel,
    DnsName,
    DnsNames,
    Duration,
    FilePath,
    Flag,
    JumpHost,
    Memory,
    PodLabels,
    Port,
    UserName,
    Word,
    between,
    serialize_cpu,
    serialize_memory,
)


class Outside(Section):
    """An unauthorized host outside all regions, from which probes test what is exposed."""

    command: Command = setting(
        "the command prefix for running a program on the host", example=["ssh", "probe@vantage.example"]
    )
    address: Address | None = setting("its public source address", default=None, example="198.51.100.66")


class Ssh(Section):
    """SSH access to the nodes, for checks that need a root shell."""

    user: UserName = setting("the login user: root, or a user with passwordless sudo", example="ubuntu")
    identity_file: FilePath | None = setting(
        "the private key file; by default the SSH agent and ssh's default keys", default=None, example="~/.ssh/mesh"
    )
    known_hosts: FilePath | None = setting(
        "the file with the nodes' host keys, which are always verified; by default ~/.ssh/known_hosts", default=None
    )
    port: Port = setting("the SSH port", default=22)
    jump: JumpHost | None = setting("the jump host", default=None, example="ubuntu@bastion.example.net")


class Quantities(Section):
    """The requests or limits of a container."""

    cpu: Cpu | None = setting("cores or millicores", default=None, example="100m")
    memory: Memory | None = setting("bytes", default=None, example="256Mi")
    ephemeral_storage: Memory | None = setting("bytes", default=None, name="ephemeral-storage")

    def pairs(self) -> tuple[tuple[str, str], ...]:
        """Return (resource, quantity) in the notation of Kubernetes."""
        sizes = {"memory": self.memory, "ephemeral-storage": self.ephemeral_storage}
        cpu = [("cpu", str(serialize_cpu(self.cpu)))] if self.cpu else []
        return *cpu, *((name, str(serialize_memory(size))) for name, size in sizes.items() if size)


class Resources(Section):
    """The resources of a container, as in a pod spec."""

    requests: Quantities = setting("the requests", default=Quantities())
    limits: Quantities = setting("the limits", default=Quantities())


class Probes(Section):
    """The probe pods that are deployed in each cluster."""

    image: Word = setting("any container image with Python 3.8 or later", default="python:3.15-slim")
    namespace: DnsLabel = setting("the namespace of the probe pods", default="meshproof")
    host_network: Flag | None = setting(
        "whether to run hostNetwork probe pods; by default true from the tier node-access", default=None
    )
    capture: Flag = setting(
        "whether hostNetwork probes and policy test pods get NET_RAW, to capture and craft packets", default=False
    )
    workload_access: Literal["none", "send", "listen"] = setting(
        "send: probe from the network namespaces of the real database pods and clients, which needs "
        "hostPID and SYS_ADMIN on their nodes; listen: also open UDP and SCTP listeners in those of the database pods",
        default="none",
    )
    pull_secret: DnsNames = setting("an image pull Secret in that namespace, or a list of them", default=())
    resources: Resources | None = setting("replaces the resources of every container", default=None)
    priority_class: DnsName | None = setting("the PriorityClass of every pod", default=None)
    labels: PodLabels = setting("additional labels of every pod", default={}, example={"team": "network"})
    per_node: Annotated[int, between(1, 50)] = setting("probe pods in the pod network on each node", default=1)
    full_mesh_limit: Annotated[int, between(1, 10_000_000)] = setting(
        "most ordered pairs of pods, and of nodes, to probe exhaustively; above it, a sample covers "
        "every node in every directed pair of regions",
        default=DEFAULT_FULL_MESH_LIMIT,
    )
    request_timeout: Duration = setting(
        "limit for one API request or exec, and for how long a failed one is retried", default=DEFAULT_REQUEST_TIMEOUT
    )

    @property
    def node_access_keys(self) -> list[str]:
        """The names of the `probes` settings in use that need the access tier "node-access", such as `capture`."""
        keys = ("host_network", "capture", "workload_access")
        return [key for key in keys if getattr(self, key) not in (None, False, "none")]

    def pod_settings(self) -> PodSettings:
        """Return the pull Secrets, PriorityClass, labels and resources that apply to every pod of a run."""
        resources = self.resources or Resources()
        requests, limits = resources.requests.pairs(), resources.limits.pairs()
        return PodSettings(self.pull_secret, self.priority_class, tuple(self.labels.items()), requests, limits)
