"""Generate the initial Kubernetes objects of a lab cluster.

CNI-specific objects come from the profile's `seed` module. The simulated API server loads the list at start-up. A real
API server receives it by POST, without the objects that have an owner, which controllers create.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from analysis.formation.members import database_of
from lab import database
from lab.cluster import rbac
from lab.cluster.manifests import (
    TOLERATE_ALL,
    WorkloadSpec,
    config_map,
    deployment,
    host_path,
    namespace,
    pod,
    service_account,
    storage_class,
)
from lab.cluster.profiles import MeshSeed, profile_of
from lab.kube.objects import KubeObject
from lab.runtime.agents_config import FIRST_KUBELET_PORT
from lab.runtime.host import coredns_program
from lab.topology import API_SERVER_PORT, LabNode, LabRegion, LabTopology

COREDNS_IMAGE = "registry.k8s.io/coredns/coredns:v1.12.1"
PAUSE_IMAGE = "lab.test/pause:3.10.1"

_DNS_REPLICAS = 2
_DNS_LABELS = {"k8s-app": "kube-dns"}
_DNS_TTL_S = 2
"""DNS TTL. Shorter than in the published guides (10 s) and kubeadm (30 s), so that changes propagate quickly."""

_MAX_UPSTREAMS = 15
"""The limit of CoreDNS's `forward` plugin."""


def objects(topology: LabTopology, region: LabRegion, credentials: Iterable[KubeObject] = ()) -> list[KubeObject]:
    """Return the region's initial objects in creation order, followed by `credentials`."""
    mesh = profile_of(topology).seed
    namespaces = ("default", "kube-system", *mesh.namespaces(), region.name)
    return [
        *map(namespace, namespaces),
        *mesh.kinds(),
        *(service_account(*account) for account in (("kube-system", "coredns"), *mesh.service_accounts())),
        *rbac.component_roles(),
        *rbac.mesh_roles(topology.cni),
        *rbac.verifier_roles(topology.plan, region.name),
        storage_class(),
        *(_node(topology, region, node, mesh) for node in region.nodes),
        *mesh.objects(topology, region),
        *_api_service(region),
        *_dns(topology, region),
        *mesh.workloads(topology, region),
        *database.objects(topology, region, database_of(topology.plan), PAUSE_IMAGE),
        *(demo_pod(node, number) for node in region.nodes for number in range(1, topology.pods_per_node + 1)),
        *credentials,
    ]


def _node(topology: LabTopology, region: LabRegion, node: LabNode, mesh: MeshSeed) -> KubeObject:
    labels = {
        "kubernetes.io/arch": "amd64",
        "kubernetes.io/hostname": node.name,
        "kubernetes.io/os": "linux",
        "topology.kubernetes.io/region": region.name,
        "topology.kubernetes.io/zone": f"{region.name}a",
        **mesh.node_labels(node),
    }
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": node.name, "labels": labels, "annotations": mesh.node_annotations(topology, node)},
        "spec": {"podCIDR": str(node.block), "podCIDRs": [str(node.block)]},
        "status": {
            # All kubelets listen on the management namespace's loopback, each on its own port.
            "addresses": [
                {"type": "InternalIP", "address": str(node.address)},
                {"type": "Hostname", "address": "127.0.0.1"},
            ],
            "conditions": mesh.node_conditions(node),
            "daemonEndpoints": {"kubeletEndpoint": {"Port": FIRST_KUBELET_PORT + topology.nodes.index(node)}},
        },
    }


def _api_service(region: LabRegion) -> list[KubeObject]:
    return [
        {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {
                "name": "kubernetes",
                "namespace": "default",
                "labels": {"component": "apiserver", "provider": "kubernetes"},
            },
            "spec": {
                "clusterIP": str(region.plan.service_cidr[1]),
                "clusterIPs": [str(region.plan.service_cidr[1])],
                "ports": [{"name": "https", "port": 443, "protocol": "TCP", "targetPort": API_SERVER_PORT}],
                "type": "ClusterIP",
            },
        },
        {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {
                "name": "kubernetes",
                "namespace": "default",
                "labels": {"kubernetes.io/service-name": "kubernetes"},
            },
            "addressType": "IPv4",
            "endpoints": [{"addresses": [str(region.nodes[0].address)], "conditions": {"ready": True}}],
            "ports": [{"name": "https", "port": API_SERVER_PORT, "protocol": "TCP"}],
        },
    ]


