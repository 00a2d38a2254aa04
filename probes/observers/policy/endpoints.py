"""Find the existing sources and targets of the policy probes: probe pods, real pods, nodes, DNS and external hosts."""

from collections.abc import Container, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial

from meshproof.analysis.policy.conformance.observed import intent_of
from meshproof.kube.absence import down_nodes
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.kube.labels import OWNED
from meshproof.kube.objects import is_ready
from meshproof.model.cidr import cluster_ipv4
from meshproof.model.facts import Gap, Participant, PeerKind
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.formatting import NodeKey
from meshproof.model.plan import CLIENT, DATABASE, PolicyPlan
from meshproof.probes.observers.policy.flows import FlowEndpoint
from meshproof.probes.observers.policy.pods import (
    LISTENER_SUFFIX,
    PolicyPod,
    pick_nodes,
    start_listeners,
    unprivileged_ports,
)
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import run_probe, start_port_listeners
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import ipv4_of, ipv6_of
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.workloads import client_role, lasting_pods, role_pods, sending_roles, without_non_members

SCAN_SUFFIX = "sweep"
"""Appended to the pod name to form the agent's name for the listeners of the port scan."""

WORKLOAD_LISTENER_TTL = timedelta(minutes=5)
"""Listeners in a real pod's namespace exit after this time, even if the run is killed."""


@dataclass(frozen=True)
class Endpoints:
    """The existing pods, nodes and servers that can be sources or targets of network policy probes.

    Attributes:
        gaps: endpoints that could not be discovered, or cannot send although the environment file allows it.
        ipv6: regions whose pods have IPv6 addresses; None if a cluster could not be read.
    """

    endpoints: tuple[FlowEndpoint, ...]
    gaps: tuple[Gap, ...]
    ipv6: tuple[str, ...] | None


def discover_endpoints(clusters: Clusters, probe_set: ProbeSet) -> Endpoints:
    """Find the existing sources and targets for network policy probes.

    They are two nodes per region and their probe pods, real pods, API servers, cluster DNS and the egress host. The
    probe pods in the pod network get the same listeners as test pods.
    """
    plan = clusters.fleet.plan
    assert plan.policy is not None
    nodes = {(region, node) for region in clusters.regions for node in pick_nodes(probe_set, region)}
    gaps: list[Gap] = []
    endpoints = _listening_probe_pods(clusters, probe_set, nodes, gaps)
    endpoints += [
        FlowEndpoint(
            Participant(pod.region, PeerKind.NODE, pod.node, pod.address, node=pod.node, ipv6_address=pod.ipv6_address),
            pod,
            identity=pod.identity,
        )
        for pod in probe_set.on_hosts()
        if pod.node_key in nodes and pod.address is not None
    ]
    unread: list[Gap] = []
    ipv6: list[str] = []
    for region, result in clusters.observe_regions(
        partial(_in_cluster, clusters, plan.policy, probe_set), unread, "workload pods and API server", ("trials",)
    ).items():
        members, has_ipv6 = result
        endpoints += members
        ipv6 += [region] if has_ipv6 else []
    endpoints += [
        FlowEndpoint(
            Participant(region.name, PeerKind.DNS, "cluster DNS", region.resolver),
            identity=region.api_service_name,
        )
        for region in plan.regions
    ]
    if plan.egress is not None:
        host = Participant("", PeerKind.OUTSIDE, f"port {plan.egress.port}", plan.egress.address)
        endpoints.append(FlowEndpoint(host, port=plan.egress.port))
    families = None if unread else tuple(ipv6)
    if Capability.WORKLOAD_PROBES in clusters.fleet.capabilities:
        gaps += (
            Gap(pod.region, f"flows from {pod.name}", f"no probe pod on node {pod.node} may enter it", ("trials",))
            for pod in (endpoint.participant for endpoint in endpoints if endpoint.pod is None)
            if pod.role == DATABASE
        )
    return Endpoints(tuple(endpoints), (*gaps, *unread), families)


def as_policy_pod(fleet: Fleet, probe_set: ProbeSet, pod: ProbePod) -> PolicyPod:
    """Wrap a probe pod as a `PolicyPod` without listeners, with the role "client" if it is a database client."""
    if client_role(fleet) and pod in probe_set.clients():
        return PolicyPod(pod, PeerKind.ROLE, CLIENT, unrestricted=not pod.client_only)
    return PolicyPod(pod, PeerKind.NO_ROLE, unrestricted=not pod.client_only)


def _listening_probe_pods(
    clusters: Clusters, probe_set: ProbeSet, nodes: Container[NodeKey], gaps: list[Gap]
) -> list[FlowEndpoint]:
    """Start test listeners in the probe and client pods of `nodes`, and return them as endpoints. Failures are gaps."""
    ports = unprivileged_ports(intent_of(clusters.fleet.plan))
    pods = {(pod.node_key, pod.client_only): pod for pod in probe_set.pods if pod.node_key in nodes and not pod.on_host}
    endpoints = []
    for pod, result in clusters.each(pods.values(), lambda pod: pod.region, partial(start_listeners, ports=ports)):
        if isinstance(result, ProbeError):
            gaps.append(Gap.of(pod.region, f"listeners of {pod.name}", result))
        else:
            endpoints.append(to_flow_endpoint(replace(as_policy_pod(clusters.fleet, probe_set, pod), listeners=result)))
    return endpoints


