"""Read each cluster's DNS configuration and query DNS from probe pods, database pods and the internet.

Lookups in database pods use `hostname` and `getent`, because database images contain no Python for the agent.
"""

import re
import secrets
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from ipaddress import IPv4Address
from itertools import product
from typing import Any

from meshproof.analysis.dns.coredns import RELOAD_S, reload_interval, zone_forwards
from meshproof.analysis.dns.forwarding import all_corefiles, load_configuration, remote_forward, remote_zone
from meshproof.analysis.dns.zones import headless_name, namespace_of, zone_namespace, zone_of
from meshproof.analysis.formation.members import database_of
from meshproof.analysis.parsers.images import image_tag
from meshproof.analysis.reachability.partition import NodePaths
from meshproof.kube.availability import Part
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import database_container, is_member, is_non_member, service_selects
from meshproof.kube.errors import ProbeError
from meshproof.kube.objects import is_ready
from meshproof.model.cidr import cluster_ipv4, parse_ipv4
from meshproof.model.facts import (
    AddressOwner,
    CloudNetworks,
    DatabasePodDns,
    DatabaseService,
    Dns,
    DnsConfiguration,
    DnsFrontend,
    DnsResponse,
    DnsServer,
    Gap,
    Node,
    ProbeOutcome,
    ProbeProtocol,
    QueryPurpose,
    SampleKind,
    ServiceSample,
)
from meshproof.model.facts.dns import DnsService, PodDnsSpec
from meshproof.model.facts.gap import Confirmation
from meshproof.model.fleet import Capability, VantageKind
from meshproof.model.formatting import NodeKey
from meshproof.model.network_use import NetworkUse
from meshproof.model.plan import Plan
from meshproof.model.unreachable import lost_regions
from meshproof.probes.messages import DnsAnswer, Query
from meshproof.probes.observers.availability import down_rules, observe_down
from meshproof.probes.observers.dns.discovery import (
    ClusterDns,
    MissingConfigMapError,
    corefile_rules,
    find_cluster_dns,
    find_node_cache,
    kube_dns_domain,
    read_configuration,
    read_dns_service,
    read_mounted_configuration,
    server_container,
)
from meshproof.probes.observers.dns.service import DNS_PORT
from meshproof.probes.observers.inventory import balancer_addresses, read_node
from meshproof.probes.observers.new_services import Propagation, follow_in_regions, follow_name, service_rules
from meshproof.probes.observers.observer import observer
from meshproof.probes.observers.service_samples import ServicePath, sample_services
from meshproof.probes.observers.underlay.nodes import public_nodes
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import run_operation, run_without_control
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import ipv4_of
from meshproof.probes.runtime.permissions import RbacRule, RbacScope, database_exec_rules
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet, first_on_each_node
from meshproof.probes.runtime.vantage_point import list_vantage_points, run_agent_at

TIMEOUT_S = 3.0
TRIES = 2
"""How often a query is sent, as by a stub resolver. Latency is measured from the first attempt."""

SERVER_FAILURE = "SERVFAIL"
LATE_REPETITIONS, MAX_REPETITIONS = 3, 10

OUTSIDE_TIMEOUT_S = 1.5
LOG_LINES = 2000
"""The number of CoreDNS log lines to read. With query logging, errors soon scroll out of a shorter tail."""

LOG_ERROR_MARKERS = ("[ERROR] Restart failed", "[ERROR] plugin/reload", "[FATAL]", "plugin/loop", "Corefile")
"""Substrings of CoreDNS log lines that report a rejected configuration or a forwarding loop."""

PARSE_FAILURE = "Corefile parse failed"
"""The text that CoreDNS logs at every reload check of an invalid Corefile. Nothing is logged once it is restored."""

MEMBER_SCRIPT = """
command -v timeout > /dev/null || timeout() { shift; "$@"; }
echo "$(timeout 6 hostname -f)"
cat /etc/resolv.conf
look_up() {
    found=$(timeout 4 getent ahostsv4 "$1") || found=$(timeout 4 getent ahostsv4 "$1")
    status=$?
    case $status in
        0 | 2 | 124 | 143) echo "= $1 $found" ;;
        127) echo "! getent is not installed in the image" ;;
        *) echo "! getent ahostsv4 failed with exit code $status" ;;
    esac
}
for name do look_up "$name" & done
wait
"""
"""Prints the FQDN, resolv.conf and, for each argument, "= NAME [ADDRESS]" or "! ERROR".

Only "not found" (2) and a timeout (124, or 143 with BusyBox) mean that a name does not resolve. A lookup has
`DIAL_TIMEOUT_S`, which is less than the resolver waits for a lost packet, so it is tried twice.
"""


@dataclass(frozen=True)
class DnsQuery:
    """A DNS query for a probe pod to send: the server, the name, the record type and why it is asked."""

    server: IPv4Address
    port: int
    server_region: str
    direct: bool
    purpose: QueryPurpose
    name: str
    region: str
    kind: str = "A"
    protocol: ProbeProtocol = ProbeProtocol.UDP

    @property
    def spec(self) -> Query:
        """The query in the agent's format."""
        return (str(self.server), self.port, self.name, self.kind, self.protocol.value)


