"""Observe Calico Enterprise federation: remote cluster connections and access control of the API servers.

Remote endpoints and credentials are stored in Secrets, which are not read. The endpoint is assumed to be the remote
cluster's control plane nodes, and the state of the credentials and the connection is inferred from Typha's log.
"""

import base64
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, replace
from http import HTTPStatus
from ipaddress import IPv4Address
from itertools import product

from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError, suppress_status
from meshproof.kube.transport import IDLE_CONNECTIONS
from meshproof.model.cidr import covers
from meshproof.model.facts import (
    AccessKind,
    AccessTrial,
    CredentialKind,
    DatastoreCertificate,
    DatastoreContent,
    Federation,
    Gap,
    RemoteCluster,
    RemoteClusterConfig,
)
from meshproof.model.formatting import format_list
from meshproof.model.plan import Plan, mesh_name
from meshproof.probes.messages import Handshake, HandshakesResult
from meshproof.probes.observers.calico.services import FEDERATED, observe_services
from meshproof.probes.observers.control_plane.global_service import (
    GlobalTestService,
    create_global_service,
    delete_global_service,
    probe_global_service,
)
from meshproof.probes.observers.control_plane.tcp_connect import DatastoreEndpoint, probe_datastores
from meshproof.probes.observers.inventory import read_node
from meshproof.probes.observers.tls.certificates import (
    TlsTarget,
    classify_handshake,
    load_certificates,
    presented_chain,
    self_signed_credential,
    tls_operation,
    verify_certificate,
)
from meshproof.probes.runtime.agent_client import run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import calico_group, calico_objects, served_groups
from meshproof.probes.runtime.permissions import CALICO_GROUPS, CALICO_NAMESPACES
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

API_SERVER_PORT = 6443
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
NO_API_ADDRESS = "the cluster has no control plane node: the endpoint of a managed API server cannot be determined"
TYPHA_SELECTOR = "k8s-app=calico-typha"
FEDERATION_USER = "system:serviceaccount:kube-system:tigera-federation-remote-cluster"
FEDERATION_GROUPS = ("system:serviceaccounts", "system:serviceaccounts:kube-system", "system:authenticated")

READ_PERMISSIONS = tuple(("", plural, verb) for plural in ("nodes", "pods") for verb in ("list", "watch"))
WRITE_PERMISSIONS = tuple(
    (group, plural, verb)
    for group, plural in (
        ("", "nodes"),
        ("", "pods"),
        ("", "secrets"),
        *product(CALICO_GROUPS, ("ippools", "bgppeers", "globalnetworkpolicies")),
    )
    for verb in ("create", "update", "patch", "delete")
)
"""A sample of the (group, resource, verb) permissions that the federation ServiceAccount must not have."""

DRY_RUN_REQUEST = (
    b"POST /api/v1/namespaces/default/configmaps?dryRun=All HTTP/1.1\r\nHost: kubernetes\r\nConnection: close\r\n"
    b"Content-Type: application/json\r\nContent-Length: %d\r\n\r\n%s"
)
DRY_RUN_BODY = b'{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"meshproof-probe"}}'
"""Submitted as a dry run, so nothing is created even if the request is accepted."""

_EVENT = re.compile(
    r"(?P<synced>Sending in-sync update)|(?P<failed>Sending connection failed update)"
    r"|(?P<unusable>Unable to get datastore config|access secret was not found)"
)
_NAME = re.compile(r"RemoteClusterConfiguration\((?P<name>[^)]+)\)")
_REFUSED = re.compile(r"\b40[13]\b|[Uu]nauthorized|[Ff]orbidden")
_CERTIFICATE_ERROR = re.compile(r"x509|CERTIFICATE_VERIFY_FAILED|certificate verify failed", re.IGNORECASE)
_UNAUTHORIZED = (CredentialKind.NONE, CredentialKind.UNTRUSTED, CredentialKind.PLAINTEXT)


