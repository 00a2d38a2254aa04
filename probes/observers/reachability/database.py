"""Collect the fact families "database_ports" and "database_routes": the paths to the database's own pods.

Nothing runs in a database pod and nothing logs in. Probe pods connect as clients, and nodes are asked for their routes.
"""

import struct
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import partial

from meshproof.analysis.formation.connections import client_ports, peer_port
from meshproof.analysis.formation.members import database_of
from meshproof.analysis.reachability.performance import delayed_exchanges, exchange_rtt_limits
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.changes import Dependency
from meshproof.model.cidr import cluster_ipv4
from meshproof.model.facts import (
    COCKROACHDB,
    DIAL_TIMEOUT_S,
    DatabasePorts,
    DatabaseRoutes,
    DialAttempt,
    Gap,
    NodePair,
    PayloadAttempt,
    PayloadExchange,
    RouteLookup,
    SampleKind,
    ServiceSample,
)
from meshproof.model.fleet import Capability
from meshproof.model.formatting import grouped
from meshproof.model.network_use import NetworkUse
from meshproof.model.plan import Budgets, DatabasePlan
from meshproof.probes.messages import BatchSpec, DialTarget, PayloadOptions, PayloadTarget
from meshproof.probes.observers.database_pods import MemberPod, list_members
from meshproof.probes.observers.observer import Phase, observer
from meshproof.probes.observers.reachability.pairs import QUEUE_DRAIN_S, PairProber
from meshproof.probes.observers.service_samples import ServicePath, sample_services
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import first_try_rtts, run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.measurements import Batch, Measurement
from meshproof.probes.runtime.ops import Operation
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.traffic import PACKET_BYTES

REQUEST_BYTES = 9700
"""The size of a request in bytes: more than a jumbo frame, and less than PostgreSQL's limit for a StartupMessage."""

DIAL_BYTES = 5000
EXCHANGE_BYTES = 2 * REQUEST_BYTES + 140 * PACKET_BYTES + DIAL_BYTES
MAX_PODS = 3
"""The database pods of each region that one node is checked against."""

MEMBER_CONNECTIONS = 3
"""Connections from a database pod to each peer. Their 192 small packets show 8% loss about 99 times in 100."""

LATER_HANDSHAKES, HANDSHAKE_SPACING_S = 3, 0.3
"""The number of further handshakes for a connection whose RTT was over its limit, and the seconds between them."""

TIMEOUT_S = 3.0
AGENT_TIMEOUT = timedelta(seconds=60)
SSL_REQUEST = struct.pack("!II", 8, 80877103)

Node = tuple[str, str]


@observer("database_ports", after=["loss"], network=NetworkUse.QUIET, cross_region=True, needs_database=True)
def observe_database_ports(clusters: Clusters, probe_set: ProbeSet) -> DatabasePorts:
    """Exchange full-size TCP segments between every node and the database ports that the plan opens to clients."""
    clients = tuple(replace(pod, client_only=False) for pod in probe_set.clients())
    plan, prober = clusters.fleet.plan, PairProber(clusters, replace(probe_set, pods=clients))
    members = _members(clusters, prober)
    prober.gaps += _unprobed_members(probe_set, members)
    targets: dict[Node, list[tuple[MemberPod, int]]] = {}
    for count in range(MAX_PODS, 0, -1):
        targets = {
            node: [(pod, port) for pod in pods for port in client_ports(plan, node[0], pod.region)]
            for node, pods in _assign(prober.nodes(), members, count).items()
        }
        if sum(map(len, targets.values())) <= prober.affordable("database ports", EXCHANGE_BYTES):
            break
    else:
        return DatabasePorts(gaps=(Gap("", "database ports", "traffic_limit is too low to cover every node"),))

    exchanges = _exchange_from_nodes(clusters, prober, targets)
    exchanges = confirm_delays(plan.budgets, exchanges, partial(_time_handshakes, clusters, prober, members))
    prober.spend("database ports", EXCHANGE_BYTES * len(exchanges))
    between = _exchange_between_members(clusters, probe_set, prober, members)
    attempts = (attempt for exchange in (*exchanges, *between) for attempt in exchange.attempts)
    sent = sum(attempt.acked + attempt.received + 2 * attempt.sent * PACKET_BYTES for attempt in attempts)
    sent += DIAL_BYTES * sum(len(exchange.dials) for exchange in exchanges)
    samples, gaps = sample_services(
        clusters, map(prober.pod, prober.nodes()), _service_paths(clusters, prober, members)
    )
    limits = tuple((pod.region, pod.name, limit) for pod in members for limit in pod.traffic_limits)
    return DatabasePorts(tuple(exchanges), sent, (*prober.gaps, *gaps), samples, limits, tuple(between))


