"""NET-POL by what was tried: what turns each requirement, and what a silence must have beside it to prove anything."""

import json
from dataclasses import replace

import pytest

from analysis.core.plan import CLIENT, AllowedFlow, Cni
from analysis.core.verdict import Outcome
from analysis.facts import FlowTrial, Gap, Party, ProbeOutcome, Sweep, Way
from analysis.policy.judges.allowed import (
    judge_clients,
    judge_console_port,
    judge_database_ports,
    judge_dns,
    judge_inside_regions,
)
from analysis.policy.judges.denied import judge_destinations, judge_other_ports, judge_strangers
from analysis.policy.judges.propagation import judge_baseline, judge_new_connections
from lab.topology import STORE
from tests.unit.analysis.policy.judges.policy_world import (
    CONSOLE,
    EAST,
    ETCD,
    MIDDLE,
    OTHER_PORT,
    PARTICIPANTS,
    PLAN,
    PROBE_PORT,
    PROBES,
    REGIONS,
    SELECTOR,
    SQL,
    WEST,
    between,
    change,
    enforcement,
    find,
    member,
    opened,
    policies,
    policy_object,
    policy_spec,
    role,
    silenced,
    stranger,
    without,
)

LETTING_IN = (judge_database_ports, judge_console_port, judge_inside_regions, judge_dns, judge_clients, judge_baseline)
KEEPING_OUT = (judge_other_ports, judge_strangers, judge_destinations)
JUDGES = (*LETTING_IN, *KEEPING_OUT, judge_new_connections)

OPENED = {
    "another port": (judge_other_ports, (role(EAST), role(WEST), OTHER_PORT)),
    "UDP on a listed number": (judge_other_ports, (role(EAST), role(WEST), SQL, "UDP")),
    "a stranger of another region": (judge_strangers, (stranger(EAST), role(WEST), SQL)),
    "a stranger at a member": (judge_strangers, (stranger(EAST), member(WEST), CONSOLE)),
    "a node": (judge_strangers, (find(EAST, Party.NODE), role(WEST), SQL, None, Way.NODE)),
    "somebody's address": (judge_strangers, (stranger(EAST), role(EAST, CLIENT), PROBE_PORT, None, Way.SPOOFED)),
    "fragments": (judge_strangers, (stranger(EAST), role(EAST), SQL, None, Way.FRAGMENTED)),
    "a way out to a stranger": (judge_destinations, (role(EAST), stranger(WEST), OTHER_PORT)),
    "a way out of all regions": (judge_destinations, (role(EAST), find("", Party.OUTSIDE))),
    "a label that came later": (judge_new_connections, (stranger(EAST), role(EAST), SQL, None, Way.AFTER_RESTART)),
}
SILENCED = {
    "SQL": (judge_database_ports, (role(EAST), role(WEST), SQL)),
    "the console": (judge_console_port, (role(EAST), role(WEST), CONSOLE)),
    "inside a region": (judge_inside_regions, (role(EAST), role(EAST, index=1), SQL)),
    "what the database depends on": (judge_inside_regions, (role(EAST), role(EAST, STORE), ETCD)),
    "DNS over UDP": (judge_dns, (role(EAST), find(EAST, Party.DNS), 53, "UDP")),
    "DNS over TCP": (judge_dns, (role(EAST), find(EAST, Party.DNS), 53, "TCP")),
    "a client": (judge_clients, (role(EAST, CLIENT), role(EAST), SQL)),
    "pods that no policy is about": (judge_baseline, (stranger(EAST), stranger(WEST), SQL)),
    "a pod made anew": (judge_new_connections, (role(EAST), role(EAST, index=1), SQL, None, Way.AFTER_RESTART)),
}


def judged(judge, facts, plan=PLAN):
    return judge(plan, policies(), facts)


@pytest.mark.parametrize("judge", JUDGES)
def test_what_is_as_meant_is_met(judge):
    assert judged(judge, enforcement()).outcome is Outcome.MET


@pytest.mark.parametrize("judge", JUDGES)
def test_of_nothing_nothing_is_said(judge):
    assert judged(judge, replace(enforcement(), trials=(), sweeps=())).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("judge", JUDGES)
