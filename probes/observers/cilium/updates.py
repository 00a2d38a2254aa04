"""Test without exec that Cilium's agents receive the updates of the other clusters.

A global Service that is created now reaches a node only through the remote clustermesh-apiserver, KVStoreMesh and the
node's agent. Traffic between pods shows none of these, and their own status lags a lost connection by minutes.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ProbeError
from meshproof.logs import ignore_errors
from meshproof.model.cidr import parse_ipv4
from meshproof.model.facts import (
    DatastoreCertificate,
    DatastoreProbe,
    Federation,
    Gap,
    LoadBalancingTrial,
    PublishedNode,
)
from meshproof.model.formatting import grouped
from meshproof.model.plan import mesh_name, regions_by_mesh_name
from meshproof.model.sampling import shuffle_key
from meshproof.polling import poll
from meshproof.probes.messages import Handshake
from meshproof.probes.observers.cilium.api import cilium_objects
from meshproof.probes.observers.cilium.settings import SELECTOR, host_aliases
from meshproof.probes.observers.control_plane.global_service import (
    DATAPATH_TIMEOUT,
    PART,
    POLL_BACKOFF,
    GlobalTestService,
    connect_to_service,
    first_pods,
)
from meshproof.probes.observers.control_plane.tcp_connect import DatastoreEndpoint, connect_from
from meshproof.probes.observers.observer import node_results
from meshproof.probes.observers.tls.certificates import (
    CertificateCheck,
    TlsTarget,
    presented_chain,
    tls_operation,
    verify_certificate,
)
from meshproof.probes.runtime.agent_client import run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AGENT_SELECTOR, cilium_namespace
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet, first_on_each_node

MAX_NODES = 32
"""The number of nodes that are tested in each cluster. Each run draws another sample."""

KVSTORE = "clustermesh-apiserver"
DOMAIN = "mesh.cilium.io"


def observe_updates(clusters: Clusters, probe_set: ProbeSet, service: GlobalTestService) -> Federation:
    """Read the CiliumNodes and the kvstores' certificates, and connect to the new global Service from each node."""
    gaps = list(service.gaps)
    published = clusters.observe_regions(_published_nodes, gaps, "CiliumNodes", ("published_nodes",))
    clients = _Clients(clusters, service, [pod for pod in probe_set.on_pods() if pod.region in service.objects])
    clients.run(_sample([pod for pod in first_on_each_node(probe_set) if pod.region in service.objects], clusters))
    ports = _node_ports(clusters)
    hosts = clusters.observe_regions(_kvstore_hosts, [], "the addresses of other clusters")
    return Federation(
        balance=tuple(clients.trials.values()),
        connects=_probe_kvstores(clusters, clients.pending, ports),
        certificates=_served_certificates(clusters, probe_set.on_pods(), ports),
        published_nodes=tuple(node for nodes in published.values() for node in nodes),
        gaps=(*gaps, *clients.gaps),
        without_agents=True,
        aliases=tuple((region, tuple(host.partition(".")[0] for host in names)) for region, names in hosts.items()),
        alias_addresses=tuple(
            (region, host.partition(".")[0], addresses)
            for region, aliases in hosts.items()
            for host, addresses in aliases.items()
        ),
    )


def _published_nodes(cluster: Cluster) -> list[PublishedNode]:
    nodes = []
    for item in cilium_objects(cluster, "ciliumnodes"):
        listed = (item.get("spec") or {}).get("addresses") or ()
        addresses = (parse_ipv4(address.get("ip")) for address in listed if address.get("type") == "InternalIP")
        nodes.append(PublishedNode(cluster.region, item["metadata"]["name"], tuple(filter(None, addresses))))
    return nodes


def _sample(pods: Sequence[ProbePod], clusters: Clusters) -> list[ProbePod]:
    shuffled = sorted(pods, key=lambda pod: shuffle_key(clusters.run_id, pod.node_key))
    chosen = {pod for group in grouped((pod.region, pod) for pod in shuffled).values() for pod in group[:MAX_NODES]}
    return [pod for pod in pods if pod in chosen]


@dataclass
class _Clients:
    """The probe pods that test the global Service. A pod is `pending` until every cluster's backends have served it."""

    clusters: Clusters
    service: GlobalTestService
    backends: Sequence[ProbePod]
    pending: list[ProbePod] = field(default_factory=list)
    trials: dict[ProbePod, LoadBalancingTrial] = field(default_factory=dict)
    gaps: list[Gap] = field(default_factory=list)

    def run(self, pods: Sequence[ProbePod]) -> None:
        """Connect to the global Service until each of `pods` has reached every cluster, or the time budget ends.

        The convergence budget starts only once the nodes have programmed the Service.
        """
        self.pending = list(pods)
        budgets = self.clusters.fleet.plan.budgets
        timeout, budget = budgets.extend(DATAPATH_TIMEOUT), budgets.convergence
        poll(self._connect, until=lambda _: self._all_served(), within=timeout, wait=POLL_BACKOFF)
        if self.pending:
            poll(self._connect, until=lambda _: not self.pending, within=budget, wait=POLL_BACKOFF, min_attempts=2)

    def _all_served(self) -> bool:
        return all(self.trials[pod].served_by for pod in self.pending)

    def _connect(self) -> None:
        def connect(cluster: Cluster, pod: ProbePod) -> LoadBalancingTrial:
            return connect_to_service(cluster, pod, self.service, self.backends, ())

        results = self.clusters.each(self.pending, lambda pod: pod.region, connect)
        earlier = {pod: self.trials.pop(pod) for pod in self.pending if pod in self.trials}
        self.pending = []
        for pod, trial in node_results(results, self.gaps, "connections to the global test Service", (PART,)):
            served = dict(earlier.get(pod, trial).served_by) | dict(trial.served_by)
            self.trials[pod] = replace(trial, served_by=tuple(sorted(served.items())))
            if not self._is_final(self.trials[pod]):
                self.pending.append(pod)

    def _is_final(self, trial: LoadBalancingTrial) -> bool:
        """Return whether every cluster has served a connection, except those whose pods are unreachable."""
        missing = self.service.objects.keys() - dict(trial.served_by).keys()
        return not missing or bool(trial.served_by and trial.failed and missing.isdisjoint(trial.direct))


