"""Tests for the NET-POL checks that use policy objects and labels."""

import json
from dataclasses import replace
from ipaddress import IPv4Network

import pytest

from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.analysis.policy.model import Direction
from meshproof.analysis.policy.read import snapshot_of
from meshproof.lab.cilium.policy.seed import isolation_policy
from meshproof.model.facts import Admission, Gap, PolicyObject
from meshproof.model.layer import Layer
from meshproof.model.verdict import Outcome
from meshproof.suites.policy.test_coverage import (
    test_database_pods_have_region_label,
    test_every_cluster_has_its_policy,
    test_remote_endpoints_are_known,
)
from meshproof.suites.policy.test_denied import check_undeclared_ports
from meshproof.suites.policy.test_rules import (
    test_every_selector_matches_something,
    test_policies_pass_dry_run,
    test_selectors_are_satisfiable,
    test_selectors_name_their_cluster_and_namespace,
)
from tests.topologies import azure_cilium
from tests.unit.analysis.policy.conformance.policy_world import (
    EAST,
    PARTICIPANTS,
    PLAN,
    WEST,
    address,
    change,
    enforcement,
    no_role,
    policies,
    policy_object,
    policy_spec,
    role,
    without,
)

JUDGES = (
    test_selectors_are_satisfiable,
    test_every_selector_matches_something,
    test_database_pods_have_region_label,
    test_policies_pass_dry_run,
    test_remote_endpoints_are_known,
    test_every_cluster_has_its_policy,
)
PARTS = {
    test_selectors_are_satisfiable: "objects",
    test_every_selector_matches_something: "objects",
    test_database_pods_have_region_label: "endpoints",
    test_policies_pass_dry_run: "admissions",
    test_remote_endpoints_are_known: "remotes",
    test_every_cluster_has_its_policy: "objects",
}
AZURE = azure_cilium("demo")


def outcome(judge, facts, plan=PLAN):
    return run_judge(judge, facts, plan).outcome


def run_judge(judge, facts, plan=PLAN):
    return judge(facts) if judge is test_policies_pass_dry_run else judge(plan, facts)


def in_east(fact):
    return fact.region == EAST


def member(fact):
    return in_east(fact) and fact.name == "cockroachdb-1"


@pytest.mark.parametrize("judge", JUDGES)
def test_conforming_policies_are_met(judge):
    verdict = run_judge(judge, policies())
    assert verdict.outcome is Outcome.MET, verdict


@pytest.mark.parametrize("judge", JUDGES)
def test_read_error_is_inconclusive(judge):
    gap = Gap(EAST, "globalnetworkpolicies", "forbidden", (PARTS[judge],))
    facts = without(policies(), PARTS[judge], in_east)
    verdict = run_judge(judge, replace(facts, gaps=(gap,)))
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "forbidden" in verdict.observed


class TestLabels:
    def test_label_missing_on_pod(self):
        facts = change(policies(), "endpoints", member, labels=(("app", "cockroachdb"),))
        verdict = test_database_pods_have_region_label(PLAN, facts)
        assert verdict.outcome is Outcome.VIOLATED
        assert verdict.findings[0].subject == f"{EAST}/cockroachdb-1"
        assert "no label geography" in verdict.observed

    def test_label_missing_in_template(self):
        facts = change(
            policies(),
            "endpoints",
            lambda fact: in_east(fact) and fact.name.startswith("cockroachdb"),
            template_labels=(("app", "cockroachdb"),),
        )
        verdict = test_database_pods_have_region_label(PLAN, facts)
        assert verdict.outcome is Outcome.VIOLATED
        assert verdict.findings[0].subject.startswith("the template of")
        assert EAST in verdict.findings[0].subject

    def test_wrong_region_label(self):
        facts = change(policies(), "endpoints", member, labels=(("app", "cockroachdb"), ("geography", WEST)))
        assert f"geography={WEST}" in test_database_pods_have_region_label(PLAN, facts).observed

    def test_unread_template_is_inconclusive(self):
        assert (
            outcome(test_database_pods_have_region_label, change(policies(), "endpoints", member, template_labels=None))
            is Outcome.INCONCLUSIVE
        )

    def test_region_without_pods_is_inconclusive(self):
        facts = without(policies(), "endpoints", in_east)
        assert outcome(test_database_pods_have_region_label, facts) is Outcome.INCONCLUSIVE

    def test_no_region_label_is_not_applicable(self):
        plan = replace(PLAN, policy=replace(PLAN.policy, region_label=""))
        assert outcome(test_database_pods_have_region_label, policies(), plan) is Outcome.NOT_APPLICABLE


