"""Read BGP sessions and the RIB from BIRD in every calico-node pod."""

from collections.abc import Iterator, Mapping
from functools import partial

from meshproof.analysis.parsers.bird import BirdParseError, parse_protocols, parse_routes
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ExecFailed, PodGone, ProbeError
from meshproof.logs import log_unparsed
from meshproof.model.facts import BgpSession, Gap, RibRoute, Routing
from meshproof.model.formatting import NodeKey
from meshproof.model.plan import BgpTopology
from meshproof.probes.observers.observer import node_results
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import CONTAINER, AgentPod, calico_agents, calico_node_pods
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.tables import LINE_BREAK, Buckets, SharedTable, collect_rows, reducing_command

SEPARATOR = "--- routes ---"
_CLIENT = "birdcl -r -s /var/run/calico/bird.ctl show"
_SESSIONS = f"{_CLIENT} protocols all"
_SESSIONS_AND_ROUTES = rf"""
{_SESSIONS} && echo '{SEPARATOR}' && routes=$({_CLIENT} route all) || {{ code=$?; echo "$routes"; exit $code; }}
printf '%s\n' "$routes" | sed 1q &&
printf '%s\n' "$routes" | sed -e 1d -e '/^[[:space:]]*$/d' -e 's/\( \[[^ ]*\) [0-9][-0-9:. ]*[0-9]/\1 00:00:00/' |
  sed -e :join -e '$!N' -e 's/\n\([[:space:]]\)/{LINE_BREAK}\1/' -e 't join' -e P -e D | reduce "$known0"
"""
"""A single exec keeps the two listings close in time. The script contains no external input.

After BIRD's banner, each row has all paths to one prefix, without the time at which the node learned them.
"""


def observe_routing(clusters: Clusters, _probe_set: ProbeSet) -> Routing:
    """Run birdcl on every node. A failed exec or unparsable output becomes a gap for that node."""
    if clusters.fleet.plan.bgp is BgpTopology.NONE:
        return Routing((), ())
    sessions: list[BgpSession] = []
    routes: list[tuple[NodeKey, Buckets[RibRoute]]] = []
    gaps: list[Gap] = []
    agents: list[AgentPod] = []
    for region, result in clusters.observe_regions(calico_agents, gaps, "BGP sessions and routes").items():
        if not result:
            gaps.append(Gap(region, "BGP sessions and routes", "no calico-node pod is running"))
        agents += result
    shared = {region: SharedTable[RibRoute]() for region in clusters.regions}
    results = clusters.each(agents, lambda agent: agent.region, partial(_read_node, shared))
    for agent, (node_sessions, buckets) in node_results(results, gaps, "BGP sessions and routes"):
        sessions += node_sessions
        routes.append(((agent.region, agent.node), buckets))
    return Routing(tuple(sessions), collect_rows(routes, lambda route: route.prefix), tuple(gaps))


def unsynchronized_peers(cluster: Cluster, observer: ProbePod) -> set[str]:
    """Return the sessions on the probe's node that are down or in graceful restart; {"all peers"} if it has none.

    Raises:
        ProbeError: BIRD could not be queried or its output could not be parsed.
    """
    pods = (pod for pod in calico_node_pods(cluster) if pod["spec"]["nodeName"] == observer.node)
    pod = next(pods, None)
    if pod is None:
        raise PodGone(f"{cluster.region}: no calico-node pod runs on node {observer.node}")
    output = _run_birdcl(cluster, pod, ["/bin/sh", "-c", _SESSIONS])
    try:
        sessions = _sessions(cluster.region, observer.node, output)
    except BirdParseError as error:
        log_unparsed("birdcl", output, error)
        raise ProbeError(f"{cluster.region}/{observer.node}: cannot parse birdcl output: {error}") from error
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


def _sessions(region: str, node: str, protocols: str) -> list[BgpSession]:
    return [session for protocol in parse_protocols(protocols) if (session := protocol.session(region, node))]


def _run_birdcl(cluster: Cluster, pod: KubeObject, command: list[str], stdin: bytes = b"") -> str:
    metadata = pod["metadata"]
    completed = cluster.exec(metadata["namespace"], metadata["name"], command, stdin=stdin, container=CONTAINER)
    if completed.exit_code:
        message = (completed.stderr or completed.stdout)[-300:].decode("utf-8", "replace").strip()
        raise ExecFailed(
            f"{cluster.region}/{metadata['name']}: birdcl exited with code {completed.exit_code}: {message}"
        )
    return completed.stdout.decode("utf-8", "replace")
