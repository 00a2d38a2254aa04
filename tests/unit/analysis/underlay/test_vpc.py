"""Test that each VPC or security group misconfiguration violates exactly the expected requirements."""

from collections.abc import Callable
from dataclasses import dataclass, fields, replace

import pytest

from meshproof.analysis.underlay.security_groups.flow_sets import ICMP, IPIP, TCP, UDP
from meshproof.analysis.underlay.vpc import scope_to_nodes
from meshproof.model.cni import Encapsulation
from meshproof.model.facts import CloudRoute, Gap, Instance, RouteTarget, SecurityRule
from meshproof.model.layer import Layer
from meshproof.model.verdict import Outcome
from meshproof.suites.underlay import test_vpc
from tests.topologies import vary
from tests.unit.analysis.underlay.cloud_world import ANY_SOURCE, JUDGES, CloudWorld, aws, azure, verdicts, violated
from tests.unit.analysis.world import address, network, remove_item, where

EAST, OHIO, WEST = "us-east-1", "us-east-2", "us-west-1"
EASTUS, WESTUS, EUROPE = "eastus", "westus", "northeurope"
ADMIN_CIDR = network("198.51.100.20/32")


def rerouted(region: str, *routes: CloudRoute, without: str = "") -> Callable[[CloudWorld], CloudWorld]:
    """Return a change that adds routes to the region's table and removes the route to `without`."""
    dropped = without or "255.255.255.255/32"
    return lambda w: w.edit(
        "route_tables",
        lambda table: replace(table, routes=(*(r for r in table.routes if r.destination != network(dropped)), *routes)),
        where(region=region),
    )


def route(destination: str, target: RouteTarget, via: str = "") -> CloudRoute:
    return CloudRoute(network(destination), target, via)


def without_rule(region: str, name: str) -> Callable[[CloudWorld], CloudWorld]:
    return lambda w: w.rules(region, lambda rules: tuple(rule for rule in rules if rule.name != name))


def with_rule(region: str, rule: SecurityRule) -> Callable[[CloudWorld], CloudWorld]:
    return lambda w: w.rules(region, lambda rules: (rule, *rules))


def with_sources(region: str, name: str, *sources: str) -> Callable[[CloudWorld], CloudWorld]:
    return lambda w: w.rules(
        region,
        lambda rules: tuple(
            replace(rule, sources=tuple(map(network, sources))) if rule.name == name else rule for rule in rules
        ),
    )


@dataclass(frozen=True)
class CloudFault:
    """A misconfiguration, all requirements that it violates, and texts expected in the findings of the first."""

    name: str
    world: Callable[[], CloudWorld]
    inject: Callable[[CloudWorld], CloudWorld]
    violates: tuple[str, ...]
    messages: tuple[str, ...]


