"""Read current cilium-health results (MESH-CP-015).

An agent reports the last probe of each node, which is minutes old: 2.5 min at most with six nodes, and more in a larger
mesh. A success is recorded with its age. A failure counts only if it was probed after the observation began.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta

from tenacity import wait_exponential

from meshproof.analysis.parsers.cilium import CiliumParseError, HealthReport, ProbedNode, parse_health
from meshproof.analysis.policy.cilium import policies_denying_health
from meshproof.analysis.policy.model import Engine, EngineOptions, PolicySnapshot
from meshproof.analysis.policy.read import CILIUM_GROUP, ApiObject, rejection_of, snapshot_from
from meshproof.analysis.policy.settings import read_options
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.logs import ignore_errors
from meshproof.model.facts import NodeHealth
from meshproof.model.plan import mesh_name
from meshproof.polling import poll
from meshproof.probes.observers.cilium.api import CliOutput, cilium_objects, config_map, query_agents
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AgentPod
from meshproof.probes.runtime.permissions import CILIUM_CONFIG

HEALTH_COMMANDS = {"clock": "date +%s", "health": "cilium-health status -o json"}
"""The commands that print health results and the node's clock, so that ages do not depend on the local one."""

PROBE_DURATION = timedelta(seconds=30)
"""How much later a health probe's result appears if the probe times out."""

MAX_WAIT = timedelta(minutes=5)
POLL_BACKOFF = wait_exponential(max=15)

_STARTING = HealthReport((), timedelta(minutes=1))
"""The empty report of a starting agent. In Cilium 1.19.4, its socket can refuse for over a minute after Ready."""


@dataclass(frozen=True)
class HealthSample:
    """A Cilium agent's cilium-health report.

    `read` is when this report was read, and `since` is when the first report of that agent was read.
    """

    report: HealthReport
    read: datetime
    since: datetime

    def results(self, agent: AgentPod) -> Iterator[NodeHealth]:
        """Yield whether the agent reaches each node. `reachable` is None if the last health probe is outdated."""
        for node in self.report.nodes:
            reason = self._outdated(node)
            reachable = None if reason else node.reachable
            yield NodeHealth(agent.region, agent.node, node.cluster, node.name, reachable, reason or node.problem)

    @property
    def current(self) -> bool:
        """Whether every node has a result that is not outdated. An agent that has just started lists none."""
        nodes = self.report.nodes
        return bool(nodes) and not any(node.reachable is None or self._outdated(node) for node in nodes)

    def _outdated(self, node: ProbedNode) -> str:
        if node.probed is None:
            return ""
        if node.reachable:
            overdue = self.read - node.probed > 2 * self.report.interval + PROBE_DURATION
            return "the last probe is more than two probe intervals old" if overdue else ""
        return "the last probe failed, but is older than this observation" if node.probed < self.since else ""


@dataclass
class HealthPolicies:
    """A cache of the policies that deny cilium-health probes, read once per cluster after such a probe has failed.

    Attributes:
        denying: by Cluster Mesh name, the policies that deny such probes.
    """

    clusters: Clusters
    denying: dict[str, list[str]] = field(default_factory=dict)

    def without_denied(self, sample: HealthSample) -> HealthSample:
        """Return the sample without the probes that policy denies, which say nothing about the network."""
        nodes = (node.host if node.host and self._denies(node.cluster) else node for node in sample.report.nodes)
        return replace(sample, report=replace(sample.report, nodes=tuple(nodes)))

    def _denies(self, name: str) -> bool:
        for region in self.clusters.fleet.plan.regions:
            if mesh_name(region) == name and name not in self.denying:
                self.denying[name] = []
                with ignore_errors("reading the policies of health endpoints", ProbeError, ValueError):
                    self.denying[name] = policies_denying_health(_read_policies(self.clusters.cluster(region.name)))
        return bool(self.denying.get(name))


def _read_policies(cluster: Cluster) -> PolicySnapshot:
    """Read a cluster's clusterwide policies and the settings that affect them. Raises ApiError."""
    kind = {"apiVersion": f"{CILIUM_GROUP}/v2", "kind": "CiliumClusterwideNetworkPolicy"}
    policies = cilium_objects(cluster, "ciliumclusterwidenetworkpolicies")
    options = read_options(config_map(cluster, CILIUM_CONFIG), EngineOptions())
    objects = (ApiObject(cluster.region, kind | policy, rejection=rejection_of(policy)) for policy in policies)
    return snapshot_from(Engine.CILIUM, objects, options=options)


def read_sample(outputs: Mapping[str, CliOutput]) -> HealthSample:
    """Parse an agent's clock and cilium-health report from the results of `HEALTH_COMMANDS`. Raises ExecFailed."""
    now = outputs["clock"].read(_parse_clock)
    if outputs["health"].exit_code and "connection refused" in outputs["health"].error:
        return HealthSample(_STARTING, now, now)
    return HealthSample(outputs["health"].read(parse_health), now, now)


def _parse_clock(output: str) -> datetime:
    if not output.strip().isdecimal():
        raise CiliumParseError(f"date: unrecognized output: {output[:120]!r}")
    return datetime.fromtimestamp(int(output), UTC)


def await_current(
    clusters: Clusters, waiting: list[tuple[AgentPod, HealthSample]], policies: HealthPolicies
) -> list[tuple[AgentPod, HealthSample]]:
    """Poll cilium-health until no agent's report is outdated, for at most about one probe interval.

    Return each agent in `waiting` with its latest report.
    """
    samples = {(agent.region, agent.node): (agent, sample) for agent, sample in waiting}

    def refresh() -> bool:
        agents = [agent for agent, sample in samples.values() if not sample.current]
        for agent, sample in query_agents(clusters, agents, HEALTH_COMMANDS, read_sample):
            if not isinstance(sample, ProbeError):
                key = agent.region, agent.node
                samples[key] = agent, replace(policies.without_denied(sample), since=samples[key][1].since)
        return clusters.cancelled or all(sample.current for _, sample in samples.values())

    if waiting:
        interval = max(sample.report.interval for _, sample in waiting)
        poll(refresh, until=bool, within=min(interval + PROBE_DURATION, MAX_WAIT), wait=POLL_BACKOFF)
    return list(samples.values())


def success_ages(sample: HealthSample) -> Iterable[float]:
    """Return the ages of the successful probes, in seconds."""
    times = (node.probed for node in sample.report.nodes if node.reachable and node.probed)
    return (max(0.0, (sample.read - time).total_seconds()) for time in times)