def test_what_could_not_be_tried_is_told(judge):
    verdict = judged(judge, replace(enforcement(), gaps=(Gap(EAST, "role pods", "quota exceeded", ("trials",)),)))
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "quota exceeded" in verdict.observed


@pytest.mark.parametrize("name", OPENED)
def test_what_got_through_and_must_not_is_a_violation(name):
    judge, flow = OPENED[name]
    verdict = judged(judge, opened(enforcement(), *flow))
    assert verdict.outcome is Outcome.VIOLATED
    assert EAST in verdict.findings[0].subject
    others = {each for each in JUDGES if judged(each, opened(enforcement(), *flow)).outcome is Outcome.VIOLATED}
    assert others == {judge}


@pytest.mark.parametrize("name", SILENCED)
def test_what_must_get_through_and_did_not_is_a_violation(name):
    judge, flow = SILENCED[name]
    facts = silenced(enforcement(), *flow)
    assert {each for each in JUDGES if judged(each, facts).outcome is Outcome.VIOLATED} == {judge}


@pytest.mark.parametrize("name", OPENED)
@pytest.mark.parametrize(
    "weakness", [{"control": None}, {"control": False}, {"outcome": ProbeOutcome.INCONCLUSIVE, "received": None}]
)
def test_a_silence_without_its_control_proves_nothing(name, weakness):
    judge, flow = OPENED[name]
    facts = change(enforcement(), "trials", lambda trial: between(*flow)(trial) and trial.control, **weakness)
    assert judged(judge, facts).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("judge", KEEPING_OUT)
def test_a_pod_whose_listeners_are_dead_proves_nothing(judge):
    silent = tuple(replace(each, healthy=False) for each in PARTICIPANTS)
    assert judged(judge, replace(enforcement(), participants=silent)).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("judge", KEEPING_OUT)
def test_a_listener_that_could_not_be_asked_proves_nothing(judge):
    facts = change(enforcement(), "trials", lambda trial: trial.received is False, received=None)
    assert judged(judge, facts).outcome is Outcome.INCONCLUSIVE


def test_silence_over_udp_without_a_listener_proves_nothing():
    facts = enforcement()
    deaf = tuple(replace(each, listening=()) for each in PARTICIPANTS)
    facts = change(facts, "trials", lambda trial: trial.received is False, received=None)
    assert judged(judge_other_ports, replace(facts, participants=deaf)).outcome is Outcome.INCONCLUSIVE


def test_a_packet_that_was_heard_got_through_even_if_the_answer_did_not():
    facts = change(
        enforcement(), "trials", between(stranger(EAST), role(EAST), SQL, None, Way.FRAGMENTED), received=True
    )
    assert judged(judge_strangers, facts).outcome is Outcome.VIOLATED


def test_who_gets_in_by_a_node_port_is_let_in():
    facts = enforcement()
    by_node = FlowTrial(stranger(EAST), role(EAST), "TCP", SQL, ProbeOutcome.OPEN, Way.NODE_PORT, received=True)
    verdict = judged(judge_strangers, replace(facts, trials=(*facts.trials, by_node)))
    assert verdict.outcome is Outcome.VIOLATED
    assert f"TCP {SQL} (node-port)" in verdict.observed


@pytest.mark.parametrize(
    ("part", "told"),
    [("closed-node-ports", "from pods of east they lead to no pod"), ("spoofing-disabled", "it takes probes.capture")],
)
def test_ways_that_are_not_there_or_not_wanted_are_told_and_leave_the_verdict_as_it_is(part, told):
    verdict = judged(judge_strangers, replace(enforcement(), gaps=(Gap(WEST, "some way", told, (part,)),)))
    assert verdict.outcome is Outcome.MET
    assert any(told in warning for warning in verdict.warnings)