FAULTS = [
    # Internet routes
    CloudFault("no default route", aws, rerouted(WEST, without="0.0.0.0/0"), ("NET-UNDR-002",), ("no default route",)),
    CloudFault(
        "default route to a peering",
        aws,
        rerouted(WEST, route("0.0.0.0/0", RouteTarget.PEERING, f"pcx-{EAST}-{WEST}"), without="0.0.0.0/0"),
        ("NET-UNDR-002",),
        (f"targets peering pcx-{EAST}-{WEST}",),
    ),
    CloudFault(
        "gateway of another region",
        aws,
        rerouted(WEST, route("0.0.0.0/0", RouteTarget.INTERNET, f"igw-{EAST}"), without="0.0.0.0/0"),
        ("NET-UNDR-002",),
        (f"igw-{EAST} of {EAST}",),
    ),
    CloudFault(
        "deleted gateway",
        aws,
        rerouted(WEST, route("0.0.0.0/0", RouteTarget.INTERNET, "igw-old"), without="0.0.0.0/0"),
        ("NET-UNDR-002",),
        ("igw-old, which does not exist",),
    ),
    CloudFault(
        "gateway detached",
        aws,
        lambda w: w.edit("gateways", lambda g: replace(g, network_attached=False), where(region=OHIO)),
        ("NET-UNDR-002",),
        ("not attached",),
    ),
    CloudFault(
        "no public address",
        aws,
        lambda w: w.edit("instances", lambda i: replace(i, public_address=None), where(node="us-east-1-node-2")),
        ("NET-UNDR-002",),
        ("us-east-1-node-2", "only the private address 10.0.1.11"),
    ),
    CloudFault(
        "no table for the subnet",
        aws,
        lambda w: w.edit("route_tables", lambda t: replace(t, subnets=()), where(region=EAST)),
        ("NET-UNDR-002", "NET-UNDR-004"),
        ("10.0.1.0/24", "main table"),
    ),
    # Peerings
    CloudFault(
        "peering not accepted",
        aws,
        lambda w: w.edit(
            "peerings", lambda p: replace(p, active=False, state="pending-acceptance"), where(name=f"pcx-{EAST}-{OHIO}")
        ),
        ("NET-UNDR-003",),
        (f"pcx-{EAST}-{OHIO} is pending-acceptance", "has not accepted it"),
    ),
    CloudFault(
        "peering at one end only",
        azure,
        lambda w: w.edit("peerings", remove_item, where(region=WESTUS, peer_region=EASTUS)).edit(
            "peerings",
            lambda p: replace(p, active=False, state="Initiated"),
            where(region=EASTUS, peer_region=WESTUS),
        ),
        ("NET-UNDR-003", "NET-UNDR-004"),
        ("eastus-westus-peer is Initiated",),
    ),
    CloudFault(
        "peering with a recreated VPC",
        aws,
        lambda w: w.edit(
            "peerings",
            lambda p: replace(p, peer_network=network("10.9.0.0/16")),
            where(region=EAST, peer_region=OHIO),
        ),
        ("NET-UNDR-003",),
        ("connects to 10.9.0.0/16", "10.1.1.0/24"),
    ),
    CloudFault(
        "traffic forbidden",
        azure,
        lambda w: w.edit("peerings", lambda p: replace(p, allows_traffic=False), where(region=WESTUS)),
        ("NET-UNDR-003",),
        ("allowVirtualNetworkAccess is off",),
    ),
    # Routes to the other regions
    CloudFault(
        "no route", aws, rerouted(EAST, without="10.1.0.0/16"), ("NET-UNDR-004",), ("igw-us-east-1", "is missing")
    ),
    CloudFault(
        "wrong peering",
        aws,
        rerouted(EAST, route("10.1.0.0/16", RouteTarget.PEERING, f"pcx-{EAST}-{WEST}"), without="10.1.0.0/16"),
        ("NET-UNDR-004",),
        (f"pcx-{EAST}-{WEST}, which connects to {WEST}", "10.1.1.0/24 of us-east-2"),
    ),
    CloudFault(
        "wrong peering for a part of the subnet",
        aws,
        rerouted(EAST, route("10.1.1.128/25", RouteTarget.PEERING, f"pcx-{EAST}-{WEST}")),
        ("NET-UNDR-004",),
        ("10.1.1.128/25 of us-east-2", f"connects to {WEST}"),
    ),
    CloudFault(
        "deleted peering",
        aws,
        rerouted(EAST, route("10.1.0.0/16", RouteTarget.PEERING, "pcx-old"), without="10.1.0.0/16"),
        ("NET-UNDR-004",),
        (f"pcx-old, which {EAST} does not have",),
    ),
    CloudFault(
        "black hole",
        aws,
        rerouted(EAST, route("10.1.1.0/24", RouteTarget.BLACKHOLE)),
        ("NET-UNDR-004",),
        ("10.1.1.0/24 is a blackhole route",),
    ),
    CloudFault(
        "black hole for an unused subnet of a planned VNet",
        azure,
        rerouted(EASTUS, route("10.2.255.0/24", RouteTarget.BLACKHOLE)),
        ("NET-UNDR-004",),
        ("10.2.255.0/24 is a blackhole route",),
    ),
    CloudFault(
        "route via an instance",
        aws,
        rerouted(EAST, route("10.1.1.0/24", RouteTarget.INSTANCE, "nat-1")),
        ("NET-UNDR-004",),
        ("targets instance nat-1",),
    ),
    # Required ingress
    CloudFault("no rule for pings", aws, without_rule(EAST, "ping"), ("NET-UNDR-006",), ("ICMP type 8 code 0", EAST)),
    CloudFault(
        "no rule for the tunnel",
        aws,
        without_rule(OHIO, "vxlan"),
        ("NET-UNDR-010",),
        ("UDP 4789 from 10.0.1.0/24, 10.1.1.0/24 and 10.2.1.0/24 denied by default",),
    ),
    CloudFault(
        "tunnel from a part of a subnet only",
        aws,
        with_sources(OHIO, "vxlan", "10.0.1.0/24", "10.1.1.0/24", "10.2.1.0/25"),
        ("NET-UNDR-010",),
        ("UDP 4789 from 10.2.1.128/25 denied", "rule vxlan allows it only from"),
    ),
    CloudFault(
        "another tunnel's port",
        aws,
        lambda w: with_rule(OHIO, SecurityRule("vxlan", True, UDP, (network("10.0.0.0/8"),), ports=(8472, 8472)))(
            without_rule(OHIO, "vxlan")(w)
        ),
        ("NET-UNDR-010",),
        ("opens UDP 8472, which is another tunnel's port",),
    ),
    CloudFault(
        "port 4 instead of protocol 4",
        aws,
        lambda w: with_rule(OHIO, SecurityRule("tunnel", True, TCP, (network("10.0.0.0/8"),), ports=(4, 4)))(
            without_rule(OHIO, "ipip")(replace(w, plan=vary(w.plan, encapsulation=Encapsulation.IPIP)))
        ),
        ("NET-UNDR-010",),
        ("IP-in-IP (protocol 4)", "rule tunnel opens port 4 of TCP or UDP"),
    ),
    CloudFault("no rule for BGP", aws, without_rule(OHIO, "bgp"), ("NET-UNDR-011",), ("TCP 179",)),
    CloudFault(
        "BGP from the local region only",
        aws,
        with_sources(OHIO, "bgp", "10.1.1.0/24"),
        ("NET-UNDR-011",),
        ("TCP 179 from 10.0.1.0/24 and 10.2.1.0/24 denied", "allows it only from 10.1.1.0/24"),
    ),
    CloudFault(
        "API for administrators only",
        aws,
        with_sources(WEST, "kubernetes-api", "198.51.100.20/32", "10.2.1.0/24"),
        ("NET-UNDR-011",),
        ("TCP 6443 from 10.0.1.0/24 and 10.1.1.0/24",),
    ),
    CloudFault("no rule for kubelets", aws, without_rule(WEST, "kubelet"), ("NET-UNDR-011",), ("kubelet", "TCP 10250")),
    CloudFault(
        "no rule for PMTU discovery", aws, without_rule(WEST, "path-mtu"), ("NET-MTU-002",), ("ICMP type 3 code 4",)
    ),
    CloudFault(
        "custom deny overrides the default VNet rule",
        azure,
        with_rule(EASTUS, SecurityRule("Harden", False, UDP, (ANY_SOURCE,), priority=4000)),
        ("NET-UNDR-010",),
        ("UDP 8472", "denied by rule Harden"),
    ),
    # Forbidden ingress
    CloudFault(
        "etcd open to the internet",
        aws,
        with_rule(OHIO, SecurityRule("debug", True, TCP, (ANY_SOURCE,), ports=(2379, 2379))),
        ("NET-UNDR-014",),
        ("rule debug allows TCP 2379 (etcd) from 0.0.0.0/0", "any source"),
    ),
    CloudFault(
        "one half of the internet",
        aws,
        with_rule(OHIO, SecurityRule("debug", True, TCP, (network("128.0.0.0/1"),), ports=(2000, 3000))),
        ("NET-UNDR-014",),
        ("TCP 2379 (etcd) and TCP 2380 (etcd) from 128.0.0.0/1",),
    ),
    CloudFault(
        "IP-in-IP from the internet",
        aws,
        with_rule(OHIO, SecurityRule("tunnel", True, IPIP, (ANY_SOURCE,))),
        ("NET-UNDR-014",),
        ("IP-in-IP (protocol 4) (the tunnel)",),
    ),
    CloudFault(
        "all traffic from any source",
        aws,
        with_rule(OHIO, SecurityRule("allow-all", True, None, (ANY_SOURCE,))),
        ("NET-UNDR-014", "NET-UNDR-015"),
        ("TCP 26257 (the database)", "UDP 8472 (the tunnel)", "TCP 179 (BGP)"),
    ),
    CloudFault(
        "SSH open to the internet",
        azure,
        with_sources(EUROPE, "NsgRuleSSH", "0.0.0.0/0"),
        ("NET-UNDR-015", "NET-UNDR-013"),
        ("SSH", "open to 0.0.0.0/0", "any source"),
    ),
    CloudFault(
        "API open to a supernet of the administrator CIDR",
        aws,
        with_sources(WEST, "kubernetes-api", "198.51.100.16/28", "10.0.0.0/8"),
        ("NET-UNDR-015",),
        ("the Kubernetes API", "198.51.100.16/28", "wider than planned"),
    ),
    CloudFault(
        "extra rule",
        azure,
        with_rule(EASTUS, SecurityRule("Debug", True, TCP, (ADMIN_CIDR,), ports=(8080, 8081), priority=350)),
        ("NET-UNDR-013",),
        ("rule Debug", "allows TCP 8080-8081 from 198.51.100.20/32"),
    ),
    CloudFault(
        "extra port",
        azure,
        lambda w: w.rules(
            EASTUS, lambda rules: (replace(r, ports=(30000, 32768)) if r.ports == (30000, 32767) else r for r in rules)
        ),
        ("NET-UNDR-013",),
        ("allows TCP 32768 from",),
    ),
    CloudFault(
        "missing rule",
        azure,
        without_rule(EASTUS, "NsgRulek8sAPI"),
        ("NET-UNDR-013",),
        ("denies TCP 6443", "missing"),
    ),
    CloudFault(
        "a planned rule behind a deny",
        azure,
        with_rule(EASTUS, SecurityRule("NoSsh", False, TCP, (ADMIN_CIDR,), ports=(22, 22), priority=99)),
        ("NET-UNDR-013",),
        ("denies TCP 22 from 198.51.100.20/32", "rule NoSsh"),
    ),
    # Source/destination check
    CloudFault(
        "CrossSubnet pool",
        aws,
        lambda w: replace(
            w,
            addressing=replace(
                w.addressing,
                pools=tuple(
                    replace(p, encapsulation_mode="cross-subnet") if p.region == OHIO and not p.disabled else p
                    for p in w.addressing.pools
                ),
            ),
        ),
        ("NET-UNDR-016",),
        (OHIO, "cross-subnet", "drops every packet with a pod address"),
    ),
    CloudFault(
        "pods of another region are not encapsulated",
        aws,
        lambda w: replace(
            w,
            addressing=replace(
                w.addressing,
                pools=tuple(
                    replace(p, encapsulation="none", encapsulation_mode="never")
                    if p.region == OHIO and p.disabled
                    else p
                    for p in w.addressing.pools
                ),
            ),
        ),
        ("NET-UNDR-016",),
        ("pool pool-us-east-1 (192.168.0.0/18) does not encapsulate",),
    ),
]


