"""Which of several changes comes first."""

import pytest

from meshproof.judge.suspects import Failure, rank
from meshproof.model.layer import Layer
from tests.cases.changes.mesh_api import COREDNS, Mesh

pytestmark = pytest.mark.slow

HERE, THERE = "us-east-1", "us-west-1"
DNS_POLICY = {"spec": {"template": {"spec": {"dnsPolicy": "ClusterFirst"}}}}
NO_NODE = {"spec": {"nodeSelector": "!all()"}}
VXLAN = {"spec": {"vxlanMode": "Always"}}
NO_ADDRESS = Failure(
    Layer.AVAILABILITY,
    f"every node of {THERE}: starts no probe pod: no enabled pool has a free address",
    "",
    ((THERE,),),
)
WRONG_TUNNEL = Failure(Layer.ENCAPSULATION, f"{HERE}: IPPool local: ipip+vxlan in mode Always", "", ((HERE,),))


def order(failures, *edits):
    mesh = Mesh()
    mesh.passes()
    for region, title, patch in edits:
        mesh.apis[region].patch(title, patch)
    return [change.edit.subject for change in rank(mesh.changes(), failures)]


def test_a_minor_cause_that_names_its_object_comes_after_the_main_one():
    edits = (HERE, "IPPool local", VXLAN), (THERE, "IPPool local", NO_NODE), (THERE, COREDNS, DNS_POLICY)
    pools = [f"{THERE}: IPPool local", f"{HERE}: IPPool local"]
    assert order([NO_ADDRESS, WRONG_TUNNEL], *edits) == [*pools, f"{THERE}: {COREDNS}"]
    assert order([WRONG_TUNNEL, NO_ADDRESS], *edits)[:2] == pools[::-1]


def test_two_causes_of_one_edit_do_not_advance_another():
    edits = (HERE, "IPPool local", VXLAN), (THERE, "IPPool local", NO_NODE), (THERE, COREDNS, DNS_POLICY)
    assert order([NO_ADDRESS, NO_ADDRESS], *edits) == order([NO_ADDRESS], *edits)
    no_route = Failure(Layer.FIB, f"{THERE}: IPPool local: no route", "", ((THERE,),))  # its next suspect is a pool
    assert order([NO_ADDRESS, no_route], *edits)[:2] == [f"{THERE}: IPPool local", f"{THERE}: {COREDNS}"]


def test_an_object_of_one_layer_comes_before_one_of_many():
    failure = Failure(Layer.DNS, "to 172.22.0.10:53: no response", "", ((HERE, THERE),))
    database = f"StatefulSet {HERE}/cockroachdb"
    assert order([failure], (HERE, database, DNS_POLICY), (THERE, COREDNS, DNS_POLICY))[0] == f"{THERE}: {COREDNS}"


@pytest.mark.parametrize(
    ("pod", "workload"),
    [("coredns-7d8bf-dwtdd", COREDNS), ("calico-node-x7k2p", "DaemonSet calico-system/calico-node")],
)
def test_a_pod_that_is_down_points_to_its_workload(pod, workload):
    failure = Failure(Layer.AVAILABILITY, f"{HERE}: pod {pod} is not Ready", "", ((HERE,),))
    edits = (HERE, COREDNS, DNS_POLICY), (HERE, "DaemonSet calico-system/calico-node", DNS_POLICY)
    assert order([failure], *edits)[0] == f"{HERE}: {workload}"


def test_a_passing_run_lists_tuning_last():
    tuning = HERE, COREDNS, {"spec": {"revisionHistoryLimit": 3}}
    assert order([], tuning, (THERE, "IPPool local", VXLAN)) == [f"{THERE}: IPPool local", f"{HERE}: {COREDNS}"]
