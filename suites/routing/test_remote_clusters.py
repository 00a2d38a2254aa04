"""Verify clustermesh-apiserver, and the Cilium agents' connections to their own and remote clusters (NET-ROUTE)."""

from collections import defaultdict
from collections.abc import Sequence

from meshproof import ClusterRef, NodeRef, PathRef, RegionRef, requirement
from meshproof.analysis.cni_state import CANNOT_RECONNECT, cilium_kubectl, disconnection_cause
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.model.facts import (
    Components,
    Federation,
    Inventory,
    Node,
    ProbeOutcome,
    RemoteCluster,
    Service,
)
from meshproof.model.facts.findings import describe_config, describe_nodes, gap_findings, node_gap, remote_ref
from meshproof.model.facts.shared_rows import reporting_nodes
from meshproof.model.formatting import (
    NodeKey,
    format_list,
    group_by_location,
    missing_region_gaps,
)
from meshproof.model.measurements import format_counts, format_groups
from meshproof.model.plan import Plan, RegionPlan, mesh_name, regions_by_mesh_name
from meshproof.model.verdict import Finding, Verdict, conclude

CLUSTERMESH_APISERVER = "clustermesh-apiserver"
"""The Deployment and Service that expose a cluster's kvstore."""

RECOMMENDED_REPLICAS = 2


@requirement("NET-ROUTE-004", needs=["tunnel-map"])
def test_clustermesh_apiserver_is_redundant(plan: Plan, inventory: Inventory, components: Components) -> Verdict:
    """Verify that every cluster has ready replicas of clustermesh-apiserver on two nodes (NET-ROUTE-004).

    A single replica has a subject of its own, so that a waiver for it does not cover a cluster that has none.
    """
    desired = {item.region: item.desired for item in components.components if item.name == CLUSTERMESH_APISERVER}
    observed = {item.region for item in components.components} - (
        {gap.region for gap in components.gaps} - set(desired)
    )
    known = [region.name for region in plan.regions if region.name in observed]
    too_few = [
        Finding(
            f"single {CLUSTERMESH_APISERVER} of " + RegionRef(item.region)
            if item.desired == 1
            else ClusterRef(item.region),
            f"{RECOMMENDED_REPLICAS} ready replicas of {CLUSTERMESH_APISERVER}",
            f"{item.ready or 0} of {item.desired} replicas ready, expected {RECOMMENDED_REPLICAS}",
            "remote clusters receive no updates while no replica is running",
        )
        for item in components.components
        if item.name == CLUSTERMESH_APISERVER
        and item.desired
        and min(item.desired, item.ready or 0) < RECOMMENDED_REPLICAS
    ]
    hosts: defaultdict[str, set[str]] = defaultdict(set)
    for pod in inventory.pods:
        if ("k8s-app", CLUSTERMESH_APISERVER) in pod.labels and pod.node and pod.ready and not pod.terminating:
            hosts[pod.region].add(pod.node)
    replicated = [
        item.region
        for item in components.components
        if item.name == CLUSTERMESH_APISERVER and min(item.desired or 0, item.ready or 0) >= RECOMMENDED_REPLICAS
    ]
    return conclude(
        expected=f"every cluster has ready replicas of {CLUSTERMESH_APISERVER} on {RECOMMENDED_REPLICAS} nodes",
        examined=len(known),
        what=f"{CLUSTERMESH_APISERVER} Deployments",
        measured=format_groups(desired.items(), "desired replicas"),
        violations=[
            Finding(
                ClusterRef(name),
                f"a running {CLUSTERMESH_APISERVER}",
                "0 replicas desired" if name in desired else f"{CLUSTERMESH_APISERVER} not found",
                "remote clusters receive no updates from this cluster",
            )
            for name in known
            if desired.get(name, 0) == 0
        ]
        + too_few
        + [
            Finding(
                ClusterRef(name),
                f"ready replicas of {CLUSTERMESH_APISERVER} on {RECOMMENDED_REPLICAS} nodes",
                f"all ready replicas are on {format_list(hosts[name])}",
                "the chart only prefers different nodes; if this one fails, remote clusters receive no updates",
            )
            for name in replicated
            if len(hosts[name]) == 1
        ],
        gaps=[
            *(
                Finding(ClusterRef(name), f"the nodes of {CLUSTERMESH_APISERVER}", "no ready pod was listed")
                for name in replicated
                if not hosts[name]
            ),
            *gap_findings(components.gaps),
            *missing_region_gaps(plan, known, f"its {CLUSTERMESH_APISERVER}"),
            *(
                Finding(
                    ClusterRef(name), f"replicas of {CLUSTERMESH_APISERVER} to be observed", "replica count unknown"
                )
                for name in known
                if name in desired and desired[name] is None
            ),
        ],
        remedy=f"{cilium_kubectl(plan)} scale deployment/{CLUSTERMESH_APISERVER} --replicas={RECOMMENDED_REPLICAS}, "
        "and spread the replicas with the Helm value clustermesh.apiserver.topologySpreadConstraints",
    )