class TestAdmission:
    def test_rejected_object(self):
        facts = change(
            policies(), "admissions", in_east, accepted=False, message='strict decoding: unknown field "spec.tier"'
        )
        verdict = test_policies_pass_dry_run(facts)
        assert verdict.outcome is Outcome.VIOLATED
        assert "spec.tier" in verdict.observed

    def test_dropped_field(self):
        verdict = test_policies_pass_dry_run(change(policies(), "admissions", in_east, dropped=("spec.egresss",)))
        assert verdict.outcome is Outcome.VIOLATED
        assert "spec.egresss dropped" in verdict.observed

    def test_missing_dry_run_is_inconclusive(self):
        assert outcome(test_policies_pass_dry_run, without(policies(), "admissions", in_east)) is Outcome.INCONCLUSIVE

    def test_failed_dry_run_is_inconclusive(self):
        assert (
            outcome(test_policies_pass_dry_run, change(policies(), "admissions", in_east, accepted=None))
            is Outcome.INCONCLUSIVE
        )


class TestRemoteEndpoints:
    def test_no_remote_source(self):
        facts = without(policies(), "remotes", lambda fact: (fact.region, fact.remote) == (EAST, WEST))
        verdict = test_remote_endpoints_are_known(PLAN, facts)
        assert verdict.outcome is Outcome.VIOLATED
        assert verdict.findings[0].subject == f"engine of {EAST}, pods of {WEST}"

    def test_federation_out_of_sync(self):
        facts = change(policies(), "remotes", in_east, in_sync=False, detail="401 Unauthorized")
        verdict = test_remote_endpoints_are_known(PLAN, facts)
        assert verdict.outcome is Outcome.VIOLATED
        assert "401" in verdict.observed
        assert verdict.layer is Layer.CONTROL

    def test_network_set_lacks_pod(self):
        nets = tuple(IPv4Network(address(WEST, number)) for number in (50, 51, 71))
        facts = change(
            policies(),
            "remotes",
            lambda fact: (fact.region, fact.remote) == (EAST, WEST),
            source="network-set",
            in_sync=None,
            networks=nets,
        )
        verdict = test_remote_endpoints_are_known(PLAN, facts)
        assert verdict.outcome is Outcome.VIOLATED
        assert "cockroachdb-2" in verdict.observed

    def test_per_pod_network_sets_are_merged(self):
        view = next(fact for fact in policies().remotes if (fact.region, fact.remote) == (EAST, WEST))
        sets = tuple(
            replace(view, source="network-set", in_sync=None, networks=(IPv4Network(address(WEST, number)),))
            for number in (50, 51, 52)
        )
        rest = tuple(fact for fact in policies().remotes if fact != view)
        assert outcome(test_remote_endpoints_are_known, replace(policies(), remotes=(*rest, *sets))) is Outcome.MET
        assert (
            outcome(test_remote_endpoints_are_known, replace(policies(), remotes=(*rest, *sets[1:])))
            is Outcome.VIOLATED
        )

    def test_network_set_lists_reassigned_address(self):
        nets = tuple(IPv4Network(address(WEST, number)) for number in (50, 51, 52, 71))
        facts = change(
            policies(),
            "remotes",
            lambda fact: (fact.region, fact.remote) == (EAST, WEST),
            source="network-set",
            in_sync=None,
            networks=nets,
        )
        verdict = test_remote_endpoints_are_known(PLAN, facts)
        assert verdict.outcome is Outcome.VIOLATED
        assert "web/other" in verdict.observed

    def test_ipcache_lacks_remote_pods(self):
        facts = change(policies(), "remotes", in_east, source="identity", node="node-1", networks=())
        verdict = test_remote_endpoints_are_known(PLAN, facts)
        assert verdict.outcome is Outcome.VIOLATED
        assert "identity on node-1 lacks cockroachdb-0" in verdict.observed

    def test_missing_sync_status_is_inconclusive(self):
        facts = change(policies(), "remotes", in_east, in_sync=None, networks=())
        assert outcome(test_remote_endpoints_are_known, facts) is Outcome.INCONCLUSIVE


