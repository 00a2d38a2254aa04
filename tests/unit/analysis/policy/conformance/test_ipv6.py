"""IPv6 addresses and CIDRs in policy evaluation, the undeclared flows and the checks."""

from dataclasses import replace
from ipaddress import IPv6Network

import pytest

from meshproof.analysis.policy.conformance.closed_world import undeclared_flow_findings
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import Direction, Endpoint, EndpointKind, Flow, Protocol
from meshproof.model.verdict import Outcome
from meshproof.suites.policy.test_allowed import test_database_pods_reach_peers_and_dependencies
from meshproof.suites.policy.test_denied import test_undeclared_ingress_is_denied
from tests.unit.analysis.policy import test_undeclared as undeclared
from tests.unit.analysis.policy.conformance import policy_world as world

CIDRS = {name: IPv6Network(f"fd00:{number}::/64") for number, name in enumerate(world.REGIONS, 1)}
PLAN = replace(
    world.PLAN, regions=tuple(replace(region, ipv6_pod_cidr=CIDRS[region.name]) for region in world.PLAN.regions)
)


def ipv6_of(pod):
    return CIDRS[pod.region][pod.address.packed[-1]]


POLICIES = replace(
    world.policies(),
    endpoints=tuple(replace(endpoint, ipv6_address=ipv6_of(endpoint)) for endpoint in world.policies().endpoints),
)


@pytest.mark.parametrize(("engine", "dialect"), undeclared.COMBINATIONS)
@pytest.mark.parametrize(("cidr", "families"), [("0.0.0.0/0", {4}), ("fd00::/16", {6}), ("2001:db8::/32", set())])
def test_cidr_matches_its_own_family(engine, dialect, cidr, families):
    pod = replace(undeclared.PODS[0], ipv6_address=CIDRS[world.EAST][1])
    host = Endpoint("host", EndpointKind.EXTERNAL, PLAN.egress.address, ipv6_address=IPv6Network("fd00:9::/64")[1])
    rule = undeclared.DIALECTS[dialect][0](Direction.INGRESS, ("cidr", cidr), None)
    evaluator = Evaluator(undeclared.world_with(engine, undeclared.policy(dialect, ingress=[rule]), pods=(pod,)))
    assert {n for n in (4, 6) if evaluator.decide(Flow(host, pod, Protocol.TCP, 80, family=n)).allowed} == families


@pytest.mark.parametrize(
    ("cidr", "peer"),
    [("fd00:2::32/128", ""), ("fd00:2::47/128", "pod web/other"), ("fd00:2::ff/128", "a new pod of us-east-2")],
)
def test_undeclared_flows_name_the_owner_of_an_address(cidr, peer):
    spec = world.policy_spec(world.EAST)
    spec["ingress"].append({**spec["ingress"][0], "source": {"nets": [cidr]}})
    policies = replace(POLICIES, objects=(world.policy_object(world.EAST, spec), *POLICIES.objects[1:]))
    facts = replace(world.enforcement(), ipv6=world.REGIONS)
    violations, gaps = undeclared_flow_findings(PLAN, policies, facts, Direction.INGRESS)
    assert [peer in violation.observed for violation in violations] == ([True] if peer else [])
    assert not gaps


@pytest.mark.parametrize("judge", [test_database_pods_reach_peers_and_dependencies, test_undeclared_ingress_is_denied])
def test_ipv4_probes_do_not_verify_dual_stack(judge):
    verdict = judge(PLAN, world.policies(), world.enforcement())
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "(IPv6): not probed" in verdict.observed


def test_a_rule_with_only_ipv4_cidrs_denies_a_dependency():
    verdict = test_database_pods_reach_peers_and_dependencies(PLAN, POLICIES, world.enforcement())
    assert {violation.subject.endswith("(IPv6)") for violation in verdict.violations} == {True}
