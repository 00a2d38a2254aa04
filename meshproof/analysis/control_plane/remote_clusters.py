"""Verify each cluster's configuration for, and connections to, remote datastores (NET-ROUTE, MESH-CP)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from meshproof.analysis.routing.expected import planned_nodes
from meshproof.model.facts import (
    Components,
    Federation,
    Inventory,
    Node,
    ProbeOutcome,
    RemoteCluster,
    RemoteClusterConfig,
    Service,
)
from meshproof.model.facts.findings import OUTCOME_TEXT, describe_nodes, gap_findings, node_gap
from meshproof.model.facts.shared_rows import (
    reporting_nodes,
)
from meshproof.model.formatting import (
    NodeKey,
    format_list,
    group_by_location,
    missing_region_gaps,
    pluralize,
    qualify_name,
)
from meshproof.model.measurements import format_counts, format_groups, format_values
from meshproof.model.plan import Plan, RegionPlan, mesh_name, regions_by_mesh_name
from meshproof.model.sampling import (
    coverage_note,
)
from meshproof.model.suggestions import did_you_mean
from meshproof.model.verdict import Finding, Verdict, conclude

CLUSTERMESH_APISERVER = "clustermesh-apiserver"
"""The Deployment and Service that expose a cluster's kvstore."""

RECOMMENDED_REPLICAS = 2

# Likely causes by substring of an etcd client or Go network error, most specific first.
_CAUSES = (
    (
        "client certificate",
        "the client certificate is missing, has expired or is from a CA that the datastore distrusts",
    ),
    ("x509", "the server certificate is from an untrusted CA or lacks the SAN"),
    ("certificate", "the server or client certificate was rejected: see MESH-CP-006 and MESH-CP-007"),
    ("authentication handshake", "the TLS handshake failed: see MESH-CP-006 and MESH-CP-007"),
    ("permission denied", "the remote user lacks its role in the datastore"),
    ("connection refused", "the datastore is down or listens on another port"),
    ("no such host", "the datastore's host name has no hostAliases entry or DNS record"),
    ("i/o timeout", "packets to the datastore's port are dropped"),
    ("deadline exceeded", "the datastore is down, or packets to it are dropped"),
    ("quorum check failed", "an established connection was lost: the datastore is down or unreachable"),
    ("initial connection", "never connected: check the datastore's address, port, certificate and pod"),
)


def cilium_kubectl(plan: Plan) -> str:
    """Return the start of a kubectl command for Cilium's namespace."""
    return f"kubectl -n {plan.cni_namespace or 'kube-system'}"


def judge_kvstore_redundancy(plan: Plan, inventory: Inventory, components: Components) -> Verdict:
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
            f"single {CLUSTERMESH_APISERVER} of {item.region}" if item.desired == 1 else f"cluster {item.region}",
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
                f"cluster {name}",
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
                f"cluster {name}",
                f"ready replicas of {CLUSTERMESH_APISERVER} on {RECOMMENDED_REPLICAS} nodes",
                f"all ready replicas are on {format_list(hosts[name])}",
                "the chart only prefers different nodes; if this one fails, remote clusters receive no updates",
            )
            for name in replicated
            if len(hosts[name]) == 1
        ],
        gaps=[
            *(
                Finding(f"cluster {name}", f"the nodes of {CLUSTERMESH_APISERVER}", "no ready pod was listed")
                for name in replicated
                if not hosts[name]
            ),
            *gap_findings(components.gaps),
            *missing_region_gaps(plan, known, f"its {CLUSTERMESH_APISERVER}"),
            *(
                Finding(
                    f"cluster {name}", f"replicas of {CLUSTERMESH_APISERVER} to be observed", "replica count unknown"
                )
                for name in known
                if name in desired and desired[name] is None
            ),
        ],
        remedy=f"{cilium_kubectl(plan)} scale deployment/{CLUSTERMESH_APISERVER} --replicas={RECOMMENDED_REPLICAS}, "
        "and spread the replicas with the Helm value clustermesh.apiserver.topologySpreadConstraints",
    )