@pytest.mark.parametrize("world", [aws, azure])
def test_conforming_facts_are_met(world: Callable[[], CloudWorld]) -> None:
    unmet = {name: verdict for name, verdict in verdicts(world()).items() if verdict.outcome is not Outcome.MET}
    assert not unmet


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS, ids=[fault.name for fault in FAULTS])
def test_fault_violates_expected_requirements(fault: CloudFault) -> None:
    world = fault.inject(fault.world())
    assert violated(world) == set(fault.violates)
    verdict = verdicts(world)[fault.violates[0]]
    text = " ".join(f"{f.subject} {f.expected} {f.observed} {f.cause or ''}" for f in verdict.findings)
    for message in fault.messages:
        assert message in text


def test_every_judge_has_a_fault() -> None:
    assert {requirement for fault in FAULTS for requirement in fault.violates} == set(JUDGES)


@pytest.mark.parametrize("requirement", JUDGES)
def test_empty_facts_are_inconclusive(requirement: str) -> None:
    world = azure() if requirement in ("NET-UNDR-003", "NET-UNDR-013") else aws()
    empty = world.with_facts(**{family.name: () for family in fields(world.networks)})
    assert JUDGES[requirement](empty).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("requirement", JUDGES)
def test_unreadable_region_is_inconclusive(requirement: str) -> None:
    world = azure() if requirement in ("NET-UNDR-003", "NET-UNDR-013") else aws()
    region = world.plan.regions[1].name
    unread = world.with_facts(
        **{
            family.name: tuple(item for item in getattr(world.networks, family.name) if item.region != region)
            for family in fields(world.networks)
            if family.name != "gaps"
        }
    ).with_facts(gaps=(Gap(region, "the network and its subnets", "AccessDenied"),))
    verdict = JUDGES[requirement](unread)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "AccessDenied" in " ".join(finding.observed for finding in verdict.findings)


