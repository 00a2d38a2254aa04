"""Observe Cilium Cluster Mesh: remote cluster connections, synchronized state, kvstore access and global Services.

Every agent and KVStoreMesh replica is queried. One agent and one probe pod per region then test access to the remote
kvstores and load balancing across clusters.

Agents are not queried simultaneously, and security identities change with workloads. An identity is therefore missing
(NET-ROUTE-020) only if it is absent from every sample throughout the convergence budget.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta

from meshproof.analysis.parsers.cilium import (
    IDENTITY_BITS,
    ListedIdentity,
    ListedNode,
    RemoteStatus,
    parse_identities,
    parse_nodes,
    parse_status,
)
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Federation, Gap, IdentityCount, KnownNode, NodeHealth, RemoteCluster
from meshproof.model.facts.shared_rows import (
    RowCollector,
    distinct_rows,
)
from meshproof.model.fleet import Capability
from meshproof.model.formatting import NodeKey
from meshproof.model.plan import Plan, mesh_name
from meshproof.polling import poll
from meshproof.probes.observers.cilium.api import (
    NODE_LIST,
    STATUS,
    CliOutput,
    Table,
    all_agents,
    find_agent,
    query_agent,
    query_agents,
)
from meshproof.probes.observers.cilium.health import (
    HEALTH_COMMANDS,
    HealthPolicies,
    HealthSample,
    await_current,
    read_sample,
    success_ages,
)
from meshproof.probes.observers.cilium.kvstore import observe_kvstores
from meshproof.probes.observers.cilium.namespaces import NamespaceExports
from meshproof.probes.observers.cilium.services import GLOBAL, observe_offered_services, observe_services
from meshproof.probes.observers.cilium.settings import (
    READ_SETTINGS,
    KvstoreConfig,
    observe_kvstore_clients,
    read_files,
    read_settings,
    troubleshoot,
)
from meshproof.probes.observers.cilium.updates import observe_updates
from meshproof.probes.observers.control_plane.global_service import (
    GlobalTestService,
    create_global_service,
    delete_global_service,
    probe_global_service,
)
from meshproof.probes.observers.observer import node_results
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AgentPod
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

COMMANDS: dict[str, str | Table] = {
    **STATUS,
    "nodes": NODE_LIST,
    "identities": Table('"$cilium" identity list -o json'),
    "settings": READ_SETTINGS,
    **HEALTH_COMMANDS,
}
TROUBLESHOOT = '"$cilium" troubleshoot clustermesh'

type Listings = Mapping[NodeKey, Sequence[ListedIdentity]]
"""The output of `cilium-dbg identity list`, by the agent's region and node."""

type Missing = dict[tuple[str, str, str], tuple[int, ...]]
"""Numeric identities, by the agent's region and node and the name of the cluster that allocated them."""

type IsNeeded = Callable[[str, str], bool]
"""Whether other clusters must have the identities of a (region, namespace)."""


@dataclass
class _AgentFacts:
    """The facts and gaps collected from agents so far."""

    health_policies: HealthPolicies
    remotes: list[RemoteCluster] = field(default_factory=list)
    settings: dict[KvstoreConfig, None] = field(default_factory=dict)
    files: dict[str, dict[str, str]] = field(default_factory=dict)
    nodes: RowCollector[KnownNode] = field(default_factory=lambda: RowCollector(lambda row: (row.cluster, row.name)))
    identities: list[IdentityCount] = field(default_factory=list)
    listings: dict[tuple[str, str], tuple[ListedIdentity, ...]] = field(default_factory=dict)
    health: RowCollector[NodeHealth] = field(default_factory=lambda: RowCollector(lambda row: (row.cluster, row.name)))
    health_age: float | None = None
    outdated_health: list[tuple[AgentPod, HealthSample]] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)
    bits: int = IDENTITY_BITS

    def add_health(self, agent: AgentPod, sample: HealthSample) -> None:
        """Add an agent's cilium-health results to the facts, and update the age of the oldest successful probe."""
        self.health.add(sample.results(agent))
        if ages := list(success_ages(sample)):
            self.health_age = max(*ages, self.health_age or 0.0)

    def read[T](
        self, agent: AgentPod, part: str, subject: str, output: CliOutput, parse: Callable[[str], tuple[T, ...]]
    ) -> tuple[T, ...]:
        """Parse a command's output. On failure, record a gap for the `Federation` field `part` and return ()."""
        try:
            return output.read(parse)
        except ProbeError as error:
            self.gaps.append(Gap.of_node(agent.region, agent.node, subject, error, (part,)))
            return ()


