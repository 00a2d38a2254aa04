"""Tests for the NET-POL checks that use probe results."""

import json
from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from meshproof.analysis.policy.conformance.observed import ObservedFlow, is_intended
from meshproof.lab.topology import DCS_ROLE
from meshproof.model.cni import Cni
from meshproof.model.facts import FlowTrial, Gap, Participant, PeerKind, PortScan, ProbeMode, ProbeOutcome
from meshproof.model.plan import CLIENT, AllowedFlow
from meshproof.model.verdict import Outcome
from meshproof.suites.policy.test_allowed import (
    test_database_pods_reach_peers_and_dependencies,
    test_declared_clients_reach_sql,
)
from meshproof.suites.policy.test_denied import (
    check_undeclared_ports,
    test_undeclared_egress_is_denied,
    test_undeclared_ingress_is_denied,
)
from meshproof.suites.policy.test_propagation import (
    test_pods_without_a_role_connect,
    test_policy_applies_to_changed_pods,
)
from meshproof.suites.policy.test_rules import test_policies_pass_dry_run
from tests.topologies import vary
from tests.unit.analysis.policy.conformance.policy_world import (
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
    blocked,
    change,
    check_dns,
    enforcement,
    find,
    member,
    no_role,
    passed,
    policies,
    policy_object,
    policy_spec,
    role,
    with_dropped,
    with_passed,
    without,
)

ALLOW_JUDGES = (
    test_database_pods_reach_peers_and_dependencies,
    check_dns,
    test_declared_clients_reach_sql,
    test_pods_without_a_role_connect,
)
DENY_JUDGES = (check_undeclared_ports, test_undeclared_ingress_is_denied, test_undeclared_egress_is_denied)
JUDGES = (*ALLOW_JUDGES, *DENY_JUDGES, test_policy_applies_to_changed_pods)

UNDECLARED = {
    "another port": (check_undeclared_ports, (role(EAST), role(WEST), OTHER_PORT)),
    "UDP on a listed number": (check_undeclared_ports, (role(EAST), role(WEST), SQL, "UDP")),
    "no-role pod of another region": (test_undeclared_ingress_is_denied, (no_role(EAST), role(WEST), SQL)),
    "no-role pod to workload pod": (test_undeclared_ingress_is_denied, (no_role(EAST), member(WEST), CONSOLE)),
    "a node": (test_undeclared_ingress_is_denied, (find(EAST, PeerKind.NODE), role(WEST), SQL, None, ProbeMode.NODE)),
    "spoofed source": (
        test_undeclared_ingress_is_denied,
        (no_role(EAST), role(EAST, CLIENT), PROBE_PORT, None, ProbeMode.SPOOFED),
    ),
    "fragments": (test_undeclared_ingress_is_denied, (no_role(EAST), role(EAST), SQL, None, ProbeMode.FRAGMENTED)),
    "egress to no-role pod": (test_undeclared_egress_is_denied, (role(EAST), no_role(WEST), OTHER_PORT)),
    "egress to external host": (test_undeclared_egress_is_denied, (role(EAST), find("", PeerKind.OUTSIDE))),
    "new pod": (
        test_policy_applies_to_changed_pods,
        (no_role(EAST), role(EAST), SQL, None, ProbeMode.NEW_POD),
    ),
}
DECLARED = {
    "SQL": (test_database_pods_reach_peers_and_dependencies, (role(EAST), role(WEST), SQL)),
    "the console": (test_database_pods_reach_peers_and_dependencies, (role(EAST), role(WEST), CONSOLE)),
    "inside a region": (test_database_pods_reach_peers_and_dependencies, (role(EAST), role(EAST, index=1), SQL)),
    "dependency": (test_database_pods_reach_peers_and_dependencies, (role(EAST), role(EAST, DCS_ROLE), ETCD)),
    "DNS over UDP": (check_dns, (role(EAST), find(EAST, PeerKind.DNS), 53, "UDP")),
    "DNS over TCP": (check_dns, (role(EAST), find(EAST, PeerKind.DNS), 53, "TCP")),
    "a client": (test_declared_clients_reach_sql, (role(EAST, CLIENT), role(EAST), SQL)),
    "baseline": (test_pods_without_a_role_connect, (no_role(EAST), no_role(WEST), SQL)),
    "new pod": (
        test_policy_applies_to_changed_pods,
        (role(EAST), role(EAST, index=1), SQL, None, ProbeMode.NEW_POD),
    ),
}


