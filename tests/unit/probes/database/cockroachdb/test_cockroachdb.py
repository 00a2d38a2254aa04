"""CockroachDB's answers as facts, release by release, and what the judges say of them."""

import socket
from dataclasses import replace
from datetime import timedelta

import pytest

from analysis.core.verdict import Outcome
from analysis.facts import COCKROACHDB
from analysis.formation import client_access, membership, placement
from analysis.history.operation import Act, Result
from probes.database.cockroachdb import adapter as cockroachdb
from probes.database.cockroachdb import rebalancing
from probes.database.interface import DatabaseError, SessionError
from tests.unit.analysis.formation.database_world import workloads
from tests.unit.probes.database.cockroachdb.cluster_double import RELEASES
from tests.unit.probes.database.cockroachdb.conftest import adapter

SOON = timedelta(seconds=10)
newest_release = pytest.mark.parametrize("cluster", RELEASES[-1:], indirect=True)
"""For what no release words in its own way."""

JUDGES = {
    "DB-FORM-001": membership.judge_live_nodes,
    "DB-FORM-002": membership.judge_one_cluster,
    "DB-FORM-003": membership.judge_localities,
    "DB-FORM-008": membership.judge_advertised_names,
    "DB-FORM-010": membership.judge_links,
    "DB-FORM-011": client_access.judge_crossings,
    "DB-FORM-012": client_access.judge_reads_and_writes,
    "DB-FORM-013": lambda plan, facts: placement.judge_counts(facts),
    "DB-FORM-014": placement.judge_spread,
    "DB-FORM-018": client_access.judge_entrances,
    "DB-FORM-019": client_access.judge_health,
    "DB-FORM-022": membership.judge_clock_offsets,
    "NET-MTU-010": client_access.judge_large_rows,
    "DB-SURV-012": placement.judge_zone_goals,
}


def outcomes(plan, facts):
    return {name: judge(plan, facts).outcome for name, judge in JUDGES.items()}


def test_a_whole_cluster_is_whole_in_every_release(cluster, database, plan):
    facts = database.observe()

    assert facts.gaps == ()
    assert facts.engine == COCKROACHDB
    assert facts.version == cluster.tag
    assert facts.accepts_region is True
    verdicts = {name: judge(plan, facts) for name, judge in JUDGES.items()}
    assert {name: verdict for name, verdict in verdicts.items() if verdict.outcome is not Outcome.MET} == {}
    assert database.whole() == ""
    assert set(cluster.databases) == {"defaultdb", "shop", "system"}, "what was made to try things out is gone"


def test_writes_are_decided_where_the_leases_are(cluster, database):
    database.prepare(())
    cluster.ranges[-2].leaseholder = 4
    assert database.primary_region() == "us-east-2"
    cluster.leaseholders_answer = False
    assert database.primary_region() == "us-east-1", "where they are meant to be"


def wrong_locality(cluster):
    cluster.nodes[3].locality = "cloud=aws"


def dead_node(cluster):
    cluster.nodes[8].live = False


def another_cluster(cluster):
    cluster.cluster_id["us-west-1"] = "00000000-0000-0000-0000-000000000001"


def advertised_by_address(cluster):
    cluster.nodes[4].advertised = "192.168.64.7:26257"


def deaf_to_another(cluster):
    cluster.nodes[0].unreachable.add(7)


def lacking_replicas(cluster):
    cluster.nodes[1].underreplicated = 3


def voters_of_two_regions(cluster):
    cluster.ranges[-1].voters = (1, 2, 3, 4, 5)


def system_range_in_one_region(cluster):
    cluster.ranges[1].voters = (1, 2, 3)


def not_ready(cluster):
    cluster.nodes[5].ready = 503


def clock_ahead(cluster):
    cluster.nodes[6].offset_ns = 450_000_000


def without_licence(cluster):
    cluster.licensed = False


def zone_goal(cluster):
    cluster.databases["shop"] = (*cluster.databases["shop"][:2], "zone")