def _unprobed_members(probe_set: ProbeSet, members: Sequence[MemberPod]) -> list[Gap]:
    """Return a gap for each node that runs a database pod but no probe pod.

    The connections of a database pod can be tested only from its own node.
    """
    hosts = {(pod.region, pod.node) for pod in members}
    unprobed = (node for node in probe_set.unprobed if (node.region, node.name) in hosts)
    return [Gap(node.region, "connections of a database pod", str(node), node=node.name) for node in unprobed]


def _exchange_between_members(
    clusters: Clusters, probe_set: ProbeSet, prober: PairProber, members: Sequence[MemberPod]
) -> list[PayloadExchange]:
    """Connect from the database pods to their peers, if the run may enter them. Errors become gaps of the prober."""
    if Capability.WORKLOAD_PROBES not in clusters.fleet.effective_capabilities:
        return []
    plan, database = clusters.fleet.plan, database_of(clusters.fleet.plan)
    sources = [pod for pod in members if not pod.host_network]
    assigned = _assign(list(dict.fromkeys((pod.region, pod.node) for pod in sources)), list(members), MAX_PODS)

    def targets(pod: MemberPod) -> list[tuple[MemberPod, int]]:
        node = pod.region, pod.node
        peers = (member for member in assigned[node] if (node, (member.region, member.node)) not in clusters.dead_paths)
        return [(peer, peer_port(plan, pod.region, peer.region)) for peer in peers if peer != pod] * MEMBER_CONNECTIONS

    def exchange(cluster: Cluster, pod: MemberPod) -> tuple[PayloadExchange, ...]:
        host = probe_set.entering(pod.region, pod.node)
        if host is None or pod.address is None:
            raise ProbeError(f"no probe pod on node {pod.node} may enter it")
        return exchange_payloads(cluster, host.inside(pod.name, pod.address), database, targets(pod))

    if sum(len(targets(pod)) for pod in sources) > prober.affordable("database ports", EXCHANGE_BYTES):
        prober.gaps.append(Gap("", "database ports", "traffic_limit is too low to cover the database's own paths"))
        return []
    exchanges: list[PayloadExchange] = []
    for pod, result in clusters.each(sources, lambda pod: pod.region, exchange):
        if isinstance(result, ProbeError):
            prober.gaps.append(Gap.of(pod.region, f"loss from {pod.name}", result, ("database ports",), node=pod.node))
        else:
            exchanges += result
    return exchanges


def _exchange_from_nodes(
    clusters: Clusters, prober: PairProber, targets: dict[Node, list[tuple[MemberPod, int]]]
) -> list[PayloadExchange]:
    """Probe the (database pod, port) targets of each node. Errors become gaps of the prober."""

    def describe(path: tuple[Node, tuple[MemberPod, int]]) -> Measurement:
        node, (pod, port) = path
        return Measurement((prober.pod(node), pod, port), node, (pod.region, pod.node))

    batch: Batch[tuple[Node, tuple[MemberPod, int]], PayloadExchange] = clusters.measurements.begin(
        ((node, target) for node in targets for target in targets[node]), describe
    )
    pending = grouped(batch.pending)
    database = database_of(clusters.fleet.plan)
    exchanges = list(batch.kept.values())
    for node, result in clusters.each(
        pending,
        lambda node: node[0],
        lambda cluster, node: _exchange_and_dial(cluster, prober.pod(node), database, pending[node]),
    ):
        if isinstance(result, ProbeError):
            prober.gaps.append(
                Gap.of(node[0], f"database ports from node {node[1]}", result, ("database ports",), node=node[1])
            )
        else:
            exchanges += result
            batch.record(((node, target), exchange) for target, exchange in zip(pending[node], result, strict=True))
    return exchanges


def confirm_delays(
    budgets: Budgets,
    exchanges: list[PayloadExchange],
    time_again: Callable[[Collection[PayloadExchange]], Mapping[PayloadExchange, tuple[int, ...]]],
) -> list[PayloadExchange]:
    """Measure the RTT again, with `time_again`, for each payload exchange whose RTT exceeds its limit.

    Return all `exchanges`, with the new RTTs in `later_rtts_us` of those that were measured again.
    """
    tried: set[PayloadExchange] = set()
    while True:  # lower RTTs lower the limit of their peers, so that further exchanges can exceed it
        delayed = delayed_exchanges(budgets, exchange_rtt_limits(budgets, exchanges))
        pending = {exchange for exchange in delayed - tried if not exchange.later_rtts_us}
        if not pending:
            return exchanges
        tried |= pending
        time.sleep(QUEUE_DRAIN_S)
        rtts = time_again(pending)
        exchanges = [
            replace(exchange, later_rtts_us=rtts.get(exchange, exchange.later_rtts_us)) for exchange in exchanges
        ]


