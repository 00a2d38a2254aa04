"""Objects that say one thing and packets that do another are told, and broken paths are not taken for it."""

from dataclasses import replace
from ipaddress import IPv4Address

from analysis.diagnosis.policy_disagreements import find_disagreements
from analysis.facts import FlowTrial, Participant, Party, ProbeOutcome
from tests.unit.analysis.policy.judges.policy_world import (
    CONSOLE,
    EAST,
    OTHER_PORT,
    PLAN,
    REGIONS,
    SQL,
    WEST,
    change,
    enforcement,
    opened,
    policies,
    policy_object,
    policy_spec,
    role,
    silenced,
    stranger,
)


def found(enforced, said=None):
    return find_disagreements(PLAN, said or policies(), enforced)


def test_where_all_agree_nothing_is_told():
    assert found(enforcement()) == ()


def test_a_policy_that_is_there_and_not_enforced():
    (told,) = found(opened(enforcement(), stranger(EAST), role(WEST), SQL))
    assert told.subject == f"pods of {EAST} without a role -> database pods of {WEST}"
    assert "the objects deny it" in told.control
    assert f"TCP {SQL} got through" in told.data
    assert "not enforced" in told.meaning


def test_a_flow_that_is_allowed_and_does_not_arrive():
    (told,) = found(silenced(enforcement(), role(EAST), role(WEST), SQL))
    assert "the objects allow it" in told.control
    assert "rule gnp/crdb-geography-isolation/egress/2" in told.control
    assert "did not arrive" in told.data


def test_a_broken_path_is_no_disagreement():
    facts = change(
        enforcement(),
        "trials",
        lambda trial: (
            enforcement().participants[trial.source].region == EAST
            and enforcement().participants[trial.target].region == WEST
        ),
        outcome=silenced(enforcement(), role(EAST), role(WEST), SQL).trials[0].outcome.__class__.DROPPED,
        received=False,
    )
    assert found(facts) == ()


def with_api_server(egress):
    """A database pod of the east reaches its API server, under a policy with that rule more."""
    facts = enforcement()
    server = Participant(EAST, Party.API_SERVER, "kubernetes", IPv4Address("10.96.0.1"))
    passing = FlowTrial(role(EAST), len(facts.participants), "TCP", 443, ProbeOutcome.OPEN)
    spec = policy_spec(EAST)
    spec["egress"] = [*spec["egress"], *egress]
    objects = tuple(policy_object(name, spec if name == EAST else None) for name in REGIONS)
    facts = replace(facts, participants=(*facts.participants, server), trials=(*facts.trials, passing))
    return facts, replace(policies(), objects=objects)


def test_an_api_server_that_no_rule_lets_pods_reach():
    (told,) = found(*with_api_server([]))
    assert told.subject == f"database pods of {EAST} -> API server of {EAST}"


def test_a_rule_about_where_an_api_server_may_be_leaves_open_what_the_objects_say():
    """Policy is asked about the server's own address and port, and the Service's are all that is known."""
    rule = {"action": "Allow", "protocol": "TCP", "destination": {"nets": ["0.0.0.0/0"], "ports": [6443]}}
    assert found(*with_api_server([rule])) == ()


def test_objects_that_say_what_is_done_agree_however_wrong_they_are():
    west, east = policy_spec(WEST), policy_spec(EAST)
    west["ingress"][0]["destination"] = {"ports": [SQL, CONSOLE, OTHER_PORT]}
    east["egress"][2]["destination"] = east["egress"][2]["destination"] | {"ports": [SQL, CONSOLE, OTHER_PORT]}
    wrong = {WEST: west, EAST: east}
    objects = tuple(policy_object(name, wrong.get(name)) for name in REGIONS)
    facts = opened(enforcement(), role(EAST), role(WEST), OTHER_PORT)
    assert found(facts, replace(policies(), objects=objects)) == ()