class TestCoverage:
    def test_cluster_without_policy(self):
        verdict = test_every_cluster_has_its_policy(PLAN, without(policies(), "objects", in_east))
        assert verdict.outcome is Outcome.VIOLATED
        assert verdict.findings[0].subject == f"cluster {EAST}"
        assert "has no enforced policy" in verdict.observed

    def test_policy_of_another_region(self):
        objects = tuple(
            policy_object(EAST, policy_spec(WEST)) if in_east(item) else item for item in policies().objects
        )
        verdict = test_every_cluster_has_its_policy(PLAN, replace(policies(), objects=objects))
        assert verdict.outcome is Outcome.VIOLATED
        assert f"selects the labels of {WEST}" in verdict.observed

    def test_ingress_only_policy(self):
        spec = policy_spec(EAST) | {"types": ["Ingress"]}
        objects = tuple(policy_object(EAST, spec) if in_east(item) else item for item in policies().objects)
        verdict = test_every_cluster_has_its_policy(PLAN, replace(policies(), objects=objects))
        assert verdict.outcome is Outcome.VIOLATED
        assert "egress" in verdict.observed
        ports = check_undeclared_ports(PLAN, replace(policies(), objects=objects), enforcement())
        assert [{violation.refutes for violation in found.violations} for found in (verdict, ports)] == [{()}, {()}]


def edited(change_spec):
    """Return the policies with the spec in EAST modified."""
    spec = policy_spec(EAST)
    change_spec(spec)
    objects = tuple(policy_object(EAST, spec) if in_east(item) else item for item in policies().objects)
    return replace(policies(), objects=objects)


class TestSatisfiable:
    def test_one_label_with_two_values(self):
        both = "geography == 'us-east-2' && geography == 'us-west-1'"
        facts = edited(lambda spec: spec["ingress"][0].update(source={"selector": both}))
        verdict = test_selectors_are_satisfiable(PLAN, facts)
        assert verdict.outcome is Outcome.VIOLATED
        assert "a label has one value" in verdict.observed
        assert verdict.findings[0].subject == f"{EAST}: gnp/crdb-geography-isolation"
        assert outcome(test_every_selector_matches_something, facts) is Outcome.MET

    def test_inactive_direction_only_warns(self):
        facts = edited(lambda spec: spec.update(types=["Ingress"]))
        verdict = test_selectors_are_satisfiable(PLAN, facts)
        assert verdict.outcome is Outcome.MET
        assert any("egress/0 has no effect" in remark for remark in verdict.remarks)

    def test_contradictory_cilium_expressions(self):
        def both(region, document):
            peer = document["spec"]["ingress"][0]["fromEndpoints"][0]
            peer["matchExpressions"] = [
                {"key": "geography", "operator": "In", "values": [value]} for value in ("eastus", "westus")
            ]

        assert outcome(test_selectors_are_satisfiable, cilium(both), AZURE.plan) is Outcome.VIOLATED
        assert outcome(test_selectors_are_satisfiable, cilium(), AZURE.plan) is Outcome.MET


class TestMatching:
    def test_unmatched_rule(self):
        facts = edited(lambda spec: spec["egress"][2]["destination"].update(selector="app == 'cockroach'"))
        verdict = test_every_selector_matches_something(PLAN, facts)
        assert verdict.outcome is Outcome.VIOLATED
        assert 'no endpoint matches app == "cockroach"' in verdict.observed
        assert outcome(test_selectors_are_satisfiable, facts) is Outcome.MET

    def test_unmatched_policy(self):
        facts = edited(lambda spec: spec.update(selector="app == 'cockroach'"))
        assert "selects no endpoint" in test_every_selector_matches_something(PLAN, facts).observed

    def test_unlabelled_database_pods(self):
        facts = change(policies(), "endpoints", lambda pod: pod.name.startswith("cockroachdb"), labels=())
        assert outcome(test_every_selector_matches_something, facts) is Outcome.VIOLATED

    def test_declared_role_needs_no_pods(self):
        facts = without(policies(), "endpoints", lambda pod: pod.name in ("front", "etcd-0"))
        assert outcome(test_every_selector_matches_something, facts) is Outcome.MET

    def test_unmatched_cilium_policy(self):
        def misspell(region, document):
            document["spec"]["endpointSelector"]["matchLabels"]["app"] = "cockroach"

        verdict = test_every_selector_matches_something(AZURE.plan, cilium(misspell))
        assert verdict.outcome is Outcome.VIOLATED
        assert any("no pod in the cluster matches" in finding.observed for finding in verdict.findings)