def judge_agents_healthy(plan: Plan, inventory: Inventory, components: Components) -> Verdict:
    """Verify that every Cilium agent is healthy and connected to its own cluster's control plane (NET-ROUTE-005)."""
    agents = {
        (item.region, item.name.partition(" on ")[2]): item for item in components.components if " on " in item.name
    }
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
                f"agent on {describe_nodes(affected, inventory)}",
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


def judge_agents_connected(plan: Plan, inventory: Inventory, federation: Federation) -> Verdict:
    """Verify that every agent is connected to and synchronized with every remote cluster (NET-ROUTE-006).

    If an agent reads a KVStoreMesh cache, the upstream connection of KVStoreMesh must be healthy too.
    """
    connections = _AgentConnections(federation)
    deviations: list[tuple[NodeKey, tuple[str, str]]] = []
    messages: dict[tuple[str, str], str] = {}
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
    with_kvstoremesh = {link.region for link in federation.remotes if link.node is None}
    return conclude(
        expected=f"every agent is connected to and synchronized with all {len(plan.regions) - 1} remote clusters",
        examined=examined,
        what="agent connections to remote clusters",
        measured=format_groups(((link.remote, link.nodes) for link in federation.remotes), "synchronized nodes"),
        violations=[
            Finding(
                f"{describe_nodes(nodes, inventory)} -> {remote}",
                "connected, ready and synchronized",
                problem + (f": {messages[remote, problem]}" if messages[remote, problem] else ""),
                _disconnection_cause(messages[remote, problem])
                or (
                    "the Secret cilium-clustermesh lacks this cluster, or the agent has not loaded it"
                    if problem == _UNKNOWN
                    else None
                ),
            )
            for nodes, failures in group_by_location(deviations)
            for remote, problem in failures
        ],
        gaps=[
            *gap_findings(inventory.gaps),
            *(node_gap(node, "the agent's remote cluster connections", federation.gaps) for node in unobserved),
            # Every KVStoreMesh replica and every new connection must have been observed.
            *gap_findings((gap for gap in federation.gaps if gap.region in with_kvstoremesh), "remotes"),
            *gap_findings(gap for gap in federation.gaps if "reconnects" in gap.parts),
            *(
                Finding(
                    f"KVStoreMesh of {region} -> {remote}",
                    "its connection to be observed",
                    next((gap.error for gap in federation.gaps if gap.region == region), "not reported"),
                )
                for region, remote in sorted(unobserved_caches)
            ),
        ],
        remedy=f"{cilium_kubectl(plan)} exec POD -c cilium-agent -- cilium-dbg troubleshoot clustermesh",
    )


def judge_kvstore_endpoints(plan: Plan, inventory: Inventory, federation: Federation) -> Verdict:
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
            f"{setting.region}: configuration for {setting.remote}",
            f"addresses of nodes of {remote.name}",
        )
        for address in setting.addresses:
            resolution, owner = f"{setting.host} resolves to {address}", owners.get(address)
            if owner is None and (address, setting.port) not in opened:
                cause = "the node was replaced after the configuration was written"
                violations.append(Finding(subject, expected, f"{resolution}, which belongs to no node", cause))
            elif owner is not None and owner.region != remote.name:
                owner_name = f"node {qualify_name((owner.region, owner.name))}"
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
                        f"cluster {remote.name}",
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


