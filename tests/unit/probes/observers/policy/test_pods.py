"""The placement of the policy test pods."""

from dataclasses import replace
from unittest.mock import MagicMock

import pytest

from meshproof.probes.observers.policy import pods
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from tests.topologies import aws_calico

REGION = "us-east-1"


def probes(*, may_enter=False):
    on_pods = [ProbePod(REGION, node, "meshproof", node, on_host=False) for node in ("n1", "n2", "n3")]
    on_hosts = [replace(pod, on_host=True, may_enter=may_enter) for pod in on_pods]
    return ProbeSet("run", "meshproof", "", (*on_pods, *on_hosts))


@pytest.fixture
def mesh(make_mesh, make_cluster):
    mesh = make_mesh(make_cluster(REGION, {}))
    mesh.fleet = replace(mesh.fleet, plan=aws_calico("unit").plan)
    return mesh


@pytest.mark.parametrize(
    ("database", "scans", "expected"),
    [
        ({"n2"}, True, [("n2", False)]),
        ({"n1", "n2", "n3"}, True, [("n1", False), ("n2", True), ("n3", True)]),
        ({"n3", "without-probe"}, True, [("n1", False), ("n3", True)]),
        ({"n2", "n3"}, False, [("n1", False)]),
    ],
)
def test_every_scanned_node_has_one_pod_without_a_role(mesh, database, scans, expected):
    planned = pods._matrix_pods(mesh.fleet, probes(), REGION, database, scans=scans)
    assert [(each.pod.node, each.scan_only) for each in planned if not each.role] == expected


@pytest.mark.parametrize("database", [{"n1"}, {"n2"}, {"n2", "n3"}, {"n3"}])
def test_the_node_port_target_shares_a_node_with_its_source_but_not_with_its_peer(mesh, monkeypatch, database):
    monkeypatch.setattr(pods, "_database_nodes", lambda *_: database)
    monkeypatch.setattr(pods, "_start_all", lambda *arguments: pods.PolicyPodSet(*arguments[-2:]))
    mesh.port_scan_width = "all"
    with pods.deployed_test_pods(mesh, probes()) as pod_set:
        (target,) = pod_set.to_relabel
    nodes = {each.role: each.pod.node for each in pod_set.test_pods if not each.scan_only}
    assert nodes[""] == target.pod.node != nodes["database"]


@pytest.mark.parametrize(("may_enter", "database", "count"), [(True, {"n3"}, 0), (True, (), 1), (False, {"n3"}, 1)])
def test_a_database_test_pod_sends_if_no_real_one_can(mesh, may_enter, database, count):
    planned = pods._matrix_pods(mesh.fleet, probes(may_enter=may_enter), REGION, database, scans=True)
    assert [each.role for each in planned].count("database") == count


@pytest.mark.parametrize(("node", "locked"), [("n2", False), ("n3", True)])
def test_only_pods_on_the_last_node_wait_for_an_exclusive_check(mesh, monkeypatch, node, locked):
    lock = MagicMock()
    mesh.pod_ip_lock = lambda: lock
    monkeypatch.setattr(pods, "_start_test_pods", lambda *_: lock.__enter__.called and not lock.__exit__.called)
    assert pods.start_test_pods(mesh, probes(), [pods.define_test_pod(mesh.fleet, REGION, node, "")], []) is locked