@requirement("NET-ROUTE-005", needs=["tunnel-map"])
def test_agents_are_healthy(plan: Plan, inventory: Inventory, components: Components) -> Verdict:
    """Verify that every Cilium agent is healthy and connected to its own cluster's control plane (NET-ROUTE-005)."""
    agents = {(item.region, item.node): item for item in components.components if item.node}
    nodes = planned_nodes(plan, inventory)
    known = [node for node in nodes if (node.region, node.name) in agents]
    unhealthy = [
        ((node.region, node.name), agents[node.region, node.name].message or "unhealthy")
        for node in known
        if agents[node.region, node.name].healthy is False
    ]
    return conclude(
        expected="every Cilium agent is connected to its own cluster's control plane",
        examined=len(known),
        what="Cilium agents",
        measured=format_counts((region for (region, _), agent in agents.items() if agent.healthy), "healthy in"),
        violations=[
            Finding(
                "agent on " + describe_nodes(affected, inventory),
                "connected to its own cluster's control plane",
                message,
                "without its API server, an agent keeps its state but receives no updates",
            )
            for affected, messages in group_by_location(unhealthy)
            for message in messages
        ],
        gaps=[
            *gap_findings(inventory.gaps),
            *(
                node_gap(node, "the agent's status", components.gaps)
                for node in nodes
                if (node.region, node.name) not in agents or agents[node.region, node.name].healthy is None
            ),
        ],
        remedy=f"{cilium_kubectl(plan)} exec POD -c cilium-agent -- cilium-dbg status --verbose",
    )


