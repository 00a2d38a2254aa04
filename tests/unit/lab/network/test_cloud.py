"""Rendering the simulated cloud's nftables rules, and reading router state back as cloud facts."""

import json
from ipaddress import IPv4Address, IPv4Network

import pytest

from meshproof.lab.network import cloud, cloud_facts
from meshproof.lab.topology import aws_calico, azure_cilium
from meshproof.model.facts import RouteTarget, SecurityRule

AWS, AZURE = aws_calico("unit", nodes=2), azure_cilium("unit", nodes=2)
ADMIN, ANY_SOURCE = (IPv4Network("198.51.100.20/32"),), (IPv4Network("0.0.0.0/0"),)


# --- rendering ---


@pytest.mark.parametrize("lab", [AWS, AZURE], ids=lambda lab: lab.cloud)
def test_only_administrator_is_allowed_from_internet(lab):
    region = lab.regions[0]
    inside = [other.plan.network for other in lab.regions]
    allowed = [
        (rule.ports, source)
        for rule in cloud.security_group(lab, region).rules
        for source in rule.sources
        if rule.allow and not rule.builtin and not any(source.subnet_of(network) for network in inside)
    ]

    assert sorted(allowed) == [(ports, *ADMIN) for ports in ((22, 22), (6443, 6443), (30000, 32767))]


def test_aws_rule_sources():
    rules = {rule.name: rule for rule in cloud.security_group(AWS, AWS.regions[0]).rules}
    own, nodes = (IPv4Network("10.0.1.0/24"),), tuple(region.plan.node_cidr for region in AWS.regions)

    assert {rules[name].sources for name in ("kubelet", "etcd", "typha")} == {own}
    assert {rules[name].sources for name in ("bgp", "ipip", "vxlan", "ping", "path-mtu")} == {nodes}


def test_azure_default_rules_come_last():
    rules = cloud.security_group(AZURE, AZURE.regions[0]).rules

    assert [rule.priority for rule in rules] == [100, 200, 300, 65000, 65001, 65500]
    assert [rule.builtin for rule in rules] == [False] * 3 + [True] * 3
    assert (rules[-1].allow, rules[-1].sources) == (False, ANY_SOURCE)


def test_peering_names():
    assert cloud.peering_name(AWS, "us-east-2", "us-east-1") == cloud.peering_name(AWS, "us-east-1", "us-east-2")
    assert cloud.peering_name(AZURE, "westus", "eastus") == "westus-eastus-peer"


@pytest.mark.parametrize(
    ("rule", "text"),
    [
        (
            SecurityRule("NsgRuleSSH", True, 6, ADMIN, ports=(22, 22), priority=100),
            'ip saddr 198.51.100.20/32 tcp dport 22 counter accept comment "100 NsgRuleSSH"',
        ),
        (
            SecurityRule("tunnel", True, 17, (*ADMIN, IPv4Network("10.0.1.0/24")), ports=(4789, 4790)),
            'ip saddr { 198.51.100.20/32, 10.0.1.0/24 } udp dport 4789-4790 counter accept comment "tunnel"',
        ),
        (SecurityRule("ipip", True, 4, ANY_SOURCE), 'ip protocol 4 counter accept comment "ipip"'),
        (SecurityRule("errors", True, 1, ANY_SOURCE, icmp=(3, None)), 'icmp type 3 counter accept comment "errors"'),
        (SecurityRule("end", False, None, ANY_SOURCE), 'counter drop comment "end"'),
    ],
)
def test_rule_text(rule, text):
    assert cloud.rule_text(rule) == text


def test_public_addresses_are_translated_both_ways():
    (region, *_), table = AWS.regions, cloud.tables(AWS, AWS.regions[0])["ip vpc"]

    assert f"{region.nodes[1].address} : {region.nodes[1].public_address}" in table
    assert f"{region.nodes[1].public_address} : {region.nodes[1].address}" in table


# --- facts ---


def link(name, *flags, **extra):
    return {"ifname": name, "flags": list(flags or ("UP", "LOWER_UP")), **extra}


def match(subject, value, op="=="):
    protocol, field = subject.split()
    left = {"meta": {"key": field}} if protocol == "meta" else {"payload": {"protocol": protocol, "field": field}}
    return {"match": {"op": op, "left": left, "right": value}}


