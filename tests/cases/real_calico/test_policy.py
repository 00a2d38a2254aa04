"""Policies and network sets as Calico 3.31.3 stored them in us-east-1, applied to all three clusters.

The objects are captured. Pods and probe results are constructed, since the capture has none.
"""

import json
from dataclasses import replace
from datetime import date
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from analysis.core.plan import DATABASE, Waiver
from analysis.core.verdict import Outcome
from analysis.core.waivers import apply_waivers
from analysis.diagnosis.policy_disagreements import find_disagreements
from analysis.facts import Gap, Party, PolicyEndpoint, PolicyObject, ProbeOutcome, WitnessProbe
from analysis.policy.judges.allowed import judge_clients, judge_console_port, judge_database_ports
from analysis.policy.judges.denied import judge_destinations, judge_other_ports, judge_strangers
from analysis.policy.judges.propagation import judge_new_connections
from tests.unit.analysis.policy.judges import policy_world as world
from tests.unit.analysis.policy.judges.policy_world import EAST, MIDDLE, PARTICIPANTS, PLAN, REGIONS, WEST

CLOSED = (judge_other_ports, judge_strangers, judge_destinations)
OPEN = (judge_database_ports, judge_console_port, judge_clients, judge_new_connections)


def captured(file, kind):
    read = json.loads(Path(__file__).with_name(file).read_text())
    return [each for each in (read if isinstance(read, list) else read.get("items", [read])) if each["kind"] == kind]


def policy(file="objects.json"):
    return captured(file, "GlobalNetworkPolicy")[0]


SETS = captured("objects.json", "GlobalNetworkSet")
MEMBERS = {EAST: ["192.168.0.50/32", "192.168.0.51/32"]} | {
    each["metadata"]["labels"]["geography"]: each["spec"]["nets"] for each in SETS if each["spec"]["nets"]
}


def stored(region, document):
    return PolicyObject(
        region, document["kind"], document["apiVersion"], "", document["metadata"]["name"], json.dumps(document)
    )


def objects(region, document, also_listed):
    selector = document["spec"]["selector"].replace(EAST, region)
    yield document | {"spec": document["spec"] | {"selector": selector}}
    yield from captured("objects.json", "Tier")
    for each in SETS:
        mirrored = json.loads(json.dumps(each).replace(region, EAST))
        if each["spec"]["nets"]:
            remote = mirrored["metadata"]["labels"]["geography"]
            mirrored["spec"]["nets"] = MEMBERS[remote] + (list(also_listed) if remote == MIDDLE else [])
        yield mirrored


def facts(document=None, also_listed=(), more=()):
    base = world.policies()
    others = [pod for pod in base.endpoints if not pod.name.startswith("cockroachdb")]
    members = [
        replace(pod, address=IPv4Address(net.removesuffix("/32")))
        for pod in base.endpoints
        for number, net in enumerate(MEMBERS[pod.region])
        if pod.name == f"cockroachdb-{number}"
    ]
    in_default = PolicyEndpoint(EAST, "default", "shell", "n1", world.address(EAST, 99), False, (), "default")
    found = [stored(region, each) for region in REGIONS for each in objects(region, document or policy(), also_listed)]
    return replace(base, objects=(*found, *more), endpoints=(*members, *others, in_default), remotes=())


def crosses(trial):
    return PARTICIPANTS[trial.source].region != PARTICIPANTS[trial.target].region


def probed():
    """All declared flows pass. This mesh has no store, and its policy does not know remote DNS pods."""
    seen = world.without(
        world.enforcement(), "trials", lambda each: each.port == world.ETCD or (each.port == 53 and crosses(each))
    )
    recreated = world.passed(world.role(WEST), world.role(EAST), world.SQL, mode=world.Way.AFTER_RESTART)
    return replace(seen, trials=(*seen.trials, recreated))


def unlisted():
    """No probe pod with a role reaches another region."""
    return world.change(
        probed(),
        "trials",
        lambda each: crosses(each) and PARTICIPANTS[each.source].party is Party.ROLE,
        outcome=ProbeOutcome.DROPPED,
        received=False,
    )


@pytest.mark.parametrize("file", ["objects.json", "v3-policy.json"])
def test_the_correct_policy_is_met(file):
    read, seen = facts(policy(file)), probed()
    assert [judge(PLAN, read, seen).observed for judge in CLOSED + OPEN if judge(PLAN, read, seen).findings] == []


def test_case_1_each_hole_is_violated_with_its_rule_and_a_witness():
    read = facts(policy("policy-with-holes.json"))
    port, namespace, address = verdicts = [judge(PLAN, read, probed()) for judge in CLOSED]
    assert [(each.outcome, len(each.findings), each.warnings) for each in verdicts] == [
        (Outcome.VIOLATED, findings, ()) for findings in (6, 3, 3)
    ]
    assert "isolation/ingress/0 allows undeclared TCP 41234: witness: pod us-east-1/cockroachdb-1" in port.observed
    assert "isolation/ingress/2 allows undeclared TCP 1-65535" in namespace.observed
    assert "witness: pod default/shell of us-east-1" in namespace.observed
    assert "a new pod of us-east-2 (namespace default" in namespace.findings[1].observed
    assert "isolation/egress/3" in address.observed
    assert "cockroachdb-0 -> host 198.51.100.20, TCP" in address.observed


