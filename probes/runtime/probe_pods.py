"""The probe pods of a run as data: their nodes, addresses and listener ports."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Address

from analysis.facts import Endpoint, Gap
from kube.labels import OWNED as OWNED
from kube.labels import ROLE as ROLE
from kube.labels import RUN as RUN


@dataclass(frozen=True)
class ProbePod:
    """A probe pod. Its address and ports are known once its listeners run.

    Attributes:
        on_host: it uses the node's network: it stands for the node.
        tcp_port: where its TCP listener is, 0 as long as it is not known; the others alike.
        sink_port: where bulk transfers go.
    """

    region: str
    node: str
    namespace: str
    name: str
    on_host: bool
    address: IPv4Address | None = None
    tcp_port: int = 0
    udp_port: int = 0
    sink_port: int = 0

    @property
    def identity(self) -> str:
        """What its listeners call themselves: unlike that of any other in the mesh."""
        return f"{self.region}/{self.name}"

    @property
    def listener_name(self) -> str:
        """What its listeners are addressed by inside their network namespace."""
        return self.name

    @property
    def ready(self) -> bool:
        """Its listeners run."""
        return self.address is not None and self.tcp_port > 0

    @property
    def control(self) -> tuple[str, int, str]:
        """Its own TCP listener, as the agent's control probe knocks at it."""
        return (str(self.address), self.tcp_port, self.identity)

    @property
    def endpoint(self) -> Endpoint:
        """The place that it probes from. It must be ready."""
        assert self.address is not None
        return Endpoint(self.region, self.node, self.node if self.on_host else self.name, self.address, self.on_host)


@dataclass(frozen=True)
class ProbeSet:
    """The probe pods of a run.

    Attributes:
        run: value of the run label.
        expires: when they end by themselves, RFC 3339.
        pods: those that run; before `wait_ready`, those that were created.
        created_namespaces: regions whose probe namespace did not exist before.
        gaps: nodes that have no probe, and why.
        retries: how often the instrument had to be tried again.
    """

    run: str
    namespace: str
    expires: str
    pods: tuple[ProbePod, ...]
    created_namespaces: tuple[str, ...] = ()
    gaps: tuple[Gap, ...] = ()
    retries: int = 0

    def on_pods(self) -> tuple[ProbePod, ...]:
        """The probes in the pod network."""
        return tuple(pod for pod in self.pods if not pod.on_host)

    def on_hosts(self) -> tuple[ProbePod, ...]:
        """The probes in the nodes' network."""
        return tuple(pod for pod in self.pods if pod.on_host)


def first_on_each_node(probe_set: ProbeSet) -> list[ProbePod]:
    """One probe pod per node."""
    found: dict[tuple[str, str], ProbePod] = {}
    for pod in probe_set.on_pods():
        found.setdefault((pod.region, pod.node), pod)
    return list(found.values())