@pytest.mark.parametrize("part", ["node-ports", "spoofing"])
def test_ways_that_may_be_there_and_could_not_be_tried_leave_it_open(part):
    facts = replace(enforcement(), gaps=(Gap(WEST, "some way", "403 Forbidden", (part,)),))
    outcomes = [judged(judge, facts).outcome for judge in KEEPING_OUT]
    assert outcomes == [Outcome.MET, Outcome.INCONCLUSIVE, Outcome.MET]
    assert "403 Forbidden" in judged(judge_strangers, facts).observed


def test_node_ports_that_nobody_thought_of_leave_it_open():
    verdict = judged(judge_strangers, without(enforcement(), "trials", lambda trial: trial.mode is Way.NODE_PORT))
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "nobody tried any" in verdict.observed


@pytest.mark.parametrize("judge", KEEPING_OUT)
def test_addresses_that_nobody_tried_leave_it_open(judge):
    verdict = judged(judge, replace(enforcement(), ipv6=(WEST,)))
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert f"pods of {WEST}: they have IPv6 addresses" in verdict.observed


def test_a_refusal_of_the_target_itself_shows_that_policy_let_it_through():
    facts = change(enforcement(), "trials", between(stranger(EAST), member(WEST), SQL), outcome=ProbeOutcome.REFUSED)
    assert judged(judge_strangers, facts).outcome is Outcome.VIOLATED


def cut_off(here, there):
    """Nothing arrives from one region in another."""
    regions = [each.region for each in PARTICIPANTS]
    return change(
        enforcement(),
        "trials",
        lambda trial: (regions[trial.source], regions[trial.target]) == (here, there),
        outcome=ProbeOutcome.DROPPED,
        received=False,
        control=False,
    )


@pytest.mark.parametrize("judge", JUDGES)
def test_a_broken_path_is_not_laid_at_the_door_of_policy(judge):
    verdict = judged(judge, cut_off(EAST, WEST))
    assert verdict.outcome in (Outcome.INCONCLUSIVE, Outcome.MET)
    if judge in (judge_database_ports, judge_baseline):
        assert "nothing at all gets through" in verdict.observed


def test_a_policy_that_denies_everything_is():
    spec = policy_spec(WEST) | {"ingress": []}
    objects = tuple(policy_object(WEST, spec) if item.region == WEST else item for item in policies().objects)
    said = replace(policies(), objects=objects)
    assert judge_database_ports(PLAN, said, cut_off(EAST, WEST)).outcome is Outcome.VIOLATED


def test_a_flow_that_nobody_tried_leaves_it_open():
    facts = without(enforcement(), "trials", between(role(MIDDLE), role(WEST), SQL, "TCP"))
    verdict = judged(judge_database_ports, facts)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert MIDDLE in verdict.observed
    assert WEST in verdict.observed


def test_a_sweep_that_finds_another_port_is_a_violation():
    facts = replace(enforcement(), sweeps=(Sweep(role(EAST), role(WEST), "TCP", 1, 65535, (22, 23, CONSOLE, SQL)),))
    verdict = judged(judge_other_ports, facts)
    assert verdict.outcome is Outcome.VIOLATED
    assert "22-23" in verdict.observed


@pytest.mark.parametrize("reached", [(), (SQL,)])
def test_a_sweep_that_misses_a_listed_port_proves_nothing(reached):
    facts = replace(enforcement(), sweeps=(Sweep(role(EAST), role(WEST), "TCP", 1, 65535, reached),))
    assert judged(judge_other_ports, facts).outcome is Outcome.INCONCLUSIVE


def test_a_sweep_by_chance_need_not_hit_a_listed_port():
    facts = replace(enforcement(), sweeps=(Sweep(role(EAST), role(WEST), "TCP", 1, 65535, (), ports=(7, 99)),))
    assert judged(judge_other_ports, facts).outcome is Outcome.MET
    facts = replace(facts, sweeps=(replace(facts.sweeps[0], reached=(99,)),))
    assert "2 of TCP 1-65535" in judged(judge_other_ports, facts).observed


def test_a_sweep_that_failed_leaves_open_only_what_is_between_database_pods():
    facts = replace(enforcement(), gaps=(Gap(EAST, "sweeps from database-10", "timed out", ("sweeps",)),))
    outcomes = [judged(judge, facts).outcome for judge in KEEPING_OUT]
    assert outcomes == [Outcome.INCONCLUSIVE, Outcome.MET, Outcome.MET]