def shut_entrance(cluster):
    cluster.shut.add("us-east-1")


def refused_writes(cluster):
    cluster.read_only.add("us-east-2")


def stale_reads(cluster):
    cluster.stale.add("us-west-1")


HARM = {
    "DB-FORM-001": dead_node,
    "DB-FORM-002": another_cluster,
    "DB-FORM-003": wrong_locality,
    "DB-FORM-008": advertised_by_address,
    "DB-FORM-010": deaf_to_another,
    "DB-FORM-011": stale_reads,
    "DB-FORM-012": shut_entrance,
    "DB-FORM-013": lacking_replicas,
    "DB-FORM-014": system_range_in_one_region,
    "DB-FORM-018": shut_entrance,
    "DB-FORM-019": not_ready,
    "DB-FORM-022": clock_ahead,
}


def test_what_is_wrong_is_seen_in_every_release(cluster, database, plan):
    for harm in HARM.values():
        harm(cluster)
    told = outcomes(plan, database.observe())
    violated = {name for name, outcome in told.items() if outcome is Outcome.VIOLATED}
    assert violated == set(HARM)


@newest_release
@pytest.mark.parametrize(
    ("harm", "violated"),
    [
        (stale_reads, {"DB-FORM-011"}),
        (refused_writes, {"DB-FORM-012"}),
        (shut_entrance, {"DB-FORM-012", "DB-FORM-018"}),
    ],
)
def test_what_is_wrong_for_clients_of_one_region_is_seen(cluster, database, plan, harm, violated):
    harm(cluster)
    told = outcomes(plan, database.observe())
    assert {name for name, outcome in told.items() if outcome is Outcome.VIOLATED} == violated


def test_pods_that_wait_for_their_init_are_told_from_those_that_are_not_well(cluster, database, plan):
    cluster.initialised = False
    facts, held = database.observe(), workloads(plan)
    waiting = replace(held, pods=tuple(replace(pod, ready=False) for pod in held.pods))
    assert membership.judge_before_init(facts, waiting).outcome is Outcome.MET
    assert membership.judge_before_init(facts, held).outcome is Outcome.VIOLATED


class TestReplicasOnTheirWay:
    """A range that gets its fifth replica has four voters for a moment, two of them in one region."""

    pytestmark = newest_release

    @pytest.fixture(autouse=True)
    def impatient(self, monkeypatch):
        monkeypatch.setattr(rebalancing, "LOOK_EVERY", timedelta(0))
        monkeypatch.setattr(rebalancing, "ARRIVES_WITHIN", timedelta(seconds=0.5))

    def test_they_are_looked_at_once_they_have_arrived(self, cluster, database, plan):
        orders, node = cluster.ranges[-1], cluster.nodes[0]
        orders.voters, orders.learners, node.underreplicated = (1, 2, 4, 7), (5,), 1

        def time_goes_on():
            if orders.learners:
                orders.learners = ()
            else:
                orders.voters, node.underreplicated = (1, 2, 4, 5, 7), 0

        cluster.after["SHOW CLUSTER RANGES"] = time_goes_on
        assert set(outcomes(plan, database.observe()).values()) == {Outcome.MET}

    def test_clients_begin_when_their_data_lies_as_it_is_to_survive(self, cluster, database):
        ledger = cluster.ranges[-2]
        ledger.voters = (1, 4, 7)
        places = iter([(1, 4, 7), (1, 2, 4, 7), (1, 2, 4, 5, 7)])
        cluster.after["SHOW CLUSTER RANGES"] = lambda: setattr(ledger, "voters", next(places))
        assert database.prepare(()) == ""
        assert len(ledger.voters) == 5

    def test_data_that_does_not_come_to_lie_so_is_remarked(self, cluster, database, monkeypatch):
        monkeypatch.setattr(cockroachdb, "PLACED_WITHIN", timedelta(seconds=0.1))
        cluster.ranges[-2].voters = (1, 4, 7)
        assert "had not got all its replicas" in database.prepare(())

    def test_those_that_do_not_arrive_leave_the_question_open(self, cluster, database, plan):
        cluster.ranges[-1].learners = (8,)
        assert outcomes(plan, database.observe())["DB-FORM-014"] is Outcome.INCONCLUSIVE

    def test_an_even_number_of_voters_that_stays_is_judged(self, cluster, database, plan):
        cluster.ranges[-1].voters = (1, 2, 4, 7)
        assert outcomes(plan, database.observe())["DB-FORM-014"] is Outcome.VIOLATED


