"""NET-POL-011 judges the scans from pods without a role, and states what it covered."""

from dataclasses import replace

import pytest

from meshproof.model.facts import FlowTrial, Gap, IcmpMessage, PortScan, ProbeMode, ProbeOutcome
from meshproof.model.facts.policy import INGRESS_SCANS, NODE_PROBES_DISABLED
from meshproof.model.plan import CLIENT
from meshproof.model.verdict import Outcome
from meshproof.suites.policy import test_denied as denied
from tests.unit.analysis.policy.conformance import policy_world as world
from tests.unit.analysis.policy.conformance.policy_world import EAST, PLAN, REGIONS, SQL, member, no_role, role
from tests.unit.probes.observers.policy.test_probe_traffic import calico, stored


def scanned(**in_east):
    """Return healthy facts with a full scan of every database pod, and these changes to that in one region."""
    scans = {
        region: PortScan(no_role(region), member(region), "TCP", 1, 65535, (), accepted=(), control=True)
        for region in REGIONS
    }
    scans[EAST] = replace(scans[EAST], **in_east)
    return replace(world.enforcement(), sweeps=(*world.enforcement().sweeps, *scans.values()))


def ingress(facts, policies=None):
    return denied.test_undeclared_ingress_is_denied(PLAN, policies or world.policies(), facts)


@pytest.mark.parametrize(
    ("facts", "coverage", "remark"),
    [
        (scanned(), "a scan of all 65,535 TCP ports of 3 pods from another node conform", ""),
        (
            scanned(ports=(7, 9), limited_by="no room"),
            " 2 of 65,535 TCP ports of 1 pod from another node and all 65,535 TCP ports of 2 pods",
            "were sampled: no room",
        ),
        (world.change(scanned(), "participants", lambda _: True, node="n"), "3 pods from the same node", ""),
        (world.enforcement(), "probes to selected ports conform", "no port scan"),
    ],
)
def test_states_the_coverage(facts, coverage, remark):
    verdict = ingress(facts)
    assert verdict.outcome is Outcome.MET
    assert coverage in verdict.observed
    assert [remark in text for text in verdict.remarks] == ([True] if remark else [])


def test_ports_that_the_scanning_pod_may_not_use_are_not_covered():
    allow = {"action": "Allow"}
    no_mail = {"action": "Deny", "protocol": "TCP", "destination": {"ports": [25]}}
    added = stored(calico("mail", selector="!has(app)", ingress=[allow], egress=[no_mail, allow]))
    verdict = ingress(scanned(), replace(added, objects=(*world.policies().objects, *added.objects)))
    assert "65,534 of 65,535 TCP ports of 3 pods" in verdict.observed


def test_a_port_that_only_the_data_plane_opens_is_placed():
    facts = scanned(reached=(41234,))
    verdict = ingress(facts)
    assert verdict.outcome is Outcome.VIOLATED
    assert f"-> {EAST}/cockroachdb-0 (denied by the policy objects): 1 undeclared port" in verdict.observed
    assert "41234" in verdict.observed
    assert denied.check_undeclared_ports(PLAN, world.policies(), facts).outcome is Outcome.MET


@pytest.mark.parametrize(
    "facts",
    [
        scanned(control=False),
        scanned(loss=((60, 132),) * 3),
        scanned(undecided=(65535,)),
        replace(scanned(), gaps=(Gap(EAST, "port scans", "timed out", (INGRESS_SCANS,)),)),
    ],
)
def test_an_incomplete_scan_is_inconclusive(facts):
    assert ingress(facts).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize(
    ("declared", "accepted", "outcome"),
    [
        (ProbeOutcome.OPEN, (), Outcome.MET),
        (ProbeOutcome.OPEN, (7,), Outcome.VIOLATED),
        (ProbeOutcome.REFUSED, (), Outcome.INCONCLUSIVE),
        (ProbeOutcome.REFUSED, (7,), Outcome.VIOLATED),
    ],
)
def test_resets_come_from_a_filter_if_a_listening_port_sends_them(declared, accepted, outcome):
    facts = scanned(reached=(7, 8, SQL), accepted=accepted)
    facts = world.change(facts, "trials", world.between(no_role(EAST), member(EAST)), outcome=ProbeOutcome.REFUSED)
    login = FlowTrial(role(EAST, CLIENT), member(EAST), "TCP", SQL, declared)
    assert ingress(replace(facts, trials=(*facts.trials, login))).outcome is outcome


def test_an_icmp_error_with_the_address_of_the_target_is_a_denial():
    probes = world.between(no_role(EAST), member(EAST), SQL, "TCP")
    facts = world.change(scanned(), "trials", probes, outcome=ProbeOutcome.REFUSED, icmp=IcmpMessage(3, 3))
    assert ingress(facts).outcome is Outcome.MET


def test_without_node_access_the_verdict_says_what_it_left_out():
    facts = world.without(scanned(), "trials", lambda trial: trial.mode in (ProbeMode.NODE, ProbeMode.NODE_PORT))
    assert ingress(facts).outcome is Outcome.INCONCLUSIVE

    verdict = ingress(replace(facts, gaps=(Gap("", "ingress from nodes", "needs a tier", (NODE_PROBES_DISABLED,)),)))
    assert verdict.outcome is Outcome.MET
    assert "probes from pods and" in verdict.observed
    assert verdict.remarks == ("ingress from nodes was not probed: that needs a tier",)


def test_a_scan_that_timed_out_says_so():
    verdict = ingress(scanned(undecided=(65535,), timed_out=True, seconds=400))
    assert "time ran out after 400 s (--port-scan sample" in verdict.findings[0].observed
