"""Create a Service, and wait until every node or DNS server knows it.

A kube-proxy or a DNS server that has lost its watch stays Ready and serves what it knew, so only a new object shows it.
The Services select the probe pods, and are garbage-collected with one of them.
"""

import secrets
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from ipaddress import IPv4Address

from tenacity import wait_exponential

from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError
from meshproof.kube.view import ENDPOINT_SLICES, SERVICE_NAME_LABEL
from meshproof.model.facts import DnsServer, Gap, ProbeOutcome, ServicePropagation
from meshproof.model.plan import Plan
from meshproof.polling import poll
from meshproof.probes.messages import BatchSpec, DnsAnswer
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_operation
from meshproof.probes.runtime.clusters import MAX_ACTIVE_AGENTS, Clusters
from meshproof.probes.runtime.deploy import ROLE, RUN, TCP_PORT, owned_service, pod_name, pod_path
from meshproof.probes.runtime.permissions import RbacRule, RbacScope
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet, first_on_each_node

PART = "propagation"
BACKOFF = wait_exponential(multiplier=0.25, max=8)
TIMEOUT_S = 1.5
CONNECTIONS = 4
"""The connections to the ClusterIP in one attempt. One may lead back to its own pod, and fail without hairpin NAT."""

MAX_CONTROL_FAILURES = 3
NAMED_PORTS = 16
"""The Service's named ports. Each attempt asks for another's SRV record, as the last NXDOMAIN stays in the cache."""


@dataclass(frozen=True)
class Attempt:
    """The errors of one request for a newly created Service and of its control request; "" for a success."""

    failure: str
    control_failure: str


@dataclass
class Follower:
    """A node or DNS pod that is polled until a newly created Service works through it.

    `ask(n)` sends request number n for that Service and returns its errors, or raises ProbeError.
    """

    state: ServicePropagation
    ask: Callable[[int], Attempt]
    attempts: int = 0
    control_failures: int = 0
    error: ProbeError | None = None

    def advance(self, created: float, budget: timedelta) -> bool:
        """Send one request for the new Service, update `state`, and return whether to stop polling.

        `created` is the Service's creation time, from `time.monotonic`, and `budget` is how long it may take to work.
        """
        age = time.monotonic() - created  # read first: a slow runner must not make an early failure look late
        try:
            attempt = self.ask(self.attempts)
        except ProbeError as error:
            self.error = error
            return True
        self.attempts += 1
        self.control_failures = self.control_failures + 1 if attempt.control_failure else 0
        self.state = replace(
            self.state, seconds=round(age, 1), failure=attempt.failure, control_failure=attempt.control_failure
        )
        if not attempt.failure or self.control_failures == MAX_CONTROL_FAILURES:
            return True
        return age >= budget.total_seconds() and not attempt.control_failure


Propagation = tuple[list[ServicePropagation], list[Gap]]


def service_rules(scope: RbacScope) -> list[RbacRule]:
    """Return the optional RBAC rule to create test Services in the probe namespace."""
    purpose = "to test that every node and DNS server learns a new Service"
    return [RbacRule("create", "", "services", scope.fleet.probe_namespace, purpose, optional=True)]


def follow_in_regions(clusters: Clusters, task: Callable[[Cluster], Propagation]) -> Propagation:
    """Run `follow_cluster_ip` or `follow_name` in every cluster, and merge the results. Errors become gaps."""
    results: list[ServicePropagation] = []
    gaps: list[Gap] = []
    for regional, regional_gaps in clusters.observe_regions(task, gaps, "a new Service", (PART,)).values():
        results += regional
        gaps += regional_gaps
    return results, gaps


def follow_cluster_ip(cluster: Cluster, plan: Plan, probe_set: ProbeSet) -> Propagation:
    """Create a Service, and connect to its ClusterIP from every node. Raises ProbeError if it cannot be created."""
    pods = _regional_pods(cluster, probe_set)
    service = _create_service(cluster, probe_set.run, pods[0], {"ports": [{"port": TCP_PORT}]})
    address = service["spec"]["clusterIP"]
    followers = []
    for pod in pods:
        backends = [other for other in pods[:CONNECTIONS] if other != pod]
        state = ServicePropagation(region=pod.region, node=pod.node, service=f"{address}:{TCP_PORT}")
        followers.append(Follower(state, partial(_connect, cluster, pod, address, backends)))
    results, gaps = follow(followers, plan.budgets.convergence)
    return _check_endpoint_slice(cluster, service, results), gaps