@newest_release
def test_clients_read_what_is_there_now_also_where_old_data_is_the_default(cluster, database, plan):
    cluster.follower_reads = True
    assert outcomes(plan, database.observe())["DB-FORM-011"] is Outcome.MET


@newest_release
def test_what_consoles_do_not_tell_is_told_in_sql(cluster, database, plan):
    cluster.console_shut = True
    told = outcomes(plan, database.observe())
    assert {name for name, outcome in told.items() if outcome is not Outcome.MET} == {"DB-FORM-019"}
    assert database.whole() == ""
    cluster.nodes[0].underreplicated = 2
    assert database.whole() == "2 ranges lack replicas"


@newest_release
def test_without_a_quorum_nobody_gets_in_and_metrics_still_tell(cluster, database, plan):
    cluster.quorum = False
    cluster.nodes[0].unavailable = 40
    told = outcomes(plan, database.observe())
    assert {name for name, outcome in told.items() if outcome is Outcome.VIOLATED} == {
        "DB-FORM-012",
        "DB-FORM-013",
        "DB-FORM-018",
    }
    assert told["DB-FORM-001"] is Outcome.INCONCLUSIVE


def test_user_data_with_its_quorum_in_two_regions_is_seen(cluster, database, plan):
    voters_of_two_regions(cluster)
    assert outcomes(plan, database.observe())["DB-FORM-014"] is Outcome.VIOLATED


def test_a_cluster_without_the_licence_does_not_take_the_region_goal_and_serves_all_the_same(cluster, database, plan):
    without_licence(cluster)
    facts = database.observe()
    assert facts.accepts_region is False
    assert set(outcomes(plan, facts).values()) == {Outcome.MET}
    assert "license" in database.prepare(("ledger",))
    assert cluster.databases["meshproof"] == (None, (), None)


@newest_release
@pytest.mark.parametrize("problem", [("42501", "permission denied to create database"), ("57014", "query canceled")])
def test_whether_the_region_goal_is_taken_is_not_known_where_it_could_not_be_tried(cluster, database, plan, problem):
    cluster.refuses["CREATE DATABASE"] = problem
    facts = database.observe()
    assert facts.accepts_region is None
    told = {name: outcome for name, outcome in outcomes(plan, facts).items() if outcome is not Outcome.MET}
    assert told == dict.fromkeys(("DB-FORM-011", "DB-FORM-012", "NET-MTU-010"), Outcome.INCONCLUSIVE)
    with pytest.raises(DatabaseError, match=problem[1]):
        database.prepare(())


@newest_release
def test_goals_are_those_of_databases_that_are_not_ours(cluster, database, plan):
    del cluster.databases["shop"]
    database.prepare(())
    assert {goal.database for goal in database.observe().goals} == {"defaultdb", "system"}


def test_a_database_that_survives_zones_alone_is_told(cluster, database, plan):
    zone_goal(cluster)
    goals = {goal.database: goal.goal for goal in database.observe().goals}
    assert goals["shop"] == "zone"


def test_internals_that_stay_shut_are_gaps_and_never_a_verdict(cluster, database, plan):
    cluster.internals_forbidden = True
    facts = database.observe()
    told = outcomes(plan, facts)
    assert {gap.parts for gap in facts.gaps} >= {("nodes",), ("links",)}
    assert told["DB-FORM-001"] is Outcome.INCONCLUSIVE
    assert told["DB-FORM-010"] is Outcome.INCONCLUSIVE
    assert Outcome.VIOLATED not in told.values()


