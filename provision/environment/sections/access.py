"""The environment file's sections for probe sources and targets: `outside`, `ssh`, `dns`, `egress` and `probes`."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field, StrictBool

from meshproof.model.fleet import DEFAULT_FULL_MESH_LIMIT, DEFAULT_REQUEST_TIMEOUT, PodSettings
from meshproof.model.plan import DnsPlan
from meshproof.provision.environment.sections.section import Section
from meshproof.provision.environment.values import (
    Address,
    Command,
    Cpu,
    DnsLabel,
    DnsName,
    DnsNames,
    Duration,
    ExternalName,
    FilePath,
    IntRange,
    JumpHost,
    Memory,
    PodLabels,
    Port,
    UserName,
    Word,
)


class Outside(Section):
    """An unauthorized host outside all regions, used as a vantage point."""

    command: Command = Field(
        description="the command prefix for running a program on the host", examples=[["ssh", "probe@vantage.example"]]
    )
    address: Address | None = Field(default=None, description="its public source address", examples=["198.51.100.66"])


class Ssh(Section):
    """SSH access to the nodes, for checks that need a root shell."""

    user: UserName = Field(description="the login user: root, or a user with passwordless sudo", examples=["ubuntu"])
    identity_file: FilePath | None = Field(
        default=None,
        description="the private key file; by default the SSH agent and ssh's default keys",
        examples=["~/.ssh/mesh"],
    )
    known_hosts: FilePath | None = Field(
        default=None,
        description="the file with the nodes' host keys, which are always verified; by default ~/.ssh/known_hosts",
    )
    port: Port = Field(default=22, description="the SSH port")
    jump: JumpHost | None = Field(default=None, description="the jump host", examples=["ubuntu@bastion.example.net"])


class DnsSettings(Section):
    """An external name to resolve, and the objects of cluster DNS that the RBAC roles cover."""

    external_name: ExternalName | None = Field(
        default=None, description="a name outside all clusters that must resolve", examples=["www.example.net"]
    )
    namespace: DnsLabel = Field(default=DnsPlan.namespace, description="the namespace of the DNS servers")
    config_maps: tuple[DnsName, ...] = Field(
        default=DnsPlan.config_maps, description="the ConfigMaps of DNS servers and caches that the verifier may read"
    )
    deployment: DnsName = Field(
        default=DnsPlan.deployment, description="the Deployment to scale to zero for a DNS outage"
    )


class Egress(Section):
    """An external TCP server that responds with the client's source address on one line."""

    address: Address = Field(description="its address", examples=["198.51.100.10"])
    port: Port = Field(description="its TCP port", examples=[80])


class Quantities(Section):
    """The requests or limits of a container."""

    cpu: Cpu | None = Field(default=None, description="cores or millicores", examples=["100m"])
    memory: Memory | None = Field(default=None, description="bytes", examples=["256Mi"])
    ephemeral_storage: Memory | None = Field(default=None, alias="ephemeral-storage", description="bytes")

    def pairs(self) -> tuple[tuple[str, str], ...]:
        """Return (resource, quantity) in the notation of Kubernetes."""
        return tuple((name, str(value)) for name, value in self.model_dump(by_alias=True, exclude_none=True).items())


class Resources(Section):
    """The resources of a container, as in a pod spec."""

    requests: Quantities = Field(default=Quantities(), description="the requests")
    limits: Quantities = Field(default=Quantities(), description="the limits")


class Probes(Section):
    """The probe pods that are deployed in each cluster."""

    image: Word = Field(default="python:3.12-slim", description="any container image with Python 3.8 or later")
    namespace: DnsLabel = Field(default="meshproof", description="the namespace of the probe pods")
    host_network: StrictBool = Field(
        default=True,
        description="whether probe pods may use hostNetwork, which node-level checks require",
    )
    capture: StrictBool = Field(
        default=False,
        description="whether hostNetwork probes and policy test pods get NET_RAW, to capture and craft packets",
    )
    workload_access: Literal["none", "send", "listen"] = Field(
        default="none",
        description="send: probe from the network namespaces of the real database pods and clients, which needs "
        "hostPID and SYS_ADMIN on their nodes; listen: also open UDP and SCTP listeners in those of the database pods",
    )
    pull_secret: DnsNames = Field(default=(), description="an image pull Secret in that namespace, or a list of them")
    resources: Resources | None = Field(default=None, description="replaces the resources of every container")
    priority_class: DnsName | None = Field(default=None, description="the PriorityClass of every pod")
    labels: PodLabels = Field(
        default_factory=dict, description="additional labels of every pod", examples=[{"team": "network"}]
    )
    per_node: Annotated[int, IntRange(1, 50)] = Field(
        default=1, description="probe pods in the pod network on each node"
    )
    full_mesh_limit: Annotated[int, IntRange(1, 10_000_000)] = Field(
        default=DEFAULT_FULL_MESH_LIMIT,
        description="most ordered pairs of pods, and of nodes, to probe exhaustively; above it, a sample covers "
        "every node in every directed pair of regions",
    )
    request_timeout: Duration = Field(
        default=DEFAULT_REQUEST_TIMEOUT,
        description="limit for one API request or exec, and for how long a failed one is retried",
    )

    def pod_settings(self) -> PodSettings:
        """Return the keys that apply to every pod."""
        resources = self.resources or Resources()
        requests, limits = resources.requests.pairs(), resources.limits.pairs()
        return PodSettings(self.pull_secret, self.priority_class, tuple(self.labels.items()), requests, limits)
