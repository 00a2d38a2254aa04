"""List the nodes, pods and Services of every cluster through the Kubernetes API."""

import socket
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from ipaddress import IPv4Address

from meshproof.analysis.scope import component_of, restrict_inventory
from meshproof.analysis.underlay.nodes import CLUSTERMESH_SERVICE
from meshproof.kube.absence import list_unfiltered, observed_pods, unavailable_nodes
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import is_member, runs_cockroachdb
from meshproof.kube.errors import ProbeError
from meshproof.kube.nodes import excluding_label, is_cordoned, is_leaving, is_new
from meshproof.kube.objects import is_ready
from meshproof.kube.pod_status import node_problem
from meshproof.model.changes import Dependency
from meshproof.model.cidr import parse_ipv4
from meshproof.model.facts import ExcludedNode, Gap, Inventory, Node, Pod, Service
from meshproof.model.facts.availability import Problem, State
from meshproof.model.facts.inventory import describe_node_problem
from meshproof.model.plan import Plan, RegionPlan
from meshproof.probes.observers.observer import Phase, observer
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import ipv4_of
from meshproof.probes.runtime.permissions import RbacRule
from meshproof.probes.runtime.probe_pods import ProbeSet

COLLECTIONS = ("nodes", "pods", "services")
TERMINAL_PHASES = ("Succeeded", "Failed")
KEPT_ANNOTATIONS = ("k3s.io/node-args", "projectcalico.org/", "network.cilium.io/", "io.cilium.")
"""Prefixes of node annotations whose values are recorded. Others can hold secrets, such as BGP passwords."""

CORDONED, AUTOSCALING, DELETED = "cordoned", "autoscaling", "deleted"

_RULES = [RbacRule("list", "", kind, None, "for the inventory") for kind in ("nodes", "pods", "services")]


@observer("inventory", phase=Phase.SNAPSHOT, needs=(), rbac=_RULES, depends_on=Dependency.NETWORK)
def observe_inventory(clusters: Clusters, probe_set: ProbeSet) -> Inventory:
    """List the nodes, pods and Services of all regions. A failed request is a gap for that region and resource."""
    gaps: list[Gap] = []
    objects: dict[tuple[str, str], list[KubeObject]] = {}
    requests = [(region, collection) for region in clusters.regions for collection in COLLECTIONS]

    def list_objects(cluster: Cluster, request: tuple[str, str]) -> list[KubeObject]:
        return list_unfiltered(cluster, f"/api/v1/{request[1]}")

    for (region, collection), response in clusters.each(requests, lambda request: request[0], list_objects):
        if isinstance(response, ProbeError):
            gaps.append(Gap.of(region, collection, response))
            response = []
        objects[region, collection] = response
    nodes: list[Node | ExcludedNode] = []
    pods: list[Pod] = []
    unobserved: list[Pod] = []
    plan = clusters.fleet.plan
    for region in clusters.regions:
        listed = objects[region, "nodes"], objects[region, "pods"]
        is_complete = not any(gap.region == region for gap in gaps)
        unavailable = unavailable_nodes(plan, region, *listed, probe_set.problems(region)) if is_complete else {}
        selected = list(_select_nodes(plan, region, *listed, unavailable=unavailable, probe_set=probe_set))
        nodes += selected
        excluded = (node for node in selected if isinstance(node, ExcludedNode))
        unplanned = {node.node.name for node in excluded if not (node.planned or node.problem)}
        observed = set(map(_pod_key, observed_pods(plan, region, *listed, probe_set.silent_nodes(region))))
        for item in objects[region, "pods"]:
            pod = read_pod(region, item)
            if pod.phase in TERMINAL_PHASES:
                continue
            is_observed = _pod_key(item) in observed and pod.node not in unplanned
            (pods if is_observed else unobserved).append(pod)
    inventory = Inventory(
        nodes=tuple(node for node in nodes if isinstance(node, Node)),
        excluded_nodes=tuple(node for node in nodes if isinstance(node, ExcludedNode)),
        pods=tuple(pods),
        services=tuple(
            read_service(region, item, resolve=item["metadata"]["name"] == CLUSTERMESH_SERVICE)
            for region in clusters.regions
            for item in objects[region, "services"]
        ),
        gaps=tuple(gaps),
        unreachable=clusters.unreachable,
        obstacles=probe_set.obstacles(),
        undeclared_database=tuple(
            region
            for region in clusters.regions
            if plan.database is None and any(map(runs_cockroachdb, objects[region, "pods"]))
        ),
        probe_images=_probe_images(probe_set, {region: objects[region, "pods"] for region in clusters.regions}),
    )
    return restrict_inventory(inventory, plan, unobserved)


