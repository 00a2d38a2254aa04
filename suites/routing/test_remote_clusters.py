"""Verify clustermesh-apiserver, and the Cilium agents' connections to their own and remote clusters (NET-ROUTE)."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from meshproof import ClusterRef, NodeRef, PathRef, RegionRef, requirement
from meshproof.analysis.cni_state import CANNOT_RECONNECT, disconnection_cause, slow_reconnect_gaps
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.analysis.routing.mesh_fixes import ready_kvstores
from meshproof.model.advice import Kubectl, NextCheck
from meshproof.model.cidr import covers
from meshproof.model.facts import (
    Component,
    Components,
    Federation,
    Inventory,
    Node,
    ProbeOutcome,
    RemoteCluster,
    RemoteClusterConfig,
    Service,
)
from meshproof.model.facts.findings import describe_config, describe_nodes, gap_findings, node_gap, remote_ref
from meshproof.model.facts.shared_rows import reporting_nodes
from meshproof.model.formatting import (
    NodeKey,
    format_list,
    group_by_location,
    grouped,
    missing_region_gaps,
)
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_counts, format_groups, format_values
from meshproof.model.plan import Plan, RegionPlan, mesh_name, regions_by_mesh_name
from meshproof.model.verdict import Finding, Findings, Setting, Verdict, conclude

CLUSTERMESH_APISERVER = "clustermesh-apiserver"
"""The Deployment and Service that expose a cluster's kvstore."""

RECOMMENDED_REPLICAS = 2

ETCD_PORT, ETCD_PORT_NAME = "2379", "etcd"
"""The kvstore's port in its pods. Cilium's Helm chart has no value that changes it."""


@requirement("NET-ROUTE-004", needs=["cilium"])
def test_clustermesh_apiserver_is_redundant(plan: Plan, inventory: Inventory, components: Components) -> Verdict:
    """Verify that every cluster has ready replicas of clustermesh-apiserver on two nodes (NET-ROUTE-004).

    The findings for one replica and for none have different subjects, so a waiver of the first does not cover both.
    """
    deployments = [component for component in components.components if component.name == CLUSTERMESH_APISERVER]
    desired = {deployment.region: deployment.desired for deployment in deployments}
    unread = {gap.region for gap in components.gaps} - desired.keys()
    observed = {component.region for component in components.components} - unread
    known = [region.name for region in plan.regions if region.name in observed]
    deployed = _check_apiserver_deployed(known, desired)
    spread = _check_replica_spread(deployments, inventory)
    return conclude(
        expected=f"every cluster has ready replicas of {CLUSTERMESH_APISERVER} on {RECOMMENDED_REPLICAS} nodes",
        examined=len(known),
        what=f"{CLUSTERMESH_APISERVER} Deployments",
        measured=format_groups(desired.items(), "desired replicas"),
        violations=[*deployed.violations, *_too_few_replicas(deployments), *spread.violations],
        gaps=[
            *spread.gaps,
            *gap_findings(components.gaps),
            *missing_region_gaps(plan, known, f"its {CLUSTERMESH_APISERVER}"),
            *deployed.gaps,
        ],
    )


@requirement("NET-ROUTE-004", needs=["cilium"])
def test_clusters_have_several_addresses_of_a_node_port(
    plan: Plan, inventory: Inventory, federation: Federation
) -> Verdict:
    """Verify that each cluster lists several current node IPs for a remote clustermesh-apiserver (NET-ROUTE-004).

    This applies where it is reached through a NodePort. `cilium clustermesh connect` configures only the first node's
    address, unless it is given several.
    """
    regions = regions_by_mesh_name(plan)
    configured = [
        *federation.alias_addresses,
        *((config.region, config.remote, config.addresses) for config in federation.settings),
    ]
    registered = {node.internal_ip for node in inventory.registered_nodes}
    violations = []
    for region, name, addresses in dict.fromkeys(configured):
        nodes = [node for node in inventory.nodes if name in regions and node.region == regions[name].name]
        used = [node for node in nodes if node.internal_ip in addresses]
        # Beside the address of a node, another one in the same subnets is no load balancer's.
        lists_nodes = nodes and not registered.isdisjoint(addresses)
        in_subnets = [address for address in addresses if lists_nodes and covers(regions[name].node_cidrs, address)]
        if stale := [address for address in in_subnets if address not in registered]:
            expected, observed = "only addresses of nodes", f"no node has {format_list(stale)}"
            cause = "a node was replaced or removed, and the list was not updated"
        elif len(set(addresses)) == len(used) == 1 < len(nodes):
            expected = f"the addresses of {RECOMMENDED_REPLICAS} nodes, or of a load balancer"
            observed = f"only {addresses[0]}, that of {used[0].name}"
            cause = f"{region} receives no updates from {used[0].region} while that node is down"
        else:
            continue
        violations.append(
            Finding(
                f"the address of {name} in " + RegionRef(region),
                expected,
                observed,
                cause=cause,
                effects=(),
                advice=NextCheck(f"Look at `ips` in the Helm value `clustermesh.config.clusters` of {region}."),
            )
        )
    read = dict(federation.aliases)
    unread = missing_region_gaps(plan, read, "its addresses of the other clusters") if read else []
    return conclude(
        expected="no cluster depends on one node of another for its updates",
        examined=len(plan.regions),
        what="clusters",
        measured=format_values((len(set(addresses)) for *_, addresses in configured), "addresses per remote cluster:"),
        violations=violations,
        gaps=[*gap_findings(inventory.gaps), *gap_findings(federation.gaps_naming("settings")), *unread],
    )