@requirement("NET-ROUTE-006", needs=["tunnel-map"])
def test_agents_are_connected_to_remote_clusters(plan: Plan, inventory: Inventory, federation: Federation) -> Verdict:
    """Verify that every agent is connected to and synchronized with every remote cluster (NET-ROUTE-006).

    If an agent reads a KVStoreMesh cache, the upstream connection of KVStoreMesh must be healthy too.
    """
    connections = _AgentConnections(federation)
    deviations: list[tuple[NodeKey, tuple[str, str]]] = []
    messages: dict[tuple[str, str], str] = {}
    causes: dict[tuple[str, str], str | None] = {}
    unobserved: list[Node] = []
    unobserved_caches: set[tuple[str, str]] = set()
    examined = 0
    for node in planned_nodes(plan, inventory):
        key = (node.region, node.name)
        if not connections.has_reported(key):
            unobserved.append(node)
            continue
        for remote in plan.others(node.region):
            examined += 1
            link = connections.link(key, mesh_name(remote))
            known = link is not None
            problem = _problem(link) or _id_mismatch(link, remote)
            if link and link.cached and not problem:
                link = connections.link((node.region, None), mesh_name(remote))
                if link is None:
                    unobserved_caches.add((node.region, mesh_name(remote)))
                elif _problem(link):
                    problem = f"KVStoreMesh is {_problem(link)}"
                else:
                    problem = _id_mismatch(link, remote)
            if problem:
                failure = (mesh_name(remote), problem)
                deviations.append((key, failure))
                messages.setdefault(failure, _error_of(link) if link else "")
                causes.setdefault(failure, disconnection_cause(messages[failure]) if known else _NOT_CONFIGURED)
    errors = {gap.region: gap for gap in reversed(federation.gaps)}
    with_kvstoremesh = {link.region for link in federation.remotes if link.node is None}
    return conclude(
        expected=f"every agent is connected to and synchronized with all {len(plan.regions) - 1} remote clusters",
        examined=examined,
        what="agent connections to remote clusters",
        measured=format_groups(((link.remote, link.nodes) for link in federation.remotes), "synchronized nodes"),
        violations=[
            Finding(
                PathRef(describe_nodes(nodes, inventory), remote_ref(plan, remote)),
                "connected, ready and synchronized",
                problem + (f": {messages[remote, problem]}" if messages[remote, problem] else ""),
                causes[remote, problem],
            )
            for nodes, failures in group_by_location(deviations)
            for remote, problem in failures
        ],
        gaps=[
            *gap_findings(inventory.gaps),
            *(node_gap(node, "the agent's remote cluster connections", federation.gaps) for node in unobserved),
            # Every KVStoreMesh replica and every new connection must have been observed.
            *gap_findings(gap for gap in federation.gaps_in("remotes") if gap.region in with_kvstoremesh),
            *gap_findings(federation.gaps_naming("reconnects")),
            *(
                Finding(
                    PathRef("KVStoreMesh of " + RegionRef(region), remote_ref(plan, remote)),
                    "its connection to be observed",
                    errors[region].error if region in errors else "not reported",
                    reason=errors[region].reason if region in errors else None,
                )
                for region, remote in sorted(unobserved_caches)
            ),
        ],
        remedy=f"{cilium_kubectl(plan)} exec POD -c cilium-agent -- cilium-dbg troubleshoot clustermesh",
    )


