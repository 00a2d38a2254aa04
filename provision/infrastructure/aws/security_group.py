"""Compute and reconcile the least-privilege ingress rules of the nodes' EC2 security group."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from ipaddress import IPv4Network

from meshproof.analysis.underlay.security_groups.evaluation import CILIUM_VXLAN_PORT, GENEVE_PORT, VXLAN_PORT
from meshproof.model.plan import Cni, Encapsulation, Encryption, Plan, RegionPlan
from meshproof.provision.cloud.ec2 import Ec2, Json

PROBE_PORTS = (20257, 20258)
DNS_NODE_PORT, CLUSTER_MESH_NODE_PORT = 30053, 32379
ANY = -1


@dataclass(frozen=True, order=True)
class IngressRule:
    """One rule in EC2's terms: for ICMP, `first` is the type and `last` the code."""

    protocol: str
    first: int
    last: int
    source: str
    description: str = field(default="", compare=False)

    def permission(self) -> Json:
        """Convert to an IpPermissions item."""
        source = {"CidrIp": self.source} | ({"Description": self.description} if self.description else {})
        return {"IpProtocol": self.protocol, "FromPort": self.first, "ToPort": self.last, "IpRanges": [source]}


def ingress_rules(plan: Plan, region: RegionPlan) -> Iterator[IngressRule]:
    """Yield a region's rules. Sources are CIDRs: a group cannot be referenced across an inter-region peering."""
    local, nodes = [region.node_cidr], [each.node_cidr for each in plan.regions]
    for ports in plan.underlay.open_ports:
        yield from _allow("administrators", plan.underlay.administrators, "tcp", *ports)
    yield from _allow("Kubernetes API", nodes, "tcp", 6443)
    yield from _allow("kubelet", local, "tcp", 10250)
    yield from _allow("etcd", local, "tcp", 2379, 2380)
    yield from _allow("ping", nodes, "icmp", 8, 0)
    yield from _allow("path MTU discovery", nodes, "icmp", 3, 4)
    for protocol in ("tcp", "udp"):
        yield from _allow("host-network probes", nodes, protocol, *PROBE_PORTS)
        if not plan.services_routed:
            yield from _allow("DNS", nodes, protocol, DNS_NODE_PORT)
    if plan.cni is Cni.CALICO_BGP:
        yield from _allow("BGP", nodes, "tcp", 179)
        yield from _allow("Typha", local, "tcp", 5473)
    if plan.cni is Cni.CILIUM_CLUSTERMESH:
        yield from _allow("cilium-health", nodes, "tcp", 4240)
        yield from _allow("Cluster Mesh", nodes, "tcp", CLUSTER_MESH_NODE_PORT)
    if plan.cni_settings.encryption is Encryption.WIREGUARD:
        yield from _allow("WireGuard", nodes, "udp", plan.wireguard_port)
    if plan.cni_settings.encryption is Encryption.IPSEC:
        yield from _allow("IPsec", nodes, "50", ANY)
    if plan.cni_settings.cross_subnet:
        yield from _allow("pod traffic within the subnet", [*local, region.pod_cidr], "-1", ANY)
    port = plan.cni_settings.tunnel_port
    vxlan = CILIUM_VXLAN_PORT if plan.cni is Cni.CILIUM_CLUSTERMESH else VXLAN_PORT
    yield from {
        Encapsulation.IPIP: _allow("IP-in-IP", nodes, "4", ANY),
        Encapsulation.VXLAN: _allow("VXLAN", nodes, "udp", port or vxlan),
        Encapsulation.GENEVE: _allow("Geneve", nodes, "udp", port or GENEVE_PORT),
        # Unencapsulated traffic to pods passes the node's group, on any port.
        Encapsulation.NONE: _allow("pod traffic", [*nodes, *(each.pod_cidr for each in plan.regions)], "-1", ANY),
    }[plan.encapsulation]


def reconcile(ec2: Ec2, group: Json, rules: Iterable[IngressRule]) -> None:
    """Add missing rules and revoke other CIDR rules, such as those for an administrator's previous address."""
    desired = set(rules)
    present = {
        IngressRule(each["IpProtocol"], each.get("FromPort", ANY), each.get("ToPort", ANY), source["CidrIp"])
        for each in group["IpPermissions"]
        for source in each["IpRanges"]
    }
    for operation, changed, ignored_code in (
        ("authorize_security_group_ingress", desired - present, "InvalidPermission.Duplicate"),
        ("revoke_security_group_ingress", present - desired, "InvalidPermission.NotFound"),
    ):
        if changed:
            permissions = [rule.permission() for rule in sorted(changed)]
            ec2.call(operation, GroupId=group["GroupId"], IpPermissions=permissions, ignore=ignored_code)


def _allow(description: str, sources: Iterable[IPv4Network], protocol: str, *ports: int) -> list[IngressRule]:
    return [IngressRule(protocol, ports[0], ports[-1], str(source), description) for source in sources]
