"""The placement of the policy test pods."""

from dataclasses import replace
from unittest.mock import MagicMock

import pytest

from meshproof.probes.observers.policy import pods
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from tests.topologies import aws_calico

REGION = "us-east-1"


def probes():
    on_pods = [ProbePod(REGION, node, "meshproof", node, on_host=False) for node in ("n1", "n2", "n3")]
    on_hosts = [replace(pod, on_host=True) for pod in on_pods]
    return ProbeSet("run", "meshproof", "", (*on_pods, *on_hosts))


@pytest.fixture
def mesh(make_mesh, make_cluster):
    mesh = make_mesh(make_cluster(REGION, {}))
    mesh.fleet = replace(mesh.fleet, plan=aws_calico("unit").plan)
    return mesh


@pytest.mark.parametrize(
    ("to_scan", "expected"),
    [
        ({"n2"}, [("n2", False)]),
        ({"n1", "n2", "n3"}, [("n1", False), ("n2", True), ("n3", True)]),
        ({"n3"}, [("n1", False), ("n3", True)]),
        ((), [("n1", False)]),
    ],
)
def test_every_node_to_scan_has_one_pod_without_a_role(mesh, to_scan, expected):
    planned = pods.plan_test_pods(mesh.fleet, probes(), REGION, pods.RegionNeeds((), to_scan))
    assert [(test_pod.pod.node, test_pod.scan_only) for test_pod in planned if not test_pod.role] == expected


@pytest.mark.parametrize("to_scan", [(), {"n1"}, {"n2"}, {"n2", "n3"}, {"n3"}])
def test_the_node_port_target_shares_a_node_with_its_source_but_not_with_its_peer(mesh, to_scan):
    planned = pods.plan_test_pods(mesh.fleet, probes(), REGION, pods.RegionNeeds(["database"], to_scan))
    nodes = {(test_pod.role, test_pod.relabelled): test_pod.pod.node for test_pod in planned if not test_pod.scan_only}
    assert nodes["", False] == nodes["database", True] != nodes["database", False]


def test_two_test_pods_are_always_needed(mesh):
    planned = pods.plan_test_pods(mesh.fleet, probes(), REGION, pods.RegionNeeds(()))
    assert [test_pod.role for test_pod in planned] == ["", "database"]


@pytest.mark.parametrize(("node", "locked"), [("n2", False), ("n3", True)])
def test_only_pods_on_the_last_node_wait_for_an_exclusive_check(mesh, monkeypatch, node, locked):
    lock = MagicMock()
    mesh.pod_ip_lock = lambda: lock
    monkeypatch.setattr(pods, "_start_test_pods", lambda *_: lock.__enter__.called and not lock.__exit__.called)
    assert pods.start_test_pods(mesh, probes(), [pods.define_test_pod(mesh.fleet, REGION, node, "")], []) is locked