def _time_handshakes(
    clusters: Clusters, prober: PairProber, members: Sequence[MemberPod], exchanges: Collection[PayloadExchange]
) -> dict[PayloadExchange, tuple[int, ...]]:
    """Return, by exchange, the RTTs in microseconds of new TCP handshakes with its port. Failed agents are omitted."""
    addresses = {(pod.region, pod.name): str(pod.address) for pod in members}
    by_node = grouped((exchange.pair.source, exchange) for exchange in exchanges)

    def handshakes(exchange: PayloadExchange) -> BatchSpec:
        targets = [(addresses[exchange.pair.target[0], exchange.pod], exchange.port, "")] * LATER_HANDSHAKES
        return BatchSpec(kind="connect", targets=targets, timeout=TIMEOUT_S, window=1, spacing=HANDSHAKE_SPACING_S)

    def send(cluster: Cluster, node: Node) -> list[tuple[int, ...]]:
        operation = ops.probe(batches=[handshakes(exchange) for exchange in by_node[node]])
        result = run_operation(cluster, prober.pod(node), operation, within=AGENT_TIMEOUT)
        return [first_try_rtts(batch) for batch in result["batches"]]

    rtts: dict[PayloadExchange, tuple[int, ...]] = {}
    for node, results in clusters.each(by_node, lambda node: node[0], send):
        if not isinstance(results, ProbeError):
            rtts.update(zip(by_node[node], results, strict=True))
    return rtts


def _service_paths(clusters: Clusters, prober: PairProber, members: Sequence[MemberPod]) -> Iterator[ServicePath]:
    """Yield the path from every node to the ClusterIP of its region's Service for SQL clients, if it has one."""
    plan, database = clusters.fleet.plan, database_of(clusters.fleet.plan)
    for region, services in clusters.observe_regions(
        lambda cluster: cluster.items("/api/v1/services"), prober.gaps, "the database's Service"
    ).items():
        if database.sql_port in client_ports(plan, region, region):
            specs = {
                (service["metadata"]["namespace"], service["metadata"]["name"]): service["spec"] for service in services
            }
            spec = specs.get((database.namespace(region), database.public_service_in(region)), {})
            # With the policy Local, a node without a database pod drops the connection by design.
            if (address := cluster_ipv4(spec)) and spec.get("internalTrafficPolicy") != "Local":
                for node in (node for node in prober.nodes() if node[0] == region):
                    sample = ServiceSample(node, SampleKind.DATABASE, f"Service {database.public_service_in(region)}")
                    to_backends = frozenset((node, (region, pod.node)) for pod in members if pod.region == region)
                    yield ServicePath(sample, "connect", address, database.sql_port, node_paths=to_backends)


def _exchange_and_dial(
    cluster: Cluster, source: ProbePod, database: DatabasePlan, targets: Sequence[tuple[MemberPod, int]]
) -> list[PayloadExchange]:
    """Exchange large payloads with each (database pod, port), then time new connections to those that answer.

    Return one result per target, in order. Raises ProbeError.
    """
    exchanges = list(exchange_payloads(cluster, source, database, targets))
    requests: dict[int, DialTarget] = {}
    for index, (pod, port) in enumerate(targets):
        exchange = exchanges[index]
        if exchange.attempts[0].outcome in ("answered", "stalled") and not exchange.size_dependent:
            preamble = SSL_REQUEST.hex() if port == database.sql_port else ""
            requests[index] = DialTarget(address=str(pod.address), port=port, name=pod.fqdn, preamble=preamble)
    operation = ops.dial(targets=list(requests.values()), timeout=DIAL_TIMEOUT_S)
    results = run_operation(cluster, source, operation, within=AGENT_TIMEOUT)["targets"]
    for index, attempts in zip(requests, results, strict=True):
        dials = tuple(DialAttempt(attempt["outcome"], round(attempt["seconds"], 3)) for attempt in attempts)
        exchanges[index] = replace(exchanges[index], dials=dials)
    return exchanges


def exchange_payloads(
    cluster: Cluster, source: ProbePod, database: DatabasePlan, targets: Sequence[tuple[MemberPod, int]]
) -> tuple[PayloadExchange, ...]:
    """Exchange full-size segments with each (database pod, port). Raises ProbeError."""
    requests: list[PayloadTarget] = [
        {"address": str(pod.address), "port": port, **payload_request(database, port)} for pod, port in targets
    ]
    operation = ops.payloads(targets=requests, timeout=TIMEOUT_S)
    results = run_operation(cluster, source, operation, within=AGENT_TIMEOUT)["targets"]
    node = source.region, source.node
    return tuple(
        PayloadExchange(
            NodePair(node, (pod.region, pod.node)), pod.name, port, tuple(PayloadAttempt(**a) for a in attempts)
        )
        for (pod, port), attempts in zip(targets, results, strict=True)
    )