def test_a_port_allowed_for_ingress_only_is_violated_although_egress_blocks_it():
    document = policy()
    document["spec"]["ingress"][0]["destination"]["ports"].append(26258)
    ports, *others = (judge(PLAN, facts(document), probed()) for judge in CLOSED)
    assert ports.outcome is Outcome.VIOLATED
    assert "ingress/0 allows undeclared TCP 26258:" in ports.observed
    assert {each.outcome for each in others} == {Outcome.MET}


@pytest.mark.parametrize("judge", OPEN)
def test_case_5_sets_kept_by_hand_are_no_violation(judge):
    verdict = judge(PLAN, facts(), unlisted())
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "did not list the probe pod" in verdict.observed


def test_case_5_sets_that_lack_the_database_pods_are_still_violated():
    read = world.without(facts(), "objects", lambda each: each.name == f"cockroachdb-of-{WEST}")
    assert judge_database_ports(PLAN, read, unlisted()).outcome is Outcome.VIOLATED


@pytest.mark.parametrize("while_probing", [False, True])
def test_case_6_sets_kept_by_a_controller_agree_with_packets_whenever_they_are_read(while_probing):
    ours = [f"{PARTICIPANTS[world.role(MIDDLE, DATABASE, index)].address}/32" for index in (0, 1)]
    read = facts(also_listed=ours if while_probing else ())
    assert find_disagreements(PLAN, read, probed()) == ()
    assert {judge(PLAN, read, probed()).outcome for judge in CLOSED + OPEN} == {Outcome.MET}


def test_a_stale_address_in_a_set_is_violated_unless_its_pod_is_terminating():
    stale = world.address(MIDDLE, 200)
    read = facts(also_listed=[f"{stale}/32"])
    assert f"address {stale}) ->" in judge_strangers(PLAN, read, probed()).observed
    assert judge_strangers(PLAN, replace(read, transient=(stale,)), probed()).outcome is Outcome.MET


@pytest.mark.parametrize("part", ["objects", "endpoints", "namespaces", "accounts", "services", "settings"])
def test_what_could_not_be_listed_is_neither_met_nor_violated(part):
    read = facts()
    rest = tuple(each for each in getattr(read, part) if each.region != MIDDLE)
    read = replace(read, **{part: rest}, gaps=(Gap(MIDDLE, part, "403 Forbidden", (part,)),))
    assert {judge(PLAN, read, probed()).outcome for judge in CLOSED} == {Outcome.INCONCLUSIVE}


def test_under_an_admin_network_policy_only_a_confirmed_witness_is_a_violation():
    admin = {
        "apiVersion": "policy.networking.k8s.io/v1alpha1",
        "kind": "AdminNetworkPolicy",
        "metadata": {"name": "guard"},
        "spec": {"subject": {"namespaces": {}}, "ingress": [{"action": "Deny", "from": [{"namespaces": {}}]}]},
    }
    more = [stored(region, admin) for region in REGIONS]
    assert "AdminNetworkPolicy guard" in judge_strangers(PLAN, facts(more=more), probed()).observed
    read = facts(policy("policy-with-holes.json"), more=more)
    assert judge_strangers(PLAN, read, probed()).outcome is Outcome.INCONCLUSIVE
    probe = WitnessProbe(EAST, "ingress", "gnp/default.crdb-geography-isolation/ingress/2", False, True, "a -> b")
    assert judge_strangers(PLAN, read, replace(probed(), witnesses=(probe,))).outcome is Outcome.VIOLATED


def after_waiving(accepted, later):
    waivers = [Waiver("NET-POL", each.subject, "backups", "dba", date.max) for each in accepted.findings]
    return apply_waivers("NET-POL", later, waivers, date.min)[0].outcome


def with_egress(*destinations):
    document = policy()
    document["spec"]["egress"] += [{"action": "Allow", "protocol": "TCP", "destination": each} for each in destinations]
    return facts(document)


def test_a_waiver_covers_neither_another_rule_nor_more_ports():
    backups = {"nets": ["198.51.100.20/32"], "ports": [443]}
    accepted, *later = (
        judge_destinations(PLAN, with_egress(*rules), probed())
        for rules in ([backups], [backups, {"nets": ["203.0.113.0/24"]}], [backups | {"ports": [22, 443]}])
    )
    assert after_waiving(accepted, accepted) is Outcome.WAIVED
    assert [after_waiving(accepted, each) for each in later] == [Outcome.VIOLATED] * 2


def test_a_waiver_for_an_allowed_flow_does_not_cover_failed_enforcement():
    seen = world.opened(probed(), world.role(EAST), world.find("", Party.OUTSIDE))
    accepted = judge_destinations(PLAN, with_egress({}), seen)
    assert after_waiving(accepted, judge_destinations(PLAN, facts(), seen)) is Outcome.VIOLATED