def _check_apiserver_deployed(regions: Sequence[str], desired: Mapping[str, int | None]) -> Findings:
    found = Findings()
    for name in regions:
        replicas = desired.get(name, 0)
        if replicas is None:
            expected = f"replicas of {CLUSTERMESH_APISERVER} to be observed"
            found.gaps.append(Finding(ClusterRef(name), expected, "replica count unknown"))
        elif replicas == 0:
            found.violations.append(
                Finding(
                    ClusterRef(name),
                    f"a running {CLUSTERMESH_APISERVER}",
                    "0 replicas desired" if name in desired else f"{CLUSTERMESH_APISERVER} not found",
                    cause="remote clusters receive no updates from this cluster",
                )
            )
    return found


def _too_few_replicas(deployments: Sequence[Component]) -> Iterator[Finding]:
    for deployment in deployments:
        if deployment.desired and not _is_replicated(deployment):
            yield Finding(
                f"single {CLUSTERMESH_APISERVER} of " + RegionRef(deployment.region)
                if deployment.desired == 1
                else ClusterRef(deployment.region),
                f"{RECOMMENDED_REPLICAS} ready replicas of {CLUSTERMESH_APISERVER}",
                f"{deployment.ready or 0} of {deployment.desired} replicas ready, expected {RECOMMENDED_REPLICAS}",
                cause="remote clusters receive no updates while no replica is running",
            )


def _is_replicated(deployment: Component) -> bool:
    return min(deployment.desired or 0, deployment.ready or 0) >= RECOMMENDED_REPLICAS


def _check_replica_spread(deployments: Sequence[Component], inventory: Inventory) -> Findings:
    replicas = grouped((pod.region, pod) for pod in inventory.pods if ("k8s-app", CLUSTERMESH_APISERVER) in pod.labels)
    found = Findings()
    for deployment in filter(_is_replicated, deployments):
        pods = replicas.get(deployment.region, [])
        nodes = {pod.node for pod in pods if pod.node and pod.ready and not pod.terminating}
        if len(nodes) >= RECOMMENDED_REPLICAS:
            continue
        if not nodes or len(pods) < (deployment.ready or 0):  # the inventory omits the pods of some excluded nodes
            observed = (
                f"only {len(pods)} of {deployment.ready} pods were listed" if nodes else "no ready pod was listed"
            )
            found.gaps.append(Finding(ClusterRef(deployment.region), f"the nodes of {CLUSTERMESH_APISERVER}", observed))
        else:
            found.violations.append(
                Finding(
                    ClusterRef(deployment.region),
                    f"ready replicas of {CLUSTERMESH_APISERVER} on {RECOMMENDED_REPLICAS} nodes",
                    f"all ready replicas are on {format_list(nodes)}",
                    cause="the chart only prefers different nodes; "
                    "if this one fails, remote clusters receive no updates",
                )
            )
    return found


@requirement("NET-ROUTE-005", needs=["cilium"])
def test_agents_are_healthy(plan: Plan, inventory: Inventory, components: Components) -> Verdict:
    """Verify that every Cilium agent is healthy and connected to its own cluster's control plane (NET-ROUTE-005)."""
    agents = {(component.region, component.node): component for component in components.components if component.node}
    nodes = planned_nodes(plan, inventory)
    known = [node for node in nodes if (node.region, node.name) in agents]
    return conclude(
        expected="every Cilium agent is connected to its own cluster's control plane",
        examined=len(known),
        what="Cilium agents",
        measured=format_counts((region for (region, _), agent in agents.items() if agent.healthy), "healthy in"),
        violations=_unhealthy_agents(inventory, known, agents),
        gaps=[*gap_findings(inventory.gaps), *_agent_status_gaps(nodes, agents, components)],
    )


