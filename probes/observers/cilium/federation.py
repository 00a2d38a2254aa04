"""Cluster Mesh: what agents know of other clusters, how they were told to reach their stores, and who gets in there.

Every agent is asked once for all it knows, and so is KVStoreMesh where there is one. One agent of each region then uses
the stores of the others as it is meant to, and as it must not; a probe in each region knocks at their doors as a
stranger (`probes.observers.cilium.kvstore`), and connects to a service that spans them
(`probes.observers.control_plane.global_service`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import TypeVar

from analysis.core.plan import Plan, mesh_name
from analysis.facts import Federation, Gap, KnownIdentity, KnownNode, NodeHealth, RemoteCluster
from analysis.parsers.cilium import (
    IDENTITY_BITS,
    ListedIdentity,
    ListedNode,
    ProbedNode,
    RemoteStatus,
    parse_health,
    parse_identities,
    parse_nodes,
    parse_status,
)
from kube.cluster import Cluster
from kube.errors import ProbeError
from probes.observers.cilium.api import AgentPod, Answer, agent_on, all_agents, ask_agent, ask_agents
from probes.observers.cilium.identities import Listings, missing_identities
from probes.observers.cilium.kvstore import observe_stores
from probes.observers.cilium.kvstoremesh import observe_readers
from probes.observers.cilium.services import GLOBAL, observe_services
from probes.observers.cilium.settings import READ_SETTINGS, StoreSetting, read_files, read_settings
from probes.observers.control_plane.global_service import declare_service, try_service, withdraw_service
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod, ProbeSet

T = TypeVar("T")

QUESTIONS = {
    "status": '"$cilium" status -o json',
    "nodes": '"$cilium" node list -o json',
    "identities": '"$cilium" identity list -o json',
    "health": "cilium-health status -o json",
    "settings": READ_SETTINGS,
}


@dataclass
class _Seen:
    """What the agents have said; what they have not is a gap."""

    remotes: list[RemoteCluster] = field(default_factory=list)
    settings: dict[StoreSetting, None] = field(default_factory=dict)
    files: dict[str, dict[str, str]] = field(default_factory=dict)
    nodes: list[KnownNode] = field(default_factory=list)
    identities: list[KnownIdentity] = field(default_factory=list)
    listings: dict[tuple[str, str], tuple[ListedIdentity, ...]] = field(default_factory=dict)
    health: list[NodeHealth] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)
    bits: int = IDENTITY_BITS

    def read(
        self, agent: AgentPod, part: str, what: str, answer: Answer, parse: Callable[[str], tuple[T, ...]]
    ) -> tuple[T, ...]:
        """The parsed answer; nothing, and a gap in that part of the facts, when it cannot be had."""
        try:
            return answer.read(parse)
        except ProbeError as error:
            self.gaps.append(Gap(agent.region, f"node {agent.node}: {what}", str(error), (part,)))
            return ()


def observe_federation(mesh: Mesh, probe_set: ProbeSet) -> Federation:
    """Ask every agent, then try the stores."""
    plan, seen = mesh.fleet.plan, _Seen()
    ours = declare_service(mesh, probe_set, GLOBAL)
    agents, unasked = all_agents(mesh, "what agents know of other clusters")
    seen.gaps += unasked
    awake: list[AgentPod] = []
    for agent, told in ask_agents(mesh, agents, QUESTIONS, dict):
        if isinstance(told, ProbeError):
            seen.gaps.append(Gap(agent.region, f"node {agent.node}: what its agent knows", str(told)))
        else:
            awake.append(agent)
            _take(seen, plan, agent, told)
    spokesmen = {agent.region: agent for agent in reversed(awake)}
    copies = {(remote.region, remote.remote) for remote in seen.remotes if remote.cached}
    readers = observe_readers(mesh, tuple(seen.settings), seen.files, copies)
    asked = {(agent.region, agent.node) for agent in awake}
    sources = [pod for pod in probe_set.on_pods() if (pod.region, pod.node) in asked]
    with ThreadPoolExecutor(max_workers=2) as beside:
        compared = beside.submit(missing_identities, plan, seen.listings, lambda: _list_identities(mesh, awake))
        tried = beside.submit(try_service, mesh, probe_set, ours, sources, seen.remotes)
        stores = observe_stores(mesh, probe_set, spokesmen, readers.settings, seen.bits)
        services, untold = observe_services(mesh, spokesmen, seen.nodes)
        balance, untried = tried.result()
    withdraw_service(mesh, ours)
    missing = compared.result()
    return Federation(
        remotes=(*seen.remotes, *(remote_cluster(region, None, one) for region, one in readers.remotes)),
        settings=tuple(setting.fact for setting in readers.settings),
        certificates=stores.certificates,
        trials=stores.trials,
        connects=stores.connects,
        contents=stores.contents,
        nodes=tuple(seen.nodes),
        identities=tuple(
            replace(one, missing=missing.get((one.region, one.node, one.cluster))) for one in seen.identities
        ),
        health=tuple(seen.health),
        services=tuple(services),
        balance=tuple(balance),
        gaps=(*seen.gaps, *readers.gaps, *stores.gaps, *untold, *untried),
    )


def _list_identities(mesh: Mesh, agents: list[AgentPod]) -> Listings:
    question = {"identities": QUESTIONS["identities"]}
    results = ask_agents(mesh, agents, question, lambda output: output["identities"].read(parse_identities))
    return {(agent.region, agent.node): listed for agent, listed in results if not isinstance(listed, ProbeError)}


def _take(seen: _Seen, plan: Plan, agent: AgentPod, told: Mapping[str, Answer]) -> None:
    """Add what one agent has said."""
    region, node = agent.region, agent.node
    status = seen.read(agent, "remotes", "connections", told["status"], lambda text: (parse_status(text),))
    seen.remotes += (remote_cluster(region, node, remote) for one in status for remote in one.remotes)
    nodes = seen.read(agent, "nodes", "known nodes", told["nodes"], parse_nodes)
    seen.nodes += (known_node(region, node, one) for one in nodes)
    identities = seen.read(agent, "identities", "known identities", told["identities"], parse_identities)
    seen.bits = next((one.identity_bits for one in status), seen.bits)
    seen.listings[region, node] = identities
    seen.identities += known_identities(plan, region, node, identities, seen.bits)
    health = seen.read(agent, "health", "node health", told["health"], parse_health)
    seen.health += (node_health(region, node, one) for one in health)
    settings = seen.read(
        agent, "settings", "settings for other clusters", told["settings"], lambda text: read_settings(agent, text)
    )
    seen.settings |= dict.fromkeys(settings)
    seen.files.setdefault(region, read_files(told["settings"].text))


def lost_clusters(cluster: Cluster, observer: ProbePod) -> set[str]:
    """The clusters whose stores the agent of a probe's node has not read; "anybody" when it knows of none at all.

    Raises ProbeError.
    """
    question = {"status": QUESTIONS["status"]}
    status = ask_agent(cluster, agent_on(cluster, observer.node), question)["status"].read(parse_status)
    lost = {remote.name for remote in status.remotes if not (remote.ready and remote.synced is not False)}
    return lost if status.remotes else {"anybody"}


def remote_cluster(region: str, node: str | None, remote: RemoteStatus) -> RemoteCluster:
    """A connection to another cluster: an agent's, or the whole cluster's."""
    return RemoteCluster(
        region=region,
        node=node,
        remote=remote.name,
        connected=remote.connected,
        ready=remote.ready,
        synced=remote.synced,
        nodes=remote.nodes,
        endpoints=remote.endpoints,
        identities=remote.identities,
        cluster_id=remote.cluster_id,
        failures=remote.failures,
        message=remote.status,
        cached=remote.cached,
    )


def known_node(region: str, node: str, listed: ListedNode) -> KnownNode:
    """An entry of an agent's list of nodes."""
    return KnownNode(region, node, listed.cluster, listed.name, listed.address, listed.pod_cidrs)


def known_identities(
    plan: Plan, region: str, node: str, identities: Iterable[ListedIdentity], bits: int
) -> Iterable[KnownIdentity]:
    """An agent's identities by the cluster that they name; those that name none are Cilium's own.

    Args:
        plan: says which cluster has which id.
        region: the agent's.
        node: the agent's.
        identities: what it listed.
        bits: how many bits of an identity are its cluster's own.
    """
    ids = {mesh_name(one): int(one.cluster_id) for one in plan.regions if one.cluster_id}
    named = [(one.cluster, one.number >> bits) for one in identities if one.cluster is not None]
    foreign = Counter(cluster for cluster, number in named if cluster in ids and number != ids[cluster])
    for cluster, count in Counter(cluster for cluster, _ in named).items():
        yield KnownIdentity(region, node, cluster, count, foreign[cluster])


def node_health(region: str, node: str, probed: ProbedNode) -> NodeHealth:
    """What an agent's health probe found."""
    return NodeHealth(region, node, probed.cluster, probed.name, probed.reachable, probed.problem)