@pytest.mark.parametrize(
    ("part", "dependent"),
    [
        ("route_tables", {"NET-UNDR-002", "NET-UNDR-004"}),
        ("gateways", {"NET-UNDR-002"}),
        ("peerings", {"NET-UNDR-003", "NET-UNDR-004"}),
    ],
)
def test_gap_affects_only_dependent_requirements(part: str, dependent: set[str]) -> None:
    world = azure().with_facts(gaps=(Gap(azure().plan.regions[0].name, "a part", "AccessDenied", (part,)),))
    assert {name for name, verdict in verdicts(world).items() if verdict.outcome is Outcome.INCONCLUSIVE} == dependent


@pytest.mark.parametrize(
    ("requirement", "collection", "change"),
    [
        ("NET-UNDR-003", "peerings", {"allows_traffic": None}),
        ("NET-UNDR-013", "instances", {"groups": ()}),
        ("NET-UNDR-014", "instances", {"groups": ("unknown",)}),
        ("NET-UNDR-016", "instances", {"ip_forwarding": None}),
    ],
)
def test_unreported_field_is_inconclusive(requirement: str, collection: str, change: dict) -> None:
    world = azure() if requirement in ("NET-UNDR-003", "NET-UNDR-013") else aws()
    assert JUDGES[requirement](world.edit(collection, lambda item: replace(item, **change))).outcome is (
        Outcome.INCONCLUSIVE
    )