def cilium(edit=lambda region, document: None, kind="CiliumClusterwideNetworkPolicy"):
    """Return the policies of the lab's Cilium profile, modified by `edit`."""
    objects = []
    for region in AZURE.regions:
        document = json.loads(json.dumps(isolation_policy(AZURE, region)))
        edit(region.name, document)
        objects.append(
            PolicyObject(region.name, kind, "cilium.io/v2", "", document["metadata"]["name"], json.dumps(document))
        )
    return replace(policies(), objects=tuple(objects), namespaces=())


def without_key(key):
    def edit(region, document):
        for rule in document["spec"]["ingress"]:
            for peer in rule["fromEndpoints"]:
                peer["matchExpressions"] = [
                    expression for expression in peer["matchExpressions"] if not expression["key"].endswith(key)
                ]

    return edit


class TestScopes:
    def test_explicit_scope_is_met(self):
        verdict = test_selectors_name_their_cluster_and_namespace(AZURE.plan, cilium())
        assert verdict.outcome is Outcome.MET, verdict
        assert verdict.examined

    def test_clusterwide_policy_without_namespace_is_violated(self):
        verdict = test_selectors_name_their_cluster_and_namespace(AZURE.plan, cilium(without_key("pod.namespace")))
        assert verdict.outcome is Outcome.VIOLATED
        assert "ingress rule 1" in verdict.findings[0].subject

    def test_no_policies_is_inconclusive(self):
        assert (
            outcome(test_selectors_name_their_cluster_and_namespace, replace(cilium(), objects=()), AZURE.plan)
            is Outcome.INCONCLUSIVE
        )

    def test_reports_effective_default_scope(self):
        facts = replace(
            cilium(without_key("policy.cluster")),
            settings=((AZURE.regions[0].name, "policy-default-local-cluster", "true"),),
        )
        assert "the local cluster only" in test_selectors_name_their_cluster_and_namespace(AZURE.plan, facts).observed

    def test_unknown_cluster(self):
        def misspell(region, document):
            rows = document["spec"]["ingress"][0]["fromEndpoints"][0]["matchExpressions"]
            next(row for row in rows if row["key"].endswith("policy.cluster"))["values"][0] += "x"

        assert (
            outcome(test_selectors_name_their_cluster_and_namespace, cilium(misspell), AZURE.plan) is Outcome.VIOLATED
        )


def test_coverage_ignores_enforcement_mode():
    first = AZURE.regions[0].name
    facts = replace(cilium(), settings=((first, "enable-policy", "never"),))
    assert outcome(test_every_cluster_has_its_policy, facts, AZURE.plan) is Outcome.MET
    world = snapshot_of(facts, AZURE.plan)
    assert [world.options_of(region.name).enforcement_mode for region in AZURE.regions[:2]] == ["never", "default"]


def test_admission_subject_includes_namespace():
    admission = Admission(EAST, "NetworkPolicy", "web", "front", False, message="no")
    verdict = test_policies_pass_dry_run(replace(policies(), admissions=(*policies().admissions, admission)))
    assert verdict.findings[0].subject == f"{EAST}: NetworkPolicy web/front"


def test_unmatched_selector_with_unread_pods_is_inconclusive():
    facts = policies()
    unread = replace(facts, endpoints=facts.endpoints[:1], gaps=(Gap(WEST, "pods", "timed out", ("endpoints",)),))
    assert test_every_selector_matches_something(PLAN, replace(unread, gaps=())).outcome is Outcome.VIOLATED
    assert test_every_selector_matches_something(PLAN, unread).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize("local", [(), (policy_object(EAST, policy_spec(WEST)),)])
def test_only_a_cluster_without_any_policy_is_said_to_lack_a_copy(local):
    objects = (*local, *(item for item in policies().objects if not in_east(item)))
    cause = test_every_cluster_has_its_policy(PLAN, replace(policies(), objects=objects)).cause
    assert ("not replicated" in (cause or "")) == (not local)


@pytest.mark.parametrize(("direction", "allowed"), [(Direction.EGRESS, True), (Direction.INGRESS, False)])
def test_all_ports_are_judged_in_one_direction(direction, allowed):
    predictor = PolicyPredictor(PLAN, policies(), PARTICIPANTS)
    assert predictor.allows_all_ports(no_role(EAST), role(EAST), direction) is allowed
    assert predictor.allows_all_ports(role(EAST), no_role(EAST), direction) is not allowed