@dataclass(frozen=True, order=True)
class TyphaConnection:
    """The last logged state of Typha's connection to a remote cluster. Worse states sort first."""

    synced: bool
    usable: bool
    failures: int
    message: str


NO_TYPHA = TyphaConnection(synced=False, usable=False, failures=0, message="no Typha pod is running")


@dataclass(frozen=True)
class _ClusterState:
    """The federation state read from one cluster's API server.

    Attributes:
        names: the names of its RemoteClusterConfigurations.
        connections: Typha's connection state by name; None if no Typha is running.
        api_addresses: the InternalIPs of its control plane nodes.
        nodes: InternalIP by node name.
        block_nodes: the affine node of each IPAM block.
        readable: whether the federation ServiceAccount has the read permissions that it needs.
        writable: the federation ServiceAccount's write permissions, such as "delete ippools".
    """

    names: tuple[str, ...]
    connections: Mapping[str, TyphaConnection] | None
    api_addresses: tuple[IPv4Address, ...]
    nodes: Mapping[str, IPv4Address | None]
    block_nodes: tuple[str, ...]
    readable: bool
    writable: tuple[str, ...]


def observe_federation(clusters: Clusters, probe_set: ProbeSet) -> Federation:
    """Gather the facts on Calico's federation: RemoteClusterConfigurations, Typha logs and RBAC permissions.

    Each API server is then probed from the other regions.
    """
    plan = clusters.fleet.plan
    gaps: list[Gap] = []
    views = clusters.observe_regions(_observe, gaps, "federation")
    unread: dict[str, object] = {mesh_name(plan.region(gap.region)): gap.as_error() for gap in gaps}
    by_name = {mesh_name(plan.region(region)): view for region, view in views.items()}
    unread |= {name: NO_API_ADDRESS for name, view in by_name.items() if not view.api_addresses}
    federates = any(view.names for view in views.values())
    remotes: list[RemoteCluster] = []
    settings: list[RemoteClusterConfig] = []
    for region, view in views.items():
        for name in view.names:
            remote = resolve_cluster_name(name, plan)
            if remote in unread:
                gaps.append(Gap.of(region, f"the configuration for {remote}", unread[remote], ("settings",)))
            else:
                settings += _infer_config(region, remote, name, view, by_name)
            state = view.connections.get(name) if view.connections is not None else NO_TYPHA
            if state is None:
                gaps.append(Gap(region, f"the connection to {name}", "no status in Typha's log", ("remotes",)))
            else:
                remotes.append(read_remote(region, remote, state))
    links = {(remote.region, remote.remote): remote for remote in remotes}
    endpoints = {region: _remote_api_servers(plan, region, views) for region in clusters.regions}
    test_service = create_global_service(clusters, probe_set, FEDERATED) if federates else GlobalTestService(FEDERATED)
    # The threads overlap the timeouts if a region is unreachable.
    with ExitStack() as cleanup, ThreadPoolExecutor(max_workers=2) as executor:
        cleanup.callback(delete_global_service, clusters, test_service)
        connect_future = executor.submit(probe_datastores, clusters, probe_set, endpoints)
        balance_future = executor.submit(
            probe_global_service, clusters, probe_set, test_service, probe_set.on_pods(), remotes
        )
        certificates, trials, tls_gaps = _probe_tls(clusters, probe_set, views, links)
        services, service_gaps = observe_services(clusters)
        connects, connect_gaps = connect_future.result()
        balance, balance_gaps = balance_future.result()
    return Federation(
        remotes=tuple(remotes),
        settings=tuple(settings),
        certificates=tuple(certificates),
        trials=(*trials, *_account_access(plan, views, links)),
        connects=connects,
        contents=tuple(read_contents(plan, views)),
        services=tuple(services),
        balance=tuple(balance),
        gaps=(*gaps, *connect_gaps, *tls_gaps, *service_gaps, *balance_gaps),
    )