def judge_clusters_connected(plan: Plan, federation: Federation) -> Verdict:
    """Verify that all connections from every cluster to every remote datastore are up (MESH-CP-002)."""
    links: defaultdict[tuple[str, str], list[RemoteCluster]] = defaultdict(list)
    for link in federation.remotes:
        links[link.region, link.remote].append(link)
    reported = {link.region for link in federation.remotes}
    incomplete = {gap.region for gap in federation.gaps if gap.concerns("remotes")}
    observed = reported | (_observed_regions(federation) - incomplete)
    configured = {(setting.region, setting.remote) for setting in federation.settings}
    violations: list[Finding] = []
    examined = 0
    for region, remote in plan.ordered_pairs():
        present = links[region.name, mesh_name(remote)]
        unreported = region.name in incomplete and not present and (region.name, mesh_name(remote)) in configured
        if region.name not in observed or unreported:
            continue
        examined += 1
        down = [link for link in present if not link.connected]
        refused = next((link.reconnect_error for link in present if link.reconnect_error), "")
        subject = f"{region.name} -> {mesh_name(remote)}"
        if not present:
            violations.append(Finding(subject, "a connection", "not configured"))
        elif down:
            message = refused or next((link.message for link in down if link.message), "")
            summary = f"{len(down)} of {pluralize(len(present), 'connection')} are down" if len(present) > 1 else "down"
            violations.append(
                Finding(
                    subject, "connected", summary + (f": {message}" if message else ""), _disconnection_cause(message)
                )
            )
        elif refused:
            observed_state = f"{_CANNOT_RECONNECT}: {refused}"
            violations.append(Finding(subject, "a new connection", observed_state, _disconnection_cause(refused)))
    return conclude(
        expected="every cluster is connected to the datastore of every other cluster",
        examined=examined,
        what="ordered cluster pairs",
        measured=format_groups((link.region, link.remote) for link in federation.remotes if link.connected),
        violations=violations,
        gaps=gap_findings(federation.gaps, "remotes", "reconnects")
        + missing_region_gaps(plan, observed, "its remote cluster connections"),
    )


def judge_remotes_configured(plan: Plan, federation: Federation) -> Verdict:
    """Verify that every cluster has an endpoint configured for exactly the planned remote clusters (MESH-CP-008)."""
    settings: defaultdict[str, dict[str, RemoteClusterConfig]] = defaultdict(dict)
    for setting in federation.settings:
        settings[setting.region][setting.remote] = setting
    observed = _observed_regions(federation) | set(settings)
    unread = {gap.region for gap in federation.gaps if "settings" in gap.parts}
    violations: list[Finding] = []
    examined = 0
    for region in plan.regions:
        if region.name not in observed:
            continue
        expected = {mesh_name(other) for other in plan.others(region.name)}
        present = settings[region.name]
        examined += len(expected)
        violations += [
            Finding(f"cluster {region.name}", f"a configuration for {name}", f"{name} is not configured")
            for name in sorted(expected - present.keys() if region.name not in unread else ())
        ]
        violations += [
            Finding(
                f"cluster {region.name}",
                "configurations for planned clusters only",
                f"configuration for {name}{did_you_mean(name, expected)}",
                "the name is misspelled, or the cluster has left the mesh",
            )
            for name in sorted(present.keys() - expected - {mesh_name(region)})
        ]
        violations += [
            Finding(f"cluster {region.name}: configuration for {name}", "a host and port", "no endpoint")
            for name in sorted(expected & present.keys())
            if not (present[name].host and present[name].port)
        ]
    return conclude(
        expected="every cluster is configured for exactly the planned remote clusters",
        examined=examined,
        what="remote cluster configurations",
        measured=format_groups((each.remote, f"{each.host}:{each.port}") for each in federation.settings),
        violations=violations,
        gaps=gap_findings(federation.gaps, "settings")
        + missing_region_gaps(plan, observed, "its remote cluster configurations"),
    )


