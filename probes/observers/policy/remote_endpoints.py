"""Read how each policy engine identifies remote pods: Calico federation, network sets or Cilium identities."""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from http import HTTPStatus
from ipaddress import IPv4Address, IPv4Network

from meshproof.analysis.parsers.cilium import AgentStatus, parse_ipcache, parse_status
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import suppress_status
from meshproof.model.cidr import overlaps
from meshproof.model.facts import Policies, PolicyEndpoint, RemoteEndpoints
from meshproof.model.plan import DATABASE, Plan, PolicyPlan, RegionPlan, mesh_name
from meshproof.probes.observers.calico.federation import (
    NO_TYPHA,
    read_typha_connections,
    remote_configurations,
    resolve_cluster_name,
)
from meshproof.probes.observers.cilium.api import CliOutput, all_agents, ipcache_lookup_command, query_agents
from meshproof.probes.observers.observer import node_results
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AgentPod, calico_group, calico_objects


def read_federation(cluster: Cluster, plan: Plan, *, sync_status: bool = True) -> Iterator[RemoteEndpoints]:
    """Yield each Calico RemoteClusterConfiguration, with Typha's sync state if `sync_status`. Raises ProbeError."""
    names = [item["metadata"]["name"] for item in remote_configurations(cluster, calico_group(cluster))]
    statuses = read_typha_connections(cluster) if names and sync_status else {}
    for name in names:
        status = statuses.get(name) if statuses is not None else NO_TYPHA
        yield RemoteEndpoints(
            cluster.region,
            "",
            resolve_cluster_name(name, plan),
            "federation",
            None if status is None else status.synced,
            detail="Typha's log has no status for this cluster" if status is None else status.message,
        )


def read_network_sets(cluster: Cluster, plan: Plan) -> Iterator[RemoteEndpoints]:
    """Yield the GlobalNetworkSets with the database label, split by remote pod CIDR. Raises ApiError."""
    sets: list[KubeObject] = []
    with suppress_status(HTTPStatus.NOT_FOUND):
        sets = calico_objects(cluster, calico_group(cluster), "globalnetworksets")
    for item in sets:
        if plan.policy is None or not _has_database_label(item, plan.policy):
            continue
        cidrs = list(_parse_cidrs((item.get("spec") or {}).get("nets") or ()))
        for region in plan.others(cluster.region):
            in_region = tuple(cidr for cidr in cidrs if overlaps(region.pod_cidrs, cidr))
            if in_region:
                name = f"GlobalNetworkSet {item['metadata']['name']}"
                yield RemoteEndpoints(
                    region=cluster.region,
                    node="",
                    remote=region.name,
                    source="network-set",
                    in_sync=None,
                    networks=in_region,
                    detail=name,
                )


def _has_database_label(item: KubeObject, policy: PolicyPlan) -> bool:
    role = next((role for role in policy.roles if role.name == DATABASE), None)
    return role is not None and (item["metadata"].get("labels") or {}).get(role.key) == role.value


def _parse_cidrs(texts: Iterable[str]) -> Iterator[IPv4Network]:
    for text in texts:
        try:
            yield IPv4Network(text, strict=False)
        except ValueError:
            continue  # IPv6 or malformed; policy lint reports the latter


def read_identities(clusters: Clusters, pods: Collection[PolicyEndpoint]) -> Policies:
    """Read from each Cilium agent which remote `pods` its ipcache knows, and the status of its remote clusters.

    The result also lists the `pods` for which an agent has policy in audit mode.
    """
    addresses = {pod.address: pod.region for pod in pods if pod.address is not None}
    commands = {"ipcache": ipcache_lookup_command(addresses), "status": '"$cilium" status -o json'}
    commands["endpoints"] = '"$cilium" endpoint list'

    def read(result: dict[str, CliOutput]) -> tuple[AgentStatus, list[IPv4Network], list[IPv4Address]]:
        # The list is optional, because the probes also show an endpoint that enforces nothing.
        rows = [row.split() for row in result["endpoints"].text.splitlines() if "(Audit)" in row]
        in_audit = [address for address in addresses if any(str(address) in row for row in rows)]
        cached = [entry.prefix for entry in result["ipcache"].read(parse_ipcache)]
        return result["status"].read(parse_status), cached, in_audit

    agents, gaps = all_agents(clusters, "pods of other clusters")
    remotes: list[RemoteEndpoints] = []
    audited: list[tuple[str, IPv4Address]] = []
    results = query_agents(clusters, agents, commands, read)
    for agent, (status, cached, in_audit) in node_results(results, gaps, "pods of other clusters"):
        audited += ((agent.region, address) for address in in_audit)
        for region in clusters.fleet.plan.others(agent.region):
            cidrs = tuple(cidr for cidr in cached if addresses.get(cidr[0]) == region.name)
            remotes.append(_agent_view(agent, region, cidrs, status))
    unread = tuple(replace(gap, parts=("remotes",)) for gap in gaps)
    return Policies((), (), remotes=tuple(remotes), gaps=unread, audited=tuple(audited))


def _agent_view(
    agent: AgentPod, region: RegionPlan, cidrs: tuple[IPv4Network, ...], status: AgentStatus
) -> RemoteEndpoints:
    remote = next((remote for remote in status.remotes if remote.name == mesh_name(region)), None)
    ready = remote is not None and remote.ready
    detail = "" if ready else f"the agent is not connected to {mesh_name(region)}"
    return RemoteEndpoints(
        region=agent.region,
        node=agent.node,
        remote=region.name,
        source="identity",
        in_sync=ready,
        networks=cidrs,
        detail=detail,
    )