def _in_cluster(
    clusters: Clusters, policy: PolicyPlan, probe_set: ProbeSet, cluster: Cluster
) -> tuple[list[FlowEndpoint], bool]:
    """Return (endpoints, has IPv6) for one cluster. Raises ApiError.

    The endpoints are its API server and the real pods to probe for each policy role. The flag says whether any pod in
    the pod network has an IPv6 address.
    """
    pods, endpoints = without_non_members(cluster.items("/api/v1/pods"), clusters.fleet.plan, cluster.region), []
    sources = sending_roles(policy)
    # The pods of a role may have been replaced since the probe pods were created.
    enterable = {pod.node for pod in probe_set.pods if pod.may_enter and pod.region == cluster.region}
    down = down_nodes(cluster, pods)
    for role in policy.roles:
        for pod in role_pods(lasting_pods(pods, role, clusters), policy, role, preferred_nodes=enterable):
            name, node, namespace = pod["metadata"]["name"], pod["spec"]["nodeName"], pod["metadata"]["namespace"]
            if address := ipv4_of(pod):
                member = Participant(
                    region=cluster.region,
                    kind=PeerKind.MEMBER,
                    name=name,
                    address=address,
                    role=role.name,
                    node=node,
                    namespace=namespace,
                    idle=clusters.fleet.has_idle_database_pods,
                )
                host = probe_set.entering(cluster.region, node) if role in sources else None
                inside = host.inside(name, address, ipv6_of(pod)) if host else None
                identity = inside.identity if inside else ""
                is_down = not is_ready(pod) or node in down
                member = replace(member, ipv6_address=ipv6_of(pod))
                endpoints.append(FlowEndpoint(member, inside, identity=identity, is_down=is_down))
    for service in cluster.items("/api/v1/services"):
        key = service["metadata"]["namespace"], service["metadata"]["name"]
        if key == ("default", "kubernetes") and (address := cluster_ipv4(service["spec"])):
            endpoints.append(FlowEndpoint(Participant(cluster.region, PeerKind.API_SERVER, "kubernetes", address)))
    on_pod_network = (pod for pod in pods if not pod["spec"].get("hostNetwork"))  # others have their node's addresses
    return endpoints, any(map(ipv6_of, on_pod_network))


@contextmanager
def listening_in_database_pods(
    clusters: Clusters, endpoints: Sequence[FlowEndpoint]
) -> Iterator[tuple[tuple[FlowEndpoint, ...], list[Gap]]]:
    """Run UDP and SCTP listeners in the real database pods, if allowed, and yield the updated endpoints and gaps.

    TCP needs no listener, and one could take a port from a database that restarts.
    """
    policy = clusters.fleet.plan.policy
    assert policy is not None
    ports = unprivileged_ports(policy)
    allowed = Capability.WORKLOAD_LISTENERS in clusters.fleet.capabilities
    chosen = [
        endpoint
        for endpoint in endpoints
        if allowed and endpoint.pod and endpoint.pod.workload and endpoint.participant.role == DATABASE
    ]

    def listen(cluster: Cluster, endpoint: FlowEndpoint) -> FlowEndpoint:
        assert endpoint.pod is not None
        bound = start_port_listeners(
            cluster,
            endpoint.pod,
            LISTENER_SUFFIX,
            {"udp": ports, "sctp": ports},
            ttl=WORKLOAD_LISTENER_TTL,
        )
        name = f"{endpoint.pod.listener_name}-{LISTENER_SUFFIX}"
        return replace(endpoint, participant=replace(endpoint.participant, listening=bound), listener_name=name)

    def stop(cluster: Cluster, endpoint: FlowEndpoint) -> None:
        assert endpoint.pod is not None
        names = (f"{endpoint.pod.listener_name}-{suffix}" for suffix in (LISTENER_SUFFIX, SCAN_SUFFIX))
        run_probe(cluster, endpoint.pod, [ops.stop(name=name) for name in names])

    try:
        results = clusters.each(chosen, lambda endpoint: endpoint.participant.region, listen)
        started = {endpoint: result for endpoint, result in results if isinstance(result, FlowEndpoint)}
        gaps = [
            Gap.of(endpoint.participant.region, f"listeners in {endpoint.participant.name}", result, ("trials",))
            for endpoint, result in results
            if endpoint not in started
        ]
        yield tuple(started.get(endpoint, endpoint) for endpoint in endpoints), gaps
    finally:
        clusters.each(chosen, lambda endpoint: endpoint.participant.region, stop)


def to_flow_endpoint(test_pod: PolicyPod) -> FlowEndpoint:
    """Convert a running test pod to an endpoint."""
    pod = test_pod.pod
    assert pod.address is not None, "the pod must be running"
    return FlowEndpoint(
        Participant(
            region=pod.region,
            kind=test_pod.kind,
            name=pod.name,
            address=pod.address,
            role=test_pod.role,
            node=pod.node,
            namespace=pod.namespace,
            listening=test_pod.listeners,
            ipv6_address=pod.ipv6_address,
            family=pod.family,
            labels=((OWNED, "true"), *test_pod.labels),
        ),
        pod,
        test_pod.listener_name,
        pod.identity,
        test_pod.node_ports,
        unrestricted=test_pod.unrestricted,
        scan_only=test_pod.scan_only,
        relabelled=test_pod.relabelled,
    )