def _unhealthy_agents(
    inventory: Inventory, nodes: Sequence[Node], agents: Mapping[NodeKey, Component]
) -> Iterator[Finding]:
    unhealthy = []
    for node in nodes:
        key = (node.region, node.name)
        if agents[key].healthy is False:
            unhealthy.append((key, agents[key].message or "unhealthy"))
    for affected, messages in group_by_location(unhealthy):
        for message in messages:
            yield Finding(
                "agent on " + describe_nodes(affected, inventory),
                "connected to its own cluster's control plane",
                message,
                cause="without its API server, an agent keeps its state but receives no updates",
            )


def _agent_status_gaps(
    nodes: Sequence[Node], agents: Mapping[NodeKey, Component], components: Components
) -> Iterator[Finding]:
    for node in nodes:
        agent = agents.get((node.region, node.name))
        if agent is None or agent.healthy is None:
            yield node_gap(node, "the agent's status", components.gaps)


@requirement("NET-ROUTE-006", needs=["cilium", "cilium-agents"], supplementary=True)
def test_agents_are_connected_to_remote_clusters(plan: Plan, inventory: Inventory, federation: Federation) -> Verdict:
    """Verify that every agent is connected to and synchronized with every remote cluster (NET-ROUTE-006).

    If an agent reads a KVStoreMesh cache, the upstream connection of KVStoreMesh must be healthy too.
    """
    connections = _AgentConnections(federation)
    failures: list[_ConnectionFailure] = []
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
            failure, is_cache_unobserved = _check_connection(connections, key, remote)
            if failure:
                failures.append(failure)
            if is_cache_unobserved:
                unobserved_caches.add((node.region, mesh_name(remote)))
    return conclude(
        expected=f"every agent is connected to and synchronized with all {len(plan.regions) - 1} remote clusters",
        examined=examined,
        what="agent connections to remote clusters",
        measured=format_groups(((link.remote, link.nodes) for link in federation.remotes), "synchronized nodes"),
        violations=_group_connection_failures(plan, inventory, failures),
        gaps=[
            *gap_findings(inventory.gaps),
            *(node_gap(node, "the agent's remote cluster connections", federation.gaps) for node in unobserved),
            *_kvstoremesh_gaps(plan, federation, unobserved_caches),
            *slow_reconnect_gaps(plan, federation),
        ],
    )


class _ConnectionFailure(NamedTuple):
    """Why an agent lacks the state of a remote cluster. `link` is None if that cluster is not configured."""

    agent: NodeKey
    remote: str
    problem: str
    link: RemoteCluster | None


def _check_connection(
    connections: _AgentConnections, agent: NodeKey, remote: RegionPlan
) -> tuple[_ConnectionFailure | None, bool]:
    """Check a Cilium agent's connection to `remote`, and return (failure or None, undecided).

    It is undecided if the agent reads a KVStoreMesh cache whose own connection to `remote` was not observed.
    """
    name = mesh_name(remote)
    link = connections.link(agent, name)
    problem = _problem(link) or _id_mismatch(link, remote)
    if link and link.cached and not problem:
        link = connections.link((agent[0], None), name)
        if link is None:
            return None, True
        problem = _cache_problem(link, remote)
    failure = _ConnectionFailure(agent, name, problem, link) if problem else None
    return failure, False


def _cache_problem(link: RemoteCluster, remote: RegionPlan) -> str | None:
    if problem := _problem(link):
        return f"KVStoreMesh is {problem}"
    return _id_mismatch(link, remote)


def _group_connection_failures(
    plan: Plan, inventory: Inventory, failures: Sequence[_ConnectionFailure]
) -> Iterator[Finding]:
    """Yield one finding per remote cluster and problem, with the error of the first agent that has it."""
    links = grouped(((failure.remote, failure.problem), failure.link) for failure in failures)
    for nodes, problems in group_by_location(
        (failure.agent, (failure.remote, failure.problem)) for failure in failures
    ):
        for remote, problem in problems:
            link = links[remote, problem][0]
            message = (link.reconnect_error or link.message) if link else ""
            yield Finding(
                PathRef(describe_nodes(nodes, inventory), remote_ref(plan, remote)),
                "connected, ready and synchronized",
                f"{problem}: {message}" if message else problem,
                cause=disconnection_cause(message) if link else _NOT_CONFIGURED,
                layer=Layer.SESSION,
                refutes=("routes",) if _problem(link) else (),  # an unplanned id alone breaks no connection
            )


