"""The probe pods of a run as data: their nodes, addresses and listener ports."""

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from ipaddress import IPv4Address, IPv6Address

from meshproof.kube.errors import ProbeError
from meshproof.model.cidr import IpAddress
from meshproof.model.errors import ObservationError
from meshproof.model.facts import Gap, ProbeEndpoint
from meshproof.model.facts.availability import Problem, State
from meshproof.model.facts.inventory import describe_node_problem
from meshproof.model.formatting import NodeKey
from meshproof.model.plan import Plan
from meshproof.model.subjects import NodeRef

POD_TTL = timedelta(hours=1)


@dataclass(frozen=True)
class ProbePod:
    """A probe pod. Its address is None and its ports are 0 until its listeners have started.

    Attributes:
        on_host: it uses hostNetwork and represents the node.
        sink_port: the TCP port for bulk transfers.
        family: the IP version of its listeners and probes, 4 or 6.
        client_only: it runs in the client role's namespace, and only connects to the database.
        may_enter: it uses hostNetwork and may enter the network namespaces of the node's pods.
        workload: the name of the pod from whose network namespace it probes; "" for its own.
        is_client: it may act as a database client; False in a region that has `client_only` pods instead.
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
    ipv6_address: IPv6Address | None = None
    family: int = 4
    client_only: bool = False
    may_enter: bool = False
    workload: str = ""
    is_client: bool = True

    def inside(self, name: str, address: IPv4Address, ipv6_address: IPv6Address | None = None) -> ProbePod:
        """Return a copy of this probe pod that probes from the network namespace of the pod `name` on its node.

        The copy has no listeners. Only a probe pod with `may_enter` has the privileges for this.
        """
        return ProbePod(
            self.region, self.node, self.namespace, self.name, False, address, ipv6_address=ipv6_address, workload=name
        )

    @property
    def node_key(self) -> NodeKey:
        """The region and name of the pod's node."""
        return self.region, self.node

    @property
    def enters(self) -> str | None:
        """The address of the pod whose network namespace the agent must enter, if any."""
        return str(self.address) if self.workload else None

    def over_ipv6(self, plan: Plan) -> ProbePod:
        """Return a copy of the pod that uses IPv6. Raises ProbeError unless it has an address in `ipv6_pod_cidr`.

        Its IPv6 listeners have yet to be started.
        """
        cidr = plan.region(self.region).ipv6_pod_cidr
        if cidr is None or self.ipv6_address is None or self.ipv6_address not in cidr:
            raise ProbeError(f"expected an address in ipv6_pod_cidr {cidr}, found {self.ipv6_address or 'none'}")
        return replace(self, family=6)

    @property
    def ip(self) -> IpAddress | None:
        """The pod's IPv4 or IPv6 address, as `family` selects; None until it is known."""
        return self.ipv6_address if self.family == 6 else self.address

    @property
    def identity(self) -> str:
        """The name that the pod's listeners reply with, unique in the mesh."""
        return f"{self.region}/{self.workload or self.name}"

    @property
    def listener_name(self) -> str:
        """The name of the agent's listener daemon."""
        return f"{self.name}-ipv6" if self.family == 6 else self.name

    @property
    def ready(self) -> bool:
        """Whether the pod has an address and its listeners have started."""
        return self.address is not None and self.tcp_port > 0

    @property
    def control(self) -> tuple[str, int, str]:
        """The (address, port, identity) of the pod's TCP listener."""
        return (str(self.ip), self.tcp_port, self.identity)

    @property
    def self_check(self) -> tuple[str, int, str] | None:
        """The pod's own TCP listener, which the agent probes as a control; None inside a workload pod."""
        return None if self.workload else self.control

    @property
    def endpoint(self) -> ProbeEndpoint:
        """The pod's region, node, name and address, as recorded in the facts. The pod must be `ready`."""
        assert self.address is not None
        return ProbeEndpoint(
            self.region,
            self.node,
            self.node if self.on_host else self.workload or self.name,
            self.address,
            self.on_host,
            self.ipv6_address if self.family == 6 else None,
        )


