"""Read BGP sessions and the RIB without exec, from a CalicoNodeStatus that is written once and then deleted.

Every calico-node receives each such object, so Calico advises fewer than ten at a time. `Clusters.each` keeps to that,
and a large cluster is sampled.
"""

import threading
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial

from meshproof.analysis.parsers.node_status import is_bird_ready, read_routes, read_sessions
from meshproof.analysis.reachability.partition import cross_region_probes
from meshproof.analysis.routing.expected import is_reflector
from meshproof.kube import node_statuses
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import list_database_pods
from meshproof.kube.errors import ProbeError
from meshproof.kube.labels import OWNED
from meshproof.kube.nodes import list_nodes
from meshproof.logs import log_unparsed
from meshproof.model.facts import BgpSession, Gap, Node, RibRoute, Routing
from meshproof.model.facts.shared_rows import RowCollector
from meshproof.model.formatting import NodeKey, grouped
from meshproof.model.sampling import shuffle_key
from meshproof.model.verdict import GapReason
from meshproof.polling import poll
from meshproof.probes.observers.calico.routing import WHAT, BirdDownError, agents_without_bird, watch_sessions
from meshproof.probes.observers.observer import node_results
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AgentPod, calico_agents
from meshproof.probes.runtime.permissions import CALICO_GROUPS, RbacRule

MAX_ESSENTIAL, MAX_SAMPLED, MAX_SUSPECTS = 32, 8, 8
"""Limits per cluster: of route reflectors and database nodes, of other nodes, and of nodes whose probes fail."""

MAX_NODES_FOR_ROUTES = 100
"""The mesh size above which only suspect nodes are asked for routes. With ADD-PATH, a status can be too large."""

FIRST_TIMEOUT, BUSY_TIMEOUT = timedelta(seconds=5), timedelta(seconds=15)
"""How long to wait for a status, before and after any node has written one."""

RULES = tuple(
    RbacRule(verb, group, node_statuses.RESOURCE, None, "to ask nodes for their BGP sessions and routes", optional=True)
    for group in CALICO_GROUPS
    for verb in ("create", "delete", "get", "list")
)

_NOT_SERVED = "the cluster has no CalicoNodeStatus API"
_NOT_WRITTEN = (
    "calico-node wrote no CalicoNodeStatus (see its log; from Calico 3.33, its ClusterRole needs `update` on "
    "caliconodestatuses/status)"
)
_NO_BIRD6 = "a CalicoNodeStatus lists no session unless BIRD also runs for IPv6"
_TOO_LARGE = f"routes are not requested in a mesh of more than {MAX_NODES_FOR_ROUTES} nodes"


def observe_node_statuses(clusters: Clusters) -> Routing:
    """Read the BGP sessions and routes of selected nodes through temporary CalicoNodeStatus objects.

    The nodes are route reflectors, those with database pods, those with failed probes, and a sample of the others.
    """
    gaps: list[Gap] = []
    reader = _StatusReader(clusters.observe_regions(_prepare, gaps, WHAT))
    chosen: list[AgentPod] = []
    others: list[AgentPod] = []
    for region, selection in clusters.observe_regions(partial(_select, clusters), gaps, WHAT).items():
        if not selection.chosen:
            gaps.append(Gap(region, WHAT, "no calico-node pod is running"))
        if region in reader.api_versions:
            chosen += selection.chosen
            others += selection.others
    with_routes = len(chosen) + len(others) <= MAX_NODES_FOR_ROUTES
    if not with_routes:
        gaps += (Gap.of(region, "routes", _unsupported(_TOO_LARGE), ("routes",)) for region in clusters.regions)
    results = clusters.each(chosen, _region_of, partial(reader.read, with_routes=with_routes))
    lack_routes = others if with_routes else chosen + others
    suspects = _suspects(clusters, lack_routes)
    results += clusters.each(suspects, _region_of, partial(reader.read, with_routes=True))
    sessions: dict[NodeKey, list[BgpSession]] = {}
    routes = RowCollector[RibRoute](lambda route: route.prefix)
    for agent, (node_sessions, node_routes) in node_results(results, gaps, WHAT):
        sessions[agent.region, agent.node] = node_sessions
        routes.add(node_routes)
    all_sessions = [session for node_sessions in sessions.values() for session in node_sessions]
    return Routing(
        sessions=tuple(watch_sessions(clusters, chosen + others, all_sessions, reader.read_sessions)),
        routes=routes.rows(),
        gaps=tuple(gaps),
        from_node_status=True,
        unsampled=tuple((agent.region, agent.node) for agent in others if agent not in suspects),
        down=tuple(agents_without_bird(results)),
    )


def _region_of(agent: AgentPod) -> str:
    return agent.region


def _unsupported(reason: str) -> ProbeError:
    return ProbeError(reason, GapReason.UNSUPPORTED)


def _prepare(cluster: Cluster) -> str:
    """Delete the CalicoNodeStatus objects that killed runs have left, and return the API version of that kind."""
    api_version = node_statuses.delete_abandoned(cluster)
    if api_version is None:
        raise _unsupported(_NOT_SERVED)
    return api_version