@newest_release
def test_ranges_that_are_not_told_in_time_are_a_gap_and_nothing_else_is(cluster, database, plan):
    cluster.refuses["SHOW CLUSTER RANGES"] = ("57014", "query execution canceled due to statement timeout")
    facts = database.observe()
    assert [gap.parts for gap in facts.gaps] == [("placement",)]
    assert any(text.startswith("SET statement_timeout") for text in cluster.executed)


def test_stores_are_not_taken_for_nodes(cluster, database):
    units = {unit.owner: unit for unit in database.observe().placement}
    assert units.keys() >= {"meta", "system.descriptor"}
    assert {replica.node for replica in units["meshproof.ledger"].replicas} == {"1", "2", "4", "5", "7"}


def test_nobody_there_is_a_gap(plan, certificates):
    database = adapter(plan, {}, certificates)
    facts = database.observe()
    assert outcomes(plan, facts)["DB-FORM-001"] is Outcome.INCONCLUSIVE
    assert "refused" in database.whole()
    with pytest.raises(SessionError):
        database.connect("us-east-1", within=SOON)


@newest_release
def test_clients_go_on_to_pods_of_other_regions(cluster, database, servers, certificates, plan, monkeypatch):
    database.prepare(())
    cluster.shut.add("us-east-1")
    session = database.connect("us-east-1", within=SOON)
    assert session.node == "4"
    session.close()

    monkeypatch.setattr(cockroachdb, "HOST_PATIENCE", timedelta(seconds=0.5))
    with socket.create_server(("127.0.0.1", 0)) as silent:
        doors = servers | {("cockroachdb-public.us-west-1.svc.cluster.local", 26257): silent.getsockname()[1]}
        session = adapter(plan, doors, certificates).connect("us-west-1", within=SOON)
        assert session.node == "4", "one that says nothing does not take all the time"
        session.close()


def test_a_client_works_on_what_was_prepared(database):
    database.prepare(("ledger", "bank"))
    session = database.connect("us-west-1", within=SOON)
    assert session.run(Act.APPEND, "ledger", (7,), within=SOON).result is Result.OK
    assert session.run(Act.READ_LEDGER, "ledger", (), within=SOON).answer == (7,)
    assert session.run(Act.TRANSFER, "bank", (0, 1, 30), within=SOON).result is Result.OK
    assert session.run(Act.READ_BANK, "bank", (), within=SOON).answer[:2] == (70, 130)
    assert session.run(Act.TRANSFER, "bank", (0, 1, 71), within=SOON).result is Result.FAILED
    assert session.run(Act.WRITE, "register-1", (1,), within=SOON).result is Result.OK
    assert session.run(Act.COMPARE_AND_SET, "register-1", (2, 3), within=SOON).result is Result.FAILED
    assert session.run(Act.INCREMENT, "counter-1", (), within=SOON).answer == (1,)
    session.close()


@pytest.mark.parametrize(
    ("code", "message", "result"),
    [
        ("40001", "restart transaction: TransactionRetryWithProtoRefreshError", Result.FAILED),
        ("40003", "result is ambiguous: error=replica unavailable", Result.UNKNOWN),
        ("XXUUU", "replica unavailable: (n1,s1):1 unable to serve request to r71: lost quorum", Result.UNKNOWN),
        ("58C01", "internal connection failure", Result.UNKNOWN),
    ],
)
def test_an_error_of_a_write_is_taken_for_no_more_than_it_says(cluster, database, code, message, result):
    database.prepare(("ledger",))
    session = database.connect("us-east-1", within=SOON)
    cluster.refuses["INSERT"] = (code, message)
    answer = session.run(Act.APPEND, "ledger", (7,), within=SOON)
    assert (answer.result, answer.code) == (result, code)
    session.close()