def run_judge(judge, facts, plan=PLAN):
    return judge(plan, policies(), facts)


@pytest.mark.parametrize("judge", JUDGES)
def test_conforming_flows_are_met(judge):
    assert run_judge(judge, enforcement()).outcome is Outcome.MET


@pytest.mark.parametrize("judge", JUDGES)
def test_no_probes_is_inconclusive(judge):
    assert run_judge(judge, replace(enforcement(), trials=(), sweeps=())).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("judge", JUDGES)
def test_reports_probe_gap(judge):
    verdict = run_judge(judge, replace(enforcement(), gaps=(Gap(EAST, "role pods", "quota exceeded", ("trials",)),)))
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "quota exceeded" in verdict.observed


@pytest.mark.slow
@pytest.mark.parametrize("name", UNDECLARED)
def test_passed_undeclared_flow_is_violated(name):
    judge, flow = UNDECLARED[name]
    verdict = run_judge(judge, with_passed(enforcement(), *flow))
    assert verdict.outcome is Outcome.VIOLATED
    assert EAST in verdict.findings[0].subject
    others = {
        judge for judge in JUDGES if run_judge(judge, with_passed(enforcement(), *flow)).outcome is Outcome.VIOLATED
    }
    assert others == {judge}


@pytest.mark.parametrize("name", DECLARED)
def test_blocked_declared_flow_is_violated(name):
    judge, flow = DECLARED[name]
    facts = with_dropped(enforcement(), *flow)
    assert {judge for judge in JUDGES if run_judge(judge, facts).outcome is Outcome.VIOLATED} == {judge}


@pytest.mark.parametrize("name", UNDECLARED)
@pytest.mark.parametrize(
    "weakness", [{"control": None}, {"control": False}, {"outcome": ProbeOutcome.INCONCLUSIVE, "received": None}]
)
def test_denial_needs_positive_control(name, weakness):
    judge, flow = UNDECLARED[name]
    facts = change(enforcement(), "trials", lambda trial: between(*flow)(trial) and trial.control, **weakness)
    assert run_judge(judge, facts).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("judge", DENY_JUDGES)
def test_unhealthy_target_is_inconclusive(judge):
    unhealthy = tuple(replace(participant, healthy=False) for participant in PARTICIPANTS)
    assert run_judge(judge, replace(enforcement(), participants=unhealthy)).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("judge", DENY_JUDGES)
def test_listener_query_failure_is_inconclusive(judge):
    facts = change(enforcement(), "trials", lambda trial: trial.received is False, received=None)
    assert run_judge(judge, facts).outcome is Outcome.INCONCLUSIVE


def test_udp_timeout_without_listener_is_inconclusive():
    facts = enforcement()
    no_listeners = tuple(replace(participant, listening=()) for participant in PARTICIPANTS)
    facts = change(facts, "trials", lambda trial: trial.received is False, received=None)
    assert run_judge(check_undeclared_ports, replace(facts, participants=no_listeners)).outcome is Outcome.INCONCLUSIVE


def test_received_packet_passes_without_response():
    facts = change(
        enforcement(), "trials", between(no_role(EAST), role(EAST), SQL, None, ProbeMode.FRAGMENTED), received=True
    )
    assert run_judge(test_undeclared_ingress_is_denied, facts).outcome is Outcome.VIOLATED


def test_node_port_bypass_is_violated():
    facts = enforcement()
    by_node = FlowTrial(no_role(EAST), role(EAST), "TCP", SQL, ProbeOutcome.OPEN, ProbeMode.NODE_PORT, received=True)
    verdict = run_judge(test_undeclared_ingress_is_denied, replace(facts, trials=(*facts.trials, by_node)))
    assert verdict.outcome is Outcome.VIOLATED
    assert f"TCP {SQL} (node-port)" in verdict.observed