def _probe_images(probe_set: ProbeSet, pods: Mapping[str, Sequence[KubeObject]]) -> tuple[tuple[str, str, str], ...]:
    """Return (region, node, digest) for the probe pods' containers. Runtimes differ in what precedes the digest."""
    nodes = {(pod.region, pod.namespace, pod.name): pod.node for pod in probe_set.pods}
    images = {
        (region, node, container["imageID"].rpartition("@")[2].rpartition("/")[2])
        for region, items in pods.items()
        for item in items
        if (node := nodes.get((region, *_pod_key(item))))
        for container in item.get("status", {}).get("containerStatuses") or ()
        if container.get("imageID") and container.get("name") == item["spec"]["containers"][0]["name"]
    }
    return tuple(sorted(images))


def _pod_key(pod: KubeObject) -> tuple[str, str]:
    return pod["metadata"]["namespace"], pod["metadata"]["name"]


def _select_nodes(
    plan: Plan,
    region: str,
    nodes: Sequence[KubeObject],
    pods: Sequence[KubeObject],
    *,
    unavailable: Mapping[str, str],
    probe_set: ProbeSet,
) -> Iterator[Node | ExcludedNode]:
    """Yield each node of a cluster as a `Node` or an `ExcludedNode`, including deleted nodes whose pods remain.

    `unavailable` maps the name of each unavailable node to why the mesh or the database needs it, or to "".
    """
    hosts = {pod["spec"].get("nodeName") for pod in pods if plan.database and is_member(pod, plan.database, region)}
    problems = probe_set.problems(region)

    def exclude(node: Node, reason: str, problem: Problem | None = None, *, planned: bool = False) -> ExcludedNode:
        excluded = ExcludedNode(node, reason, runs_database=node.name in hosts, planned=planned, problem=problem)
        return replace(excluded, unready_components=_unready_components(node, pods)) if excluded.is_down else excluded

    for item in nodes:
        node = replace(read_node(region, item), needed_because=unavailable.get(item["metadata"]["name"], ""))
        reason = exclusion_reason(plan.region(region), item, probe_set)
        problem = node_problem(item) or problems.get(node.name)
        if problem and not _is_accounted_for(node, reason):
            yield exclude(node, describe_node_problem(problem), problem, planned=True)
        elif reason:
            yield exclude(node, reason, planned=reason == CORDONED)
        else:
            yield node
    for name in sorted(unavailable.keys() - {item["metadata"]["name"] for item in nodes}):
        node = Node(region, name, None, ready=False, needed_because=unavailable[name])
        problem = Problem(State.NODE_NOT_READY, reason="the Node was deleted") if node.needed_because else None
        yield exclude(node, DELETED, problem)


def _is_accounted_for(node: Node, reason: str | None) -> bool:
    """Return whether a node's problem is expected, and thus no fault, given the `reason` why the node is excluded."""
    if reason == AUTOSCALING:
        return not (node.ready or node.needed_because)
    return reason not in (None, CORDONED)


def _unready_components(node: Node, pods: Sequence[KubeObject]) -> tuple[str, ...]:
    own = (read_pod(node.region, pod) for pod in pods if pod["spec"].get("nodeName") == node.name)
    unready = (pod for pod in own if not (pod.ready or pod.terminating or pod.phase in TERMINAL_PHASES))
    return tuple(filter(None, (component_of(pod.labels) for pod in unready)))


def exclusion_reason(region: RegionPlan, node: KubeObject, probe_set: ProbeSet) -> str | None:
    """Return why a node is deliberately not tested, or None if there is no such reason.

    The reason is an excluding label ("key=value"), `CORDONED`, or `AUTOSCALING` for a node that is joining or leaving.
    A new node does not count as joining if it is Ready and the probe set has a gap for the node or its whole region.
    """
    name = node["metadata"]["name"]
    if label := excluding_label(node, region.exclude_nodes):
        return label
    if any(pod.node_key == (region.name, name) for pod in probe_set.pods):
        return None
    if not region.has_fixed_size:
        deployed = datetime.fromisoformat(probe_set.expires) - probe_set.ttl if probe_set.expires else datetime.now(UTC)
        has_gap = any(gap.region == region.name and gap.node in ("", name) for gap in probe_set.gaps)
        is_unobserved = is_ready(node) and has_gap
        is_joining = is_new(node, deployed) and not is_unobserved
        if is_joining or is_leaving(node):
            return AUTOSCALING
    return CORDONED if probe_set.pods and is_cordoned(node) and is_ready(node) else None