@dataclass(frozen=True)
class DnsObjects:
    """The DNS and database objects read from one cluster's API."""

    dns: ClusterDns
    configuration: DnsConfiguration | None
    cache: DnsConfiguration | None
    servers: tuple[DnsServer, ...]
    frontends: tuple[DnsFrontend, ...]
    services: tuple[DatabaseService, ...]
    members: tuple[DatabasePodDns, ...]
    nodes: tuple[Node, ...] = ()
    gaps: tuple[Gap, ...] = ()
    owners: tuple[AddressOwner, ...] = ()
    missing_config_maps: tuple[tuple[str, str], ...] = ()
    dns_services: tuple[DnsService, ...] = ()
    database_nodes: frozenset[str] = frozenset()

    @property
    def active_servers(self) -> list[DnsServer]:
        """The servers that are Ready, have an address and are not terminating."""
        leaving = {pod["metadata"]["name"] for pod in self.dns.pods if pod["metadata"].get("deletionTimestamp")}
        return [server for server in self.servers if server.ready and server.address and server.pod not in leaving]

    @property
    def has_no_endpoints(self) -> bool:
        """Whether cluster DNS is a Service that selects no Ready pod."""
        return bool(self.dns.address) and not (self.dns.is_selected and any(server.ready for server in self.servers))


def _rules(scope: RbacScope) -> list[RbacRule]:
    purpose = "to detect CoreDNS configuration errors"
    dns = scope.fleet.plan.dns
    logs = RbacRule("get", "", "pods/log", dns.namespace, purpose, optional=True)
    state = down_rules("deployments", dns.namespace, dns.deployment)
    return [*corefile_rules(scope), logs, *state, *service_rules(scope), *database_exec_rules(scope)]


@observer("dns", after=["reachability", "loss"], network=NetworkUse.QUIET, rbac=_rules)
def observe_dns(clusters: Clusters, probe_set: ProbeSet) -> Dns:
    """Gather the DNS facts of all regions. Probe and API errors become gaps."""
    plan = clusters.fleet.plan
    gaps: list[Gap] = []
    by_region = clusters.observe_regions(
        partial(list_dns, plan=plan), gaps, "DNS configuration, servers and database pods"
    )
    gaps += (gap for objects in by_region.values() for gap in objects.gaps)
    down = observe_down(clusters, Part.DNS)
    members = [member for objects in by_region.values() for member in objects.members]
    pods = first_on_each_node(probe_set)
    paths = service_paths(plan, by_region, [(pod.region, pod.node) for pod in pods])
    unserved = _regions_without_servers(plan, by_region)
    unasked = unserved | lost_regions(clusters.unreachable)
    paths = (path for path in paths if unasked.isdisjoint((path.sample.source[0], path.sample.zone)))
    gaps += (
        Gap(region, "samples of DNS queries", "not attempted: the DNS Service has no Ready pod", ("samples",))
        for region in sorted(unserved)
    )
    with ThreadPoolExecutor(max_workers=6, thread_name_prefix="dns") as pool:
        namespace_task = pool.submit(_find_namespaces, clusters, by_region)
        outside_task = pool.submit(_query_from_internet, clusters, by_region)
        member_task = pool.submit(_resolve_in_database_pods, clusters, members)
        sample_task = pool.submit(sample_services, clusters, pods, paths)
        name_task = pool.submit(_follow_new_names, clusters, probe_set, by_region)
        nameserver_task = pool.submit(_read_nameservers, clusters, probe_set, by_region)
        responses, query_gaps = _query_from_pods(clusters, probe_set, by_region)
        namespaces, namespace_gaps = namespace_task.result()
        outside, outside_gaps = outside_task.result()
        resolved, member_gaps = member_task.result()
        samples, sample_gaps = sample_task.result()
        propagation, name_gaps = name_task.result()
        nameservers, nameserver_gaps = nameserver_task.result()
    gaps += nameserver_gaps
    listed = {address for response in responses for address in response.addresses}
    owners = (owner for objects in by_region.values() for owner in objects.owners)
    sample_gaps += (replace(gap, parts=("samples",)) for gap in probe_set.gaps)
    return replace(
        merge_objects(by_region),
        responses=responses,
        members=resolved,
        namespaces=namespaces,
        outside=outside,
        samples=samples,
        propagation=tuple(propagation),
        owners=tuple(owner for owner in owners if owner.address in listed),
        gaps=(*gaps, *query_gaps, *namespace_gaps, *outside_gaps, *member_gaps, *sample_gaps, *name_gaps),
        down=down,
        nameservers=nameservers,
    )


def _regions_without_servers(plan: Plan, by_region: Mapping[str, DnsObjects]) -> set[str]:
    """Return the regions whose DNS Service has no Ready pod, except those that use Cloud DNS.

    DNS queries for these regions are sent once, and are not repeated to measure a failure rate.
    """
    down = (region for region, objects in by_region.items() if objects.has_no_endpoints)
    return {region for region in down if not plan.region(region).uses_cloud_dns}


def _follow_new_names(clusters: Clusters, probe_set: ProbeSet, by_region: Mapping[str, DnsObjects]) -> Propagation:
    def follow(cluster: Cluster) -> Propagation:
        if (objects := by_region.get(cluster.region)) is None:  # that has left a gap
            return [], []
        return follow_name(cluster, clusters.fleet.plan, probe_set, objects.active_servers, objects.dns.port)

    return follow_in_regions(clusters, follow)


