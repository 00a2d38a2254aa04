"""The CoreDNS configuration of a lab cluster, and the Service through which other clusters reach it."""

from meshproof.analysis.formation.members import database_of
from meshproof.lab.cluster.manifests import service
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import LabRegion, LabTopology

_DNS_LABELS = {"k8s-app": "kube-dns"}
_DNS_TTL_S = 2
"""The DNS TTL in seconds. It is below the published guides' 10 and kubeadm's 30, so that changes propagate quickly."""


def node_port_service(region: LabRegion) -> KubeObject:
    """Return the NodePort Service that exposes CoreDNS to other clusters if ClusterIPs are not routed between them."""
    ports = [
        {"name": name, "port": 53, "protocol": protocol, "targetPort": 53, "nodePort": region.dns_port}
        for name, protocol in (("dns", "UDP"), ("dns-tcp", "TCP"))
    ]
    address = str(region.plan.service_cidr[53])
    return service("kube-system", "kube-dns-lb", _DNS_LABELS, clusterIP=address, ports=ports, type="NodePort")


def corefile(topology: LabTopology, region: LabRegion) -> str:
    """Return the region's Corefile, which forwards queries for other regions' names to those regions' DNS servers.

    The forwarded zone is the other region's cluster domain or its database zone.
    """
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
    cache {_DNS_TTL_S}
    loop
    reload 2s 1s
    loadbalance
}}
{forwards}"""


def _upstreams(topology: LabTopology, other: LabRegion) -> list[str]:
    if topology.plan.services_routed:
        return [str(other.plan.dns_address)]
    return [f"{node.address}:{other.dns_port}" for node in other.nodes]