def read_node(region: str, node: KubeObject) -> Node:
    """Parse a Node object."""
    status = node.get("status", {})
    addresses = [
        (entry["type"], entry["address"]) for entry in status.get("addresses") or [] if ":" not in entry["address"]
    ]
    conditions = {condition["type"]: condition["status"] for condition in status.get("conditions") or []}
    return Node(
        region=region,
        name=node["metadata"]["name"],
        internal_ip=next((IPv4Address(address) for kind, address in addresses if kind == "InternalIP"), None),
        ready=conditions.get("Ready") == "True",
        labels=_metadata_pairs(node, "labels"),
        annotations=tuple(
            (key, value if key.startswith(KEPT_ANNOTATIONS) else "")
            for key, value in _metadata_pairs(node, "annotations")
        ),
        conditions=tuple(sorted(conditions.items())),
        external_ip=next((IPv4Address(address) for kind, address in addresses if kind == "ExternalIP"), None),
        leaving=is_leaving(node),
    )


def read_pod(region: str, pod: KubeObject) -> Pod:
    """Parse a Pod object."""
    metadata, spec, status = pod["metadata"], pod["spec"], pod.get("status", {})
    return Pod(
        region=region,
        namespace=metadata["namespace"],
        name=metadata["name"],
        node=spec.get("nodeName"),
        ip=ipv4_of(pod),
        host_network=bool(spec.get("hostNetwork")),
        phase=status.get("phase", "Pending"),
        ready=is_ready(pod),
        labels=_metadata_pairs(pod, "labels"),
        created=metadata.get("creationTimestamp") or "",
        terminating=bool(metadata.get("deletionTimestamp")),
        host_ports=tuple(
            port["hostPort"]
            for container in spec.get("containers") or []
            for port in container.get("ports") or []
            if port.get("hostPort")
        ),
    )


def read_service(region: str, service: KubeObject, *, resolve: bool = True) -> Service:
    """Parse a Service object, ignoring IPv6 ClusterIPs. `resolve` looks up the host names of its load balancers."""
    spec = service["spec"]
    addresses = [*(spec.get("clusterIPs") or []), spec.get("clusterIP") or "None"]
    node_ports = tuple(port["nodePort"] for port in spec.get("ports") or [] if port.get("nodePort"))
    return Service(
        region=region,
        namespace=service["metadata"]["namespace"],
        name=service["metadata"]["name"],
        cluster_ip=next((IPv4Address(text) for text in addresses if text != "None" and ":" not in text), None),
        kind=spec.get("type", "ClusterIP"),
        ports=tuple(port["port"] for port in spec.get("ports") or []),
        node_ports=node_ports,
        balancers=tuple(balancer_addresses(service)[0]) if resolve and not node_ports else (),
        selector=tuple(sorted((spec.get("selector") or {}).items())),
        target_ports=tuple(str(port.get("targetPort") or port["port"]) for port in spec.get("ports") or []),
    )


def _metadata_pairs(manifest: KubeObject, field: str) -> tuple[tuple[str, str], ...]:
    return tuple(sorted((manifest["metadata"].get(field) or {}).items()))


def balancer_addresses(service: KubeObject) -> tuple[list[IPv4Address], list[str]]:
    """Return a Service's load balancer addresses, and "HOSTNAME: ERROR" for each failed lookup.

    AWS reports hostnames only. They are resolved on the runner, since even internal ones are in public DNS.
    """
    addresses: list[IPv4Address] = []
    unresolved: list[str] = []
    for balancer in (service.get("status", {}).get("loadBalancer") or {}).get("ingress") or []:
        if address := parse_ipv4(balancer.get("ip")):
            addresses.append(address)
        elif name := balancer.get("hostname"):
            try:
                records = socket.getaddrinfo(name, None, socket.AF_INET, socket.SOCK_STREAM)
                addresses += (IPv4Address(sockaddr[0]) for *_, sockaddr in records)
            except OSError as error:
                unresolved.append(f"{name}: {error.strerror}")
    return addresses, unresolved
