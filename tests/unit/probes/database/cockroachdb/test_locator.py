"""Nodes are located by their pods, whatever they advertise."""

from contextlib import closing

import pytest

from tests.unit.probes.database.cockroachdb.cluster_double import RELEASES, ClusterDouble
from tests.unit.probes.database.cockroachdb.test_cockroachdb import JUDGES, TIMEOUT, lost_with
from tests.unit.probes.database.cockroachdb.test_health import unmet


@pytest.fixture
def cluster(tmp_path):
    cluster = ClusterDouble(RELEASES[-1], tmp_path / "rows.sqlite")
    for node in cluster.nodes:
        node.advertised = f"n{node.number}.db.example.com:26257"
        node.locality = f"zone={node.region}-a"
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize(
    ("locality", "advisory"),
    [("zone={}-a", True), ("dc={},rack=1", True), ("region=AWS_{}", True), ("zone=a", False), ("", False)],
)
def test_localities_need_only_differ_by_region(cluster, database, plan, locality, advisory):
    for node in cluster.nodes:
        node.locality = locality.format(node.region)
    facts = database.observe()
    assert facts.nodes[4].pod == ("us-east-2", "cockroachdb-1")
    assert unmet(plan, facts) == {"DB-FORM-003": "violated", "DB-FORM-008": "inconclusive"}
    assert [bool(finding.advisory) for finding in JUDGES["DB-FORM-003"](plan, facts).findings] == [advisory]


def test_the_placement_decides(cluster, database, plan):
    cluster.ranges[-1].voters = (1, 2, 3, 4, 7)
    assert unmet(plan, database.observe())["DB-FORM-014"] == "violated"
    assert list(lost_with(plan, database, "us-east-1").databases) == ["shop"]
    assert not lost_with(plan, database, "us-west-1").databases


def test_an_outage_knows_the_regions_of_load_leases_and_sessions(cluster, database):
    cluster.databases["shop"] = (None, (), None)
    cluster.licensed = False
    assert database.unhealthy_reason() == ""
    assert [load.region for load in database.read_load()] == [node.region for node in cluster.nodes]
    database.prepare()
    cluster.console_down = True
    assert database.primary_region() == "us-east-1"
    with closing(database.connect("us-west-1", within=TIMEOUT, local=True)) as session:
        assert session.node_region == "us-west-1"


def test_nodes_that_no_pod_reports_are_not_missing(cluster, database, plan):
    cluster.console_down = True
    assert unmet(plan, database.observe())["DB-FORM-001"] == "inconclusive"
    assert "system" in lost_with(plan, database, "us-west-1").databases
