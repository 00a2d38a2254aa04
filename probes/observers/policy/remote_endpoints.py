"""What a cluster's policy engine knows of the pods of the other clusters."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from ipaddress import AddressValueError, IPv4Network, NetmaskValueError

from analysis.core.plan import DATABASE, Plan, PolicyPlan, RegionPlan, mesh_name
from analysis.facts import Gap, Policies, PolicyEndpoint, RemoteKnowledge
from analysis.parsers.cilium import AgentStatus, parse_ipcache, parse_status
from kube.cluster import Cluster, KubeObject
from kube.errors import ApiError, ProbeError
from probes.observers.calico.federation import NO_TYPHA, meant_cluster, remote_configurations, typha_words
from probes.observers.cilium.api import AgentPod, Answer, all_agents, ask_agents, ipcache_of
from probes.runtime.calico_api import calico_group, calico_objects
from probes.runtime.mesh import Mesh


def read_federation(cluster: Cluster, plan: Plan) -> Iterator[RemoteKnowledge]:
    """Calico's federation: Typha says of each remote cluster whether it knows all of it. Raises ApiError."""
    names = [item["metadata"]["name"] for item in remote_configurations(cluster, calico_group(cluster))]
    words = typha_words(cluster) if names else {}
    for name in names:
        told = words.get(name) if words is not None else NO_TYPHA
        yield RemoteKnowledge(
            cluster.region,
            "",
            meant_cluster(name, plan),
            "federation",
            None if told is None else told.synced,
            detail="Typha's log no longer says anything about it" if told is None else told.message,
        )


def read_network_sets(cluster: Cluster, plan: Plan) -> Iterator[RemoteKnowledge]:
    """Calico's network sets that pass for database pods, by the region that their addresses are of. Raises ApiError."""
    try:
        sets = calico_objects(cluster, calico_group(cluster), "globalnetworksets")
    except ApiError as error:
        if error.status != 404:
            raise
        sets = []
    for item in sets:
        if plan.policy is None or not _passes_for_database(item, plan.policy):
            continue
        networks = list(_networks((item.get("spec") or {}).get("nets") or ()))
        for region in plan.others(cluster.region):
            own = tuple(network for network in networks if network.overlaps(region.pod_cidr))
            if own:
                name = f"GlobalNetworkSet {item['metadata']['name']}"
                yield RemoteKnowledge(cluster.region, "", region.name, "network-set", None, own, name)


def _passes_for_database(item: KubeObject, policy: PolicyPlan) -> bool:
    role = next((role for role in policy.roles if role.name == DATABASE), None)
    return role is not None and (item["metadata"].get("labels") or {}).get(role.key) == role.value


def _networks(texts: Iterable[str]) -> Iterator[IPv4Network]:
    for text in texts:
        try:
            yield IPv4Network(text, strict=False)
        except (AddressValueError, NetmaskValueError, ValueError):
            continue  # of IPv6, or no network at all: the lint of objects is about that


def read_identities(mesh: Mesh, pods: Collection[PolicyEndpoint]) -> Policies:
    """Which of these pods each of Cilium's agents knows, and whether it has read the other clusters' stores whole."""
    addresses = {pod.address: pod.region for pod in pods if pod.address is not None}
    questions = {"ipcache": ipcache_of(addresses), "status": '"$cilium" status -o json'}

    def read(told: dict[str, Answer]) -> tuple[AgentStatus, list[IPv4Network]]:
        return told["status"].read(parse_status), [entry.prefix for entry in told["ipcache"].read(parse_ipcache)]

    agents, gaps = all_agents(mesh, "pods of other clusters")
    remotes: list[RemoteKnowledge] = []
    for agent, told in ask_agents(mesh, agents, questions, read):
        if isinstance(told, ProbeError):
            gaps.append(Gap(agent.region, f"node {agent.node}: pods of other clusters", str(told)))
            continue
        status, known = told
        for region in mesh.fleet.plan.others(agent.region):
            networks = tuple(network for network in known if addresses.get(network[0]) == region.name)
            remotes.append(_known_to(agent, region, networks, status))
    return Policies((), (), remotes=tuple(remotes), gaps=tuple(replace(gap, parts=("remotes",)) for gap in gaps))


def _known_to(
    agent: AgentPod, region: RegionPlan, networks: tuple[IPv4Network, ...], status: AgentStatus
) -> RemoteKnowledge:
    remote = next((remote for remote in status.remotes if remote.name == mesh_name(region)), None)
    ready = remote is not None and remote.ready
    detail = "" if ready else f"the agent is not connected to {mesh_name(region)}"
    return RemoteKnowledge(agent.region, agent.node, region.name, "identity", ready, networks, detail)
