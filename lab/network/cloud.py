"""Simulate security groups, source/destination checks, internet gateways and peering rules with nftables.

Each VPC router has two tables named `vpc`: the bridge table filters the instances' ports, and the ip table handles the
gateway and the peerings. `cloud_facts` reads them back, so manual changes appear in the facts.

Security groups are stateful, but many kernels lack bridge conntrack, so dynamic sets track the reply tuples of outbound
packets. The gateway's 1:1 NAT does use conntrack: recent kernels forbid `ip daddr set` in user namespaces.
"""

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Network

from meshproof.lab.topology import ADMIN_ADDRESS, AZURE, CILIUM_PORT, INTERNET, VXLAN_PORT, LabRegion, LabTopology
from meshproof.model.cni import Cni
from meshproof.model.facts import SecurityGroup, SecurityRule

SUBNET_BRIDGE = "subnet"
"""The router's bridge that connects the region's nodes."""

TABLE = "vpc"
CHECKED = "checked"
"""The set of bridge ports with the source/destination check enabled."""

PUBLIC = "public"
"""The map from private to public addresses."""

VNET_ACCESS, FORWARDED = "allowVirtualNetworkAccess", "allowForwardedTraffic"
"""Azure's peering settings, used as rule comments."""

NOT_TRANSITIVE = "peerings are not transitive"

ANY_SOURCE = IPv4Network("0.0.0.0/0")
FIRST_BUILTIN_PRIORITY = 65000
NODE_PORTS = (30000, 32767)
PROBE_PORTS = (20257, 20258)
"""The ports of hostNetwork probe pods."""

TCP, UDP, ICMP, IPIP = 6, 17, 1, 4

_LINK_LOCAL = "169.254.0.0/16"
_PRIVATE = "10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16"
_LOAD_BALANCER = IPv4Network("168.63.129.16/32")
"""The source of Azure Load Balancer health probes."""

_TCP_IDLE, _UDP_IDLE, _PING_IDLE = "1h", "3m", "30s"
_TCP_CLOSING = "10s"


def security_group(topology: LabTopology, region: LabRegion) -> SecurityGroup:
    """Return the nodes' security group, with the minimum rules that the reference AWS or Azure environment needs."""
    name = f"crdb-{region.name}-nsg" if topology.cloud == AZURE else "mesh-nodes"
    rules = _azure_rules(topology) if topology.cloud == AZURE else _aws_rules(topology, region)
    return SecurityGroup(region.name, name, tuple(rules))


def peering_name(topology: LabTopology, region: str, other: str) -> str:
    """Return the name in `region` of its VPC peering with `other`. AWS has one name per peering, Azure one per side."""
    if topology.cloud == AZURE:
        return f"{region}-{other}-peer"
    first, second = sorted((region, other), key=[listed.name for listed in topology.regions].index)
    return f"pcx-{first}-{second}"


def gateway_name(topology: LabTopology, region: str) -> str:
    """Return the name of the region's internet gateway."""
    return f"crdb-{region}-internet" if topology.cloud == AZURE else f"igw-{region}"


def tables(topology: LabTopology, region: LabRegion) -> dict[str, str]:
    """Render the nftables tables of a region's VPC router, keyed by "FAMILY NAME"."""
    return {f"bridge {TABLE}": _bridge_table(topology, region), f"ip {TABLE}": _ip_table(topology, region)}


def rule_text(rule: SecurityRule) -> str:
    """Render a security group rule for nftables, with "[PRIORITY ]NAME" as its comment."""
    matches = []
    if ANY_SOURCE not in rule.sources:
        matches.append(f"ip saddr {_one_of(map(str, rule.sources))}")
    if rule.icmp is not None:
        kind, code = rule.icmp
        matches += [f"icmp type {kind}", *([] if code is None else [f"icmp code {code}"])]
    elif rule.ports is not None:
        first, last = rule.ports
        protocol = {TCP: "tcp", UDP: "udp"}[rule.protocol or TCP]
        matches.append(f"{protocol} dport {first if first == last else f'{first}-{last}'}")
    elif rule.protocol is not None:
        matches.append(f"ip protocol {rule.protocol}")
    name = rule.name if rule.priority is None else f"{rule.priority} {rule.name}"
    return " ".join([*matches, "counter", "accept" if rule.allow else "drop", f'comment "{name}"'])