def _probe_kvstores(
    clusters: Clusters, pods: Sequence[ProbePod], ports: Mapping[str, int]
) -> tuple[DatastoreProbe, ...]:
    """Open TCP connections to the remote kvstores from one of `pods` per region, to explain missing updates."""

    def connect(cluster: Cluster, pod: ProbePod) -> list[DatastoreProbe]:
        endpoints = _node_port_endpoints(cluster, ports, limit=MAX_NODES)
        return connect_from(cluster, pod, endpoints) if endpoints else []

    results = clusters.each(first_pods(pods), lambda pod: pod.region, connect)
    return tuple(probe for _, probes in results if not isinstance(probes, ProbeError) for probe in probes)


def _served_certificates(
    clusters: Clusters, pods: Sequence[ProbePod], ports: Mapping[str, int]
) -> tuple[DatastoreCertificate, ...]:
    """Fetch the kvstores' TLS certificates from one pod in each region.

    A failure is not a gap, because pods are not required to reach the kvstores.
    """
    plan = clusters.fleet.plan
    regions = regions_by_mesh_name(plan)

    def fetch(cluster: Cluster, pod: ProbePod) -> list[DatastoreCertificate]:
        endpoints = _node_port_endpoints(cluster, ports, limit=1)
        endpoints += _cluster_ip_endpoints(cluster, mesh_name(plan.region(pod.region)))
        if not endpoints:
            return []
        targets = [
            TlsTarget(endpoint.address, endpoint.port, f"{endpoint.remote}.{DOMAIN}", request=b"")
            for endpoint in endpoints
        ]
        handshakes = run_operation(cluster, pod, tls_operation(targets))["targets"]
        return [
            dates.of_datastore(regions[endpoint.remote].name, pod.region, target.name)
            for endpoint, target, handshake in zip(endpoints, targets, handshakes, strict=True)
            if (dates := _read_dates(handshake))
        ]

    results = clusters.each(first_pods(pods), lambda pod: pod.region, fetch)
    return tuple(certificate for _, served in results if not isinstance(served, ProbeError) for certificate in served)


def _read_dates(handshake: Handshake) -> CertificateCheck | None:
    """Return the unverified details of a handshake's certificate, such as its validity; None if missing or invalid.

    The certificate cannot be verified, because the trusted CAs are in a Secret.
    """
    if chain := presented_chain(handshake):
        with ignore_errors("reading a kvstore's certificate", ValueError):
            return replace(verify_certificate(chain[0], DOMAIN, []), verified=None, problem="")
    return None


def _node_port_endpoints(cluster: Cluster, ports: Mapping[str, int], *, limit: int) -> list[DatastoreEndpoint]:
    """Return the NodePort endpoints of remote kvstores, at most `limit` per host name. `ports` is by cluster name."""
    return [
        DatastoreEndpoint(name, address, port)
        for host, addresses in _kvstore_hosts(cluster).items()
        for name, port in ports.items()
        if host.startswith(f"{name}.")
        for address in addresses[:limit]
    ]


def _kvstore_hosts(cluster: Cluster) -> dict[str, tuple[IPv4Address, ...]]:
    """Return the addresses of remote kvstores by host name, from the hostAliases of KVStoreMesh or else an agent."""
    clients = [*_cilium_pods(cluster, SELECTOR)[:1], *_cilium_pods(cluster, AGENT_SELECTOR)[:1]]
    return next(filter(None, map(host_aliases, clients)), {})


def _cluster_ip_endpoints(cluster: Cluster, name: str) -> list[DatastoreEndpoint]:
    """Return the ClusterIP and port of the cluster's clustermesh-apiserver Service; [] if it has no IPv4 ClusterIP.

    The ClusterIP is used even if the Service is a LoadBalancer. `name` is the cluster's name in Cluster Mesh.
    """
    spec = _service_spec(cluster)
    address = parse_ipv4(spec.get("clusterIP"))
    return [DatastoreEndpoint(name, address, int(spec["ports"][0]["port"]))] if address else []


def _cilium_pods(cluster: Cluster, selector: str) -> list[KubeObject]:
    namespace = cilium_namespace(cluster)
    pods = cluster.items("/api/v1/pods", labelSelector=selector)
    return [pod for pod in pods if pod["metadata"]["namespace"] == namespace]


def _node_ports(clusters: Clusters) -> dict[str, int]:
    """Return the NodePort of clustermesh-apiserver by cluster name, for Services of type NodePort only.

    A load balancer is left out, because the probe pods' network policy need not allow traffic to it.
    """
    specs = clusters.observe_regions(_service_spec, [], "the kvstore's port")
    return {
        mesh_name(clusters.fleet.plan.region(region)): int(spec["ports"][0]["nodePort"])
        for region, spec in specs.items()
        if spec.get("type") == "NodePort"
    }


def _service_spec(cluster: Cluster) -> KubeObject:
    namespace = cilium_namespace(cluster)
    for service in cluster.items("/api/v1/services"):
        if (service["metadata"]["namespace"], service["metadata"]["name"]) == (namespace, KVSTORE):
            return dict(service["spec"])
    return {}