def merge_objects(by_region: Mapping[str, DnsObjects]) -> Dns:
    """Merge all regions' DNS and database objects into DNS facts that have no query results yet."""
    regions = by_region.values()
    return Dns(
        configurations=tuple(objects.configuration for objects in regions if objects.configuration),
        caches=tuple(objects.cache for objects in regions if objects.cache),
        servers=tuple(server for objects in regions for server in objects.servers),
        members=tuple(member for objects in regions for member in objects.members),
        services=tuple(service for objects in regions for service in objects.services),
        frontends=tuple(frontend for objects in regions for frontend in objects.frontends),
        gaps=tuple(gap for objects in regions for gap in objects.gaps),
        missing_config_maps=tuple(missing for objects in regions for missing in objects.missing_config_maps),
        dns_services=tuple(service for objects in regions for service in objects.dns_services),
        nodes=tuple(
            (node.region, node.internal_ip) for objects in regions for node in objects.nodes if node.internal_ip
        ),
    )


def list_dns(cluster: Cluster, plan: Plan) -> DnsObjects:
    """Read a cluster's DNS and database objects. Raises ApiError if they cannot be listed."""
    database = database_of(plan)
    namespace = database.namespace(cluster.region)
    services = cluster.items("/api/v1/services")
    pods = cluster.items("/api/v1/pods")
    nodes = cluster.items("/api/v1/nodes")
    dns = find_cluster_dns(cluster, plan.region(cluster.region).dns_address)
    if plan.region(cluster.region).uses_cloud_dns:
        dns = replace(dns, pods=())  # no pod queries them
    servers = dns.pods
    exposing = [(item, fact) for item in services if (fact := read_dns_service(cluster.region, item, dns, pods))]
    missing_config_maps = []
    try:
        configuration, cache, gaps = _read_configurations(cluster, plan, dns, pods)
    except ProbeError as error:
        configuration, cache = None, None
        gaps = [Gap.of(cluster.region, "DNS configuration", error, ("configurations",))]
        if isinstance(error, MissingConfigMapError):
            missing_config_maps.append((cluster.region, error.name))
    reload_s = RELOAD_S
    if configuration:
        corefile = load_configuration(configuration)
        reload_s = reload_interval(corefile)
        dns = dns if configuration.kube_dns_domain else replace(dns, port=corefile.port)
    balancers = {service.name: balancer_addresses(item) for item, service in exposing}
    dns_services = tuple(replace(service, balancers=tuple(balancers[service.name][0])) for _, service in exposing)
    logs = [_fetch_log_errors(cluster, pod, reload_s) for pod in servers]
    return DnsObjects(
        dns=dns,
        configuration=configuration,
        cache=cache,
        missing_config_maps=tuple(missing_config_maps),
        servers=tuple(
            read_server(cluster.region, pod, log if isinstance(log, tuple) else ())
            for pod, log in zip(servers, logs, strict=True)
        ),
        dns_services=dns_services,
        database_nodes=frozenset(
            pod["spec"].get("nodeName", "") for pod in pods if is_member(pod, database, cluster.region)
        ),
        frontends=tuple(read_frontends(dns_services, nodes, dns.port)),
        services=tuple(
            read_service(cluster.region, service)
            for service in services
            if service["metadata"]["namespace"] == namespace
            and service["metadata"]["name"]
            in (database.service_in(cluster.region), database.public_service_in(cluster.region))
        ),
        members=tuple(
            DatabasePodDns(
                cluster.region,
                pod["metadata"]["name"],
                namespace,
                ipv4_of(pod),
                ready=is_ready(pod),
                container=database_container(pod["spec"], database)["name"],
                spec=read_dns_spec(pod),
            )
            for pod in pods
            if is_member(pod, database, cluster.region) and not pod["metadata"].get("deletionTimestamp")
        ),
        nodes=tuple(read_node(cluster.region, node) for node in nodes),
        owners=tuple(_address_owners(plan, cluster.region, pods, services)),
        gaps=(
            *gaps,
            *(
                Gap(
                    cluster.region,
                    f"load balancer of Service {name}",
                    f"hostname does not resolve: {reason}",
                    ("frontends",),
                )
                for name, (_, unresolved) in balancers.items()
                for reason in unresolved
            ),
            *(
                Gap.of(cluster.region, f"log of {pod['metadata']['name']}", log, ("servers",))
                for pod, log in zip(servers, logs, strict=True)
                if isinstance(log, ProbeError)
            ),
        ),
    )


def _address_owners(
    plan: Plan, region: str, pods: Iterable[KubeObject], services: Iterable[KubeObject]
) -> Iterator[AddressOwner]:
    """Yield the pods in the database's namespace that are terminating or are not database pods.

    Their IPs may appear in the database's DNS records.
    """
    database = database_of(plan)
    headless = [service for service in services if service["metadata"]["name"] == database.service_in(region)]
    for pod in pods:
        metadata = pod["metadata"]
        if metadata["namespace"] != database.namespace(region) or not (address := ipv4_of(pod)):
            continue
        terminating = bool(metadata.get("deletionTimestamp"))
        if terminating or not is_member(pod, database, region):
            state = "Terminating" if terminating else pod["status"].get("phase", "Unknown")
            is_endpoint = state in ("Pending", "Running") and any(service_selects(service, pod) for service in headless)
            non_member = is_endpoint and is_non_member(pod, plan.database, region)
            yield AddressOwner(region, metadata["namespace"], metadata["name"], address, state, non_member)