def _kvstoremesh_gaps(plan: Plan, federation: Federation, unobserved_caches: set[tuple[str, str]]) -> Iterator[Finding]:
    # Every KVStoreMesh replica and every new connection must have been observed.
    with_kvstoremesh = {link.region for link in federation.remotes if link.node is None}
    yield from gap_findings(gap for gap in federation.gaps_in("remotes") if gap.region in with_kvstoremesh)
    yield from gap_findings(federation.gaps_naming("reconnects"))
    errors = {gap.region: gap for gap in reversed(federation.gaps)}
    for region, remote in sorted(unobserved_caches):
        yield Finding(
            PathRef("KVStoreMesh of " + RegionRef(region), remote_ref(plan, remote)),
            "its connection to be observed",
            errors[region].error if region in errors else "not reported",
            reason=errors[region].reason if region in errors else None,
        )


@requirement("NET-ROUTE-007", needs=["cilium", "cilium-agents"], optional_facts=["cilium-agents", "federation"])
def test_remote_endpoints_are_current(plan: Plan, inventory: Inventory, federation: Federation) -> Verdict:
    """Verify that remote cluster endpoints match current node addresses and Service ports (NET-ROUTE-007).

    Any other address is accepted as a load balancer if a node connected to it. A host name without known addresses is a
    gap if the cluster is connected, because DNS must have resolved it.
    """
    regions = regions_by_mesh_name(plan)
    found = Findings(gaps=gap_findings(inventory.gaps) + gap_findings(federation.gaps, "settings", "connects"))
    settings = _remote_configs(federation, regions)
    for setting in settings:
        remote = regions[setting.remote].name
        if remote in inventory.unlisted_regions:
            continue
        subject = describe_config(plan, setting)
        found.add(_check_endpoint_addresses(inventory, federation, subject, setting, remote))
        found.violations += _wrong_port(inventory, subject, setting, remote)
    exposed = [pod.region for pod in ready_kvstores(inventory)] + [regions[config.remote].name for config in settings]
    found.violations += _missing_services(inventory, dict.fromkeys(exposed))
    found.violations += _misdirected_services(inventory)
    configured = {setting.region for setting in settings}
    return conclude(
        expected="every remote cluster endpoint has current addresses and the port of that cluster's kvstore",
        examined=len(settings),
        what="remote cluster endpoints",
        measured=format_groups(
            (config.remote, f"{ip}:{config.port}") for config in settings for ip in config.addresses
        ),
        violations=(replace(finding, refutes=()) for finding in found.violations),  # another address may still work
        gaps=found.gaps + missing_region_gaps(plan, configured, "its remote cluster configurations"),
        reference_gaps=inventory.in_listed_regions(inventory.gaps),
    )


def _remote_configs(federation: Federation, regions: Mapping[str, RegionPlan]) -> list[RemoteClusterConfig]:
    """Return the remote cluster configurations that name a planned cluster other than their own."""
    return [
        config
        for config in federation.settings
        if config.remote in regions and regions[config.remote].name != config.region
    ]


def _check_endpoint_addresses(
    inventory: Inventory, federation: Federation, subject: str, setting: RemoteClusterConfig, remote: str
) -> Findings:
    found = Findings()
    expected = f"addresses of nodes of {remote}"
    if setting.addresses:
        owners = {node.region for node in inventory.registered_nodes if node.internal_ip in setting.addresses}
        controls = ("NET-ROUTE-006", "NET-POD-002") if owners == {remote} else None  # the other addresses may suffice
        for observed, cause in _wrong_addresses(inventory, federation, setting, remote):
            found.violations.append(Finding(subject, expected, observed, cause=cause, controls=controls))
    elif _is_connected(federation, setting):
        found.gaps.append(
            Finding(subject, f"the addresses of {setting.host} to be observed", "resolved through DNS only")
        )
    else:
        found.violations.append(Finding(subject, expected, f"{setting.host} has no address"))
    return found


def _is_connected(federation: Federation, setting: RemoteClusterConfig) -> bool:
    """Return whether an agent or KVStoreMesh is connected to the remote cluster of `setting`, and not via a cache."""
    reached = {(link.region, link.remote) for link in federation.remotes if link.connected and not link.cached}
    return (setting.region, setting.remote) in reached


