"""The gauges of each node, from its metrics page or over SQL."""

import pytest

from meshproof.model.facts import ReplicationCount
from meshproof.probes.database.cockroachdb.console import parse_metrics
from tests.unit.probes.database.cockroachdb.cluster_double import RELEASES, ClusterDouble


@pytest.fixture
def cluster(tmp_path):
    return ClusterDouble(RELEASES[-1], tmp_path / "rows.sqlite")


@pytest.mark.parametrize(("console_down", "live_nodes", "free", "links"), [(False, 9, 0.6, 0), (True, None, None, 0)])
def test_gauges_are_read_and_an_absent_one_is_unknown(cluster, database, console_down, live_nodes, free, links):
    cluster.console_down = console_down
    vars(cluster.nodes[0]).update(leaders=400, tripped=600, slow_raft=None)
    assert database.observe().counts[0] == ReplicationCount(
        "1", 0, 0, 1000, 400, 600, None, live_nodes, free_disk=free, broken_links=links, cpu=free and 0.2
    )


def test_garbled_gauges_are_unknown(cluster, database):
    garbled = ["NaN", "+Inf", "-1", "0.5", "many", ""]
    for node, value in zip(cluster.nodes, garbled, strict=False):
        node.tripped = value
    assert [count.tripped for count in database.observe().counts] == [None] * len(garbled) + [0] * 3


@pytest.mark.parametrize(("second", "total"), [("4", 7), ("x", None), ("", None)])
def test_sum_needs_every_store(second, total):
    assert parse_metrics(f'ranges{{store="1"}} 3\nranges{{store="2"}} {second}\n').get("ranges") == total


@pytest.mark.parametrize("aggregate", ['rpc_connection_unhealthy{node_id="1"} 3\n', ""])
def test_failing_connections_are_counted_once_for_all_peers(aggregate):
    peers = (f'rpc_connection_unhealthy{{node_id="1",peer="{count}"}} {count}\n' for count in range(3))
    assert parse_metrics(aggregate + "".join(peers))["rpc_connection_unhealthy"] == 3