def observe_federation(clusters: Clusters, probe_set: ProbeSet) -> Federation:
    """Query every agent and test the kvstores, if the tier allows that, and test a global Service."""
    may_exec = Capability.CNI_AGENTS in clusters.fleet.effective_capabilities
    test_service = create_global_service(clusters, probe_set, GLOBAL)
    try:
        return (_observe if may_exec else _observe_without_agents)(clusters, probe_set, test_service)
    finally:
        delete_global_service(clusters, test_service)


def _observe_without_agents(clusters: Clusters, probe_set: ProbeSet, test_service: GlobalTestService) -> Federation:
    services, service_gaps = observe_offered_services(clusters)
    updates = observe_updates(clusters, probe_set, test_service)
    return replace(updates, services=tuple(services), gaps=(*service_gaps, *updates.gaps))


def _observe(clusters: Clusters, probe_set: ProbeSet, test_service: GlobalTestService) -> Federation:
    plan, facts = clusters.fleet.plan, _AgentFacts(HealthPolicies(clusters))
    agents, agent_gaps = all_agents(clusters, "Cluster Mesh state")
    facts.gaps += agent_gaps
    responsive: list[AgentPod] = []
    for agent, outputs in node_results(
        query_agents(clusters, agents, COMMANDS, dict), facts.gaps, "Cluster Mesh state"
    ):
        responsive.append(agent)
        _add_agent_facts(facts, plan, agent, outputs)

    agent_by_region = {agent.region: agent for agent in reversed(responsive)}
    cached = {(remote.region, remote.remote) for remote in facts.remotes if remote.cached}
    nodes = facts.nodes.rows()
    queried = {(agent.region, agent.node) for agent in responsive}
    sources = [pod for pod in probe_set.on_pods() if (pod.region, pod.node) in queried]
    exports = NamespaceExports(clusters)
    with ThreadPoolExecutor(max_workers=4) as executor:
        health_future = executor.submit(await_current, clusters, facts.outdated_health, facts.health_policies)
        reconnect_future = executor.submit(_reconnect, clusters, agent_by_region.values(), facts.remotes)
        identity_future = executor.submit(
            missing_identities, plan, facts.listings, lambda: _list_identities(clusters, responsive), exports.is_needed
        )
        balance_future = executor.submit(
            probe_global_service, clusters, probe_set, test_service, sources, facts.remotes
        )
        clients = observe_kvstore_clients(clusters, tuple(facts.settings), facts.files, cached)
        kvstores = observe_kvstores(clusters, probe_set, agent_by_region, clients.settings, facts.bits)
        services, service_gaps = observe_services(clusters, agent_by_region, [row for row, _ in distinct_rows(nodes)])
        balance, balance_gaps = balance_future.result()
    missing = identity_future.result()
    withheld = {mesh_name(region): exports.withheld_database(region.name) for region in plan.regions}
    for agent, sample in health_future.result():
        facts.add_health(agent, sample)
    remotes, reconnect_gaps = reconnect_future.result()
    return Federation(
        remotes=(*remotes, *(remote_cluster(region, None, entry, error) for region, entry, error in clients.remotes)),
        settings=tuple(setting.fact for setting in clients.settings),
        certificates=kvstores.certificates,
        trials=kvstores.trials,
        connects=kvstores.connects,
        contents=kvstores.contents,
        nodes=nodes,
        identities=tuple(
            replace(
                entry,
                missing=missing.get((entry.region, entry.node, entry.cluster)),
                withheld_namespace=withheld.get(entry.cluster, ""),
            )
            for entry in facts.identities
        ),
        health=facts.health.rows(),
        services=tuple(services),
        balance=tuple(balance),
        gaps=(*facts.gaps, *exports.gaps, *reconnect_gaps, *clients.gaps, *kvstores.gaps, *service_gaps, *balance_gaps),
        health_age=facts.health_age,
        health_denials=tuple(
            (cluster, name) for cluster, names in facts.health_policies.denying.items() for name in names
        ),
    )