def _wrong_addresses(
    inventory: Inventory, federation: Federation, setting: RemoteClusterConfig, remote: str
) -> Iterator[tuple[str, str]]:
    """Yield the observation and the likely cause for each address that does not lead to the remote region."""
    owners = {node.internal_ip: node for node in inventory.registered_nodes if node.internal_ip is not None}
    opened = {(probe.address, probe.port) for probe in federation.connects if probe.outcome is ProbeOutcome.OPEN}
    for address in setting.addresses:
        resolution = f"{setting.host} resolves to {address}"
        owner = owners.get(address)
        if owner is None and (address, setting.port) not in opened:
            yield f"{resolution}, which belongs to no node", "the node was replaced after the configuration was written"
        elif owner is not None and owner.region != remote:
            yield f"{resolution}, node {NodeRef(owner.region, owner.name)}", "agents connect to the wrong cluster"


def _wrong_port(inventory: Inventory, subject: str, setting: RemoteClusterConfig, remote: str) -> Iterator[Finding]:
    services = {service.name: service for service in inventory.services if service.region == remote}
    if CLUSTERMESH_APISERVER in services:
        ports = _external_ports(services[CLUSTERMESH_APISERVER])
        if setting.port not in ports:
            yield Finding(
                subject,
                f"port {format_list(ports) or 'of a NodePort or LoadBalancer Service'}",
                f"port {setting.port}",
                cause="that cluster's Service clustermesh-apiserver now has another NodePort",
            )


def _missing_services(inventory: Inventory, regions: Iterable[str]) -> Iterator[Finding]:
    """Report each of the `regions` whose kvstore has no Service. Established connections outlive that."""
    for region in regions:
        names = {service.name for service in inventory.services if service.region == region}
        if names and CLUSTERMESH_APISERVER not in names:
            yield Finding(
                ClusterRef(region),
                f"a Service {CLUSTERMESH_APISERVER}",
                f"Service {CLUSTERMESH_APISERVER} not found",
                cause="no agent and no other cluster can connect to this cluster's kvstore again",
                advice=NextCheck(
                    "Find out what removed the Service. Cilium's Helm chart creates it, and it needs its former port.",
                    Kubectl(region, ("get", "services", "--all-namespaces", "-l", f"k8s-app={CLUSTERMESH_APISERVER}")),
                ),
            )


def _misdirected_services(inventory: Inventory) -> Iterator[Finding]:
    """Report each kvstore's Service that does not lead to etcd in a Ready pod. Established connections outlive that."""
    kvstores = grouped(((pod.region, pod.namespace), pod) for pod in ready_kvstores(inventory))
    for service in inventory.services:
        pods = kvstores.get((service.region, service.namespace))
        if service.name != CLUSTERMESH_APISERVER or not pods or not service.selector:
            continue
        if not any(set(service.selector).issubset(pod.labels) for pod in pods):
            selector = ",".join(map("=".join, service.selector))
            yield _misdirected_service(service, "spec.selector", f"is {selector}, which no Ready kvstore pod has")
        elif service.target_ports and {ETCD_PORT, ETCD_PORT_NAME}.isdisjoint(service.target_ports):
            effect = f"has the targetPort {format_list(service.target_ports)}, but etcd listens on {ETCD_PORT}"
            yield _misdirected_service(service, "spec.ports", effect)


def _misdirected_service(service: Service, path: str, effect: str) -> Finding:
    return Finding(
        ClusterRef(service.region) + f": Service {service.namespace}/{service.name}",
        "to lead to the kvstore",
        "no new connection reaches the kvstore",
        setting=Setting(service.region, "Service", service.name, path, effect, ("services",), service.namespace),
        advice=NextCheck(
            f"Compare `{path}` of the Service with Cilium's Helm chart, and with the labels and ports of the pods.",
            Kubectl(service.region, ("get", "service", service.name, "-o", "yaml"), service.namespace),
        ),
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
    if link.reconnect_error and not link.reconnect_was_slow:
        return CANNOT_RECONNECT
    if not link.ready:
        return "connected, but not ready"
    return "connected, but not synchronized" if link.synced is False else None


def _id_mismatch(link: RemoteCluster | None, remote: RegionPlan) -> str | None:
    """Describe a remote cluster id that differs from the plan, or return None. Agents validate nodes against it."""
    if link is None or link.cluster_id is None or not remote.cluster_id or link.cluster_id == int(remote.cluster_id):
        return None
    return f"its cluster configuration has cluster id {link.cluster_id}, not {remote.cluster_id}"


def _external_ports(service: Service) -> Sequence[int]:
    """Return the externally reachable ports of a Service."""
    return (*service.node_ports, *(service.ports if service.kind == "LoadBalancer" else ()))