@pytest.mark.parametrize(
    ("part", "error"),
    [("closed-node-ports", "from pods of east they are unreachable"), ("spoofing-disabled", "needs probes.capture")],
)
def test_unavailable_bypass_only_warns(part, error):
    verdict = run_judge(
        test_undeclared_ingress_is_denied, replace(enforcement(), gaps=(Gap(WEST, "bypass", error, (part,)),))
    )
    assert verdict.outcome is Outcome.MET
    assert any(error in remark for remark in verdict.remarks)


@pytest.mark.parametrize("part", ["node-ports", "spoofing"])
def test_failed_bypass_test_is_inconclusive(part):
    facts = replace(enforcement(), gaps=(Gap(WEST, "bypass", "403 Forbidden", (part,)),))
    outcomes = [run_judge(judge, facts).outcome for judge in DENY_JUDGES]
    assert outcomes == [Outcome.MET, Outcome.INCONCLUSIVE, Outcome.MET]
    assert "403 Forbidden" in run_judge(test_undeclared_ingress_is_denied, facts).observed


def test_unprobed_node_ports_are_inconclusive():
    verdict = run_judge(
        test_undeclared_ingress_is_denied,
        without(enforcement(), "trials", lambda trial: trial.mode is ProbeMode.NODE_PORT),
    )
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "NodePorts: not probed" in verdict.observed


@pytest.mark.parametrize("judge", DENY_JUDGES)
def test_unprobed_ipv6_is_inconclusive(judge):
    verdict = run_judge(judge, replace(enforcement(), ipv6=(WEST,)))
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert f"pods of {WEST}: their IPv6 addresses were not probed" in verdict.observed


def test_reset_from_target_counts_as_passed():
    facts = change(enforcement(), "trials", between(no_role(EAST), member(WEST), SQL), outcome=ProbeOutcome.REFUSED)
    assert run_judge(test_undeclared_ingress_is_denied, facts).outcome is Outcome.VIOLATED


def partitioned(source, target):
    """Drop all probes from one region to another."""
    regions = [participant.region for participant in PARTICIPANTS]
    return change(
        enforcement(),
        "trials",
        lambda trial: (regions[trial.source], regions[trial.target]) == (source, target),
        outcome=ProbeOutcome.DROPPED,
        received=False,
        control=False,
    )


@pytest.mark.parametrize("judge", JUDGES)
def test_broken_path_is_not_violated(judge):
    verdict = run_judge(judge, partitioned(EAST, WEST))
    assert verdict.outcome in (Outcome.INCONCLUSIVE, Outcome.MET)
    if judge in (test_database_pods_reach_peers_and_dependencies, test_pods_without_a_role_connect):
        assert "no new pod's probe passes" in verdict.observed


def test_deny_all_policy_is_violated():
    spec = policy_spec(WEST) | {"ingress": []}
    objects = tuple(policy_object(WEST, spec) if item.region == WEST else item for item in policies().objects)
    policy_facts = replace(policies(), objects=objects)
    assert (
        test_database_pods_reach_peers_and_dependencies(PLAN, policy_facts, partitioned(EAST, WEST)).outcome
        is Outcome.VIOLATED
    )


def test_unprobed_flow_is_inconclusive():
    facts = without(enforcement(), "trials", between(role(MIDDLE), role(WEST), SQL, "TCP"))
    verdict = run_judge(test_database_pods_reach_peers_and_dependencies, facts)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert MIDDLE in verdict.observed
    assert WEST in verdict.observed


def test_sweep_finds_undeclared_port():
    facts = replace(enforcement(), sweeps=(PortScan(role(EAST), role(WEST), "TCP", 1, 65535, (22, 23, CONSOLE, SQL)),))
    verdict = run_judge(check_undeclared_ports, facts)
    assert verdict.outcome is Outcome.VIOLATED
    assert "22-23" in verdict.observed