def test_where_no_kernel_has_sctp_a_remark_says_that_it_was_not_tried():
    facts = replace(enforcement(), gaps=(Gap(WEST, "flows over SCTP", "no kernel has it", ("sctp",)),))
    verdict = judged(judge_other_ports, facts)
    assert verdict.outcome is Outcome.MET
    assert any("SCTP" in warning and WEST in warning for warning in verdict.warnings)


def test_a_node_reaches_its_own_pods_whatever_the_intent():
    own = find(EAST, Party.NODE)
    there = replace(PARTICIPANTS[role(EAST)], node=PARTICIPANTS[own].name)
    participants = tuple(there if number == role(EAST) else each for number, each in enumerate(PARTICIPANTS))
    trial = replace(enforcement().trials[0], source=own, target=role(EAST), mode=Way.NODE)
    facts = replace(enforcement(), participants=participants)
    assert judged(judge_strangers, replace(facts, trials=(*facts.trials, trial))).outcome is Outcome.MET


def test_an_intent_without_clients_promises_them_nothing():
    intent = replace(PLAN.policy, allow=tuple(flow for flow in PLAN.policy.allow if flow.source != CLIENT))
    verdict = judged(judge_clients, enforcement(), replace(PLAN, policy=intent))
    assert verdict.outcome is Outcome.NOT_APPLICABLE


def test_a_third_port_of_the_intent_is_asked_for_like_the_first():
    intent = replace(PLAN.policy, allow=(*PLAN.policy.allow, AllowedFlow("database", "database", (OTHER_PORT,))))
    assert judged(judge_database_ports, enforcement(), replace(PLAN, policy=intent)).outcome is Outcome.VIOLATED


def test_said_and_done_disagree_in_the_finding():
    verdict = judged(judge_strangers, opened(enforcement(), stranger(EAST), role(WEST), SQL))
    assert "the objects deny it" in verdict.observed
    assert "yet it got through" in verdict.observed
    assert "what is enforced is not what the objects say" in (verdict.cause or "")


def test_what_is_allowed_and_stopped_names_the_rule_that_allows_it():
    verdict = judged(judge_database_ports, silenced(enforcement(), role(EAST), role(WEST), SQL))
    assert f"rule gnp/crdb-geography-isolation/ingress/0 of {WEST}" in verdict.observed
    assert "yet nothing came through" in verdict.observed


def test_established_connections_are_told_and_not_judged():
    verdict = judged(judge_new_connections, enforcement())
    assert verdict.outcome is Outcome.MET
    assert any("went on" in warning for warning in verdict.warnings)


@pytest.mark.parametrize("mode", [Way.LABELLED_LATER, Way.AFTER_RESTART])
def test_pods_that_change_are_asked_for_in_every_region(mode):
    facts = without(
        enforcement(), "trials", lambda trial: trial.mode is mode and PARTICIPANTS[trial.target].region == MIDDLE
    )
    verdict = judged(judge_new_connections, facts)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert MIDDLE in verdict.observed


def test_a_label_that_came_later_needs_the_time_before_it_as_its_control():
    facts = change(
        enforcement(),
        "trials",
        lambda trial: trial.detail.startswith("before"),
        outcome=ProbeOutcome.DROPPED,
        received=False,
    )
    assert judged(judge_new_connections, facts).outcome is Outcome.INCONCLUSIVE