def _read_configurations(
    cluster: Cluster, plan: Plan, dns: ClusterDns, pods: Sequence[KubeObject]
) -> tuple[DnsConfiguration | None, DnsConfiguration | None, list[Gap]]:
    """Return the configurations of the DNS servers and of NodeLocal DNSCache (None if absent or unknown), and gaps.

    Both are read together, because one alone does not show a query's path.

    Raises:
        ProbeError: a configuration cannot be read; MissingConfigMapError if its ConfigMap does not exist.
    """
    cache, region = find_node_cache(pods), plan.region(cluster.region)
    if region.uses_cloud_dns:
        reason = "the configuration of Cloud DNS cannot be read"
        return None, None, [Gap(region.name, "DNS servers", reason, ("configurations", "servers", "frontends"))]
    if not dns.address and not dns.pods:
        reason = f"no Service at {region.dns_address} selects pods, so the resolver's configuration cannot be read"
        return None, None, [Gap(region.name, "DNS servers", reason, ("configurations", "servers", "frontends"))]
    if region.node_local_dns and not cache:
        raise ProbeError(f"node_local_dns is {region.node_local_dns}, but no pod runs NodeLocal DNSCache")
    return read_configuration(cluster, dns), read_mounted_configuration(cluster, cache) if cache else None, []


def _fetch_log_errors(cluster: Cluster, pod: KubeObject, reload_s: float) -> tuple[str, ...] | ProbeError:
    """Return the current configuration errors in a CoreDNS pod's log, or the error from reading it."""
    if kube_dns_domain(pod):
        return ()
    path = f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods/{pod['metadata']['name']}/log"
    container = server_container(pod)["name"]
    try:
        errors = parse_log_errors(cluster.text(path, container=container, tailLines=str(LOG_LINES)).splitlines())
        if any(PARSE_FAILURE in line for line in errors):
            recent = cluster.text(path, container=container, sinceSeconds=str(round(2 * reload_s)))
            errors = tuple(line for line in errors if PARSE_FAILURE not in line or PARSE_FAILURE in recent)
        return errors
    except ProbeError as error:
        return error


def parse_log_errors(lines: Sequence[str]) -> tuple[str, ...]:
    """Return the distinct configuration errors logged since the last start or successful reload."""
    errors: dict[str, None] = {}
    for line in lines:
        if "Reloading complete" in line or line.startswith("CoreDNS-"):
            errors.clear()
        elif any(marker in line for marker in LOG_ERROR_MARKERS):
            errors[line.strip()] = None
    return tuple(errors)


def read_server(region: str, pod: KubeObject, errors: tuple[str, ...]) -> DnsServer:
    """Convert a DNS server's Pod object, with the configuration `errors` from its log, to a `DnsServer` fact."""
    states = pod.get("status", {}).get("containerStatuses") or []
    containers = pod["spec"].get("containers", ())
    images = (container.get("image", "") for container in containers)
    return DnsServer(
        region=region,
        pod=pod["metadata"]["name"],
        node=pod["spec"].get("nodeName") or "",
        address=ipv4_of(pod),
        ready=is_ready(pod),
        restarts=sum(state.get("restartCount", 0) for state in states),
        errors=errors,
        version=next((image_tag(image) for image in images if "coredns" in image), ""),
        ports=tuple(sorted({port["containerPort"] for each in containers for port in each.get("ports") or ()})),
    )


def read_frontends(
    services: Iterable[DnsService], nodes: Iterable[KubeObject], server_port: int = DNS_PORT
) -> Iterator[DnsFrontend]:
    """Yield the ClusterIPs, NodePorts and load balancers of the DNS Services. The pods listen on `server_port`."""
    addresses = [
        address
        for node in nodes
        for entry in node.get("status", {}).get("addresses") or []
        if entry["type"] == "InternalIP" and (address := parse_ipv4(entry["address"]))
    ]
    for service in services:
        frontend = partial(DnsFrontend, service.region, service.name)
        for port in service.ports:
            if port.protocol == "SCTP" or (port.target != server_port and port.port != DNS_PORT):
                continue
            protocol = ProbeProtocol(port.protocol.lower())
            if service.address:
                yield frontend(service.address, port.port, protocol, internal=True)
            if port.node_port:
                yield from (frontend(address, port.node_port, protocol, internal=False) for address in addresses)
            for address in service.balancers:
                yield frontend(address, port.port, protocol, internal=False, balancer=True)


def read_service(region: str, service: KubeObject) -> DatabaseService:
    """Convert a database Service object."""
    spec = service["spec"]
    return DatabaseService(
        region,
        service["metadata"]["namespace"],
        service["metadata"]["name"],
        headless=spec.get("clusterIP") == "None",
        publish_not_ready=bool(spec.get("publishNotReadyAddresses")),
        address=cluster_ipv4(spec),
        ports=tuple((port.get("name", ""), port["port"]) for port in spec.get("ports") or []),
        ipv6_only=spec.get("ipFamilies") == ["IPv6"],
    )


def _read_nameservers(
    clusters: Clusters, probe_set: ProbeSet, by_region: Mapping[str, DnsObjects]
) -> tuple[tuple[tuple[str, str, str], ...], list[Gap]]:
    """Read the nameserver that kubelets give to pods: on each region's first node, and on the database's nodes."""
    pods = first_on_each_node(probe_set)
    nodes = {pod.node_key for pod in {pod.region: pod for pod in reversed(pods)}.values()}
    nodes |= {(region, node) for region, objects in by_region.items() for node in objects.database_nodes}

    def read(cluster: Cluster, pod: ProbePod) -> str:
        return run_without_control(cluster, pod, ops.resolve(names=[]))["configuration"]

    found: list[tuple[str, str, str]] = []
    gaps: list[Gap] = []
    for pod, text in clusters.each([pod for pod in pods if pod.node_key in nodes], lambda pod: pod.region, read):
        if isinstance(text, ProbeError):
            gaps.append(Gap.of(pod.region, f"resolv.conf of {pod.name}", text, ("nameservers",)))
        elif line := re.search(r"^nameserver\s+(\S+)", text, re.MULTILINE):
            found.append((pod.region, pod.node, line[1]))
    return tuple(found), gaps