def rule(chain, *expr, comment=None, family="bridge", handle=7):
    named = {"comment": comment} if comment else {}
    return {"rule": {"family": family, "table": "vpc", "chain": chain, "handle": handle, **named, "expr": list(expr)}}


ACCEPT, DROP, COUNTER = {"accept": None}, {"drop": None}, {"counter": {"packets": 1, "bytes": 60}}
LINKS = (
    link("lo"),
    link("subnet"),
    link("node-1", master="subnet", ifalias="crdb-eastus-node1"),
    link("node-2", master="subnet", ifalias="crdb-eastus-node2"),
    link("westus", ifalias="eastus-westus-peer"),
    link("internet", ifalias="crdb-eastus-internet"),
)
ROUTES = (
    {"dst": "default", "gateway": "169.254.200.2", "dev": "internet", "flags": []},
    {"type": "blackhole", "dst": "10.1.0.0/16", "flags": []},
    {"dst": "10.1.1.0/24", "dev": "subnet", "protocol": "kernel", "scope": "link", "flags": []},
    {"dst": "10.2.0.0/16", "gateway": "169.254.100.2", "dev": "westus", "flags": []},
)
GROUP_JUMP = rule(
    "destination", match("meta oifname", {"set": ["node-1", "node-2"]}), {"jump": {"target": "crdb-eastus-nsg"}}
)
TRAFFIC = rule(
    "peerings", match("meta iifname", "westus"), match("ip saddr", "10.2.0.0/16"), ACCEPT, family="ip", comment="a"
)
FORWARDED = rule(
    "peerings",
    match("meta iifname", "westus"),
    match("ip saddr", "10.2.0.0/16", "!="),
    ACCEPT,
    family="ip",
    comment="b",
)
DEFAULT_DROP = rule("peerings", match("meta iifname", "westus"), COUNTER, DROP, family="ip")


def read_facts(
    *,
    links=LINKS,
    routes=ROUTES,
    rules=(GROUP_JUMP, TRAFFIC, FORWARDED, DEFAULT_DROP),
    subnets=("10.1.1.1",),
    provider="azure",
):
    """Return the facts for a router in the given state."""
    local = [{"local": address, "prefixlen": 24} for address in subnets]

    def elements(kind, *items):
        return {"nftables": [{"metainfo": {}}, {kind: {"elem": list(items)} if items else {}}]}

    documents = (
        list(routes),
        list(links),
        [{"ifname": "subnet", "addr_info": local}],
        {"nftables": list(rules)},
        elements("set", "node-1"),
        elements("set", {"concat": ["node-1", "10.1.1.4"]}, {"concat": ["node-2", "10.1.1.5"]}),
        elements("map", ["10.1.1.4", "198.18.0.10"]),
    )
    state = cloud_facts.read_state("eastus", "\n".join(map(json.dumps, documents)))
    return cloud_facts.networks(provider, [state])


def test_vpc_cidr_comes_from_blackhole_route():
    assert [(vpc.cidr, vpc.subnets) for vpc in read_facts().networks] == [
        (IPv4Network("10.1.0.0/16"), (IPv4Network("10.1.1.0/24"),))
    ]


def test_route_targets():
    extra = (
        {"dst": "10.9.0.0/16", "gateway": "10.1.1.5", "dev": "subnet", "flags": []},
        {"type": "blackhole", "dst": "10.8.0.0/16", "flags": []},
        {"dst": "10.2.0.0/16", "gateway": "10.1.1.4", "dev": "subnet", "metric": 9, "flags": []},
    )
    (table,) = read_facts(routes=(*ROUTES, *extra)).route_tables

    assert {(str(route.destination), route.target, route.via) for route in table.routes} == {
        ("0.0.0.0/0", RouteTarget.INTERNET, "crdb-eastus-internet"),
        ("10.1.0.0/16", RouteTarget.LOCAL, ""),
        ("10.2.0.0/16", RouteTarget.PEERING, "eastus-westus-peer"),
        ("10.9.0.0/16", RouteTarget.INSTANCE, "crdb-eastus-node2"),
        ("10.8.0.0/16", RouteTarget.BLACKHOLE, ""),
    }
    assert table.subnets == (IPv4Network("10.1.1.0/24"),)