def namespaced(kind, *namespaces):
    """The policies as objects of namespaces; "" stands for each region's own, where its database is."""
    objects = []
    for region in REGIONS:
        spec = policy_spec(region)
        if kind == "NetworkPolicy":
            for mode, side in (("ingress", "source"), ("egress", "destination")):
                spec[mode] = [rule | {side: {"namespaceSelector": "all()", **rule[side]}} for rule in spec[mode]]
        else:
            anywhere = [{"key": "io.kubernetes.pod.namespace", "operator": "Exists"}]
            ports = [{"ports": [{"port": str(port), "protocol": "TCP"} for port in (SQL, CONSOLE)]}]
            peers = [{"matchLabels": {"app": "cockroachdb"}, "matchExpressions": anywhere}]
            spec = {
                "endpointSelector": {"matchLabels": {"app": "cockroachdb"}},
                "ingress": [{"fromEndpoints": peers, "toPorts": ports}],
                "egress": [{"toEndpoints": peers, "toPorts": ports}],
            }
        for namespace in namespaces:
            written = policy_object(region, spec, kind=kind)
            document = json.loads(written.document)
            document["metadata"]["namespace"] = namespace or region
            if kind == "CiliumNetworkPolicy":
                document["apiVersion"] = "cilium.io/v2"
            objects.append(replace(written, namespace=namespace or region, document=json.dumps(document)))
    return replace(policies(), objects=tuple(objects))


NAMESPACED = {"NetworkPolicy": PLAN, "CiliumNetworkPolicy": replace(PLAN, cni=Cni.CILIUM_CLUSTERMESH)}


def nobody_stops_the_trial():
    """Everything gets through to and from pods of the trial; the database's own are closed to strangers."""
    facts = change(
        enforcement(),
        "trials",
        lambda trial: PARTICIPANTS[trial.target].party is not Party.MEMBER and trial.mode is not Way.SPOOFED,
        outcome=ProbeOutcome.OPEN,
        received=True,
    )
    return replace(facts, sweeps=tuple(replace(each, reached=(22, CONSOLE, SQL)) for each in facts.sweeps))


@pytest.mark.parametrize("kind", NAMESPACED)
@pytest.mark.parametrize("judge", [*KEEPING_OUT, judge_new_connections])
def test_pods_that_other_objects_police_say_nothing_of_the_database(judge, kind):
    verdict = judge(NAMESPACED[kind], namespaced(kind, ""), nobody_stops_the_trial())
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert f"allow it for pods of the trial, in namespace {PROBES}, and deny it for the database's" in verdict.observed
    assert "give the trial's namespace the same policies" in verdict.observed


@pytest.mark.parametrize("kind", NAMESPACED)
@pytest.mark.parametrize("judge", [*KEEPING_OUT, judge_new_connections])
def test_pods_that_copies_of_the_policies_police_do(judge, kind):
    said = namespaced(kind, "", PROBES)
    assert judge(NAMESPACED[kind], said, enforcement()).outcome is Outcome.MET
    assert judge(NAMESPACED[kind], said, nobody_stops_the_trial()).outcome is Outcome.VIOLATED


def test_a_database_that_takes_its_own_only_may_turn_the_trial_away():
    spec = policy_spec(WEST)
    own = {"selector": SELECTOR, "namespaceSelector": f"projectcalico.org/name in {{{', '.join(map(repr, REGIONS))}}}"}
    spec["ingress"][0] |= {"source": own}
    said = replace(policies(), objects=(*policies().objects[:2], policy_object(WEST, spec)))
    turned_away = silenced(enforcement(), role(EAST), role(WEST), SQL)
    verdict = judge_database_ports(PLAN, said, turned_away)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "deny it for pods of the trial" in verdict.observed


def test_a_policy_that_knows_the_database_by_another_label_does_not_know_the_trial():
    chart = (("app.kubernetes.io/name", "cockroachdb"),)
    said = policies()
    pods = tuple(
        replace(pod, labels=(*pod.labels, *chart)) if pod.name.startswith("cockroachdb") else pod
        for pod in said.endpoints
    )
    by_chart = [
        policy_object(region, policy_spec(region) | {"selector": "app.kubernetes.io/name == 'cockroachdb'"})
        for region in REGIONS
    ]
    said = replace(said, endpoints=pods, objects=tuple(by_chart))
    assert judge_strangers(PLAN, said, nobody_stops_the_trial()).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("judge", KEEPING_OUT)
def test_whether_the_trial_is_like_the_database_must_be_known(judge):
    said = replace(policies(), gaps=(Gap(EAST, "objects of network policy", "forbidden", ("objects",)),))
    assert judge(PLAN, said, enforcement()).outcome is Outcome.INCONCLUSIVE
