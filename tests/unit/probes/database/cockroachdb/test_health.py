"""The checks of a run and the guard agree on whether the database is healthy."""

import ssl
from contextlib import closing
from dataclasses import replace
from datetime import timedelta

import pytest

from meshproof.analysis.service.health import check_ranges
from meshproof.analysis.service.state import DatabaseState
from meshproof.model.database_condition import DatabaseCondition
from meshproof.model.fleet import Fleet
from meshproof.model.plan import Canary
from meshproof.model.verdict import Outcome
from meshproof.probes.database import endpoints
from meshproof.probes.database.interface import DatabaseError
from meshproof.probes.database.members import MemberCache
from meshproof.probes.database.session import SqlSession
from meshproof.probes.observers.formation.database import without_clients
from meshproof.reporting.database_state import PresentState
from meshproof.scenarios.preconditions import failing_canary
from tests.unit.probes.database.cockroachdb.cluster_double import RELEASES, ClusterDouble, Node
from tests.unit.probes.database.cockroachdb.conftest import LocalDialer, adapter
from tests.unit.probes.database.cockroachdb.test_cockroachdb import JUDGES, outcomes
from tests.unit.probes.database.cockroachdb.wire_double import SqlError

pytestmark = pytest.mark.slow

QUERY = "SELECT 42"
WITHHELD = {"DB-FORM-011": "inconclusive", "NET-MTU-010": "inconclusive"}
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
        ({"unreachable": {7}}, {}),  # no node has dialled it
        ({"unreachable": {7}, "broken_links": None}, {"DB-FORM-010": "inconclusive"}),
        ({"unreachable": {7}, "broken_links": 1}, {"DB-FORM-010": "violated"}),
        ({"ranges": 91, "replicas": 455, "quiescent": 455, "leaders": 0}, {"DB-FORM-013": "violated"}),
        ({"replicas": 5000, "quiescent": 1000, "leaders": 800}, {"DB-FORM-013": "inconclusive"}),
        ({"replicas": 5000, "quiescent": 4995, "leaders": 800}, {}),
        ({"leaders": 995, "cpu": 0.95}, {}),
    ],
)
def test_state_from_before_the_run(cluster, database, plan, change, expected):
    for node in cluster.nodes:
        vars(node).update(change)
    with closing(database):
        is_degraded = "violated" in expected.values() and change != {"tripped": 1}  # that is only a risk
        assert unmet(plan, database.observe()) == expected | (WITHHELD if is_degraded else {})
        assert bool(database.unhealthy_reason()) == bool(expected)
        assert database.is_degraded() == is_degraded


@pytest.mark.parametrize("gauge", ["slow_raft", "broken_links"])
def test_a_symptom_that_passes_is_not_reported(cluster, database, plan, gauge):
    setattr(cluster.nodes[0], gauge, 1)
    cluster.after["SHOW DATABASES"] = lambda: setattr(cluster.nodes[0], gauge, 0)
    assert unmet(plan, database.observe()) == {}


def test_one_member_that_refuses_sql_behind_a_working_service(cluster, plan, servers, certificates):
    del servers["cockroachdb-2.cockroachdb.us-west-1.svc.cluster.local", 26257]
    with closing(adapter(plan, servers, certificates)) as database:
        present = PresentState(DatabaseState(plan, database.observe()))
        assert database.unhealthy_reason() == "us-west-1/cockroachdb-2 is unavailable to SQL clients"
    assert present.summary.endswith("8 of 9 members accept SQL; us-west-1/cockroachdb-2 is unavailable to SQL clients")
    assert "no loss is safe" in present.next_loss
    assert not any(text.startswith("CREATE") for text in cluster.executed)


def test_the_last_gauges_of_a_replaced_node_do_not_count(cluster, database):
    cluster.metrics_down = True
    cluster.nodes.append(Node(10, "us-east-1", cluster.tag, live=False, leaders=0, unavailable=5, unreachable={1}))
    assert database.unhealthy_reason() == ""