@pytest.mark.parametrize("reached", [(), (SQL,)])
def test_sweep_missing_declared_port_is_inconclusive(reached):
    facts = replace(enforcement(), sweeps=(PortScan(role(EAST), role(WEST), "TCP", 1, 65535, reached),))
    assert run_judge(check_undeclared_ports, facts).outcome is Outcome.INCONCLUSIVE


def test_sampled_sweep_may_omit_declared_ports():
    facts = replace(enforcement(), sweeps=(PortScan(role(EAST), role(WEST), "TCP", 1, 65535, (), ports=(7, 99)),))
    assert run_judge(check_undeclared_ports, facts).outcome is Outcome.MET
    facts = replace(facts, sweeps=(replace(facts.sweeps[0], reached=(99,)),))
    assert "2 of TCP 1-65535" in run_judge(check_undeclared_ports, facts).observed


def test_failed_sweep_affects_only_port_check():
    facts = replace(enforcement(), gaps=(Gap(EAST, "sweeps from database-10", "timed out", ("sweeps",)),))
    outcomes = [run_judge(judge, facts).outcome for judge in DENY_JUDGES]
    assert outcomes == [Outcome.INCONCLUSIVE, Outcome.MET, Outcome.MET]


def test_missing_sctp_only_warns():
    facts = replace(enforcement(), gaps=(Gap(WEST, "flows over SCTP", "no kernel has it", ("sctp",)),))
    verdict = run_judge(check_undeclared_ports, facts)
    assert verdict.outcome is Outcome.MET
    assert any("SCTP" in remark and WEST in remark for remark in verdict.remarks)


def test_local_node_is_always_allowed():
    source = find(EAST, PeerKind.NODE)
    target = replace(PARTICIPANTS[role(EAST)], node=PARTICIPANTS[source].name)
    participants = tuple(target if number == role(EAST) else pod for number, pod in enumerate(PARTICIPANTS))
    trial = replace(enforcement().trials[0], source=source, target=role(EAST), mode=ProbeMode.NODE)
    facts = replace(enforcement(), participants=participants)
    assert (
        run_judge(test_undeclared_ingress_is_denied, replace(facts, trials=(*facts.trials, trial))).outcome
        is Outcome.MET
    )


def test_no_declared_clients_is_not_applicable():
    intent = replace(PLAN.policy, all_flows=tuple(flow for flow in PLAN.policy.allow if flow.source != CLIENT))
    verdict = run_judge(test_declared_clients_reach_sql, enforcement(), replace(PLAN, policy=intent))
    assert verdict.outcome is Outcome.NOT_APPLICABLE


def test_additional_declared_port_is_required():
    intent = replace(PLAN.policy, all_flows=(*PLAN.policy.allow, AllowedFlow("database", "database", (OTHER_PORT,))))
    assert (
        run_judge(test_database_pods_reach_peers_and_dependencies, enforcement(), replace(PLAN, policy=intent)).outcome
        is Outcome.VIOLATED
    )


def test_finding_reports_unenforced_policy():
    verdict = run_judge(test_undeclared_ingress_is_denied, with_passed(enforcement(), no_role(EAST), role(WEST), SQL))
    assert "policy denies it" in verdict.observed
    assert "yet it passed" in verdict.observed
    assert "has not programmed the policy" in (verdict.cause or "")


def test_blocked_flow_names_allowing_rule():
    verdict = run_judge(
        test_database_pods_reach_peers_and_dependencies, with_dropped(enforcement(), role(EAST), role(WEST), SQL)
    )
    assert f"rule gnp/crdb-geography-isolation/ingress/0 of {WEST}" in verdict.observed
    assert "yet it was blocked" in verdict.observed


def test_established_connections_only_warn():
    verdict = run_judge(test_policy_applies_to_changed_pods, enforcement())
    assert verdict.outcome is Outcome.MET
    assert any("stayed open" in remark for remark in verdict.remarks)


@pytest.mark.parametrize("mode", [ProbeMode.LABELLED_LATER, ProbeMode.NEW_POD])
def test_propagation_is_required_in_every_region(mode):
    facts = without(
        enforcement(), "trials", lambda trial: trial.mode is mode and PARTICIPANTS[trial.target].region == MIDDLE
    )
    verdict = run_judge(test_policy_applies_to_changed_pods, facts)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert MIDDLE in verdict.observed