def _reconnect(
    clusters: Clusters, agents: Iterable[AgentPod], remotes: list[RemoteCluster]
) -> tuple[list[RemoteCluster], list[Gap]]:
    """Test whether each Cilium agent can open new connections to its remote kvstores.

    Return `remotes` with `reconnect_error` set, and a gap for each agent that could not be tested.
    """

    def connect(cluster: Cluster, agent: AgentPod) -> dict[str, str]:
        def run(timeout: timedelta, option: str) -> CliOutput:
            output = query_agent(cluster, agent, {"troubleshoot": f"{TROUBLESHOOT} {option}"}, timeout)["troubleshoot"]
            if output.exit_code and "unknown command" in output.error:
                raise NotImplementedError
            return output

        names = [link.remote for link in remotes if (link.region, link.node) == (agent.region, agent.node)]
        with suppress(NotImplementedError):  # before Cilium 1.16
            return {name: report.error for name, report in troubleshoot(clusters, run, names).items()} if names else {}
        return {}

    errors: dict[tuple[str, str | None, str], str] = {}
    gaps: list[Gap] = []
    results = clusters.each(agents, lambda agent: agent.region, connect)
    for agent, result in node_results(results, gaps, "new connections", ("reconnects",)):
        errors |= {(agent.region, agent.node, name): error for name, error in result.items()}
    return [
        replace(link, reconnect_error=errors.get((link.region, link.node, link.remote), "")) for link in remotes
    ], gaps


def _list_identities(clusters: Clusters, agents: list[AgentPod]) -> Listings:
    commands = {"identities": COMMANDS["identities"]}
    results = query_agents(clusters, agents, commands, lambda output: output["identities"].read(parse_identities))
    return {(agent.region, agent.node): listed for agent, listed in results if not isinstance(listed, ProbeError)}


def _add_agent_facts(facts: _AgentFacts, plan: Plan, agent: AgentPod, outputs: Mapping[str, CliOutput]) -> None:
    region, node = agent.region, agent.node
    status = facts.read(agent, "remotes", "connections", outputs["status"], lambda text: (parse_status(text),))
    facts.remotes += (remote_cluster(region, node, remote) for entry in status for remote in entry.remotes)
    nodes = facts.read(agent, "nodes", "node list", outputs["nodes"], parse_nodes)
    facts.nodes.add(known_node(region, node, entry) for entry in nodes)
    identities = facts.read(agent, "identities", "identity list", outputs["identities"], parse_identities)
    facts.bits = next((entry.identity_bits for entry in status), facts.bits)
    facts.listings[region, node] = identities
    facts.identities += count_identities(plan, region, node, identities, facts.bits)
    try:
        sample = facts.health_policies.without_denied(read_sample(outputs))
    except ProbeError as error:
        facts.gaps.append(Gap.of_node(region, node, "node health", error, ("health",)))
    else:
        if sample.current:
            facts.add_health(agent, sample)
        else:
            facts.outdated_health.append((agent, sample))
    secret = replace(outputs["settings"], confidential=True)  # the files of the Secret cilium-clustermesh
    settings = facts.read(agent, "settings", "remote configurations", secret, lambda text: read_settings(agent, text))
    facts.settings |= dict.fromkeys(settings)
    facts.files.setdefault(region, read_files(secret.text))