def _query_from_pods(
    clusters: Clusters, probe_set: ProbeSet, by_region: Mapping[str, DnsObjects]
) -> tuple[tuple[DnsResponse, ...], tuple[Gap, ...]]:
    """Send each region's DNS queries from one of its probe pods, and return the responses and gaps."""
    plan = clusters.fleet.plan
    clients = {pod.region: pod for pod in reversed(first_on_each_node(probe_set))}
    gaps = [
        Gap.of(region, "DNS", probe_set.absence(region), ("responses",))
        for region in clusters.regions
        if region not in clients
    ]
    databases = Capability.DATABASE_PODS in clusters.fleet.capabilities
    limit = plan.budgets.dns_answer.total_seconds()
    down = _regions_without_servers(plan, by_region)
    lost = lost_regions(clusters.unreachable)

    def run(cluster: Cluster, pod: ProbePod) -> list[DnsResponse]:
        def is_on_dead_path(response: DnsResponse) -> bool:
            if response.region in down or response.server_region in down:
                return True
            return not _query_paths(by_region, pod.node_key, response.region).isdisjoint(clusters.dead_paths)

        def make_queries() -> list[DnsQuery]:
            queries = build_queries(plan, pod.region, by_region, databases=databases)
            return [query for query in queries if lost.isdisjoint((query.region, query.server_region))]

        return query_with_retry(
            lambda queries: send_queries(cluster, pod, queries),
            make_queries,
            limit,
            is_on_dead_path,
        )

    responses: list[DnsResponse] = []
    for pod, result in clusters.each(clients.values(), lambda pod: pod.region, run):
        if isinstance(result, ProbeError):
            gaps.append(Gap.of(pod.region, f"DNS queries from {pod.name}", result, ("responses",)))
        else:
            responses += result
    return tuple(responses), tuple(gaps)


def send_queries(
    cluster: Cluster, pod: ProbePod, queries: Sequence[DnsQuery], *, timeout: float = TIMEOUT_S
) -> list[DnsResponse]:
    """Send queries concurrently from a probe pod and return the results in order. `timeout` is in seconds.

    Raises:
        ProbeError: the agent or its positive control failed.
    """
    operation = ops.dns(queries=[query.spec for query in queries], timeout=timeout, tries=TRIES)
    responses = run_operation(cluster, pod, operation)["answers"]
    return [read_dns_response(pod, query, result) for query, result in zip(queries, responses, strict=True)]


def query_with_retry(
    send: Callable[[Sequence[DnsQuery]], list[DnsResponse]],
    make_queries: Callable[[], Sequence[DnsQuery]],
    limit: float,
    is_on_dead_path: Callable[[DnsResponse], bool] = lambda _response: False,
) -> list[DnsResponse]:
    """Send queries, and repeat those that time out, respond late or return SERVFAIL.

    Each repetition also sends the first query as a control: the cluster's own DNS answers it without an upstream. If
    the control is late, the queries that still fail are repeated again. A response that is late despite a timely
    control is repeated up to twice more, because load can only add delay.

    Args:
        send: sends a batch of queries.
        make_queries: builds the queries in a fixed order, with new nonexistent names to avoid negative caching.
        limit: the latency budget in seconds.
        is_on_dead_path: whether a query may have crossed nodes that cannot reach each other. It is then not repeated.
    """

    def is_late(response: DnsResponse) -> bool:
        return bool(response.code) and response.seconds > limit

    def has_failed(response: DnsResponse) -> bool:
        return response.outcome is ProbeOutcome.DROPPED or response.code == SERVER_FAILURE or is_late(response)

    first = send(make_queries())
    responses = list(first)
    pending = [index for index, response in enumerate(first) if has_failed(response) and not is_on_dead_path(response)]
    undisturbed = 0
    for _ in range(MAX_REPETITIONS):
        if not pending:
            break
        queries = make_queries()
        control, *repeated = send([queries[index] for index in (0, *pending)])
        control_failure = "" if control.code and not is_late(control) else f"a local name: {_timing(control)}"
        for index, response in zip(pending, repeated, strict=True):
            responses[index] = replace(response, repetition=Confirmation(_timing(first[index]), control_failure))
        if is_late(control):
            pending = [index for index in pending if has_failed(responses[index])]
        else:
            undisturbed += 1
            pending = [index for index in pending if is_late(responses[index]) and undisturbed < LATE_REPETITIONS]
    return responses


def _timing(response: DnsResponse) -> str:
    return f"{response.code or 'no response'} after {response.seconds:.1f} s"


