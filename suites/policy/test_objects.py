"""Policy objects are valid and select the intended pods."""

import pytest

from meshproof.analysis.policy.judges.admission import judge_admission
from meshproof.analysis.policy.judges.coverage import judge_policy_coverage
from meshproof.analysis.policy.judges.labels import judge_labels
from meshproof.analysis.policy.judges.remote_endpoints import judge_remote_endpoints
from meshproof.analysis.policy.judges.rules import judge_matching, judge_satisfiable
from meshproof.analysis.policy.judges.scopes import judge_cluster_scope, judge_namespace_scope


@pytest.mark.requirement("NET-POL-002")
def test_database_pods_have_region_label(plan, facts, require):
    require(judge_labels(plan, facts.policies))


@pytest.mark.requirement("NET-POL-003")
@pytest.mark.needs("policy")
def test_selectors_are_satisfiable(plan, facts, require):
    require(judge_satisfiable(plan, facts.policies))


@pytest.mark.requirement("NET-POL-004")
@pytest.mark.needs("policy")
def test_every_selector_matches_something(plan, facts, require):
    require(judge_matching(plan, facts.policies))


@pytest.mark.requirement("NET-POL-014")
@pytest.mark.needs("policy")
def test_every_cluster_has_its_policy(plan, facts, require):
    require(judge_policy_coverage(plan, facts.policies))


@pytest.mark.requirement("NET-POL-016")
@pytest.mark.needs("policy")
def test_remote_endpoints_are_known(plan, facts, require):
    require(judge_remote_endpoints(plan, facts.policies))


@pytest.mark.requirement("NET-POL-019")
@pytest.mark.needs("policy")
def test_selectors_name_their_cluster(plan, facts, require):
    require(judge_cluster_scope(plan, facts.policies))


@pytest.mark.requirement("NET-POL-020")
@pytest.mark.needs("policy")
def test_selectors_name_their_namespace(plan, facts, require):
    require(judge_namespace_scope(plan, facts.policies))


@pytest.mark.requirement("NET-POL-022")
@pytest.mark.needs("policy")
def test_policies_pass_dry_run(facts, require):
    require(judge_admission(facts.policies))
