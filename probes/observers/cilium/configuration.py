"""What the clusters were told about each other: their identity in the mesh, and where their DNS asks."""

from __future__ import annotations

from analysis.facts import ClusterIdentity, Gap, MeshConfiguration
from analysis.parsers.cilium import AgentStatus, parse_status
from kube.cluster import Cluster
from kube.errors import ProbeError
from probes.observers.cilium.api import agents_of, ask_agent, config_map
from probes.observers.dns.resolution import observe_forwards
from probes.runtime.mesh import Mesh
from probes.runtime.permissions import CILIUM_CONFIG
from probes.runtime.probe_pods import ProbeSet

STATUS = {"status": '"$cilium" status -o json'}
ASKED_AT_MOST = 3
"""Agents of a region, until one answers."""


def observe_configuration(mesh: Mesh, _probe_set: ProbeSet) -> MeshConfiguration:
    """Read cilium-config, ask an agent of each region whether it runs by it, and read where DNS asks."""
    identities: list[ClusterIdentity] = []
    gaps: list[Gap] = []
    for region, seen in mesh.each_region(_identities):
        if isinstance(seen, ProbeError):
            gaps.append(Gap(region, "identity in the mesh", str(seen)))
        else:
            identities += seen
    forwards, dns_gaps = observe_forwards(mesh)
    return MeshConfiguration(tuple(identities), dns_forwards=forwards, gaps=(*gaps, *dns_gaps))


def _identities(cluster: Cluster) -> list[ClusterIdentity]:
    configured = read_identity(cluster.region, config_map(cluster, CILIUM_CONFIG))
    told = _first_status(cluster)
    running = configured if told is None else running_identity(configured, told)
    return [configured] if running == configured else [configured, running]


def _first_status(cluster: Cluster) -> AgentStatus | None:
    """What an agent says that answers: one that is ill need not be the first to be asked. None where none runs.

    Raises:
        ProbeError: those that were asked do not answer.
    """
    problem = None
    for agent in agents_of(cluster)[:ASKED_AT_MOST]:
        try:
            return ask_agent(cluster, agent, STATUS)["status"].read(parse_status)
        except ProbeError as error:
            problem = error
    if problem is not None:
        raise problem
    return None


def read_identity(region: str, config: dict[str, str]) -> ClusterIdentity:
    """What cilium-config says; the defaults are id 0 and the name "default"."""
    return ClusterIdentity(
        region=region,
        cluster_id=int(config.get("cluster-id") or 0),
        cluster_name=config.get("cluster-name") or "default",
    )


def running_identity(configured: ClusterIdentity, told: AgentStatus) -> ClusterIdentity:
    """What an agent says, who reads its settings at its start only; what it does not say is as configured."""
    return ClusterIdentity(
        region=configured.region,
        cluster_id=configured.cluster_id if told.cluster_id is None else told.cluster_id,
        cluster_name=told.cluster or configured.cluster_name,
    )
