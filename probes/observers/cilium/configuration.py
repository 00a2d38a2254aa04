"""Read each Cilium cluster's name, id and DNS forwarding rules."""

from functools import partial

from meshproof.analysis.parsers.cilium import AgentStatus, parse_status
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import MeshConfiguration, MeshIdentity
from meshproof.model.fleet import Capability
from meshproof.probes.observers.cilium.api import STATUS, config_map, list_agents, query_agent
from meshproof.probes.observers.observer import merge_regions
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import CILIUM_CONFIG
from meshproof.probes.runtime.probe_pods import ProbeSet

MAX_AGENTS_QUERIED = 3
DEFAULT_MAX_CLUSTERS = 255


def observe_configuration(clusters: Clusters, _probe_set: ProbeSet) -> MeshConfiguration:
    """Read each cluster's name and id from cilium-config, plus those of a running Cilium agent if they differ."""
    may_exec = Capability.CNI_AGENTS in clusters.fleet.effective_capabilities
    return merge_regions(clusters, MeshConfiguration, partial(_observe, may_exec=may_exec), "cluster name and id")


def _observe(cluster: Cluster, *, may_exec: bool) -> MeshConfiguration:
    configured = read_identity(cluster.region, config_map(cluster, CILIUM_CONFIG))
    status = _first_status(cluster) if may_exec else None
    running = configured if status is None else running_identity(configured, status)
    return MeshConfiguration((configured,) if running == configured else (configured, running))


def _first_status(cluster: Cluster) -> AgentStatus | None:
    """Return the status of the first agent that responds, or None without agents. Raises ProbeError if all fail."""
    last_error = None
    for agent in list_agents(cluster)[:MAX_AGENTS_QUERIED]:
        try:
            return query_agent(cluster, agent, STATUS)["status"].read(parse_status)
        except ProbeError as error:
            last_error = error
    if last_error is not None:
        raise last_error
    return None


def read_identity(region: str, config: dict[str, str]) -> MeshIdentity:
    """Return the cluster id and name in cilium-config, which default to 0 and "default"."""
    return MeshIdentity(
        region=region,
        cluster_id=int(config.get("cluster-id") or 0),
        cluster_name=config.get("cluster-name") or "default",
        max_clusters=int(config.get("max-connected-clusters") or DEFAULT_MAX_CLUSTERS),
    )


def running_identity(configured: MeshIdentity, status: AgentStatus) -> MeshIdentity:
    """Override the configured id and name with those of an agent, which reads cilium-config only at startup."""
    return MeshIdentity(
        region=configured.region,
        cluster_id=configured.cluster_id if status.cluster_id is None else status.cluster_id,
        cluster_name=status.cluster or configured.cluster_name,
        max_clusters=configured.max_clusters,
    )
