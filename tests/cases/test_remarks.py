"""Settings without harm today are remarks, and their harmful relatives remain violations."""

from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network

import pytest

from meshproof.suites.dns import test_config
from meshproof.suites.formation import test_membership, test_pods
from meshproof.suites.policy import test_allowed
from meshproof.suites.routing import test_ip_pools
from tests.cases.tool_output.test_tool_output import Recording


@pytest.fixture(scope="module")
def mesh():
    return Recording("real-calico-3.33")


def result(verdict, remark):
    return verdict.outcome.value, any(remark in text for text in verdict.remarks)


@pytest.mark.parametrize(
    ("cidr", "encapsulation", "expected"),
    [
        ("100.64.0.0/16", "ipip", ("met", True)),
        ("10.0.0.0/8", "none", ("met", True)),
        ("10.0.0.0/8", "ipip", ("violated", False)),
    ],
)
def test_pool_that_exempts_a_range_from_snat(mesh, cidr, encapsulation, expected):
    extra = replace(mesh.addressing.pools[0], cidr=IPv4Network(cidr), disabled=True, encapsulation=encapsulation)
    addressing = replace(mesh.addressing, pools=(*mesh.addressing.pools, extra))
    assert result(test_ip_pools.test_remote_cidrs_have_disabled_pools(mesh.plan, addressing), cidr) == expected


@pytest.mark.parametrize(("disabled", "outcome"), [(True, "met"), (False, "violated")])
def test_former_pool_that_masquerades(mesh, disabled, outcome):
    former = replace(mesh.addressing.pools[0], cidr=IPv4Network("100.64.0.0/16"), disabled=disabled, nat_outgoing=True)
    addressing = replace(mesh.addressing, pools=(*mesh.addressing.pools, former))
    assert test_ip_pools.test_only_local_pools_masquerade(mesh.plan, addressing).outcome.value == outcome


@pytest.mark.parametrize(
    ("first", "others", "remarks"),
    [
        ("cloud=aws,region={},zone=a", "cloud=gcp,region={},zone=b", 0),
        ("region={}", "region={},zone=a", 1),
        ("zone=a,region={}", "zone=a,region={}", 1),
    ],
)
def test_locality_tiers(mesh, first, others, remarks):
    forms = zip(mesh.database.nodes, (first, others, others), strict=True)
    nodes = tuple(replace(node, locality=form.format(node.region)) for node, form in forms)
    verdict = test_membership.test_localities_match_regions(mesh.plan, replace(mesh.database, nodes=nodes))
    assert (verdict.outcome.value, len(verdict.remarks)) == ("met", remarks)


@pytest.mark.parametrize("spreads", [True, False, None])
def test_pods_that_are_apart_by_chance(mesh, spreads):
    sets = tuple(replace(workload, replicas=3, spreads_pods=spreads) for workload in mesh.workloads.stateful_sets)
    verdict = test_pods.test_pods_run_on_separate_nodes(mesh.plan, replace(mesh.workloads, stateful_sets=sets))
    assert result(verdict, "anti-affinity") == ("met", spreads is False)


@pytest.mark.parametrize("evicting", [1, 2])
def test_budgets_of_several_clusters_add_up(mesh, evicting):
    limits = (
        replace(budget, max_unavailable="1" if n < evicting else "0", reported=None)
        for n, budget in enumerate(mesh.workloads.budgets)
    )
    verdict = test_pods.test_disruption_budget_limits_evictions(
        mesh.plan, replace(mesh.workloads, budgets=tuple(limits))
    )
    assert result(verdict, "one cluster at a time") == ("met", evicting > 1)


@pytest.mark.parametrize(("address", "remarked"), [("10.9.9.9", False), ("11.0.0.1", True)])
def test_dns_load_balancer_with_a_public_address(mesh, address, remarked):
    balancer = replace(mesh.dns.frontends[0], address=IPv4Address(address), internal=False, balancer=True)
    dns = replace(mesh.dns, frontends=(*mesh.dns.frontends, balancer))
    assert result(test_config.test_upstreams_respond(mesh.plan, dns), "public address") == ("met", remarked)


@pytest.mark.parametrize("mode", ["ambient", "none"])
def test_database_namespace_in_ambient_mode(mesh, mode):
    label = "istio.io/dataplane-mode", mode
    namespaces = tuple(replace(namespace, labels=(*namespace.labels, label)) for namespace in mesh.policies.namespaces)
    policies = replace(mesh.policies, namespaces=namespaces)
    verdict = test_allowed.test_database_pods_reach_peers_and_dependencies(mesh.plan, policies, mesh.enforcement)
    assert result(verdict, "TCP 15008")[1] == (mode == "ambient")
