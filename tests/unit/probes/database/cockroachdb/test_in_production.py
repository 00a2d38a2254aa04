"""A large, busy cluster is read sparingly, and no value from its rows is kept."""

import logging
from collections import Counter
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from itertools import permutations
from unittest.mock import Mock

import pytest

from meshproof.model.verdict import Outcome
from meshproof.probes.database.cockroachdb import console, ranges, rebalancing
from tests.unit.probes.database.cockroachdb.cluster_double import RELEASES, Range
from tests.unit.probes.database.cockroachdb.conftest import VERIFIER, adapter
from tests.unit.probes.database.cockroachdb.test_cockroachdb import JUDGES, lost_with, newest_release

pytestmark = pytest.mark.slow

VALUE = "jane doe@example.com"
SAFE, IN_ONE_REGION = (1, 2, 4, 5, 7), (1, 2, 3)


@pytest.fixture
def no_wait(monkeypatch):
    monkeypatch.setattr(rebalancing, "POLL_INTERVAL", timedelta(0))


@pytest.mark.parametrize("cluster", [RELEASES[0], RELEASES[-1]], indirect=True)
def test_keys_and_partitions_are_not_kept(cluster, servers, certificates, plan, caplog):
    caplog.set_level(logging.DEBUG, "meshproof")
    for number, table in enumerate(("/Table/120", "/Tenant/3/Table/121", "/Table/4", "/Meta2/Table/120"), 90):
        cluster.ranges.insert(0, Range(number, f'{table}/2/"{VALUE}"/7', None, None, IN_ONE_REGION))
    cluster.zone_targets.append(f'PARTITION "{VALUE}" OF INDEX shop.public.orders@orders_pkey')
    facts = adapter(plan, servers, certificates, VERIFIER).observe()
    assert {"/Table/120", "virtual-cluster-3", "/Table/4"} <= {unit.owner for unit in facts.placement}
    assert "doe@" not in repr(facts) + caplog.text


@newest_release
@pytest.mark.parametrize("span", ['/Table/120/2/"%s"', '/Table/12{0/2/"%s"-1}', '/{Table/120/2/"%s"-Max}'])
def test_errors_end_before_a_key(cluster, database, span, caplog):
    caplog.set_level(logging.DEBUG, "meshproof")
    error = ("XXUUU", f"replica unavailable: unable to serve request to r71:{span % VALUE} [(n1,s1):1]")
    cluster.errors["SHOW CLUSTER RANGES"] = error
    of_statement = database.read_placement()
    cluster.login_error = error
    for facts in (of_statement, database.read_placement()):
        assert "replica unavailable" in facts.gaps[0].error
        assert "doe@" not in repr(facts) + caplog.text


@newest_release
@pytest.mark.parametrize("server_groups", [True, False])
def test_ranges_with_the_same_replicas_are_one_unit(cluster, database, plan, server_groups, monkeypatch):
    for number, voters in enumerate([*permutations(IN_ONE_REGION)] * 50, 100):
        cluster.ranges.append(Range(number, f"/Table/110/1/{number}", "shop", "orders", voters, others=(4,)))
    with database._status() as (query, _):
        assert sum(row["table_name"] == "orders" for row in query(ranges.GROUPED_RANGES)) == 2
    if not server_groups:
        monkeypatch.setattr(ranges, "GROUPED_RANGES", "SELECT an_unknown_form()")
    impact = lost_with(plan, database, "us-east-1")
    assert (impact.lost, impact.ranges) == ((("shop", ("range 100 with 299 more",)),), 300)