def test_relabelling_needs_prior_control():
    facts = change(
        enforcement(),
        "trials",
        lambda trial: trial.before_labelling,
        outcome=ProbeOutcome.DROPPED,
        received=False,
    )
    assert run_judge(test_policy_applies_to_changed_pods, facts).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize(("control", "outcome"), [(True, Outcome.VIOLATED), (False, Outcome.INCONCLUSIVE)])
def test_policy_must_end_with_the_labels(control, outcome):
    facts = change(
        enforcement(),
        "trials",
        lambda trial: trial.before_labelling and PARTICIPANTS[trial.target].region == MIDDLE,
        outcome=ProbeOutcome.DROPPED,
        received=False,
        control=control,
    )
    verdict = run_judge(test_policy_applies_to_changed_pods, facts)
    assert verdict.outcome is outcome
    assert [MIDDLE in finding.subject for finding in verdict.findings] == [True]


@pytest.mark.parametrize(
    ("relabelled", "neighbour", "control", "outcome"),
    [
        pytest.param(blocked, blocked, True, Outcome.MET, id="both denied"),
        pytest.param(passed, passed, True, Outcome.MET, id="a rule allows the whole pod CIDR"),
        pytest.param(passed, blocked, True, Outcome.VIOLATED, id="the other cluster missed the change"),
        pytest.param(passed, blocked, False, Outcome.INCONCLUSIVE, id="the neighbour's denial is unproven"),
        pytest.param(blocked, blocked, False, Outcome.INCONCLUSIVE, id="neither denial is proven"),
    ],
)
def test_access_must_end_with_the_labels(relabelled, neighbour, control, outcome):
    trials = relabelled(role(EAST), role(MIDDLE), SQL), neighbour(role(EAST), no_role(MIDDLE), SQL)
    added = (replace(trial, mode=ProbeMode.LABELLED_LATER, before_labelling=True, control=control) for trial in trials)
    facts = replace(enforcement(), trials=(*enforcement().trials, *added))
    assert run_judge(test_policy_applies_to_changed_pods, facts).outcome is outcome


def namespaced(kind, *namespaces):
    """Return the policies as namespaced objects; "" means each region's database namespace."""
    objects = []
    for region in REGIONS:
        spec = policy_spec(region)
        if kind == "NetworkPolicy":
            for direction, side in (("ingress", "source"), ("egress", "destination")):
                spec[direction] = [
                    rule | {side: {"namespaceSelector": "all()", **rule[side]}} for rule in spec[direction]
                ]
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
            original = policy_object(region, spec, kind=kind)
            document = json.loads(original.document)
            document["metadata"]["namespace"] = namespace or region
            if kind == "CiliumNetworkPolicy":
                document["apiVersion"] = "cilium.io/v2"
            objects.append(replace(original, namespace=namespace or region, document=json.dumps(document)))
    return replace(policies(), objects=tuple(objects))


NAMESPACED = {"NetworkPolicy": PLAN, "CiliumNetworkPolicy": vary(PLAN, cni=Cni.CILIUM_CLUSTERMESH)}


def unrestricted_test_pods():
    """Return probe results in which policy applies to workload pods but not to test pods."""
    facts = change(
        enforcement(),
        "trials",
        lambda trial: PARTICIPANTS[trial.target].kind is not PeerKind.MEMBER and trial.mode is not ProbeMode.SPOOFED,
        outcome=ProbeOutcome.OPEN,
        received=True,
    )
    return replace(facts, sweeps=tuple(replace(sweep, reached=(22, CONSOLE, SQL)) for sweep in facts.sweeps))


@pytest.mark.parametrize("kind", NAMESPACED)
@pytest.mark.parametrize("judge", [*DENY_JUDGES, test_policy_applies_to_changed_pods])
def test_unrepresentative_pods_are_inconclusive(judge, kind):
    verdict = judge(NAMESPACED[kind], namespaced(kind, ""), unrestricted_test_pods())
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert f"allows it for test pods in namespace {PROBES} but denies it for database pods" in verdict.observed
    assert "set probes.workload_access" in verdict.observed


