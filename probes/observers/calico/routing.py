"""Read BGP sessions and the RIB from BIRD in every calico-node pod."""

from __future__ import annotations

from analysis.core.plan import BgpTopology
from analysis.facts import BgpSession, Gap, RibRoute, Routing
from analysis.facts.shared_rows import (
    RowCollector,
)
from analysis.parsers.bird import BirdParseError, parse_protocols, parse_routes
from kube.cluster import Cluster, KubeObject
from kube.errors import ExecFailed, PodGone, ProbeError
from probes.runtime.calico_api import CONTAINER, calico_node_pods
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod, ProbeSet

SEPARATOR = "--- routes ---"
_CLIENT = "birdcl -r -s /var/run/calico/bird.ctl show"
COMMAND = ["/bin/sh", "-c", f"{_CLIENT} protocols all && echo '{SEPARATOR}' && {_CLIENT} route all"]
"""A single exec keeps the two listings close in time. The shell command contains no external input."""


def observe_routing(mesh: Mesh, _probe_set: ProbeSet) -> Routing:
    """Run birdcl on every node. A failed exec or unparsable output becomes a gap for that node."""
    if mesh.fleet.plan.bgp is BgpTopology.NONE:
        return Routing((), ())
    sessions: list[BgpSession] = []
    routes: RowCollector[RibRoute] = RowCollector(lambda route: route.prefix)
    gaps: list[Gap] = []
    pods: list[tuple[str, KubeObject]] = []
    for region, result in mesh.each_region(calico_node_pods):
        if isinstance(result, ProbeError):
            gaps.append(Gap(region, "BGP sessions and routes", str(result)))
        else:
            if not result:
                gaps.append(Gap(region, "BGP sessions and routes", "no calico-node pod is running"))
            pods += ((region, pod) for pod in result)
    for (region, pod), output in mesh.each(
        pods, lambda item: item[0], lambda cluster, item: _run_birdcl(cluster, item[1])
    ):
        node = pod["spec"]["nodeName"]
        if isinstance(output, ProbeError):
            gaps.append(Gap(region, f"node {node}: BGP sessions and routes", str(output)))
            continue
        try:
            parsed = read_routing(region, node, output)
        except BirdParseError as error:
            gaps.append(Gap(region, f"node {node}: BGP sessions and routes", f"cannot parse birdcl output: {error}"))
            continue
        sessions += parsed.sessions
        routes.add(parsed.routes)
    return Routing(tuple(sessions), routes.rows(), tuple(gaps))


def unsynchronized_peers(cluster: Cluster, observer: ProbePod) -> set[str]:
    """Return the sessions on the probe's node that are down or in graceful restart; {"all peers"} if it has none.

    Raises:
        ProbeError: BIRD could not be queried or its output could not be parsed.
    """
    pods = (pod for pod in calico_node_pods(cluster) if pod["spec"]["nodeName"] == observer.node)
    pod = next(pods, None)
    if pod is None:
        raise PodGone(f"{cluster.region}: no calico-node pod runs on node {observer.node}")
    try:
        sessions = read_routing(cluster.region, observer.node, _run_birdcl(cluster, pod)).sessions
    except BirdParseError as error:
        raise ProbeError(f"{cluster.region}/{observer.node}: cannot parse birdcl output: {error}") from error
    pending = {session.name for session in sessions if session.recovering or not session.established}
    return pending if sessions else {"all peers"}


def read_routing(region: str, node: str, output: str) -> Routing:
    """Parse one node's output of `COMMAND`. Raises BirdParseError."""
    protocols, separator, routes = output.partition(SEPARATOR)
    if not separator:
        raise BirdParseError("the route listing is missing")
    sessions = (protocol.session(region, node) for protocol in parse_protocols(protocols))
    return Routing(
        tuple(session for session in sessions if session),
        tuple(route.rib_route(region, node) for route in parse_routes(routes)),
    )


def _run_birdcl(cluster: Cluster, pod: KubeObject) -> str:
    metadata = pod["metadata"]
    completed = cluster.exec(metadata["namespace"], metadata["name"], COMMAND, container=CONTAINER)
    if completed.exit_code:
        message = (completed.stderr or completed.stdout)[-300:].decode("utf-8", "replace").strip()
        raise ExecFailed(
            f"{cluster.region}/{metadata['name']}: birdcl exited with code {completed.exit_code}: {message}"
        )
    return completed.stdout.decode("utf-8", "replace")