@newest_release
@pytest.mark.usefixtures("no_wait")
class TestOneRangeMoves:
    @pytest.fixture
    def moving(self, cluster):
        cluster.ranges.append(Range(73, "/Table/110/1/5", "shop", "orders", SAFE, learners=(8,)))
        return cluster.ranges[-1]

    @pytest.mark.parametrize(
        ("neighbour", "outcome"),
        [
            ((SAFE, (1, 2, 4, 7), SAFE), Outcome.MET),
            ((IN_ONE_REGION, SAFE, SAFE), Outcome.VIOLATED),
            ((SAFE, IN_ONE_REGION, SAFE), Outcome.VIOLATED),
        ],
    )
    def test_only_its_table_is_read_again(self, cluster, database, plan, moving, neighbour, outcome):
        cluster.ranges[-2].voters, *later = neighbour

        def advance():
            cluster.ranges[-2].voters = later.pop(0)
            moving.learners = (8,) if later else ()

        cluster.after["SHOW RANGES FROM TABLE"] = advance
        assert JUDGES["DB-FORM-014"](plan, database.read_placement()).outcome is outcome
        listings = [text for text in cluster.executed if text.startswith(("SHOW RANGES", "SHOW CLUSTER"))]
        assert listings == [ranges.RANGES, *['SHOW RANGES FROM TABLE "shop"."public"."orders"'] * 2]

    @pytest.mark.parametrize(("voters", "learners"), [((1, 2, 3, 4, 7), (8,)), ((1, 2, 4, 7), ())])
    def test_another_becomes_unsafe_as_it_moves(self, cluster, database, plan, moving, voters, learners, monkeypatch):
        monkeypatch.setattr(rebalancing, "poll", lambda is_settled, **_: is_settled() or is_settled())

        def advance():
            cluster.ranges[-2].voters, cluster.ranges[-2].learners = voters, learners
            moving.learners = ()

        cluster.after["SHOW RANGES FROM TABLE"] = advance
        assert lost_with(plan, database, "us-east-1").lost == (("shop", ("range 72",)),)

    def test_it_is_merged(self, cluster, database, plan, moving):
        cluster.after["SHOW RANGES FROM TABLE"] = lambda: cluster.ranges.remove(moving)
        assert JUDGES["DB-FORM-014"](plan, database.read_placement()).outcome is Outcome.MET

    def test_its_table_is_dropped(self, cluster, database, plan, moving):
        moving.table = "old"
        cluster.after["SHOW RANGES FROM TABLE"] = lambda: setattr(moving, "database", None)
        assert JUDGES["DB-FORM-014"](plan, database.read_placement()).outcome is Outcome.MET


@newest_release
def test_an_unhealthy_cluster_is_not_asked_again_before_its_metrics_change(cluster, database, monkeypatch):
    monkeypatch.setattr(rebalancing, "POLL_INTERVAL", timedelta(hours=1))
    with closing(database):
        assert database.unhealthy_reason() == ""
        cluster.nodes[0].underreplicated = 2
        get = Mock(wraps=console.https_get)
        monkeypatch.setattr(console, "https_get", get)
        reason = database.unhealthy_reason()
        cluster.executed.clear()
        assert database.unhealthy_reason() == reason == "us-east-1: node 1: under-replicated ranges: 2"
        assert cluster.executed == []
        assert Counter(call.args[4] for call in get.mock_calls) == {console.METRICS: 9, console.READY: 9}


@newest_release
@pytest.mark.usefixtures("no_wait")
def test_an_unhealthy_cluster_is_polled_on_one_session_until_that_breaks(cluster, database):
    for count in (4, 3, 2):
        cluster.nodes[0].underreplicated = count
        assert database.unhealthy_reason().endswith(f"ranges: {count}")
    assert cluster.executed.count("SHOW node_id") == 1

    cluster.errors["SELECT VERSION"] = ("57P01", "server is shutting down")
    cluster.nodes[0].underreplicated = 0
    assert database.unhealthy_reason() == ""
    assert cluster.executed.count("SHOW node_id") == 2


@newest_release
@pytest.mark.parametrize(
    ("region", "restricted", "outcome"),
    [
        ("us-east-1", False, Outcome.MET),
        ("us-east1", False, Outcome.VIOLATED),
        ("us-east-1", True, Outcome.INCONCLUSIVE),
    ],
)
def test_localities_replace_a_denied_list_of_regions(cluster, database, plan, region, restricted, outcome):
    cluster.errors["SHOW REGIONS"] = ("42501", "only users with the admin role are allowed")
    cluster.nodes[1].locality = f"region={region}"
    cluster.internals_forbidden = restricted
    assert JUDGES["DB-FORM-003"](plan, database.observe()).outcome is outcome


@newest_release
def test_defaultdb_may_have_been_dropped(cluster, servers, certificates, plan):
    del cluster.databases["defaultdb"]
    assert '"defaultdb" does not exist' in adapter(plan, servers, certificates).read_placement().gaps[0].error
    plan = replace(plan, database=replace(plan.database, login_database="shop"))
    assert adapter(plan, servers, certificates).observe().gaps == ()