def _observe(cluster: Cluster) -> _ClusterState:
    nodes = [read_node(cluster.region, item) for item in cluster.items("/api/v1/nodes")]
    group = calico_group(cluster)
    names = tuple(item["metadata"]["name"] for item in remote_configurations(cluster, group))
    served = {"", *served_groups(cluster)}
    writes = [permission for permission in WRITE_PERMISSIONS if permission[0] in served]
    permissions = (*READ_PERMISSIONS, *writes)
    allowed = dict(
        map_concurrently(lambda permission: _is_allowed(cluster, *permission), permissions, limit=IDLE_CONNECTIONS)
    )
    return _ClusterState(
        names=names,
        connections=read_typha_connections(cluster) if names else {},
        api_addresses=tuple(
            node.internal_ip for node in nodes if node.internal_ip and CONTROL_PLANE in dict(node.labels)
        ),
        nodes={node.name: node.internal_ip for node in nodes},
        block_nodes=tuple(_block_nodes(calico_objects(cluster, group, "ipamblocks"))),
        readable=all(allowed[permission] for permission in READ_PERMISSIONS),
        writable=tuple(
            dict.fromkeys(f"{verb} {plural}" for group, plural, verb in writes if allowed[group, plural, verb])
        ),
    )


def remote_configurations(cluster: Cluster, group: str) -> list[KubeObject]:
    """List the RemoteClusterConfigurations. Open-source Calico does not define the kind and has none."""
    with suppress_status(HTTPStatus.NOT_FOUND):
        return calico_objects(cluster, group, "remoteclusterconfigurations")
    return []


def read_typha_connections(cluster: Cluster) -> dict[str, TyphaConnection] | None:
    """Return the worst state of each connection across all Typha pods, or None if none is running."""
    per_pod = []
    for pod in cluster.items("/api/v1/pods", labelSelector=TYPHA_SELECTOR):
        metadata = pod["metadata"]
        if metadata["namespace"] in CALICO_NAMESPACES and pod.get("status", {}).get("phase") == "Running":
            log = cluster.text(f"/api/v1/namespaces/{metadata['namespace']}/pods/{metadata['name']}/log")
            per_pod.append(parse_typha_log(log))
    return _worst(per_pod) if per_pod else None


def parse_typha_log(log: str) -> dict[str, TyphaConnection]:
    """Parse a Typha log into the last state of each RemoteClusterConfiguration, by name."""
    states: dict[str, TyphaConnection] = {}
    for line in log.splitlines():
        remote, event = _NAME.search(line), _EVENT.search(line)
        if remote is None or event is None:
            continue
        previous = states.get(remote["name"])
        failures = (previous.failures if previous else 0) + bool(event["failed"])
        message = "" if event["synced"] else line[event.start() :].strip()
        states[remote["name"]] = TyphaConnection(bool(event["synced"]), not event["unusable"], failures, message)
    return states


def _worst(per_pod: Sequence[Mapping[str, TyphaConnection]]) -> dict[str, TyphaConnection]:
    """Return each remote cluster's worst state across Typha pods. It is in sync only if every pod reports that."""
    worst = {
        name: min(states[name] for states in per_pod if name in states) for reported in per_pod for name in reported
    }
    return {
        name: state for name, state in worst.items() if not state.synced or all(name in states for states in per_pod)
    }


def read_remote(region: str, remote: str, state: TyphaConnection) -> RemoteCluster:
    """Return the `RemoteCluster` fact for Typha's connection from `region` to the cluster `remote`."""
    return RemoteCluster(
        region=region,
        node=None,
        remote=remote,
        connected=state.synced,
        ready=state.synced,
        synced=state.synced,
        failures=state.failures,
        message=state.message,
    )


def resolve_cluster_name(name: str, plan: Plan) -> str:
    """Map a RemoteClusterConfiguration name ("calico-cluster-us-east-2") to a planned cluster, or return it as is."""
    known = sorted((mesh_name(region) for region in plan.regions), key=len, reverse=True)
    return next((cluster for cluster in known if name == cluster or name.endswith(f"-{cluster}")), name)


