"""Valid designs that differ from the labs, each with a faulty counterpart."""

from dataclasses import replace
from ipaddress import IPv4Network
from types import SimpleNamespace

import pytest

from meshproof.analysis.policy import model
from meshproof.analysis.policy.cluster_dns import dns_servers
from meshproof.model import facts
from meshproof.model.cni import Encapsulation
from meshproof.model.plan import DatabasePlan
from meshproof.suites.routing.test_ip_pools import test_tunnels_are_accepted_from_remote_nodes_only
from tests.cases import test_managed_clusters as managed
from tests.cases.harness import judge
from tests.topologies import vary
from tests.unit.analysis.underlay.cloud_world import ANY_SOURCE, JUDGES, aws, violated
from tests.unit.analysis.world import address, healthy_world


def with_plan(world, **fields):
    return replace(world, plan=vary(world.plan, **fields))


def with_only_rules(world, *rules):
    return world.edit("security_groups", lambda group: replace(group, rules=rules))


def test_tunnel_port_is_required_and_must_not_be_public():
    world = with_plan(aws(), encapsulation=Encapsulation.VXLAN)
    world = with_only_rules(world, facts.SecurityRule("vxlan", True, 17, (ANY_SOURCE,), (4790, 4790)))
    both = {"NET-UNDR-010", "NET-UNDR-014"}
    assert violated(world) & both == {"NET-UNDR-010"}
    assert violated(with_plan(world, tunnel_port=4790)) & both == {"NET-UNDR-014"}


def test_rule_that_the_design_does_not_need():
    closed = with_only_rules(aws())
    assert JUDGES["NET-MTU-002"](closed).outcome == "violated"
    assert JUDGES["NET-MTU-002"](with_plan(closed, encapsulation=Encapsulation.NONE)).outcome == "not-applicable"
    with_federation, without = (JUDGES["NET-UNDR-011"](with_plan(closed, federation=on)) for on in (True, False))
    assert with_federation.examined > without.examined


@pytest.mark.parametrize("count", [1, 3])
def test_managed_control_planes_are_named(count):
    regions = {region.name for region in aws().plan.regions[:count]}
    nodes = tuple(replace(node, labels=()) if node.region in regions else node for node in aws().inventory.nodes)
    verdict = JUDGES["NET-UNDR-011"](replace(aws(), inventory=replace(aws().inventory, nodes=nodes)))
    assert verdict.outcome == "met"
    assert "managed control plane" in str(verdict.remarks)


def test_closed_nodes_need_no_administrators():
    world = aws().with_underlay(administrators=())
    assert JUDGES["NET-UNDR-015"](world).outcome == "inconclusive"
    assert JUDGES["NET-UNDR-015"](with_only_rules(world)).outcome == "met"


@pytest.mark.parametrize(
    ("omitted", "maximum", "outcome"), [(0, None, "met"), (1, None, "violated"), (0, 9, "violated")]
)
def test_tunnel_sources_per_node(omitted, maximum, outcome):
    world = healthy_world()
    hosts = tuple(IPv4Network(node.internal_ip) for node in world.inventory.nodes[omitted:])
    world = world.edit("configuration", "identities", lambda identity: replace(identity, accepted_tunnel_sources=hosts))
    plan = replace(world.plan, regions=tuple(replace(region, max_node_count=maximum) for region in world.plan.regions))
    assert (
        test_tunnels_are_accepted_from_remote_nodes_only(
            plan, world.inventory, world.configuration, world.forwarding
        ).outcome
        == outcome
    )


def test_excluded_node_must_not_run_the_database():
    database = DatabasePlan(namespaces=(("r1", "a"),), service="r1")
    plan = replace(managed.plan_for("gke", "exclude_nodes: [pool=gpu]"), database=database)
    assert managed.unmet(plan, {"label": "pool=gpu"}) == {13: "inconclusive"}


@pytest.mark.parametrize(("result", "outcome"), [("open", "not-tested"), ("dropped", "violated")])
def test_kube_dns_with_equal_service_cidrs(result, outcome):
    plan = managed.plan_for("gke", dns={"deployment": "kube-dns"})
    query = plan.regions[0].dns_address, facts.ProbeProtocol.UDP, facts.ProbeOutcome(result)
    probes = tuple(facts.ServiceProbe(pod, pod.region, *query) for pod in managed.PODS)
    assert judge("NET-POD-008", plan, SimpleNamespace(paths=facts.Paths(probes, ())))[0] == outcome


@pytest.mark.parametrize(("host", "found"), [(0, True), (1, False)])
def test_policy_model_finds_dns_pods_by_their_service(host, found):
    plan = healthy_world().plan
    region, labels = plan.regions[0], {"app": "coredns"}
    pod = model.Endpoint("dns", model.EndpointKind.POD, address("10.0.0.1"), region.name, "dns", labels=labels)
    service = model.Service(region.name, "dns", "coredns", selector=labels, address=region.dns_address + host)
    world = model.PolicySnapshot(model.Engine.CALICO, (pod,), (), services=(service,))
    servers = dns_servers(plan, world, region.name)
    assert (servers and servers.pods) == ((pod,) if found else None)