def follow_name(
    cluster: Cluster, plan: Plan, probe_set: ProbeSet, servers: Sequence[DnsServer], port: int
) -> Propagation:
    """Create a headless Service, and poll each DNS server until the Service's name resolves there.

    Like a database pod's name, this name resolves only at a server that watches both Services and EndpointSlices.
    Raises ProbeError if the Service cannot be created.
    """
    if not servers:
        return [], []
    pods, region = _regional_pods(cluster, probe_set), plan.region(cluster.region)
    ports = [{"name": f"p{number}", "port": TCP_PORT + number} for number in range(NAMED_PORTS)]
    service = _create_service(cluster, probe_set.run, pods[0], {"clusterIP": "None", "ports": ports})
    name = f"{service['metadata']['name']}.{pods[0].namespace}.svc.{region.cluster_domain}"
    by_node = {pod.node: pod for pod in pods}
    followers = []
    for server in servers:
        client = by_node.get(server.node, pods[0])
        ask = partial(_query, cluster, client, (server.address, port), name, region.api_service_name)
        state = ServicePropagation(region=server.region, node=server.node, service=name, pod=server.pod)
        followers.append(Follower(state, ask))
    results, gaps = follow(followers, plan.budgets.convergence)
    return _check_endpoint_slice(cluster, service, results), gaps


def follow(followers: Sequence[Follower], budget: timedelta) -> Propagation:
    """Poll each node or DNS pod until the new Service works there, `budget` ends, or the control keeps failing.

    Return the final state of each, and a gap instead for each whose probe raised an error.
    """
    advance = partial(Follower.advance, created=time.monotonic(), budget=budget)
    pending = list(followers)

    def poll_pending() -> bool:
        results = map_concurrently(advance, pending, limit=MAX_ACTIVE_AGENTS)
        pending[:] = [follower for follower, finished in results if not finished]
        return not pending

    poll(poll_pending, wait=BACKOFF)
    gaps = [
        Gap.of_node(follower.state.region, follower.state.node, "requests for a new Service", follower.error, (PART,))
        for follower in followers
        if follower.error
    ]
    return [follower.state for follower in followers if not follower.error], gaps


def _check_endpoint_slice(
    cluster: Cluster, service: KubeObject, results: list[ServicePropagation]
) -> list[ServicePropagation]:
    """Return `results`, with `lacks_endpoint_slice` set if all of them failed and the Service has no EndpointSlice."""
    if not all(result.failure for result in results):
        return results
    try:
        slices = cluster.items(ENDPOINT_SLICES, labelSelector=f"{SERVICE_NAME_LABEL}={service['metadata']['name']}")
    except ProbeError:  # only a mesh with global Services grants this list
        return results
    return [replace(result, lacks_endpoint_slice=not slices) for result in results]


def _regional_pods(cluster: Cluster, probe_set: ProbeSet) -> list[ProbePod]:
    if pods := [pod for pod in first_on_each_node(probe_set) if pod.region == cluster.region]:
        return pods
    absence = probe_set.absence(cluster.region)
    raise ProbeError(str(absence), absence.gap_reason)


def _create_service(cluster: Cluster, run: str, owner: ProbePod, spec: KubeObject) -> KubeObject:
    name = pod_name(run, "new", secrets.token_hex(4))  # also new if the facts are gathered again
    spec = {"selector": {RUN: run, ROLE: "pod"}, "publishNotReadyAddresses": True, **spec}
    manifest = owned_service(cluster.get(pod_path(owner)), name, spec)
    return cluster.create(f"/api/v1/namespaces/{owner.namespace}/services", manifest)


def _connect(cluster: Cluster, pod: ProbePod, address: str, backends: Sequence[ProbePod], _number: int) -> Attempt:
    """Connect from `pod` to the ClusterIP `address` and, as the control, directly to `backends` on other nodes."""
    groups = ([(address, TCP_PORT, "")] * CONNECTIONS, [backend.control for backend in backends])
    batches = [BatchSpec(kind="connect", targets=targets, timeout=TIMEOUT_S) for targets in groups if targets]
    service, *direct = run_operation(cluster, pod, ops.probe(batches=batches))["batches"]
    outcomes = column(service, "outcome")
    if set(outcomes) == {ProbeOutcome.INCONCLUSIVE.value}:
        raise ProbeError(f"the agent could not connect to {address}: {column(service, 'detail')[0]}")
    reaches_backend = any(ProbeOutcome.OPEN.value in column(batch, "outcome") for batch in direct)
    return Attempt(
        failure="" if ProbeOutcome.OPEN.value in outcomes else outcomes[0],
        control_failure="" if reaches_backend else "no backend on another node is reachable",
    )


def _query(
    cluster: Cluster, pod: ProbePod, server: tuple[IPv4Address | None, int], name: str, old_name: str, number: int
) -> Attempt:
    """Ask a DNS server for a new Service's A and SRV records and, as the control, for the existing `old_name`."""
    address, port = server
    questions = ((name, "A"), (f"_p{number % NAMED_PORTS}._tcp.{name}", "SRV"), (old_name, "A"))
    queries = [(str(address), port, owner, kind, "udp") for owner, kind in questions]
    operation = ops.dns(queries=queries, timeout=2 * TIMEOUT_S, tries=2)
    addresses, ports, control = map(_dns_failure, run_operation(cluster, pod, operation)["answers"])
    return Attempt(failure=addresses and ports, control_failure=control and f"{old_name}: {control}")


def _dns_failure(answer: DnsAnswer) -> str:
    code = answer.get("code", answer["outcome"])
    if code != "NOERROR":
        return code
    return "" if answer["answers"] or answer["truncated"] else "no record"