def build_queries(
    plan: Plan, region: str, by_region: Mapping[str, DnsObjects], *, databases: bool
) -> Iterator[DnsQuery]:
    """Yield the queries to send from a region. Database names are included only if `databases` is set."""
    client, facts = plan.region(region), merge_objects(by_region)
    nonce = secrets.token_hex(4)  # avoids negative caching

    def local(purpose: QueryPurpose, name: str, owner: str, **options: Any) -> DnsQuery:
        return DnsQuery(
            server=client.resolver,
            port=DNS_PORT,
            server_region=region,
            direct=False,
            purpose=purpose,
            name=name,
            region=owner,
            **options,
        )

    yield local(QueryPurpose.LOCAL, client.api_service_name, region)
    if plan.dns.external_name:
        yield local(QueryPurpose.EXTERNAL, plan.dns.external_name, "")
    for other in plan.regions:
        zone = remote_zone(plan, facts, region, other.name)
        if databases:
            yield from _database_queries(plan, facts, region, other.name, local)
            yield from _resolver_queries(plan, facts, region, other.name, local)
        if other.name == region:
            continue
        # UDP and TCP share the cache, so each needs its own name.
        for protocol in (ProbeProtocol.UDP, ProbeProtocol.TCP):
            name = f"absent-{nonce}-{protocol.value}.{zone}"
            yield local(QueryPurpose.ABSENT, name, other.name, protocol=protocol)
    yield from _direct_queries(plan, facts, region, f"absent-{nonce}")


def service_paths(
    plan: Plan, by_region: Mapping[str, DnsObjects], nodes: Sequence[tuple[str, str]]
) -> Iterator[ServicePath]:
    """Yield the paths on which to send repeated DNS queries.

    They lead from each node to its resolver, from two nodes to each DNS pod, and from the node of each DNS pod to each
    upstream server.
    """
    facts = merge_objects(by_region)
    for region, objects in by_region.items():
        client, sources = plan.region(region), [node for node in nodes if node[0] == region]
        servers = [(server, server.address) for server in objects.active_servers if server.address]
        local = {"": client.api_service_name}
        remote = {
            other.name: f"absent-*.{remote_zone(plan, facts, region, other.name)}" for other in plan.others(region)
        }
        # With NodeLocal DNSCache, every node has a forwarder of its own.
        for source, (zone, name) in product(sources, (local | remote if objects.cache else local).items()):
            sample = ServiceSample(source, SampleKind.RESOLVER, f"the resolver {client.resolver}", zone)
            yield ServicePath(sample, "dns-udp", client.resolver, DNS_PORT, name, _query_paths(by_region, source, zone))
        for number, (server, address) in enumerate(servers if sources else ()):
            target = f"DNS pod {server.pod} on {server.node}"
            pair = dict.fromkeys(sources[(2 * number + step) % len(sources)] for step in range(2))
            for source, (zone, name) in product(pair, (local if objects.cache else local | remote).items()):
                sample = ServiceSample(source, SampleKind.SERVER, target, zone)
                node_paths = _query_paths(by_region, source, zone, [(region, server.node)])
                yield ServicePath(sample, "dns-udp", address, objects.dns.port, name, node_paths)
            for source in sources[:2]:  # the same for all pods, since each is the control of the others
                sample = ServiceSample(source, SampleKind.SERVER_OVER_TCP, target)
                node_paths = _query_paths(by_region, source, "", [(region, server.node)])
                yield ServicePath(sample, "dns-tcp", address, objects.dns.port, client.api_service_name, node_paths)
        forwarders = [source for source in sources if any(server.node == source[1] for server, _ in servers)]
        for zone in remote:
            if rule := remote_forward(plan, facts, region, zone, "absent"):
                batch = "dns-tcp" if rule.forward.force_tcp else "dns-udp"
                for source, (address, port) in product(forwarders, rule.forward.targets):
                    sample = ServiceSample(source, SampleKind.UPSTREAM, f"the upstream {address}:{port}", zone)
                    node_paths = frozenset(product([source], _server_nodes(by_region, zone)))
                    yield ServicePath(sample, batch, address, port, rule.hops[-1].name, node_paths)


def _query_paths(
    by_region: Mapping[str, DnsObjects], source: NodeKey, zone: str, servers: Sequence[NodeKey] = ()
) -> NodePaths:
    """Return the (source, target) node pairs that a DNS query from the node `source` may cross.

    A query goes to a local DNS server, and from there to a DNS server in the region `zone`, if that is remote.
    `servers` are the nodes of the local DNS servers to consider; by default all.
    """
    local = servers or _server_nodes(by_region, source[0])
    remote = _server_nodes(by_region, zone) if zone != source[0] else []
    return frozenset((*product([source], local), *product(local, remote)))


def _server_nodes(by_region: Mapping[str, DnsObjects], region: str) -> list[NodeKey]:
    return [(region, server.node) for server in by_region[region].active_servers] if region in by_region else []


def _database_queries(
    plan: Plan, facts: Dns, client: str, owner: str, local: Callable[..., DnsQuery]
) -> Iterator[DnsQuery]:
    database, zone = database_of(plan), zone_of(plan, owner)
    services = (
        service for service in facts.services if (service.region, service.name) == (owner, database.service_in(owner))
    )
    port_name = next((name for service in services if service.headless for name, _ in service.ports if name), None)
    for protocol in (ProbeProtocol.UDP, ProbeProtocol.TCP):
        query = partial(local, owner=owner, protocol=protocol)
        for pod in _pod_names(plan, owner, facts.members):
            yield query(QueryPurpose.DATABASE_POD, database.pod_fqdn(owner, pod))
        yield query(QueryPurpose.DATABASE_MEMBERS, headless_name(plan, owner))
        if owner == client or not plan.uses_clusterset:
            if port_name:
                yield query(
                    QueryPurpose.DATABASE_PORTS, f"_{port_name}._tcp.{database.service_in(owner)}.{zone}", kind="SRV"
                )
            yield query(QueryPurpose.DATABASE_PUBLIC, f"{database.public_service_in(owner)}.{zone}")