def test_missing_instance_is_inconclusive() -> None:
    world = aws().edit("instances", remove_item, where(node="us-east-1-node-2"))
    verdict = verdicts(world)["NET-UNDR-010"]
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "3 observed" in verdict.findings[0].observed


def test_only_wide_sources_violate_without_administrators() -> None:
    unplanned = azure().with_underlay(administrators=())
    assert {name for name, verdict in verdicts(unplanned).items() if verdict.outcome is not Outcome.MET} == {
        "NET-UNDR-013",
        "NET-UNDR-015",
    }
    assert not violated(unplanned)
    assert "NET-UNDR-015" in violated(with_sources(EASTUS, "NsgRuleSSH", "0.0.0.0/0")(unplanned))


def test_ip_forwarding_permits_unencapsulated_pools() -> None:
    unencapsulated = replace(aws(), addressing=replace(aws().addressing, pools=tuple(
        replace(pool, encapsulation="none", encapsulation_mode="never") for pool in aws().addressing.pools
    )))  # fmt: skip
    assert violated(unencapsulated) == {"NET-UNDR-016"}
    assert not violated(unencapsulated.edit("instances", lambda i: replace(i, ip_forwarding=True)))


@pytest.mark.parametrize("destination", ["10.0.1.0/24", "10.1.1.0/24"])
def test_accepts_route_to_node_subnet(destination: str) -> None:
    """A route to the remote node subnet is as valid as one to the entire remote VPC."""
    region, other = (WEST, EAST) if destination.startswith("10.0") else (WEST, OHIO)
    narrow = rerouted(
        region,
        route(destination, RouteTarget.PEERING, f"pcx-{other}-{region}"),
        without=str(aws().plan.region(other).network),
    )(aws())
    assert not violated(narrow)


def test_ignores_azure_default_blackholes() -> None:
    unused = [route(text, RouteTarget.BLACKHOLE) for text in ("10.0.0.0/8", "192.168.0.0/16", "100.64.0.0/10")]
    assert not violated(rerouted(EASTUS, *unused)(azure()))


def test_private_instance_is_not_exposed() -> None:
    opened = with_rule(OHIO, SecurityRule("debug", True, TCP, (ANY_SOURCE,), ports=(2379, 2379)))(aws())
    private = opened.edit("instances", lambda i: replace(i, public_address=None), where(region=OHIO))
    assert "NET-UNDR-014" not in violated(private)


def test_judges_each_group_set_separately() -> None:
    """A node may have an additional group, for example as a bastion host."""
    world = aws()
    first = world.networks.instances[0]
    group = next(group for group in world.networks.security_groups if group.region == first.region)
    extra = replace(group, name="bastion", rules=(SecurityRule("any", True, None, (ANY_SOURCE,)),))
    world = world.with_facts(security_groups=(*world.networks.security_groups, extra)).edit(
        "instances", lambda i: replace(i, groups=(*i.groups, "bastion")), lambda i: i == first
    )
    findings = verdicts(world)["NET-UNDR-014"].findings
    assert [finding.subject for finding in findings] == ["us-east-1: security group bastion with mesh-nodes"]