@pytest.mark.parametrize(
    ("provider", "flags", "ends"),
    [
        ("azure", ("UP", "LOWER_UP"), [("Connected", True)]),
        ("azure", ("UP", "NO-CARRIER"), [("Initiated", False)]),
        ("azure", ("BROADCAST",), []),
        ("aws", ("UP", "LOWER_UP"), [("active", True)]),
        ("aws", ("UP", "NO-CARRIER"), [("pending-acceptance", False)]),
        ("aws", ("BROADCAST",), [("pending-acceptance", False)]),
    ],
)
def test_peering_states(provider, flags, ends):
    links = [link("westus", *flags) if device["ifname"] == "westus" else device for device in LINKS]

    assert [(end.state, end.active) for end in read_facts(provider=provider, links=links).peerings] == ends


@pytest.mark.parametrize(
    ("rules", "allowed"),
    [
        ((TRAFFIC, FORWARDED, DEFAULT_DROP), (True, True)),
        ((TRAFFIC, DEFAULT_DROP), (True, False)),
        ((FORWARDED, DEFAULT_DROP), (False, True)),
        ((DEFAULT_DROP, TRAFFIC), (False, False)),
        ((), (True, True)),
    ],
)
def test_peering_settings_follow_first_matching_rule(rules, allowed):
    (end,) = read_facts(rules=rules).peerings

    assert (end.allows_traffic, end.allows_forwarded) == allowed


def test_gateway_without_carrier_is_detached():
    links = [link("internet", "UP", "NO-CARRIER") if device["ifname"] == "internet" else device for device in LINKS]
    facts = read_facts(links=links)

    assert [gateway.network_attached for gateway in facts.gateways] == [False]
    assert next(route.target for route in facts.route_tables[0].routes) is RouteTarget.BLACKHOLE


def test_instance_facts():
    first, second = read_facts().instances

    assert (first.node, first.address, first.public_address) == (
        "crdb-eastus-node1",
        IPv4Address("10.1.1.4"),
        IPv4Address("198.18.0.10"),
    )
    assert (first.ip_forwarding, second.ip_forwarding, second.public_address) == (False, True, None)
    assert first.groups == second.groups == ("crdb-eastus-nsg",)


@pytest.mark.parametrize(
    ("expr", "comment", "expected"),
    [
        (
            (match("ip saddr", "198.51.100.20"), match("tcp dport", 22), COUNTER, ACCEPT),
            "100 NsgRuleSSH",
            [SecurityRule("NsgRuleSSH", True, 6, ADMIN, ports=(22, 22), priority=100)],
        ),
        (
            (match("ip saddr", {"set": [{"range": ["10.1.0.0", "10.3.255.255"]}]}), ACCEPT),
            "65000 AllowVNetInBound",
            [
                SecurityRule(
                    "AllowVNetInBound",
                    True,
                    None,
                    (IPv4Network("10.1.0.0/16"), IPv4Network("10.2.0.0/15")),
                    priority=65000,
                    builtin=True,
                )
            ],
        ),
        (
            (match("ip protocol", 17), match("th dport", {"set": [53, {"range": [8472, 8473]}]}), ACCEPT),
            "two words",
            [
                SecurityRule("two words", True, 17, ANY_SOURCE, ports=(53, 53)),
                SecurityRule("two words", True, 17, ANY_SOURCE, ports=(8472, 8473)),
            ],
        ),
        (
            (match("icmp type", 3), match("icmp code", 4), ACCEPT),
            "path-mtu",
            [SecurityRule("path-mtu", True, 1, ANY_SOURCE, icmp=(3, 4))],
        ),
        ((match("meta l4proto", 4), ACCEPT), None, [SecurityRule("rule-7", True, 4, ANY_SOURCE)]),
        ((COUNTER, DROP), None, []),
    ],
)
def test_parses_security_rules(expr, comment, expected):
    (group,) = read_facts(rules=(GROUP_JUMP, rule("crdb-eastus-nsg", *expr, comment=comment))).security_groups

    assert list(group.rules) == expected


@pytest.mark.parametrize("unsupported", [match("tcp flags", 2), match("tcp dport", 22, "!=")])
def test_unsupported_rule_is_gap(unsupported):
    facts = read_facts(rules=(GROUP_JUMP, rule("crdb-eastus-nsg", unsupported, ACCEPT)))

    assert facts.security_groups == ()
    assert [gap.region for gap in facts.gaps] == ["eastus"]


def test_rejects_truncated_output():
    with pytest.raises(ValueError, match="2 of 7"):
        cloud_facts.read_state("eastus", "[]\n[]")