def _resolver_queries(
    plan: Plan, facts: Dns, client: str, owner: str, local: Callable[..., DnsQuery]
) -> Iterator[DnsQuery]:
    """Yield the AAAA and search-path queries that Go and libc also send, and wait for, to resolve database names.

    They are sent in the region `client`, for the database names of the region `owner`. `local` builds each query.
    """
    database, pods = database_of(plan), _pod_names(plan, owner, facts.members)
    for pod in pods:
        yield local(QueryPurpose.IPV6, database.pod_fqdn(owner, pod), owner, kind="AAAA")
    if owner == client or not plan.uses_clusterset:
        yield local(
            QueryPurpose.IPV6, f"{database.public_service_in(owner)}.{zone_of(plan, owner)}", owner, kind="AAAA"
        )
    for pod in pods[:1]:
        if (name := database.join_name(owner, pod)) != database.pod_fqdn(owner, pod):
            yield local(QueryPurpose.SEARCH, f"{name}.{zone_of(plan, client)}", client)


def _pod_names(plan: Plan, region: str, members: Iterable[DatabasePodDns]) -> list[str]:
    """Return the names of a region's database pods, including missing ones if they are numbered as in a StatefulSet."""
    database = database_of(plan)
    numbered = [f"{database.service_in(region)}-{number}" for number in range(database.replicas_in(region))]
    observed = {member.pod for member in members if member.region == region}
    return numbered if observed <= set(numbered) else sorted(observed)


def _direct_queries(plan: Plan, facts: Dns, region: str, host: str) -> Iterator[DnsQuery]:
    """Yield a UDP and a TCP query directly to each DNS server to which `region` forwards other regions' zones.

    Each asks for the name that the forwarder would send to look up `host` in that zone.
    """
    upstreams: dict[tuple[IPv4Address, int], tuple[str, str]] = {}
    for other in plan.others(region):
        if rule := remote_forward(plan, facts, region, other.name, host):
            upstreams = dict.fromkeys(rule.forward.targets, (other.name, rule.hops[-1].name)) | upstreams
    for (address, port), (owner, name) in upstreams.items():
        for protocol in (ProbeProtocol.UDP, ProbeProtocol.TCP):
            yield DnsQuery(
                server=address,
                port=port,
                server_region=owner,
                direct=True,
                purpose=QueryPurpose.ABSENT,
                name=name,
                region=owner,
                protocol=protocol,
            )


def _foreign_owner(name: str, answers: Sequence[Sequence[Any]]) -> str:
    """Return the first record name in `answers` that is neither `name` nor a CNAME target, or "" if there is none.

    Resolvers discard such records.
    """
    valid = {name.lower(), *(value.lower() for _, kind, _, value in answers if kind == "CNAME")}
    return next((owner for owner, *_ in answers if owner.lower() not in valid), "")


def read_dns_response(pod: ProbePod, query: DnsQuery, result: DnsAnswer) -> DnsResponse:
    """Convert the probe agent's result for a DNS query from `pod` to a `DnsResponse` fact."""
    if owner := _foreign_owner(query.name, result.get("answers", ())):
        detail = f"the record is for {owner}: a rewrite rule may lack `answer auto`"
        result = {**result, "answers": [], "additional": [], "detail": detail}
    records = [*result.get("answers", ()), *(result.get("additional", ()) if query.kind == "SRV" else ())]
    addresses = [address for _, kind, _, value in records if kind == "A" and (address := parse_ipv4(value))]
    services = [value.split() for _, kind, _, value in result.get("answers", ()) if kind == "SRV"]
    return DnsResponse(
        source=pod.endpoint,
        server=query.server,
        server_region=query.server_region,
        direct=query.direct,
        purpose=query.purpose,
        name=query.name,
        kind=query.kind,
        protocol=query.protocol,
        region=query.region,
        outcome=ProbeOutcome(result["outcome"]),
        code=result.get("code", ""),
        addresses=tuple(sorted(addresses)),
        targets=tuple(sorted((host, int(port)) for _priority, _weight, port, host in services)),
        ttl=min((ttl for _, _, ttl, _ in result.get("answers", ())), default=None),
        seconds=round(result["seconds"], 4),
        truncated=bool(result.get("truncated")),
        detail=result["detail"],
        port=query.port,
    )


def _resolve_in_database_pods(
    clusters: Clusters, members: Sequence[DatabasePodDns]
) -> tuple[tuple[DatabasePodDns, ...], tuple[Gap, ...]]:
    """Look up the pod's FQDN and the join list inside each database pod."""
    if Capability.DATABASE_PODS not in clusters.fleet.capabilities:
        return (), ()
    if Capability.SECRETS not in clusters.fleet.effective_capabilities:
        return tuple(members), ()
    plan = clusters.fleet.plan
    names = join_list(plan, members)
    members = [replace(member, spec=None) for member in members]  # the lookups decide

    def run(cluster: Cluster, member: DatabasePodDns) -> str:
        command = ["/bin/sh", "-c", MEMBER_SCRIPT, "sh", *names]
        process = cluster.exec(member.namespace, member.pod, command, container=member.container)
        if process.exit_code:
            output = (process.stderr or process.stdout).decode("utf-8", "replace").strip()
            raise ProbeError(f"/bin/sh failed with exit code {process.exit_code}: {output}")
        return process.stdout.decode("utf-8", "replace")

    resolved: list[DatabasePodDns] = []
    gaps: list[Gap] = []
    for member, result in clusters.each(members, lambda member: member.region, run):
        if isinstance(result, ProbeError):
            gaps.append(Gap.of(member.region, f"DNS lookups in {member.namespace}/{member.pod}", result, ("members",)))
            resolved.append(member)
        else:
            resolved.append(read_member(member, result.splitlines()))
    return tuple(resolved), tuple(gaps)