def unsynced_clusters(cluster: Cluster, observer: ProbePod) -> set[str]:
    """Return the remote clusters that are not ready or not synchronized on the node of the probe pod `observer`.

    If its Cilium agent has no remote cluster, return {"all remote clusters"}, so that the agent does not appear
    synchronized. Raises ProbeError.
    """
    status = query_agent(cluster, find_agent(cluster, observer.node), STATUS)["status"].read(parse_status)
    unsynced = {remote.name for remote in status.remotes if not (remote.ready and remote.synced is not False)}
    return unsynced if status.remotes else {"all remote clusters"}


def remote_cluster(region: str, node: str | None, remote: RemoteStatus, reconnect_error: str = "") -> RemoteCluster:
    """Convert the status of a Cluster Mesh connection to a fact. `node` is the agent's, or None for KVStoreMesh."""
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
        reconnect_error=reconnect_error,
    )


def known_node(region: str, node: str, listed: ListedNode) -> KnownNode:
    """Convert an entry of `cilium-dbg node list`, as reported by the agent on `node`, to a `KnownNode` fact."""
    return KnownNode(region, node, listed.cluster, listed.name, listed.address, listed.pod_cidrs)


def count_identities(
    plan: Plan, region: str, node: str, identities: Iterable[ListedIdentity], bits: int
) -> Iterable[IdentityCount]:
    """Count an agent's global identities by owning cluster, and those outside that cluster's numeric range.

    Reserved and node-local identities are not counted. `bits` is the number of an identity's bits below the cluster id.
    """
    ids = {mesh_name(planned): int(planned.cluster_id) for planned in plan.regions if planned.cluster_id}
    owners = [(entry.cluster, entry.number >> bits) for entry in identities if entry.cluster is not None]
    out_of_range = Counter(cluster for cluster, number in owners if cluster in ids and number != ids[cluster])
    for cluster, count in Counter(cluster for cluster, _ in owners).items():
        yield IdentityCount(region, node, cluster, count, out_of_range[cluster])


def missing_identities(
    plan: Plan, first: Listings, list_again: Callable[[], Listings], is_needed: IsNeeded = lambda *_: True
) -> Missing:
    """Return the security identities that each Cilium agent still lacks after the convergence budget.

    There is no entry if the agent, or the cluster that allocated the identities, could not be read. `is_needed` is
    called only for the namespaces of identities that an agent of another cluster lacks.
    """
    missing = _compare(plan, first, is_needed)

    def confirm() -> Missing:
        now = _compare(plan, list_again(), is_needed)
        for key in [key for key, numbers in missing.items() if numbers]:
            before = missing.pop(key)
            if key in now:
                missing[key] = tuple(number for number in before if number in now[key])
        return missing

    if any(missing.values()):
        poll(confirm, until=lambda result: not any(result.values()), within=plan.budgets.convergence)
    return missing


def _compare(plan: Plan, listings: Listings, is_needed: IsNeeded) -> Missing:
    """Return the identities that each Cilium agent lacks, by agent and by the cluster that allocated them.

    An identity counts only if at least half of the allocating cluster's own agents list it.
    """
    missing: Missing = {}
    for region in plan.regions:
        cluster = mesh_name(region)
        known = {
            agent: {identity.number for identity in listed if identity.cluster == cluster}
            for agent, listed in listings.items()
        }
        local = [numbers for agent, numbers in known.items() if agent[0] == region.name and numbers]
        votes = Counter(number for numbers in local for number in numbers)
        allocated = {number for number, agents in votes.items() if 2 * agents >= len(local)}
        namespaces = {
            identity.number: identity.namespace
            for listed in listings.values()
            for identity in listed
            if identity.cluster == cluster
        }
        for agent, numbers in known.items():
            if local and numbers:
                is_local = agent[0] == region.name
                absent = sorted(allocated - numbers)
                missing[*agent, cluster] = tuple(n for n in absent if is_local or is_needed(region.name, namespaces[n]))
    return missing