def judge_endpoints_open(plan: Plan, inventory: Inventory, federation: Federation) -> Verdict:
    """Verify that every node can connect to every configured address of the remote datastores (MESH-CP-012)."""
    regions = regions_by_mesh_name(plan)
    probes = [
        probe for probe in federation.connects if probe.remote in regions and regions[probe.remote].name != probe.region
    ]
    probed = {(probe.region, probe.node, probe.remote) for probe in probes}
    conclusive = [probe for probe in probes if probe.outcome is not ProbeOutcome.INCONCLUSIVE]
    closed = [
        ((probe.region, probe.node), (probe.remote, f"{probe.address}:{probe.port}", OUTCOME_TEXT[probe.outcome]))
        for probe in conclusive
        if probe.outcome is not ProbeOutcome.OPEN
    ]
    gaps = gap_findings(inventory.gaps)
    gaps += [
        Finding(
            f"{qualify_name((probe.region, probe.node))} -> {probe.remote} ({probe.address}:{probe.port})",
            "a conclusive connection attempt",
            probe.detail,
        )
        for probe in probes
        if probe.outcome is ProbeOutcome.INCONCLUSIVE
    ]
    gaps += [
        node_gap(node, f"a connection to the datastore of {mesh_name(remote)}", federation.gaps)
        for node in planned_nodes(plan, inventory)
        for remote in plan.others(node.region)
        if (node.region, node.name, mesh_name(remote)) not in probed
    ]
    pairs = {((probe.region, probe.node), (probe.remote, f"{probe.address}:{probe.port}")) for probe in probes}
    return conclude(
        expected="every node can connect to all configured addresses of the remote datastores",
        examined=len(conclusive),
        what=f"TCP connections to remote datastores{coverage_note(pairs)}",
        measured=format_values(f"{probe.address}:{probe.port} {probe.outcome.value}" for probe in conclusive),
        violations=[
            Finding(
                f"{describe_nodes(nodes, inventory)} -> {remote} ({endpoint})",
                "an open port",
                outcome,
                "the datastore is down or listens on another port"
                if outcome == OUTCOME_TEXT[ProbeOutcome.REFUSED]
                else "a firewall drops the packets, or the node with that address is down",
            )
            for nodes, failures in group_by_location(closed)
            for remote, endpoint, outcome in failures
        ],
        gaps=gaps,
    )


def _disconnection_cause(message: str) -> str | None:
    """Return the likely cause of a connection error, or None if the message is not recognized."""
    return next((cause for needle, cause in _CAUSES if needle in message), None)


_UNKNOWN = "not in the agent's list of remote clusters"
_CANNOT_RECONNECT = "reported as connected, but a new connection fails"


class _AgentConnections:
    """An index of remote cluster connections by agent."""

    def __init__(self, federation: Federation) -> None:
        # Of several KVStoreMesh replicas, an unhealthy one sorts last and overwrites the others.
        links = sorted(federation.remotes, key=lambda link: _problem(link) is not None)
        self._links = {(link.region, link.node, link.remote): link for link in links}
        self._reported = {(link.region, link.node) for link in federation.remotes}
        unreported = [gap for gap in federation.gaps if "remotes" in gap.parts]
        others = reporting_nodes(federation.nodes)
        self._reported |= {key for key in others if not any(gap.names_node(*key) for gap in unreported)}

    def has_reported(self, node: NodeKey) -> bool:
        """Return whether the node's agent reported its connections, even if there are none."""
        return node in self._reported

    def link(self, node: tuple[str, str | None], remote: str) -> RemoteCluster | None:
        """Return an agent's connection to `remote`, or that of KVStoreMesh if the node name is None."""
        return self._links.get((*node, remote))


def _problem(link: RemoteCluster | None) -> str | None:
    if link is None:
        return _UNKNOWN
    if not link.connected:
        return "not connected"
    if link.reconnect_error:
        return _CANNOT_RECONNECT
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


def _observed_regions(federation: Federation) -> set[str]:
    """Return the regions whose list of remote clusters is known, even if it is empty.

    A region with datastore contents, no connections and no relevant gap has no remote clusters.
    """
    reported = {item.region for family in (federation.remotes, federation.settings) for item in family}
    reported |= {region for region, _ in reporting_nodes(federation.nodes)}
    incomplete = {gap.region for gap in federation.gaps if gap.concerns("remotes", "settings", "nodes")}
    read = {content.region for content in federation.contents} - incomplete
    return reported | read


def _external_ports(service: Service) -> Sequence[int]:
    """Return the externally reachable ports of a Service."""
    return (*service.node_ports, *(service.ports if service.kind == "LoadBalancer" else ()))