@requirement("NET-ROUTE-007", needs=["tunnel-map"])
def test_remote_endpoints_are_current(plan: Plan, inventory: Inventory, federation: Federation) -> Verdict:
    """Verify that remote cluster endpoints match current node addresses and Service ports (NET-ROUTE-007).

    Any other address is accepted as a load balancer if a node connected to it. A host name without known addresses is a
    gap if the cluster is connected, because DNS must have resolved it.
    """
    owners = {node.internal_ip: node for node in inventory.nodes if node.internal_ip is not None}
    services = {service.region: service for service in inventory.services if service.name == CLUSTERMESH_APISERVER}
    listed_services = {service.region for service in inventory.services}
    opened = {(probe.address, probe.port) for probe in federation.connects if probe.outcome is ProbeOutcome.OPEN}
    reached = {(link.region, link.remote) for link in federation.remotes if link.connected and not link.cached}
    regions = regions_by_mesh_name(plan)
    violations: list[Finding] = []
    gaps = gap_findings(inventory.gaps) + gap_findings(federation.gaps, "settings", "connects")
    settings = [
        each for each in federation.settings if each.remote in regions and regions[each.remote].name != each.region
    ]
    for setting in settings:
        remote = regions[setting.remote]
        subject, expected = (
            describe_config(plan, setting),
            f"addresses of nodes of {remote.name}",
        )
        for address in setting.addresses:
            resolution, owner = f"{setting.host} resolves to {address}", owners.get(address)
            if owner is None and (address, setting.port) not in opened:
                cause = "the node was replaced after the configuration was written"
                violations.append(Finding(subject, expected, f"{resolution}, which belongs to no node", cause))
            elif owner is not None and owner.region != remote.name:
                owner_name = f"node {NodeRef(owner.region, owner.name)}"
                violations.append(
                    Finding(subject, expected, f"{resolution}, {owner_name}", "agents connect to the wrong cluster")
                )
        if not setting.addresses and (setting.region, setting.remote) in reached:
            gaps.append(
                Finding(subject, f"the addresses of {setting.host} to be observed", "resolved through DNS only")
            )
        elif not setting.addresses:
            violations.append(Finding(subject, expected, f"{setting.host} has no address"))
        service = services.get(remote.name)
        if service is None:
            if remote.name in listed_services:
                violations.append(
                    Finding(
                        ClusterRef(remote.name),
                        f"a Service {CLUSTERMESH_APISERVER}",
                        f"{CLUSTERMESH_APISERVER} not found",
                    )
                )
        elif setting.port not in (ports := _external_ports(service)):
            violations.append(
                Finding(
                    subject,
                    f"port {format_list(ports) or 'of a NodePort or LoadBalancer Service'}",
                    f"port {setting.port}",
                    "the Service was recreated with another NodePort",
                )
            )
    configured = {setting.region for setting in settings}
    return conclude(
        expected="every remote cluster endpoint has current addresses and the port of that cluster's kvstore",
        examined=len(settings),
        what="remote cluster endpoints",
        measured=format_groups((each.remote, f"{ip}:{each.port}") for each in settings for ip in each.addresses),
        violations=violations,
        gaps=gaps + missing_region_gaps(plan, configured, "its remote cluster configurations"),
        reference_gaps=gap_findings(inventory.gaps),
        remedy="set clustermesh.config.clusters[].ips and .port to those of the other cluster",
    )


_NOT_CONFIGURED = "the Secret cilium-clustermesh lacks this cluster, or the agent has not loaded it"


class _AgentConnections:
    """An index of remote cluster connections by agent."""

    def __init__(self, federation: Federation) -> None:
        # Of several KVStoreMesh replicas, an unhealthy one sorts last and overwrites the others.
        links = sorted(federation.remotes, key=lambda link: _problem(link) is not None)
        self._links = {(link.region, link.node, link.remote): link for link in links}
        self._reported = {(link.region, link.node) for link in federation.remotes}
        unreported = federation.gaps_naming("remotes")
        others = reporting_nodes(federation.nodes)
        self._reported |= {key for key in others if not any((gap.region, gap.node) == key for gap in unreported)}

    def has_reported(self, node: NodeKey) -> bool:
        """Return whether the node's agent reported its connections, even if there are none."""
        return node in self._reported

    def link(self, node: tuple[str, str | None], remote: str) -> RemoteCluster | None:
        """Return an agent's connection to `remote`, or that of KVStoreMesh if the node name is None."""
        return self._links.get((*node, remote))


def _problem(link: RemoteCluster | None) -> str | None:
    if link is None:
        return "not in the agent's list of remote clusters"
    if not link.connected:
        return "not connected"
    if link.reconnect_error:
        return CANNOT_RECONNECT
    if not link.ready:
        return "connected, but not ready"
    return "connected, but not synchronized" if link.synced is False else None


def _error_of(link: RemoteCluster) -> str:
    return link.reconnect_error or link.message


def _id_mismatch(link: RemoteCluster | None, remote: RegionPlan) -> str | None:
    """Agents validate a cluster's nodes and identities against the id in its cluster configuration."""
    if link is None or link.cluster_id is None or not remote.cluster_id or link.cluster_id == int(remote.cluster_id):
        return None
    return f"its cluster configuration has cluster id {link.cluster_id}, not {remote.cluster_id}"


def _external_ports(service: Service) -> Sequence[int]:
    """Return the externally reachable ports of a Service."""
    return (*service.node_ports, *(service.ports if service.kind == "LoadBalancer" else ()))
