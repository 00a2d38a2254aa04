"""Read BGP sessions and the RIB from BIRD in every calico-node pod."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import partial

from meshproof.analysis.parsers.bird import BirdParseError, parse_clock, parse_protocols, parse_routes
from meshproof.analysis.routing.stability import READING_INTERVAL, SessionWatch
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ExecFailed, PodGone, ProbeError
from meshproof.logs import log, log_unparsed
from meshproof.model.availability import Down, Problem, State
from meshproof.model.facts import BgpSession, Gap, RibRoute, Routing
from meshproof.model.formatting import NodeKey
from meshproof.polling import poll
from meshproof.probes.observers.observer import node_results
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import CONTAINER, AgentPod, calico_agents, calico_node_pods
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.tables import LINE_BREAK, Buckets, SharedTable, collect_rows, reducing_command

WHAT = "BGP sessions and routes"
SEPARATOR = "--- routes ---"
STATUS_SEPARATOR = "--- status ---"

MAX_WATCHED = 16
"""The number of session ends that are read again. It limits the requests after an event that affected many."""

WATCH_TIMEOUT = timedelta(minutes=2)

_TIME_LIMIT, _TIMED_OUT = "$(command -v timeout >/dev/null && echo timeout 20)", 124
"""timeout(1), if the image has it, and its exit code. Unlike the deadline of an exec, it rules out the kubelet."""

_CLIENT = "birdcl -r -s /var/run/calico/bird.ctl show"
_SESSIONS = f"{_TIME_LIMIT} {_CLIENT} protocols all && echo '{STATUS_SEPARATOR}' && {{ {_CLIENT} status || true; }}"
_SESSIONS_AND_ROUTES = rf"""
{_SESSIONS} && echo '{SEPARATOR}' && routes=$({_CLIENT} route all) || {{ code=$?; echo "$routes"; exit $code; }}
printf '%s\n' "$routes" | sed 1q &&
printf '%s\n' "$routes" | sed -e 1d -e '/^[[:space:]]*$/d' -e 's/\( \[[^ ]*\) [0-9][-0-9:. ]*[0-9]/\1 00:00:00/' |
  sed -e :join -e '$!N' -e 's/\n\([[:space:]]\)/{LINE_BREAK}\1/' -e 't join' -e P -e D | reduce "$known0"
"""
"""The script that lists BIRD's sessions and routes, close in time. It contains no external input.