def _bridge_table(topology: LabTopology, region: LabRegion) -> str:
    group = security_group(topology, region)
    ports = [f'"{node.alias}"' for node in region.nodes]
    instances = (f'"{node.alias}" . {node.address}' for node in region.nodes)
    checked = "" if topology.cni is Cni.NATIVE else f"elements = {{ {', '.join(ports)} }}"
    gateways = ", ".join(str(subnet[1]) for subnet in region.plan.node_cidrs)
    lines = "\n".join(f"        {rule_text(rule)}" for rule in group.rules)
    return f"""\
table bridge {TABLE} {{
    set instances {{
        type ifname . ipv4_addr
        elements = {{ {", ".join(instances)} }}
    }}
    set {CHECKED} {{
        type ifname
        {checked}
    }}
    set connections {{
        type ipv4_addr . inet_proto . inet_service . ipv4_addr . inet_service
        size 65536
        flags dynamic,timeout
        timeout {_TCP_IDLE}
    }}
    set pings {{
        type ipv4_addr . ipv4_addr
        size 65536
        flags dynamic,timeout
        timeout {_PING_IDLE}
    }}
    chain source {{
        type filter hook prerouting priority -300
        iifname @{CHECKED} iifname . ip saddr != @instances counter drop
        iifname "node-*" jump track
    }}
    chain track {{
        udp dport {{ {VXLAN_PORT}, {CILIUM_PORT} }} return comment "tunnel replies do not reverse the ports"
        tcp flags & (fin | rst) == 0 update @connections {{ {_reply_tuple("tcp")} timeout {_TCP_IDLE} }}
        tcp flags & (fin | rst) != 0 update @connections {{ {_reply_tuple("tcp")} timeout {_TCP_CLOSING} }}
        ip protocol udp update @connections {{ {_reply_tuple("udp")} timeout {_UDP_IDLE} }}
        icmp type echo-request update @pings {{ ip daddr . ip saddr }}
    }}
    chain destination {{
        type filter hook postrouting priority 300
        oifname @{CHECKED} oifname . ip daddr != @instances counter drop
        ether type != ip accept
        ip frag-off & 0x1fff != 0 accept comment "later fragments have no ports"
        ip saddr . ip protocol . th sport . ip daddr . th dport @connections accept
        icmp type echo-reply ip saddr . ip daddr @pings accept
        ip saddr {{ {_LINK_LOCAL}, {gateways} }} accept comment "the cloud's own routers"
        icmp type {{ destination-unreachable, time-exceeded }} icmp code != frag-needed accept
        oifname {_one_of(ports)} jump {group.name}
    }}
    chain {group.name} {{
{lines}
        counter drop
    }}
}}
"""


def _ip_table(topology: LabTopology, region: LabRegion) -> str:
    public = ", ".join(f"{node.address} : {node.public_address}" for node in region.nodes)
    private = ", ".join(f"{node.public_address} : {node.address}" for node in region.nodes)
    peering_rules = "\n".join(f"        {line}" for line in _peering_rules(topology, region))
    return f"""\
table ip {TABLE} {{
    map {PUBLIC} {{
        type ipv4_addr : ipv4_addr
        elements = {{ {public} }}
    }}
    map private {{
        type ipv4_addr : ipv4_addr
        elements = {{ {private} }}
    }}
    chain gateway {{
        type filter hook prerouting priority raw
        iifname "{INTERNET}" ip daddr {region.plan.network} counter drop
        iifname != "{INTERNET}" ip daddr {{ {_PRIVATE} }} notrack comment "not for the internet"
    }}
    chain inbound-nat {{
        type nat hook prerouting priority dstnat
        iifname "{INTERNET}" dnat to ip daddr map @private
    }}
    chain inbound-unmapped {{
        type filter hook prerouting priority dstnat + 1
        iifname "{INTERNET}" ip daddr {region.public_cidr} counter drop
    }}
    chain outbound-nat {{
        type nat hook postrouting priority srcnat
        oifname "{INTERNET}" snat to ip saddr map @{PUBLIC}
    }}
    chain outbound-unmapped {{
        type filter hook postrouting priority srcnat + 1
        oifname "{INTERNET}" ip saddr {region.plan.network} counter drop
    }}
    chain peerings {{
        type filter hook forward priority 0
{peering_rules}
    }}
}}
"""