def payload_request(database: DatabasePlan, port: int) -> PayloadOptions:
    """Return the options for a request that gets a large response from a database port without logging in."""
    tls: PayloadOptions = {"tls": True, "size": REQUEST_BYTES}
    if database.engine == COCKROACHDB:  # the response is the certificate chain
        return {**tls, "preamble": SSL_REQUEST.hex()} if port == database.sql_port else tls
    if port != database.sql_port:
        return {**tls, "request": b"GET /metrics HTTP/1.0\r\n\r\n".hex()}
    # NegotiateProtocolVersion repeats the names of unknown protocol options.
    body = struct.pack("!I", 3 << 16) + b"user\0meshproof\0" + b"_pq_.meshproof".ljust(REQUEST_BYTES, b"_") + b"\0\0\0"
    return {"request": (struct.pack("!I", 4 + len(body)) + body).hex(), "response": REQUEST_BYTES}


@observer("database_routes", phase=Phase.IMMEDIATE, depends_on=Dependency.DATABASE)
def observe_database_routes(clusters: Clusters, probe_set: ProbeSet) -> DatabaseRoutes:
    """Ask every node's kernel for its route to the database's TCP ports, from the node itself and from its pods."""
    prober, ports = PairProber(clusters, probe_set), database_of(clusters.fleet.plan).ports
    members = _members(clusters, prober)
    probes = {node: prober.pod(node).address for node in prober.nodes()}
    planned = {}
    for node, pods in _assign(prober.nodes(on_host=True), members, MAX_PODS).items():
        local = [pod for pod in members if (pod.region, pod.node) == node]
        # A hostNetwork pod sends as the node. Looked up as a forwarded packet, its address is a martian source.
        origins = dict.fromkeys((None, probes.get(node), *(pod.address for pod in local if not pod.host_network)))
        planned[node] = [
            (origin, pod) for origin in origins for pod in (members if local else pods) if origin != pod.address
        ]

    def operations(source: ProbePod, _pairs: list[NodePair]) -> list[Operation[object]]:
        lookups = [
            (str(origin) if origin else None, str(address), port)
            for origin, pod in planned[source.region, source.node]
            for address, port in (
                *((pod.address, p) for p in ports),
                (probes.get((pod.region, pod.node), pod.address), 0),
            )
        ]
        return [ops.route_get(lookups=lookups)]

    found = []
    sources = [NodePair(node, node, on_host=True) for node in planned]
    for (own,), results in prober.run("routes to the database", sources, operations, AGENT_TIMEOUT, size=0):
        if prober.failed("routes to the database", own, results):
            continue
        routes = iter(ops.route_get.result(results[0])["routes"])
        for origin, pod in planned[own.source]:
            by_route: defaultdict[str, list[int]] = defaultdict(list)
            for port in ports:
                by_route[next(routes)].append(port)
            target, reference = (pod.region, pod.node), next(routes)
            reference = reference if target in probes and target != own.source and not pod.host_network else ""
            assert pod.address is not None
            found += [
                RouteLookup(
                    pair=NodePair(own.source, target),
                    pod=pod.name,
                    address=pod.address,
                    origin=origin,
                    ports=tuple(group),
                    route=route,
                    reference=reference,
                )
                for route, group in by_route.items()
            ]
    return DatabaseRoutes(tuple(found), tuple(prober.gaps))


def _members(clusters: Clusters, prober: PairProber) -> list[MemberPod]:
    members: list[MemberPod] = []
    for region, pods in clusters.each_region(lambda cluster: list_members(cluster, database_of(clusters.fleet.plan))):
        if isinstance(pods, ProbeError) or not pods:
            prober.gaps.append(Gap.of(region, "database pods", pods or "there are none"))
        else:
            members += (pod for pod in pods if pod.address)
            prober.gaps += (Gap(region, f"pod {pod.name}", "it has no IP address") for pod in pods if not pod.address)
    return members


def _assign(nodes: list[Node], members: list[MemberPod], count: int) -> dict[Node, list[MemberPod]]:
    """Assign each node the database pods to probe: those on the node itself, and `count` in each region.

    A node gets more than `count` if its region has too few nodes to cover all database pods otherwise.
    """
    assigned: dict[Node, list[MemberPod]] = {node: [] for node in nodes}
    for source in dict.fromkeys(region for region, _ in nodes):
        sources = [node for node in nodes if node[0] == source]
        for region in dict.fromkeys(pod.region for pod in members):
            pods = [pod for pod in members if pod.region == region]
            share = min(len(pods), max(count, -(-len(pods) // len(sources))))
            for index, node in enumerate(sources):
                assigned[node] += (pods[(index * share + step) % len(pods)] for step in range(share))
    for pod in members:
        if (own := assigned.get((pod.region, pod.node))) is not None and pod not in own:
            own.append(pod)
    return assigned