After BIRD's banner, each row has all paths to one prefix, without the time at which the node learned them.
"""

type SessionReader = Callable[[Cluster, AgentPod], list[BgpSession]]


class BirdDownError(ProbeError):
    """The error for a calico-node that can be queried, but whose BIRD daemon does not answer."""


def agents_without_bird(results: Iterable[tuple[AgentPod, object]]) -> Iterator[Down]:
    """Yield a `Down` record for each calico-node pod whose result is a BirdDownError (BIRD does not answer)."""
    for agent, result in results:
        if isinstance(result, BirdDownError):
            metadata, problem = agent.pod["metadata"], Problem(State.NO_ROUTING_DAEMON)
            yield Down(agent.region, "pod", metadata["namespace"], metadata["name"], problem, node=agent.node)


def observe_routing(clusters: Clusters, _probe_set: ProbeSet) -> Routing:
    """Run birdcl on every node. A failed exec or unparsable output becomes a gap for that node."""
    sessions: list[BgpSession] = []
    routes: list[tuple[NodeKey, Buckets[RibRoute]]] = []
    gaps: list[Gap] = []
    agents: list[AgentPod] = []
    for region, result in clusters.observe_regions(calico_agents, gaps, WHAT).items():
        if not result:
            gaps.append(Gap(region, WHAT, "no calico-node pod is running"))
        agents += result
    shared = {region: SharedTable[RibRoute]() for region in clusters.regions}
    results = clusters.each(agents, lambda agent: agent.region, partial(_read_node, shared))
    for agent, (node_sessions, buckets) in node_results(results, gaps, WHAT):
        sessions += node_sessions
        routes.append(((agent.region, agent.node), buckets))
    sessions = watch_sessions(clusters, agents, sessions, _read_sessions)
    down = tuple(agents_without_bird(results))
    return Routing(tuple(sessions), collect_rows(routes, lambda route: route.prefix), tuple(gaps), down=down)


def _address(agent: AgentPod) -> str:
    return str(agent.pod["status"].get("podIP", ""))


def _key(session: BgpSession) -> tuple[str, str, str]:
    return session.region, session.node, session.name


def _with_peer_ages(sessions: Sequence[BgpSession], agents: Sequence[AgentPod]) -> list[BgpSession]:
    by_node = {(session.region, session.node): session.daemon_age for session in sessions}
    by_address = {_address(agent): by_node.get((agent.region, agent.node)) for agent in agents}
    return [replace(session, peer_daemon_age=by_address.get(str(session.peer_address))) for session in sessions]


def watch_sessions(
    clusters: Clusters, agents: Sequence[AgentPod], sessions: list[BgpSession], read: SessionReader
) -> list[BgpSession]:
    """Return `sessions` with restart counts, after polling the recently established ones until stable or flapping."""
    sessions = _with_peer_ages(sessions, agents)
    young = [watch for watch in map(SessionWatch, sessions) if watch.undecided]
    watches = {_key(watch.latest): watch for watch in young[:MAX_WATCHED]}
    if not watches:
        return sessions
    log.info("watching young BGP sessions: %s", ", ".join(map("/".join, watches)))
    pending = dict(watches)

    def read_pending() -> bool:
        readings = _read_again(clusters, agents, [watch.latest for watch in pending.values()], read)
        for key, watch in list(pending.items()):
            if key in readings:
                watch.add(readings[key])
            if key not in readings or not watch.undecided:
                del pending[key]
        return not pending or clusters.cancelled

    poll(read_pending, within=WATCH_TIMEOUT, wait=READING_INTERVAL)
    restarts = {key: watch.restarts for key, watch in watches.items()}
    return [replace(session, restarts=restarts.get(_key(session), 0)) for session in sessions]


def _read_again(
    clusters: Clusters, agents: Sequence[AgentPod], sessions: Sequence[BgpSession], read: SessionReader
) -> dict[tuple[str, str, str], BgpSession]:
    """Read the BGP sessions of the nodes at both ends of `sessions`, by (region, node, name). Skip nodes that fail."""
    nodes = {(session.region, session.node) for session in sessions}
    peers = {str(session.peer_address) for session in sessions}
    ends = [agent for agent in agents if (agent.region, agent.node) in nodes or _address(agent) in peers]
    readings: list[BgpSession] = []
    for agent, result in clusters.each(ends, lambda agent: agent.region, read):
        if isinstance(result, ProbeError):
            log.info("no longer watching the BGP sessions of %s: %s", agent.node, result)
        else:
            readings += result
    return {_key(session): session for session in _with_peer_ages(readings, ends)}


def _read_sessions(cluster: Cluster, agent: AgentPod) -> list[BgpSession]:
    output = _run_birdcl(cluster, agent.pod, ["/bin/sh", "-c", _SESSIONS])
    try:
        return _sessions(agent.region, agent.node, output)
    except BirdParseError as error:
        log_unparsed("birdcl", output, error)
        raise ProbeError(f"{agent.region}/{agent.node}: cannot parse birdcl output: {error}") from error


def unsynchronized_peers(cluster: Cluster, observer: ProbePod) -> set[str]:
    """Return the names of the BGP sessions on `observer`'s node that are down or in graceful restart.

    If the node has no BGP session at all, return {"all peers"}.

    Raises:
        ProbeError: BIRD could not be queried or its output could not be parsed.
    """
    pods = (pod for pod in calico_node_pods(cluster) if pod["spec"]["nodeName"] == observer.node)
    pod = next(pods, None)
    if pod is None:
        raise PodGone(f"{cluster.region}: no calico-node pod runs on node {observer.node}")
    sessions = _read_sessions(cluster, AgentPod(cluster.region, observer.node, pod))
    pending = {session.name for session in sessions if session.recovering or not session.established}
    return pending if sessions else {"all peers"}


def _read_node(
    tables: Mapping[str, SharedTable[RibRoute]], cluster: Cluster, agent: AgentPod
) -> tuple[list[BgpSession], Buckets[RibRoute]]:
    region, node, shared = agent.region, agent.node, tables[agent.region]
    known = shared.known()
    output = _run_birdcl(cluster, agent.pod, *reducing_command(_SESSIONS_AND_ROUTES, [known]))
    protocols, _, listing = output.partition(f"{SEPARATOR}\n")
    banner, _, rows = listing.partition("\n")

    def parse(bucket: str) -> Iterator[RibRoute]:
        return (route.rib_route(region, node) for route in parse_routes(f"{banner}\n{bucket}"))

    try:
        return _sessions(region, node, protocols), shared.read(known, rows, parse)
    except BirdParseError as error:
        log_unparsed("birdcl", output, error)
        raise ProbeError(f"cannot parse birdcl output: {error}") from error


def _sessions(region: str, node: str, output: str) -> list[BgpSession]:
    protocols, _, status = output.partition(f"{STATUS_SEPARATOR}\n")
    clock = parse_clock(status)
    return [session for protocol in parse_protocols(protocols) if (session := protocol.session(region, node, clock))]


def _run_birdcl(cluster: Cluster, pod: KubeObject, command: list[str], stdin: bytes = b"") -> str:
    metadata = pod["metadata"]
    completed = cluster.exec(metadata["namespace"], metadata["name"], command, stdin=stdin, container=CONTAINER)
    if completed.exit_code == _TIMED_OUT:
        raise BirdDownError(f"{cluster.region}/{metadata['name']}: BIRD does not answer birdcl")
    if completed.exit_code:
        message = (completed.stderr or completed.stdout)[-300:].decode("utf-8", "replace").strip()
        raise ExecFailed(
            f"{cluster.region}/{metadata['name']}: birdcl exited with code {completed.exit_code}: {message}"
        )
    return completed.stdout.decode("utf-8", "replace")