def _peering_rules(topology: LabTopology, region: LabRegion) -> Iterator[str]:
    """Yield the nftables rules that stop a VPC router from forwarding a peer's traffic on to another network.

    On Azure, further rules implement the peering settings allowVirtualNetworkAccess and allowForwardedTraffic.
    """
    others = topology.neighbours(region.name)
    devices = _one_of(f'"{other.name}"' for other in others)
    yield f'iifname {devices} oifname != "{SUBNET_BRIDGE}" counter drop comment "{NOT_TRANSITIVE}"'
    if topology.cloud != AZURE:
        return
    for other in others:
        yield f'iifname "{other.name}" ip saddr {other.plan.network} accept comment "{VNET_ACCESS}"'
        yield f'iifname "{other.name}" ip saddr != {other.plan.network} accept comment "{FORWARDED}"'
        yield f'iifname "{other.name}" counter drop'


def _azure_rules(topology: LabTopology) -> Iterator[SecurityRule]:
    admin = (IPv4Network((ADMIN_ADDRESS, 32)),)
    vnets = tuple(region.plan.network for region in topology.regions if region.plan.network)
    yield SecurityRule("NsgRuleSSH", True, TCP, admin, ports=(22, 22), priority=100)
    yield SecurityRule("NsgRulek8sAPI", True, TCP, admin, ports=(6443, 6443), priority=200)
    yield SecurityRule("NsgRuleNodePorts", True, TCP, admin, ports=NODE_PORTS, priority=300)
    yield SecurityRule("AllowVNetInBound", True, None, vnets, priority=FIRST_BUILTIN_PRIORITY, builtin=True)
    yield SecurityRule("AllowAzureLoadBalancerInBound", True, None, (_LOAD_BALANCER,), priority=65001, builtin=True)
    yield SecurityRule("DenyAllInbound", False, None, (ANY_SOURCE,), priority=65500, builtin=True)


def _aws_rules(topology: LabTopology, region: LabRegion) -> Iterator[SecurityRule]:
    admin = (IPv4Network((ADMIN_ADDRESS, 32)),)
    local_nodes = region.plan.node_cidrs
    nodes = tuple(subnet for other in topology.regions for subnet in other.plan.node_cidrs)
    yield SecurityRule("ssh", True, TCP, admin, ports=(22, 22))
    yield SecurityRule("kubernetes-api", True, TCP, (*admin, *nodes), ports=(6443, 6443))
    yield SecurityRule("node-ports", True, TCP, admin, ports=NODE_PORTS)
    if topology.cni is Cni.NATIVE:
        # A security group cannot match destinations, so allowing traffic to pods also allows it to their nodes.
        yield SecurityRule("nodes", True, None, nodes)
        yield SecurityRule("pods", True, None, tuple(other.plan.pod_cidr for other in topology.regions))
        return
    yield SecurityRule("kubelet", True, TCP, local_nodes, ports=(10250, 10250))
    yield SecurityRule("etcd", True, TCP, local_nodes, ports=(2379, 2380))
    yield SecurityRule("typha", True, TCP, local_nodes, ports=(5473, 5473))
    yield SecurityRule("bgp", True, TCP, nodes, ports=(179, 179))
    yield SecurityRule("ipip", True, IPIP, nodes)
    yield SecurityRule("vxlan", True, UDP, nodes, ports=(VXLAN_PORT, VXLAN_PORT))
    yield SecurityRule("ping", True, ICMP, nodes, icmp=(8, 0))
    yield SecurityRule("path-mtu", True, ICMP, nodes, icmp=(3, 4))
    yield SecurityRule("probes-tcp", True, TCP, nodes, ports=PROBE_PORTS)
    yield SecurityRule("probes-udp", True, UDP, nodes, ports=PROBE_PORTS)


def _reply_tuple(protocol: str) -> str:
    return f"ip daddr . ip protocol . {protocol} dport . ip saddr . {protocol} sport"


def _one_of(values: Iterable[str]) -> str:
    texts = list(values)
    return texts[0] if len(texts) == 1 else f"{{ {', '.join(texts)} }}"