def test_tunnel_rule_not_applicable_without_encapsulation() -> None:
    world = replace(aws(), plan=vary(aws().plan, encapsulation=Encapsulation.NONE))
    assert verdicts(world)["NET-UNDR-010"].outcome is Outcome.NOT_APPLICABLE


def test_bastion_is_not_judged_as_node() -> None:
    bastion = Instance(EAST, "", address("10.0.1.99"), None, ip_forwarding=True, groups=("mesh-nodes",))
    world = aws().with_facts(instances=(*aws().networks.instances, bastion))
    unscoped = test_vpc.test_node_subnets_route_to_internet(world.plan, world.networks)
    assert unscoped.outcome is Outcome.VIOLATED
    assert not violated(world)


def test_azure_nodes_need_no_public_address() -> None:
    assert not violated(azure().edit("instances", lambda i: replace(i, public_address=None)))


def test_denied_ingress_is_in_underlay_layer() -> None:
    """A missing rule is an underlay fault, even if it violates an MTU requirement."""
    assert verdicts(without_rule(WEST, "path-mtu")(aws()))["NET-MTU-002"].layer is Layer.UNDERLAY


def test_icmp_wildcard_allows_all_types() -> None:
    world = aws()
    for region in (EAST, OHIO, WEST):
        for name in ("ping", "path-mtu"):
            world = without_rule(region, name)(world)
        world = with_rule(region, SecurityRule("icmp", True, ICMP, (network("10.0.0.0/8"),)))(world)
    assert not violated(world)


def test_custom_rule_may_allow_inter_region_traffic() -> None:
    networks = tuple(region.network or region.node_cidr for region in azure().plan.regions)
    closed = with_rule(EASTUS, SecurityRule("DenyAll", False, None, (ANY_SOURCE,), priority=4000))
    opened = with_rule(EASTUS, SecurityRule("Regions", True, None, networks, priority=3900))
    assert "NET-UNDR-010" in violated(closed(azure()))
    assert not violated(opened(closed(azure())))


@pytest.mark.parametrize(
    ("balancers", "outcome"),
    [((address("10.1.1.200"),), Outcome.MET), ((), Outcome.INCONCLUSIVE)],
)
def test_node_groups_do_not_cover_load_balancers(balancers, outcome):
    world = azure()
    services = tuple(
        replace(service, ports=(2379,), node_ports=(), balancers=balancers) for service in world.inventory.services
    )
    world = replace(world, inventory=replace(world.inventory, services=services))
    verdict = verdicts(world)["NET-UNDR-011"]
    assert (verdict.outcome, "do not cover load balancers" in str(verdict.remarks)) == (outcome, bool(balancers))


def test_blackhole_for_no_planned_address_is_a_remark():
    world = rerouted(EASTUS, route("10.78.0.0/16", RouteTarget.BLACKHOLE))(azure())
    assert not violated(world)
    assert "10.78.0.0/16 is a blackhole route" in verdicts(world)["NET-UNDR-004"].remarks[0]


def test_forwarded_traffic_is_needed_only_without_encapsulation():
    world = azure().edit("peerings", lambda end: replace(end, allows_forwarded=False), where(region=EASTUS))
    assert not violated(world)
    routed = replace(world, plan=vary(world.plan, encapsulation=Encapsulation.NONE))
    assert "NET-UNDR-003" in violated(routed)
    assert "allowForwardedTraffic is off" in verdicts(routed)["NET-UNDR-003"].observed


@pytest.mark.parametrize(
    ("in_vnet", "services_routed", "needed"), [(False, False, True), (True, True, True), (True, False, False)]
)
def test_forwarded_traffic_is_needed_only_for_addresses_outside_the_vnet(in_vnet, services_routed, needed):
    world = azure().edit("peerings", lambda end: replace(end, allows_forwarded=False))
    regions = tuple(
        replace(region, pod_cidrs=region.node_cidrs) if in_vnet else region for region in world.plan.regions
    )
    plan = vary(world.plan, encapsulation=Encapsulation.NONE, services_routed=services_routed, regions=regions)
    assert bool(JUDGES["NET-UNDR-003"](replace(world, plan=plan)).violations) is needed


def test_each_security_group_is_evaluated_once():
    world = aws()
    assert scope_to_nodes(world.plan, world.inventory, world.networks).security_groups == world.networks.security_groups