def _infer_config(
    region: str, remote: str, name: str, view: _ClusterState, views: Mapping[str, _ClusterState]
) -> Iterator[RemoteClusterConfig]:
    """Yield the inferred endpoint and credentials of the RemoteClusterConfiguration `name` in `region`.

    Yield nothing if the `remote` cluster is in the plan, but the addresses of its control plane nodes are unknown.
    """
    addresses = views[remote].api_addresses if remote in views else ()
    state = (view.connections or {}).get(name)
    if addresses or remote == name:
        yield RemoteClusterConfig(
            region=region,
            remote=remote,
            host=str(addresses[0]) if addresses else "",
            port=API_SERVER_PORT if addresses else 0,
            addresses=addresses,
            credentials=None if state is None else ("ca", "token") if state.usable else (),
        )


# --- RBAC permissions and datastore contents ----------------------------------------------------------------------


def _is_allowed(cluster: Cluster, group: str, plural: str, verb: str) -> bool:
    """Return whether the federation ServiceAccount may `verb` a resource, according to a SubjectAccessReview."""
    review = {
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SubjectAccessReview",
        "spec": {
            "user": FEDERATION_USER,
            "groups": list(FEDERATION_GROUPS),
            "resourceAttributes": {"group": group, "resource": plural, "verb": verb},
        },
    }
    response = cluster.create("/apis/authorization.k8s.io/v1/subjectaccessreviews", review)
    return bool(response["status"]["allowed"])


def _account_access(
    plan: Plan, views: Mapping[str, _ClusterState], links: Mapping[tuple[str, str], RemoteCluster]
) -> Iterator[AccessTrial]:
    """Yield the federation ServiceAccount's read and write access to every API server.

    An established connection proves read access. All other results come from SubjectAccessReviews.
    """
    for source, target in plan.ordered_pairs():
        link, view = links.get((source.name, mesh_name(target))), views.get(target.name)
        if link is None or view is None:
            continue
        refused = _REFUSED.search(link.message) is not None
        detail = "Typha is in sync" if link.connected else link.message or "SubjectAccessReview"
        reads = link.connected or (view.readable and not refused)
        yield AccessTrial(target.name, source.name, CredentialKind.REMOTE, AccessKind.READ, reads, detail)
        detail = f"the ServiceAccount may {format_list(view.writable)}" if view.writable else "SubjectAccessReview"
        yield AccessTrial(
            target.name, source.name, CredentialKind.REMOTE, AccessKind.WRITE, bool(view.writable), detail
        )


def read_contents(plan: Plan, views: Mapping[str, _ClusterState]) -> Iterator[DatastoreContent]:
    """Count the nodes and IPAM blocks in each datastore by owning cluster.

    A node belongs to the cluster whose node CIDR contains it, and a block to its node's cluster. Entries without a
    match count as local, and so do those in a subnet that the cluster shares.
    """
    node_regions = {name: region for region, view in views.items() for name in view.nodes}
    for region in plan.regions:
        view = views.get(region.name)
        if view is None:
            continue
        counts: Counter[tuple[str, str]] = Counter()
        for address in view.nodes.values():
            owner = next(
                (candidate for candidate in (region, *plan.regions) if covers(candidate.node_cidrs, address)),
                region,
            )
            counts[mesh_name(owner), "nodes"] += 1
        for node in view.block_nodes:
            node_region = region.name if node in view.nodes else node_regions.get(node, region.name)
            counts[mesh_name(plan.region(node_region)), "blocks"] += 1
        for (owner_name, kind), count in sorted(counts.items()):
            yield DatastoreContent(region.name, owner_name, kind, count)


def _block_nodes(blocks: Iterable[KubeObject]) -> Iterator[str]:
    for block in blocks:
        kind, _, name = (block["spec"].get("affinity") or "").partition(":")
        if kind == "host":
            yield name


# --- API server probes from remote clusters -----------------------------------------------------------------------


