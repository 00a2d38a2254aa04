"""Run agent operations over node pairs, within a share of the traffic limit."""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import replace
from datetime import timedelta

from meshproof.analysis.reachability.performance import affordable_pairs
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Gap, NodePair
from meshproof.model.formatting import grouped
from meshproof.probes.messages import Response, Target
from meshproof.probes.runtime.agent_client import run_probe
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.measurements import Measurement
from meshproof.probes.runtime.ops import Operation
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet, first_on_each_node
from meshproof.probes.runtime.traffic import TrafficLimit

SHARES = {
    "throughput": 0.54,
    "throughput repeats": 0.05,
    "throughput ratio": 0.1,
    "latency": 0.03,
    "loss": 0.12,
    "loss repeats": 0.03,
    "heartbeat": 0.03,
    "database ports": 0.1,
}
"""The part of `traffic_limit` for each measurement. Fixed shares need no coordination between fact families."""

QUEUE_DRAIN_S = 1.0
"""The pause before a delay is measured again, so that both measurements do not meet the same burst of traffic."""

Results = Sequence[Response]


class PairProber:
    """A sender of probes between pairs of nodes, within the traffic limit. `gaps` collects what was not observed."""

    def __init__(self, clusters: Clusters, probe_set: ProbeSet) -> None:
        self._clusters = clusters
        pods = (*first_on_each_node(probe_set), *probe_set.on_hosts())
        self._pods = {((pod.region, pod.node), pod.on_host): pod for pod in pods}
        self.measurements = clusters.measurements
        self.transfer_rate = clusters.transfer_rate
        self.generation = probe_set.generation
        self.gaps = list(probe_set.gaps)
        self._spent = Counter[str]()

    def nodes(self, *, on_host: bool = False) -> list[tuple[str, str]]:
        """Return (region, node) for each node with a probe pod in the pod network or, with `on_host`, host network."""
        return [node for node, host in self._pods if host == on_host]

    def pod(self, node: tuple[str, str], *, on_host: bool = False) -> ProbePod:
        """Return a node's probe pod. Raises KeyError."""
        return self._pods[node, on_host]

    def is_dead(self, pair: NodePair) -> bool:
        """Return whether all reachability probes between the pair's pods were lost; False on the host network."""
        return not pair.on_host and (pair.source, pair.target) in self._clusters.dead_paths

    def describe(self, what: Hashable, pair: NodePair) -> Measurement:
        """Return the key under which the result of measuring `what` between a pair's probe pods is cached."""
        source, target = (self.pod(node, on_host=pair.on_host) for node in (pair.source, pair.target))
        return Measurement.between(source, target, what)

    def affordable(self, purpose: str, cost: float) -> int:
        """Return how many probes of `cost` bytes fit in the purpose's share of the traffic limit."""
        share = self._clusters.fleet.plan.traffic_limit * SHARES[purpose]
        return int(max(0, share - self._spent[purpose]) / cost)

    def spend(self, purpose: str, size: int) -> None:
        """Deduct `size` bytes from the share of the traffic limit that belongs to `purpose`."""
        self._spent[purpose] += size

    def plan(self, purpose: str, cost: float) -> list[NodePair]:
        """Return as many node pairs to probe, at `cost` bytes each, as fit in the traffic limit's share for `purpose`.

        If that many pairs cannot cover every node, record a gap and return [].
        """
        pairs = affordable_pairs(self.nodes(), self.affordable(purpose, cost))
        if not pairs and len({region for region, _ in self.nodes()}) > 1:
            self.gaps.append(Gap("", purpose, "traffic_limit is too low to cover every node", (purpose,)))
        return pairs

    def between_hosts(self, pairs: Iterable[NodePair]) -> list[NodePair]:
        """Return host-network copies of the node pairs whose two nodes both have a host-network probe pod."""
        hosts = set(self.nodes(on_host=True))
        return [replace(pair, on_host=True) for pair in pairs if {pair.source, pair.target} <= hosts]

    def run(
        self,
        purpose: str,
        pairs: Iterable[NodePair],
        operations: Callable[[ProbePod, list[NodePair]], list[Operation[object]]],
        within: timedelta,
        *,
        size: float,
        limit: TrafficLimit | None = None,
    ) -> list[tuple[list[NodePair], Results]]:
        """Run `operations` in each source's probe pod. Return (its pairs, results) per source; failures become gaps.

        Each pair sends up to `size` bytes. A source first waits until the rate `limit` allows that much traffic. The
        default limit is the run's rate limit for probes.
        """
        by_source = grouped((self.pod(pair.source, on_host=pair.on_host), pair) for pair in pairs)
        limit = limit or self._clusters.probe_rate

        def send(cluster: Cluster, pod: ProbePod) -> Results:
            limit.wait(pod.region, [pair.target[0] for pair in by_source[pod]], size)
            return run_probe(cluster, pod, operations(pod, list(by_source[pod])), within=within).operations

        done = []
        for pod, results in self._clusters.each_agent(by_source, send):
            if isinstance(results, ProbeError):
                what = f"{purpose} from node {pod.node}"
                self.gaps.append(Gap.of(pod.region, what, results, (purpose,), node=pod.node))
            else:
                done.append((list(by_source[pod]), results))
        return done

    def failed(self, purpose: str, pair: NodePair, results: Results) -> bool:
        """Return whether any agent operation in `results` has an error, and record the first one as a gap."""
        errors = [result["error"] for result in results if "error" in result]
        self.gaps += (
            Gap(pair.source[0], f"{purpose} from node {pair.source[1]}", error, (purpose,), node=pair.source[1])
            for error in errors[:1]
        )
        return bool(errors)

    def target(self, pair: NodePair, port: str) -> Target:
        """Return (address, port, identity) of the target's "tcp", "udp" or "sink" listener."""
        pod = self.pod(pair.target, on_host=pair.on_host)
        return (str(pod.address), getattr(pod, f"{port}_port"), pod.identity)