def test_the_connections_to_a_replaced_node_do_not_count(cluster, database):
    for node in cluster.nodes:
        node.broken_links = 2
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
    assert list(JUDGES["DB-FORM-014"](plan, database.observe()).remarks[1:]) == [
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
        (TIMED_OUT, 99, WITHHELD | {"DB-FORM-011": "violated"}),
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
    assert unmet(plan, replace(facts, canaries=())) == expected | {"DB-FORM-011": "inconclusive"}


@pytest.mark.parametrize(("second", "advisory"), [({}, True), ({"slow_raft": 1}, False), ({"leaders": 0}, False)])
def test_a_tripped_breaker_fails_a_run_only_with_a_second_symptom(cluster, database, plan, second, advisory):
    cluster.nodes[0].tripped = 1
    vars(cluster.nodes[1]).update(second)
    assert {bool(violation.advisory) for violation in check_ranges(plan, database.observe()).violations} == {advisory}


DEGRADED = DatabaseCondition("a node is dead", degraded=True, explained=True)


@pytest.mark.parametrize(
    ("dead", "unavailable", "summary", "next_loss"),
    [
        ((), 0, "serves: 9 of 9 members are live", "tolerate one more loss"),
        (
            (7,),
            0,
            "8 of 9 members are live; us-west-1/cockroachdb-0 is down",
            "the loss of us-east-1 or us-east-2 would stop the database",
        ),
        (
            (1, 2, 3),
            0,
            "serves in us-east-2 and us-west-1: 6 of 9",
            "us-east-2/cockroachdb-1 or us-west-1/cockroachdb-0 would stop the database",
        ),
        ((1, 4), 3, "no quorum for at least 3 ranges, also of the DB Console", ""),
        (
            range(1, 10),
            0,
            "no quorum for its system ranges, which every table needs: 0 of 9",
            "",
        ),
    ],
)
def test_a_degraded_database_is_only_read(cluster, database, plan, dead, unavailable, summary, next_loss):
    for number in dead:
        vars(cluster.nodes[number - 1]).update(live=False, ready=503, unavailable=1000)
    cluster.nodes[-1].unavailable = unavailable
    facts = database.observe(DEGRADED)
    present = PresentState(DatabaseState(plan, facts))
    assert summary in present.summary
    assert next_loss in present.next_loss
    assert bool(next_loss) == present.state.quorum.holds
    assert {text.split()[0] for text in cluster.executed} <= {"SELECT", "SHOW", "SET", "WITH"}
    assert unmet(plan, facts)["DB-FORM-011"] == "inconclusive"


def test_a_region_without_clients_is_unknown_and_not_broken(cluster, plan, servers, certificates):
    plan = replace(plan, database=replace(plan.database, canaries=(Canary("shop", QUERY, "orders"),)))
    others = {endpoint: port for endpoint, port in servers.items() if "us-east-1" not in endpoint[0]}
    facts = without_clients(adapter(plan, others, certificates).observe(DEGRADED), "us-east-1", OSError("no pod"))
    present = PresentState(DatabaseState(plan, facts))
    assert set(unmet(plan, facts).values()) == {"inconclusive"}
    assert (present.state.quorum.holds, present.canaries) == (True, "the canaries answer in us-east-2 and us-west-1")


def test_before_init_the_sql_ports_are_silent(cluster, plan, servers, monkeypatch):
    def silent_hosts():
        fleet = Fleet(plan, "attach", (), frozenset())
        found = endpoints.find_silent(fleet, LocalDialer(servers), list(MemberCache(plan)), ["us-east-1"])
        return {host for _, host, port in found if port == plan.database.sql_port}

    assert not silent_hosts()
    cluster.initialised = False
    monkeypatch.setattr(endpoints, "TIMEOUT", timedelta(milliseconds=50))
    assert silent_hosts() >= {member.name for member in MemberCache(plan).of("us-east-1")}


def test_a_sql_port_whose_certificate_is_lost_is_silent(plan, servers, monkeypatch):
    def lose_certificate(_context, connection, **_):
        while connection.recv(4096):
            pass
        raise EOFError

    def wrap_socket(context, connection, *, server_side=False):
        return (lose_certificate if server_side else original)(context, connection)

    original = ssl.SSLContext.wrap_socket
    monkeypatch.setattr(ssl.SSLContext, "wrap_socket", wrap_socket)
    monkeypatch.setattr(endpoints, "TIMEOUT", timedelta(milliseconds=50))
    fleet, members = Fleet(plan, "attach", (), frozenset()), list(MemberCache(plan))

    silent = endpoints.find_silent(fleet, LocalDialer(servers), members, ["us-east-1"])

    assert ("us-east-1", members[0].name, plan.database.sql_port) in silent