@dataclass(frozen=True)
class UnprobedNode:
    """A node without probe pods. `problem` says what is wrong with the node, or why its probe pod did not start."""

    region: str
    name: str
    problem: Problem

    def __str__(self) -> str:
        return f"node {NodeRef(self.region, self.name)} {describe_node_problem(self.problem)}"


@dataclass(frozen=True)
class ProbeSet:
    """The probe pods of a run.

    Attributes:
        run: value of the run label.
        expires: when the pods exit (RFC 3339).
        pods: the ready pods; before `wait_ready`, the created ones.
        gaps: the pods that are missing because of a request or a setting of the run, and the regions that have none.
        ttl: the pods' lifetime.
        unprobed: the nodes that can run no probe pod. NET-ADDR-013 reports them, so they are not in `gaps`.
        generation: a counter that increases when the continuous background probes have to be restarted.
        checked: when lost pods were last replaced.
        is_temporary: the pods belong to one check, so a failure to start them says nothing about the rest of the run.
    """

    run: str
    namespace: str
    expires: str
    pods: tuple[ProbePod, ...]
    gaps: tuple[Gap, ...] = ()
    ttl: timedelta = POD_TTL
    unprobed: tuple[UnprobedNode, ...] = ()
    generation: int = 0
    checked: datetime | None = None
    is_temporary: bool = False

    def on_pods(self) -> tuple[ProbePod, ...]:
        """Return the probe pods in the pod network, except those that only connect to the database."""
        return tuple(pod for pod in self.pods if not (pod.on_host or pod.client_only))

    def clients(self) -> tuple[ProbePod, ...]:
        """Return the probes from which to connect to the database."""
        return tuple(pod for pod in self.pods if pod.is_client and not pod.on_host)

    def on_hosts(self) -> tuple[ProbePod, ...]:
        """Return the hostNetwork probes."""
        return tuple(pod for pod in self.pods if pod.on_host)

    def entering(self, region: str, node: str) -> ProbePod | None:
        """Return the probe pod on a node that may enter the network namespaces of that node's pods, or None."""
        return next((pod for pod in self.pods if pod.may_enter and (pod.region, pod.node) == (region, node)), None)

    def problems(self, region: str) -> dict[str, Problem]:
        """Return, by node name, why each of a region's `unprobed` nodes can run no probe pod."""
        return {node.name: node.problem for node in self.unprobed if node.region == region}

    def obstacles(self) -> tuple[Gap, ...]:
        """Return the gaps that say what to check (`next_check`) for nodes without a pod-network probe pod, one each."""
        probed = {pod.node_key for pod in self.on_pods()}
        first = {(gap.region, gap.node): gap for gap in reversed(self.gaps) if gap.next_check}
        return tuple(gap for node, gap in sorted(first.items()) if node not in probed)

    def silent_nodes(self, region: str) -> set[str]:
        """Return the names of a region's nodes whose kubelets never reacted to the probe pod assigned to them."""
        return {name for name, problem in self.problems(region).items() if problem.state is State.KUBELET_SILENT}

    def without(self, region: str, error: ProbeError) -> ProbeSet:
        """Return a copy without a region's probe pods, and with one gap for `error` in place of its gaps."""
        pods = tuple(pod for pod in self.pods if pod.region != region)
        gaps = (gap for gap in self.gaps if gap.region != region)
        generation = self.generation + (pods != self.pods)  # the lasting probes have them as targets
        return replace(self, pods=pods, gaps=(Gap.of(region, "probe pods", error), *gaps), generation=generation)

    def absence(self, region: str) -> ObservationError:
        """Return the error to raise for a region without a ready probe pod. It quotes the region's first gap."""
        text = f"no probe pod is ready in {region}"
        return next((gap.as_error(f"{text}: ") for gap in self.gaps if gap.region == region), ObservationError(text))


def first_on_each_node(probe_set: ProbeSet) -> list[ProbePod]:
    """Return one pod-network probe per node."""
    by_node: dict[tuple[str, str], ProbePod] = {}
    for pod in probe_set.on_pods():
        by_node.setdefault((pod.region, pod.node), pod)
    return list(by_node.values())
