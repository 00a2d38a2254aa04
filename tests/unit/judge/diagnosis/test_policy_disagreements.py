"""Detection of flows whose observed result contradicts the policy objects."""

from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from meshproof.judge.diagnosis.policy_disagreements import find_disagreements
from meshproof.model.facts import FlowTrial, Participant, PeerKind, ProbeOutcome
from tests.unit.analysis.policy.conformance.policy_world import (
    CONSOLE,
    EAST,
    OTHER_PORT,
    PLAN,
    REGIONS,
    SQL,
    WEST,
    change,
    enforcement,
    no_role,
    policies,
    policy_object,
    policy_spec,
    role,
    with_dropped,
    with_passed,
)


def disagreements(enforced, objects=None):
    return find_disagreements(PLAN, objects or policies(), enforced)


def test_consistent_facts():
    assert disagreements(enforcement()) == ()


def test_unenforced_policy():
    (disagreement,) = disagreements(with_passed(enforcement(), no_role(EAST), role(WEST), SQL))
    assert disagreement.subject == f"pods of {EAST} without a role -> database pods of {WEST}"
    assert "policy denies it" in disagreement.control
    assert f"TCP {SQL} was allowed" in disagreement.data
    assert "not enforced" in disagreement.meaning


def test_allowed_flow_is_blocked():
    (disagreement,) = disagreements(with_dropped(enforcement(), role(EAST), role(WEST), SQL))
    assert "policy allows it" in disagreement.control
    assert "rule gnp/crdb-geography-isolation/egress/2" in disagreement.control
    assert "was blocked" in disagreement.data


def test_ignores_broken_path():
    facts = change(
        enforcement(),
        "trials",
        lambda trial: (
            enforcement().participants[trial.source].region == EAST
            and enforcement().participants[trial.target].region == WEST
        ),
        outcome=ProbeOutcome.DROPPED,
        received=False,
    )
    assert disagreements(facts) == ()


def with_api_server(egress):
    """Return facts in which an EAST database pod reaches its API server, with these extra egress rules."""
    facts = enforcement()
    server = Participant(EAST, PeerKind.API_SERVER, "kubernetes", IPv4Address("10.96.0.1"))
    passing = FlowTrial(role(EAST), len(facts.participants), "TCP", 443, ProbeOutcome.OPEN)
    spec = policy_spec(EAST)
    spec["egress"] = [*spec["egress"], *egress]
    objects = tuple(policy_object(name, spec if name == EAST else None) for name in REGIONS)
    facts = replace(facts, participants=(*facts.participants, server), trials=(*facts.trials, passing))
    return facts, replace(policies(), objects=objects)


def test_api_server_reachable_without_rule():
    (disagreement,) = disagreements(*with_api_server([]))
    assert disagreement.subject == f"database pods of {EAST} -> API server of {EAST}"


def test_rule_that_may_match_api_server_is_undecided():
    """Policy applies after DNAT, and only the Service's address and port are known."""
    rule = {"action": "Allow", "protocol": "TCP", "destination": {"nets": ["0.0.0.0/0"], "ports": [6443]}}
    assert disagreements(*with_api_server([rule])) == ()


def test_enforced_incorrect_policy_is_consistent():
    west, east = policy_spec(WEST), policy_spec(EAST)
    west["ingress"][0]["destination"] = {"ports": [SQL, CONSOLE, OTHER_PORT]}
    east["egress"][2]["destination"] = east["egress"][2]["destination"] | {"ports": [SQL, CONSOLE, OTHER_PORT]}
    specs = {WEST: west, EAST: east}
    objects = tuple(policy_object(name, specs.get(name)) for name in REGIONS)
    facts = with_passed(enforcement(), role(EAST), role(WEST), OTHER_PORT)
    assert disagreements(facts, replace(policies(), objects=objects)) == ()


@pytest.mark.parametrize(
    ("protocol", "received", "count"), [("UDP", None, 0), ("SCTP", None, 0), ("UDP", False, 1), ("TCP", None, 1)]
)
def test_silence_needs_a_listener_except_with_tcp(protocol, received, count):
    """On real Calico without a policy, 6 of 12 closed UDP ports answered."""
    facts = enforcement()
    passing = FlowTrial(role(EAST), role(WEST), "TCP", SQL, ProbeOutcome.OPEN)
    silent = FlowTrial(role(EAST), role(WEST), protocol, 40999, ProbeOutcome.DROPPED, received=received)
    unrestricted = replace(policies(), objects=())
    assert len(disagreements(replace(facts, trials=(passing, silent)), unrestricted)) == count