@pytest.mark.parametrize("kind", NAMESPACED)
@pytest.mark.parametrize("judge", [*DENY_JUDGES, test_policy_applies_to_changed_pods])
def test_copied_policies_make_pods_representative(judge, kind):
    policy_facts = namespaced(kind, "", PROBES)
    assert judge(NAMESPACED[kind], policy_facts, enforcement()).outcome is Outcome.MET
    assert judge(NAMESPACED[kind], policy_facts, unrestricted_test_pods()).outcome is Outcome.VIOLATED


def test_namespace_restricted_peers_are_inconclusive():
    spec = policy_spec(WEST)
    source = {
        "selector": SELECTOR,
        "namespaceSelector": f"projectcalico.org/name in {{{', '.join(map(repr, REGIONS))}}}",
    }
    spec["ingress"][0] |= {"source": source}
    policy_facts = replace(policies(), objects=(*policies().objects[:2], policy_object(WEST, spec)))
    dropped = with_dropped(enforcement(), role(EAST), role(WEST), SQL)
    verdict = test_database_pods_reach_peers_and_dependencies(PLAN, policy_facts, dropped)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "denies it for test pods" in verdict.observed


def test_selection_by_other_label_is_inconclusive():
    chart = (("app.kubernetes.io/name", "cockroachdb"),)
    policy_facts = policies()
    pods = tuple(
        replace(pod, labels=(*pod.labels, *chart)) if pod.name.startswith("cockroachdb") else pod
        for pod in policy_facts.endpoints
    )
    by_chart = [
        policy_object(region, policy_spec(region) | {"selector": "app.kubernetes.io/name == 'cockroachdb'"})
        for region in REGIONS
    ]
    policy_facts = replace(policy_facts, endpoints=pods, objects=tuple(by_chart))
    assert (
        test_undeclared_ingress_is_denied(PLAN, policy_facts, unrestricted_test_pods()).outcome is Outcome.INCONCLUSIVE
    )


@pytest.mark.parametrize("judge", DENY_JUDGES)
def test_unread_policies_are_inconclusive(judge):
    policy_facts = replace(policies(), gaps=(Gap(EAST, "objects of network policy", "forbidden", ("objects",)),))
    assert judge(PLAN, policy_facts, enforcement()).outcome is Outcome.INCONCLUSIVE


def test_unprobed_dependency_is_inconclusive():
    facts = without(enforcement(), "trials", lambda trial: trial.port == ETCD)
    assert run_judge(test_database_pods_reach_peers_and_dependencies, facts).outcome is Outcome.INCONCLUSIVE


def test_dry_run_does_not_cover_namesake_in_another_api_group():
    facts = policies()
    namesake = replace(facts.objects[0], api_version="example.net/v1")
    assert (
        test_policies_pass_dry_run(replace(facts, objects=(*facts.objects, namesake))).outcome is Outcome.INCONCLUSIVE
    )


@pytest.mark.parametrize(("port", "intended"), [(443, None), (444, False)])
def test_egress_to_a_declared_cidr_is_permitted(port, intended):
    intent = replace(PLAN.policy, all_flows=(*PLAN.policy.allow, AllowedFlow("database", "203.0.113.0/24", (443,))))
    host = Participant("", PeerKind.OUTSIDE, "telemetry", IPv4Address("203.0.113.9"))
    flow = ObservedFlow(PARTICIPANTS[member(EAST)], host, FlowTrial(0, 1, "TCP", port, ProbeOutcome.OPEN))
    assert is_intended(intent, flow) is intended


@pytest.mark.parametrize("end", [role(EAST), role(WEST)], ids=["source", "target"])
def test_a_declared_flow_with_an_unhealthy_end_is_not_blocked(end):
    facts = with_dropped(enforcement(), role(EAST), role(WEST), SQL)
    facts = change(facts, "participants", lambda pod: pod is PARTICIPANTS[end], healthy=False)
    assert run_judge(test_database_pods_reach_peers_and_dependencies, facts).outcome is Outcome.INCONCLUSIVE