def _remote_api_servers(plan: Plan, region: str, views: Mapping[str, _ClusterState]) -> list[DatastoreEndpoint]:
    others = (other for other in plan.others(region) if other.name in views)
    return [
        DatastoreEndpoint(mesh_name(other), address, API_SERVER_PORT)
        for other in others
        for address in views[other.name].api_addresses
    ]


def _probe_tls(
    clusters: Clusters,
    probe_set: ProbeSet,
    views: Mapping[str, _ClusterState],
    links: Mapping[tuple[str, str], RemoteCluster],
) -> tuple[list[DatastoreCertificate], list[AccessTrial], list[Gap]]:
    """Probe every API server as an unauthorized client from each other region, preferably from a node.

    Return (the servers' certificates, the results of the access attempts, errors of probes that could not run).
    """
    plan = clusters.fleet.plan
    untrusted = self_signed_credential("meshproof-untrusted")
    request = DRY_RUN_REQUEST % (len(DRY_RUN_BODY), DRY_RUN_BODY)
    sources = {pod.region: pod for pod in reversed((*probe_set.on_hosts(), *probe_set.on_pods()))}

    def targets(region: str) -> list[tuple[str, IPv4Address]]:
        others = (other.name for other in plan.others(region) if other.name in views)
        return [(name, views[name].api_addresses[0]) for name in others if views[name].api_addresses]

    def run(cluster: Cluster, pod: ProbePod) -> HandshakesResult:
        tls_targets = [
            TlsTarget(address, API_SERVER_PORT, str(address), request=request, protocols=("http/1.1",), **options)
            for _, address in targets(pod.region)
            for options in ({}, {"credential": untrusted}, {"plain": True})
        ]
        return run_operation(cluster, pod, tls_operation(tls_targets))

    certificates: list[DatastoreCertificate] = []
    trials: list[AccessTrial] = []
    gaps: list[Gap] = []
    for pod, result in clusters.each(
        [pod for pod in sources.values() if targets(pod.region)], lambda pod: pod.region, run
    ):
        if isinstance(result, ProbeError):
            gaps.append(Gap.of(pod.region, "TLS probes of remote API servers", result, ("trials", "certificates")))
            continue
        handshakes = result["targets"]
        for index, (name, address) in enumerate(targets(pod.region)):
            attempts = zip(_UNAUTHORIZED, handshakes[index * len(_UNAUTHORIZED) :], strict=False)
            for credential, handshake in attempts:
                trials.append(
                    AccessTrial(name, pod.region, credential, AccessKind.CONNECT, *classify_handshake(handshake))
                )
            link = links.get((pod.region, mesh_name(plan.region(name))))
            ca_bundle = clusters.cluster(name).ca_bundle
            anonymous = handshakes[index * len(_UNAUTHORIZED)]
            certificates.append(verify_api_certificate(name, pod.region, address, anonymous, ca_bundle, link))
    return certificates, trials, gaps


def verify_api_certificate(
    region: str,
    seen_from: str,
    address: IPv4Address,
    handshake: Handshake,
    ca_bundle: str,
    link: RemoteCluster | None,
) -> DatastoreCertificate:
    """Verify the certificate in a TLS probe result against the CA bundle of the API server's kubeconfig.

    The CA that the remote cluster uses is unknown, so a certificate error in its Typha log also fails verification.
    """
    host = str(address)
    if not handshake.get("certificate"):
        problem = str(handshake.get("alert") or handshake.get("detail") or f"TCP {handshake['outcome']}")
        return DatastoreCertificate(region, seen_from, host, (), None, problem)
    result = verify_certificate(
        base64.b64decode(handshake["certificate"]), host, load_certificates(ca_bundle), presented_chain(handshake)
    )
    typha_error = link.message if link is not None and _CERTIFICATE_ERROR.search(link.message) else ""
    if typha_error:
        result = replace(result, problem=result.problem or typha_error, verified=False)
    return result.of_datastore(region, seen_from, host)
