"""Tests for the NET-POL checks with probes from the real database pods, and with a policy in their namespace."""

from dataclasses import replace
from itertools import permutations, product

import pytest

from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.lab.topology import DCS_ROLE
from meshproof.model.facts import Enforcement, Gap, PeerKind, ProbeOutcome
from meshproof.model.facts.policy import TEST_PODS_UNUSED
from meshproof.model.plan import CLIENT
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
from meshproof.suites.policy.test_propagation import test_policy_applies_to_changed_pods
from tests.unit.analysis.policy.conformance.policy_world import (
    CONSOLE,
    EAST,
    ETCD,
    MIDDLE,
    OTHER_PORT,
    PARTICIPANTS,
    PLAN,
    REGIONS,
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

UNUSED = tuple(Gap(region, "database test pods", "policy differs", (TEST_PODS_UNUSED,)) for region in REGIONS)
FROM_REAL_PODS = (
    test_database_pods_reach_peers_and_dependencies,
    check_dns,
    check_undeclared_ports,
    test_undeclared_egress_is_denied,
)


def real_pods():
    """Return the results of `probes.workload_access: send` if no database test pod can be used."""
    trials = []
    for a, b in permutations(REGIONS, 2):
        trials += (passed(member(a), member(b), port) for port in (SQL, CONSOLE))
        trials += (blocked(member(a), member(b), OTHER_PORT, protocol) for protocol in ("TCP", "UDP"))
    for a, b, port in product(REGIONS, REGIONS, (SQL, CONSOLE)):
        trials += (passed(role(a, CLIENT), member(b), port), blocked(no_role(a), member(b), port))
    for region in REGIONS:
        trials += (passed(member(region), find(region, PeerKind.DNS), 53, protocol) for protocol in ("TCP", "UDP"))
        trials.append(passed(member(region), role(region, DCS_ROLE), ETCD))
        trials.append(blocked(member(region), no_role(region), OTHER_PORT))
        trials.append(blocked(member(region), find("", PeerKind.OUTSIDE), PLAN.egress.port))
    return Enforcement(PARTICIPANTS, tuple(trials), gaps=UNUSED)


def edited(edit):
    """Return the policies after `edit(region, spec)`."""
    specs = {region: policy_spec(region) for region in REGIONS}
    for region, spec in specs.items():
        edit(region, spec)
    return replace(policies(), objects=tuple(policy_object(region, spec) for region, spec in specs.items()))


@pytest.mark.parametrize("judge", FROM_REAL_PODS)
def test_verdict_says_that_real_pods_sent(judge):
    verdict = judge(PLAN, policies(), real_pods())
    assert verdict.outcome is Outcome.MET
    assert "from 3 real database pods" in verdict.observed
    assert "from 3 database test pods" in judge(PLAN, policies(), enforcement()).observed


@pytest.mark.parametrize("judge", FROM_REAL_PODS)
def test_without_any_sender_the_verdict_names_the_key(judge):
    facts = without(real_pods(), "trials", lambda trial: PARTICIPANTS[trial.source].kind is PeerKind.MEMBER)
    verdict = judge(PLAN, policies(), facts)
    assert (verdict.outcome, verdict.opt_in) == (Outcome.NOT_TESTED, True)
    assert "needs probes.workload_access" in verdict.observed

    failure = Gap(EAST, "flows from cockroachdb-0", "no probe pod may enter it", ("trials",))
    assert judge(PLAN, policies(), replace(facts, gaps=(*facts.gaps, failure))).outcome is Outcome.INCONCLUSIVE
    verdict = judge(PLAN, policies(), replace(facts, gaps=facts.gaps[:1]))
    assert verdict.outcome is Outcome.INCONCLUSIVE, "the regions' policies differ"
    assert "set probes.workload_access" in verdict.observed
    assert test_undeclared_ingress_is_denied(PLAN, policies(), facts).outcome is Outcome.MET


def test_relabelling_is_not_tested_without_test_pods():
    verdict = test_policy_applies_to_changed_pods(PLAN, policies(), real_pods())
    assert (verdict.outcome, verdict.opt_in) == (Outcome.NOT_TESTED, True)


def test_blocked_port_names_both_pods():
    facts = change(real_pods(), "trials", between(member(EAST), member(WEST), CONSOLE), outcome=ProbeOutcome.DROPPED)
    (finding,) = test_database_pods_reach_peers_and_dependencies(PLAN, policies(), facts).findings
    assert finding.subject == f"{EAST}/cockroachdb-0 -> {WEST}/cockroachdb-0"


def test_pod_that_was_deleted_while_it_sent_is_not_a_violation():
    facts = change(real_pods(), "trials", between(member(EAST), member(WEST), CONSOLE), outcome=ProbeOutcome.DROPPED)
    facts = change(facts, "participants", lambda pod: pod == PARTICIPANTS[member(EAST)], healthy=False)
    assert test_database_pods_reach_peers_and_dependencies(PLAN, policies(), facts).outcome is Outcome.INCONCLUSIVE


def test_unenforced_egress_names_the_pod():
    verdict = test_undeclared_egress_is_denied(
        PLAN, policies(), with_passed(real_pods(), member(MIDDLE), no_role(MIDDLE))
    )
    assert verdict.outcome is Outcome.VIOLATED
    assert verdict.observed.startswith(f"{MIDDLE}/cockroachdb-0 -> ")


@pytest.mark.parametrize("protocol", ["TCP", "UDP"])
def test_refusal_proves_that_the_packet_was_not_filtered(protocol):
    probe = between(member(EAST), member(WEST), OTHER_PORT, protocol)
    facts = change(real_pods(), "trials", probe, outcome=ProbeOutcome.REFUSED)
    assert check_undeclared_ports(PLAN, policies(), facts).outcome is Outcome.VIOLATED


def test_silence_of_a_udp_port_is_not_counted_as_a_denial():
    verdict = check_undeclared_ports(PLAN, policies(), real_pods())
    assert "UDP" not in verdict.observed
    assert any("workload_access: listen" in remark for remark in verdict.remarks)


def test_test_pod_does_not_replace_a_real_pod_that_could_not_send():
    failed = replace(passed(member(EAST), member(WEST), SQL), outcome=ProbeOutcome.INCONCLUSIVE, detail="setns")
    facts = replace(enforcement(), trials=(*enforcement().trials, failed))
    assert test_database_pods_reach_peers_and_dependencies(PLAN, policies(), facts).outcome is Outcome.INCONCLUSIVE


def test_peers_limited_to_the_database_namespaces_exclude_test_pods():
    def limit(_region, spec):
        spec["ingress"][0]["source"]["namespaceSelector"] = f"projectcalico.org/name in {set(REGIONS)}"

    test_pod = PARTICIPANTS[role(EAST)]
    assert not PolicyPredictor(PLAN, policies(), PARTICIPANTS).difference(test_pod)
    assert "does not select test pods" in PolicyPredictor(PLAN, edited(limit), PARTICIPANTS).difference(test_pod)


@pytest.mark.parametrize(("namespace", "outcome"), [("web", Outcome.INCONCLUSIVE), ("missing", Outcome.VIOLATED)])
def test_client_that_the_file_does_not_place(namespace, outcome):
    def limit(_region, spec):
        spec["ingress"][1]["source"]["namespaceSelector"] = f"projectcalico.org/name == '{namespace}'"

    facts = real_pods()
    for a, b in product(REGIONS, repeat=2):
        facts = with_dropped(facts, role(a, CLIENT), member(b))
    verdict = test_declared_clients_reach_sql(PLAN, edited(limit), facts)
    assert verdict.outcome is outcome
    assert ("set policy.roles.client.namespace" in verdict.observed) is (outcome is Outcome.INCONCLUSIVE)
