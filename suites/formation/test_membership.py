"""Check the database's membership, start flags, inter-node connections and clocks."""

import pytest

from meshproof.analysis.formation.join_list import judge_join_lists
from meshproof.analysis.formation.membership import (
    judge_advertised_names,
    judge_before_init,
    judge_clock_offsets,
    judge_initialised_once,
    judge_links,
    judge_live_nodes,
    judge_localities,
    judge_one_cluster,
)
from meshproof.analysis.formation.versions import judge_versions


@pytest.mark.requirement("DB-FORM-001")
def test_all_nodes_are_live(plan, facts, require):
    require(judge_live_nodes(plan, facts.database))


@pytest.mark.requirement("DB-FORM-002")
def test_all_nodes_belong_to_one_database(plan, facts, require):
    require(judge_one_cluster(plan, facts.database))


@pytest.mark.requirement("DB-FORM-003")
def test_localities_match_regions(plan, facts, require):
    require(judge_localities(plan, facts.database))


@pytest.mark.tested_if("a CockroachDB pod or client pod has root's certificate")
@pytest.mark.requirement("DB-FORM-005")
def test_second_init_is_rejected(facts, require):
    require(judge_initialised_once(facts.database))


@pytest.mark.tested_if("CockroachDB is not yet initialised")
@pytest.mark.requirement("DB-FORM-006")
def test_pods_wait_for_initialisation(facts, require):
    require(judge_before_init(facts.database, facts.workloads))


@pytest.mark.requirement("DB-FORM-007")
def test_join_lists_cover_all_regions(plan, facts, require):
    require(judge_join_lists(plan, facts.workloads, facts.database))


@pytest.mark.requirement("DB-FORM-008")
def test_nodes_advertise_fqdn(plan, facts, require):
    require(judge_advertised_names(plan, facts.database))


@pytest.mark.requirement("DB-FORM-009")
def test_all_nodes_run_one_version(plan, facts, require):
    require(judge_versions(plan, facts.database, facts.workloads))


@pytest.mark.requirement("DB-FORM-010")
def test_every_node_is_connected_to_every_other(plan, facts, require):
    require(judge_links(plan, facts.database))


@pytest.mark.requirement("DB-FORM-022")
def test_clock_offsets_are_below_limit(plan, facts, require):
    require(judge_clock_offsets(plan, facts.database))