def _dns(topology: LabTopology, region: LabRegion) -> list[KubeObject]:
    """Return CoreDNS as kubeadm and k3s deploy it, with a NodePort Service if ClusterIPs are not routed."""
    service = _dns_service("kube-dns")
    service["metadata"]["labels"] |= {"kubernetes.io/cluster-service": "true", "kubernetes.io/name": "CoreDNS"}
    service["spec"] |= {"clusterIP": str(region.plan.dns_address), "clusterIPs": [str(region.plan.dns_address)]}
    spec = {
        "containers": [_coredns_container(region)],
        "dnsPolicy": "Default",
        "serviceAccountName": "coredns",
        "terminationGracePeriodSeconds": 1,
        "tolerations": TOLERATE_ALL,
        "volumes": [host_path("dns", "/var/run/coredns")],
    }
    return [
        config_map("kube-system", "coredns", {"Corefile": corefile(topology, region)}),
        service,
        *dns_node_port(topology, region),
        *deployment(
            region, WorkloadSpec("kube-system", "coredns", spec, _DNS_LABELS), (region.nodes * 2)[:_DNS_REPLICAS]
        ),
    ]


def dns_node_port(topology: LabTopology, region: LabRegion) -> list[KubeObject]:
    """Return the NodePort Service through which other clusters reach CoreDNS, unless ClusterIPs are routed."""
    if topology.plan.services_routed:
        return []
    service, address = _dns_service("kube-dns-lb"), str(region.plan.service_cidr[53])
    service["spec"] |= {"clusterIP": address, "clusterIPs": [address], "type": "NodePort"}
    for port in service["spec"]["ports"]:
        port["nodePort"] = region.dns_port
    return [service]


def _dns_service(name: str) -> KubeObject:
    return {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name, "namespace": "kube-system", "labels": dict(_DNS_LABELS)},
        "spec": {
            "ports": [
                {"name": "dns", "port": 53, "protocol": "UDP", "targetPort": 53},
                {"name": "dns-tcp", "port": 53, "protocol": "TCP", "targetPort": 53},
            ],
            "selector": dict(_DNS_LABELS),
            "type": "ClusterIP",
        },
    }


def _coredns_container(region: LabRegion) -> dict[str, Any]:
    # PowerDNS Recursor has no health endpoint, and loads its zones before it listens.
    readiness = {"readinessProbe": {"httpGet": {"path": "/ready", "port": 8181}}} if coredns_program() else {}
    return {
        **readiness,
        "name": "coredns",
        "image": COREDNS_IMAGE,
        # The simulated kubelet does not inject these variables.
        "env": [
            {"name": "KUBERNETES_SERVICE_HOST", "value": str(region.plan.service_cidr[1])},
            {"name": "KUBERNETES_SERVICE_PORT", "value": "443"},
        ],
        "ports": [
            {"name": "dns", "containerPort": 53, "protocol": "UDP"},
            {"name": "dns-tcp", "containerPort": 53, "protocol": "TCP"},
        ],
        "volumeMounts": [{"name": "dns", "mountPath": "/var/run/coredns"}],
    }


def corefile(topology: LabTopology, region: LabRegion) -> str:
    """Return the region's Corefile, with a stub zone for each other region: its own domain, if it has one."""
    plan = database_of(topology.plan)
    forwards = "".join(
        f"""\
{plan.domain(other.name) if plan.domains else plan.zone(other.name)}:53 {{
    log
    errors
    ready
    cache {_DNS_TTL_S}
    forward . {" ".join(_upstreams(topology, other))}
}}
"""
        for other in topology.regions
        if other is not region
    )
    return f"""\
.:53 {{
    errors
    health {{
        lameduck 1s
    }}
    ready
    kubernetes {region.plan.cluster_domain} in-addr.arpa ip6.arpa {{
        pods insecure
        fallthrough in-addr.arpa ip6.arpa
        ttl {_DNS_TTL_S}
    }}
    forward . /etc/resolv.conf {{
        max_concurrent 1000
    }}
    cache 30 {{
        disable success {region.plan.cluster_domain}
        disable denial {region.plan.cluster_domain}
    }}
    loop
    reload 2s 1s
    loadbalance
}}
{forwards}"""


def _upstreams(topology: LabTopology, other: LabRegion) -> list[str]:
    if topology.plan.services_routed:
        return [str(other.plan.dns_address)]
    return [f"{node.address}:{other.dns_port}" for node in other.nodes[:_MAX_UPSTREAMS]]


def demo_pod(node: LabNode, number: int) -> KubeObject:
    """Return an idle sample pod for the node."""
    spec = {
        "automountServiceAccountToken": False,
        "containers": [{"name": "pause", "image": PAUSE_IMAGE}],
        "nodeName": node.name,
        "restartPolicy": "Always",
        "terminationGracePeriodSeconds": 1,
        "tolerations": TOLERATE_ALL,
    }
    return pod("default", f"demo-{node.number}-{number}", {"app": "demo"}, spec)
