"""The checks of a run and the guard agree on whether the database is healthy."""

from contextlib import closing
from dataclasses import replace

import pytest

from meshproof.analysis.service.health import check_ranges
from meshproof.model.plan import Canary
from meshproof.model.verdict import Outcome
from meshproof.probes.database.interface import DatabaseError
from meshproof.probes.database.session import SqlSession
from meshproof.scenarios.preconditions import failing_canary
from tests.unit.probes.database.cockroachdb.cluster_double import RELEASES, ClusterDouble, Node
from tests.unit.probes.database.cockroachdb.conftest import adapter
from tests.unit.probes.database.cockroachdb.test_cockroachdb import JUDGES, outcomes
from tests.unit.probes.database.cockroachdb.wire_double import SqlError

QUERY = "SELECT 42"
TIMED_OUT = ("57014", "query execution canceled due to statement timeout")


@pytest.fixture
def cluster(tmp_path):
    return ClusterDouble(RELEASES[-1], tmp_path / "rows.sqlite")


def unmet(plan, facts):
    return {name: outcome.value for name, outcome in outcomes(plan, facts).items() if outcome is not Outcome.MET}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"leaders": 400, "tripped": 600, "slow_raft": 50}, {"DB-FORM-013": "violated"}),
        ({"leaders": 400}, {"DB-FORM-013": "violated"}),
        ({"tripped": 1}, {"DB-FORM-013": "violated"}),
        ({"slow_raft": 1}, {"DB-FORM-013": "violated"}),
        ({"ranges": 91, "replicas": 455, "quiescent": 91, "leaders": 0}, {"DB-FORM-013": "violated"}),
        ({"leaders": None}, {"DB-FORM-013": "inconclusive"}),
        ({"broken_links": 6}, {"DB-FORM-010": "violated"}),
        ({"unreachable": {7}}, {"DB-FORM-010": "violated"}),
        ({"ranges": 91, "replicas": 455, "quiescent": 455, "leaders": 0}, {"DB-FORM-013": "violated"}),
        ({"replicas": 5000, "quiescent": 1000, "leaders": 800}, {}),
        ({"leaders": 995, "cpu": 0.95}, {}),
    ],
)
def test_state_from_before_the_run(cluster, database, plan, change, expected):
    for node in cluster.nodes:
        vars(node).update(change)
    with closing(database):
        assert unmet(plan, database.observe()) == expected
        assert bool(database.unhealthy_reason()) == bool(expected)


@pytest.mark.parametrize("gauge", ["slow_raft", "broken_links"])
def test_a_symptom_that_passes_is_not_reported(cluster, database, plan, gauge):
    setattr(cluster.nodes[0], gauge, 1)
    cluster.after["SHOW DATABASES"] = lambda: setattr(cluster.nodes[0], gauge, 0)
    assert unmet(plan, database.observe()) == {}


def test_the_last_gauges_of_a_replaced_node_do_not_count(cluster, database):
    cluster.metrics_down = True
    cluster.nodes.append(Node(10, "us-east-1", cluster.tag, live=False, leaders=0, unavailable=5, unreachable={1}))
    assert database.unhealthy_reason() == ""


def test_the_connections_to_a_replaced_node_do_not_count(cluster, database):
    cluster.nodes[0].broken_links = 2
    cluster.nodes.append(Node(10, "us-east-1", cluster.tag, live=False))
    assert database.unhealthy_reason() == ""


@pytest.mark.parametrize("error", [TIMED_OUT, ("42501", "no privilege")])
def test_a_slow_listing_names_the_timeout(cluster, database, monkeypatch, error):
    records = SqlSession.records

    def fail_listing(session, text, *, within):
        if "RANGES" in text:
            raise DatabaseError(error[1], error[0])
        return records(session, text, within=within)

    monkeypatch.setattr(SqlSession, "records", fail_listing)
    (gap,) = database.read_placement().gaps
    assert ("raise database.query_timeout" in gap.error) == (error is TIMED_OUT)


def test_the_leaders_on_an_unplanned_node_count(cluster, database):
    cluster.nodes[0].leaders = 0
    cluster.nodes.append(Node(10, "us-east-1", cluster.tag, leaders=2000))
    assert database.unhealthy_reason() == ""


def test_a_surplus_in_one_region_does_not_replace_a_node_of_another(cluster, database, plan):
    cluster.nodes[8].live = False
    cluster.nodes.append(Node(10, "us-east-1", cluster.tag))
    assert database.unhealthy_reason().startswith("database in us-west-1: 2 live nodes")


def test_an_exemption_that_matches_nothing_is_a_remark(database, plan):
    names = ("shop", "defaultdb", "shop.orders", "shpo", "shop.order")
    plan = replace(plan, database=replace(plan.database, single_region=names))
    assert list(JUDGES["DB-FORM-014"](plan, database.observe()).warnings[1:]) == [
        "shpo in database.single_region matches no database or table that the SQL user sees, did you mean 'shop'?",
        "shop.order in database.single_region matches no database or table that the SQL user sees, "
        "did you mean 'shop.orders'?",
    ]


def test_a_full_store_is_an_advisory(cluster, database, plan):
    cluster.nodes[0].free_disk = 0.02
    [finding] = JUDGES["DB-FORM-013"](plan, database.observe()).violations
    assert (finding.observed, finding.advisory) == ("a store is 2% free", True)


@pytest.mark.parametrize(
    ("error", "failures", "expected"),
    [
        (TIMED_OUT, 2, {}),
        (TIMED_OUT, 99, {"DB-FORM-011": "violated"}),
        (("42P01", "no such table"), 99, {"DB-FORM-011": "inconclusive"}),
        (("42501", "no privilege"), 99, {"DB-FORM-011": "inconclusive"}),
    ],
)
def test_a_run_tries_the_canaries(cluster, servers, certificates, plan, error, failures, expected):
    errors = iter([error] * failures)

    def fail():
        if each := next(errors, None):
            raise SqlError(*each)

    cluster.after[QUERY] = fail
    plan = replace(plan, database=replace(plan.database, canaries=(Canary("shop", QUERY, "orders"),)))
    database = adapter(plan, servers, certificates)
    facts = database.observe()
    assert unmet(plan, facts) == expected
    assert bool(failing_canary(plan, database)) == bool(expected)
    assert unmet(plan, replace(facts, canaries=())) == {"DB-FORM-011": "inconclusive"}


@pytest.mark.parametrize(("second", "advisory"), [({}, True), ({"slow_raft": 1}, False), ({"leaders": 0}, False)])
def test_a_tripped_breaker_fails_a_run_only_with_a_second_symptom(cluster, database, plan, second, advisory):
    cluster.nodes[0].tripped = 1
    vars(cluster.nodes[1]).update(second)
    assert {bool(each.advisory) for each in check_ranges(plan, database.observe()).violations} == {advisory}
