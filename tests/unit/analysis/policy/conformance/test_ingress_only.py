"""A policy without egress rules, as in the vendor's chart, meets a file that declares `policy.ingress_only`."""

from dataclasses import replace

import pytest

from meshproof.analysis.policy.conformance.flows import observed_flows
from meshproof.analysis.policy.conformance.observed import is_intended
from meshproof.suites.policy import test_coverage as coverage
from meshproof.suites.policy import test_denied as denied
from tests.unit.analysis.policy.conformance import policy_world as world


@pytest.mark.parametrize(
    ("declared", "direction", "outcomes"),
    [
        (True, "Ingress", "met met not-applicable met"),
        (False, "Ingress", "violated met violated violated"),
        (True, "Egress", "violated violated not-applicable violated"),
    ],
)
def test_policy_in_one_direction(declared, direction, outcomes):
    plan = replace(world.PLAN, policy=replace(world.INTENT, ingress_only=declared))
    objects = (
        world.policy_object(region, world.policy_spec(region) | {"types": [direction]}) for region in world.REGIONS
    )
    policies = replace(world.policies(), objects=tuple(objects))
    probes = world.with_passed(world.enforcement(), world.role(world.EAST), world.no_role(world.WEST))
    verdicts = (
        denied.check_undeclared_ports(plan, policies, probes),
        denied.test_undeclared_ingress_is_denied(plan, policies, probes),
        denied.test_undeclared_egress_is_denied(plan, policies, probes),
        coverage.test_every_cluster_has_its_policy(plan, policies),
    )
    assert [verdict.outcome.value for verdict in verdicts] == outcomes.split()


def test_only_undeclared_egress_becomes_unspecified():
    ingress_only = replace(world.INTENT, ingress_only=True)
    changes = {
        (flow.target.role == "database", is_intended(world.INTENT, flow), is_intended(ingress_only, flow))
        for flow in observed_flows(world.enforcement())
        if is_intended(world.INTENT, flow) is not is_intended(ingress_only, flow)
    }
    assert changes == {(False, False, None)}