def read_dns_spec(pod: KubeObject) -> PodDnsSpec:
    """Return the hostname, subdomain, effective DNS policy and search domains from a pod's spec."""
    spec = pod["spec"]
    policy = spec.get("dnsPolicy", "ClusterFirst")
    if spec.get("hostNetwork") and policy == "ClusterFirst":
        policy = "Default"
    searches = tuple((spec.get("dnsConfig") or {}).get("searches") or ())
    return PodDnsSpec(spec.get("hostname") or pod["metadata"]["name"], spec.get("subdomain", ""), policy, searches)


def join_list(plan: Plan, members: Sequence[DatabasePodDns] = ()) -> list[str]:
    """Return the name of every database pod in the form used in `cockroach start --join`."""
    return [
        database_of(plan).join_name(region.name, pod)
        for region in plan.regions
        for pod in _pod_names(plan, region.name, members)
    ]


def read_member(member: DatabasePodDns, lines: Sequence[str]) -> DatabasePodDns:
    """Return `member` with the FQDN, resolv.conf settings and lookups from `lines`, the output of `MEMBER_SCRIPT`."""
    words = [line.split() for line in lines[1:]]
    options = [option for line in words if line[:1] == ["options"] for option in line[1:]]
    dots = [option.partition(":")[2] for option in options if option.startswith("ndots:")]
    return replace(
        member,
        full_name=lines[0].strip() if lines else "",
        short_names=tuple((line[1], parse_ipv4("".join(line[2:3]))) for line in words if line[:1] == ["="]),
        search=tuple(name for line in words if line[:1] == ["search"] for name in line[1:]),
        ndots=int(dots[-1]) if dots and dots[-1].isdigit() else 1,
        lookup_error=next((" ".join(line[1:]) for line in words if line[:1] == ["!"]), ""),
    )


def _find_namespaces(
    clusters: Clusters, by_region: Mapping[str, DnsObjects]
) -> tuple[tuple[tuple[str, tuple[str, ...]], ...], tuple[Gap, ...]]:
    """Return, by region, which of the namespaces named by the plan or by DNS forwarding rules exist, and gaps."""
    plan = clusters.fleet.plan
    names = {namespace_of(plan, region.name) for region in plan.regions}
    for _, corefile in all_corefiles(merge_objects(by_region)):
        names |= {zone_namespace(plan, rule.zone) for rule in zone_forwards(corefile)} - {""}

    def find_existing(cluster: Cluster) -> tuple[str, ...]:
        return tuple(name for name in sorted(names) if cluster.has_namespace(name))

    gaps: list[Gap] = []
    return tuple(clusters.observe_regions(find_existing, gaps, "namespaces", ("namespaces",)).items()), tuple(gaps)


InternetResults = tuple[tuple[str, IPv4Address, int, ProbeOutcome], ...]


def _query_from_internet(
    clusters: Clusters, by_region: Mapping[str, DnsObjects]
) -> tuple[InternetResults, tuple[Gap, ...]]:
    """Send DNS queries from a host on the internet to the public addresses of nodes and DNS load balancers."""
    vantages = list_vantage_points(clusters.fleet, VantageKind.INTERNET)[:1]
    if not vantages:
        return (), ()
    targets, gaps = outside_targets(clusters.networks(), by_region)
    queries = [
        (str(address), port, clusters.fleet.plan.region(region).api_service_name, "A", protocol.value)
        for region, address, port in targets
        for protocol in (ProbeProtocol.UDP, ProbeProtocol.TCP)
    ]
    operation = ops.dns(
        queries=queries,
        timeout=OUTSIDE_TIMEOUT_S,
        tries=TRIES,
        source=str(vantages[0].address) if vantages[0].address else None,
    )
    try:
        (result,) = run_agent_at(vantages[0], [operation]).operations
        if "error" in result:
            raise ProbeError(f"{vantages[0].name}: {result['error']}")
    except ProbeError as error:
        return (), (Gap.of("", f"DNS queries from {vantages[0].name}", error, ("outside",)),)
    outcomes = [ProbeOutcome(response["outcome"]) for response in ops.dns.result(result)["answers"]]
    rows = [target for target in targets for _ in range(2)]
    return tuple((*row, outcome) for row, outcome in zip(rows, outcomes, strict=True)), tuple(gaps)


def outside_targets(
    networks: CloudNetworks, by_region: Mapping[str, DnsObjects]
) -> tuple[list[tuple[str, IPv4Address, int]], list[Gap]]:
    """Return the (region, public address, port) targets to query from the internet, and the gaps.

    Missing cloud facts are a gap only for regions whose Node objects have no public address either.
    """
    targets = [
        (node.region, node.public_address, port)
        for node in public_nodes(networks, (node for objects in by_region.values() for node in objects.nodes))
        if node.public_address is not None
        for port in sorted(_public_ports(by_region[node.region]))
    ]
    known = {region for region, _, _ in targets}
    frontends = merge_objects(by_region).frontends
    targets += sorted(
        {
            (frontend.region, frontend.address, frontend.port)
            for frontend in frontends
            if frontend.balancer and frontend.address.is_global
        }
    )
    return targets, [replace(gap, parts=("outside",)) for gap in networks.gaps if gap.region not in known]


def _public_ports(objects: DnsObjects) -> set[int]:
    return {DNS_PORT} | {frontend.port for frontend in objects.frontends if not frontend.internal}