@dataclass(frozen=True)
class _Selection:
    chosen: list[AgentPod]
    others: list[AgentPod]


def _select(clusters: Clusters, cluster: Cluster) -> _Selection:
    """Choose the nodes to read: route reflectors, the database's nodes, and a sample that differs in each run."""
    plan = clusters.fleet.plan
    region = plan.region(cluster.region)
    labels = {
        node["metadata"]["name"]: tuple((node["metadata"].get("labels") or {}).items())
        for node in list_nodes(cluster, region.exclude_nodes)
    }
    reflectors = {name for name in labels if is_reflector(region, Node(region.name, name, None, True, labels[name]))}
    database_pods = list_database_pods(cluster, plan.database) if plan.database else ()
    hosts = {pod["spec"].get("nodeName") for pod in database_pods}

    def rank(agent: AgentPod) -> tuple[bool, bool, bytes]:
        shuffled = shuffle_key(clusters.run_id, (agent.region, agent.node))
        return agent.node not in reflectors, agent.node not in hosts, shuffled

    agents = sorted((agent for agent in calico_agents(cluster) if agent.node in labels), key=rank)
    essential = sum(agent.node in reflectors or agent.node in hosts for agent in agents)
    count = min(essential, MAX_ESSENTIAL) + MAX_SAMPLED
    return _Selection(agents[:count], agents[count:])


def _suspects(clusters: Clusters, agents: Collection[AgentPod]) -> list[AgentPod]:
    """Return the calico-node pods on the nodes with the most failed cross-region probes, `MAX_SUSPECTS` per region.

    A failed probe counts for both of its nodes, because either one can lack its route.
    """
    matrix = clusters.reachability() if agents else None
    if matrix is None:
        return []
    failures: Counter[NodeKey] = Counter()
    for source, target, _, passed in cross_region_probes(matrix):
        if not passed:
            failures.update([(source.region, source.node), (target.region, target.node)])
    failing = [agent for agent in agents if failures[agent.region, agent.node]]
    failing.sort(key=lambda agent: -failures[agent.region, agent.node])
    by_region = grouped((agent.region, agent) for agent in failing)
    return [agent for group in by_region.values() for agent in group[:MAX_SUSPECTS]]


@dataclass(frozen=True)
class _StatusReader:
    """A reader of nodes' BGP state through temporary CalicoNodeStatus objects. It gives up if no node ever answers.

    `api_versions` has that kind's API version by region.
    """

    api_versions: dict[str, str]
    _answered: threading.Event = field(default_factory=threading.Event)
    _timed_out: threading.Event = field(default_factory=threading.Event)

    def read_sessions(self, cluster: Cluster, agent: AgentPod) -> list[BgpSession]:
        """Return a node's sessions. Raises ProbeError."""
        return self.read(cluster, agent, with_routes=False)[0]

    def read(self, cluster: Cluster, agent: AgentPod, *, with_routes: bool) -> tuple[list[BgpSession], list[RibRoute]]:
        """Return a node's sessions and routes. Raises ProbeError."""
        status = self._request(cluster, agent.node, ["Agent", "BGP", *(["Routes"] if with_routes else [])])
        if not is_bird_ready(status, "birdV4"):
            raise BirdDownError("calico-node cannot reach BIRD")
        if not is_bird_ready(status, "birdV6"):
            raise _unsupported(_NO_BIRD6)
        try:
            return read_sessions(agent.region, agent.node, status), read_routes(agent.region, agent.node, status)
        except ValueError as error:
            log_unparsed("calico-node", str(status), error)
            raise ProbeError(f"cannot parse the CalicoNodeStatus: {error}") from error

    def _request(self, cluster: Cluster, node: str, classes: Sequence[str]) -> KubeObject:
        if self._timed_out.is_set() and not self._answered.is_set():
            raise _unsupported(_NOT_WRITTEN)
        api_version, name = self.api_versions[cluster.region], node_statuses.new_name()
        collection = node_statuses.collection(api_version)
        manifest = {
            "apiVersion": api_version,
            "kind": "CalicoNodeStatus",
            "metadata": {"name": name, "labels": {OWNED: "true"}},
            "spec": {"node": node, "classes": list(classes), "updatePeriodSeconds": 0},
        }
        try:
            cluster.create(collection, manifest)
            return self._await_status(cluster, f"{collection}/{name}")
        finally:
            cluster.delete(f"{collection}/{name}")  # also if only the response to its creation was lost

    def _await_status(self, cluster: Cluster, path: str) -> KubeObject:
        def written() -> KubeObject:
            status = cluster.get(path).get("status") or {}
            return status if status.get("lastUpdated") else {}

        status = poll(written, within=FIRST_TIMEOUT)
        if not status and self._answered.is_set():
            status = poll(written, within=BUSY_TIMEOUT - FIRST_TIMEOUT)
        if not status:
            self._timed_out.set()
            raise _unsupported(_NOT_WRITTEN)
        self._answered.set()
        return status
