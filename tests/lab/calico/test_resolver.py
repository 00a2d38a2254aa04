"""Policy is judged against the port on which CoreDNS listens."""

from contextlib import ExitStack
from dataclasses import replace

import pytest

from meshproof.lab.topology import aws_calico
from tests.lab.polling import eventually
from tests.trials.faults.model import PlantedFault
from tests.trials.faults.steps.calico import edit_policy

REQUIREMENTS = [f"--requirement={name}" for name in ("NET-POL-009", "NET-POL-013", "NET-DNS-001", "NET-DNS-004")]


def with_target_port(rules):
    for rule in rules:
        if rule["destination"].get("ports") == [53]:
            rule["destination"]["ports"] = [8053]
    return rules


@pytest.mark.changes_lab
@pytest.mark.scheduled(covered_by=["cases/resolver/test_resolver.py", "lab/calico/test_policy_probing.py"])
def test_coredns_on_another_port_needs_a_rule_for_that_port(lab, admin, faults, trials):
    fault, region = faults["policy-dns-target-port-blocked"], aws_calico(lab.state.name).regions[2]
    remedy = replace(fault, steps=(edit_policy(region, egress=with_target_port),))

    with ExitStack() as heal:
        moved, allowed = PlantedFault(fault, admin), PlantedFault(remedy, admin)
        heal.callback(moved.heal)
        moved.apply()
        assert eventually(lambda: fault.confirm(admin))
        assert trials.run_suites(*REQUIREMENTS).failing == {"NET-POL-009": "violated"}

        heal.callback(allowed.heal)
        allowed.apply()
        assert eventually(lambda: not fault.confirm(admin))
        assert trials.run_suites(*REQUIREMENTS).failing == {}
