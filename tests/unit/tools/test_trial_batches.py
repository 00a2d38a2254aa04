"""Tests for the choice of faults, and of those that share a run."""

from collections import deque

import pytest

from meshproof.model.layer import Layer
from tests.trials.faults.model import Fault, NftFilter
from tests.trials.faults.steps.database import ReconfigureMember
from tests.trials.faults.steps.objects import EditSecret
from tests.trials.trial_batches import are_independent, one_per_requirement, take_batch


def fault(requirement, *steps, **fields):
    return Fault(name=requirement, summary="", layer=Layer.POLICY, requirement=requirement, steps=steps, **fields)


PLAIN = fault("SEC-TLS-001", NftFilter("a/node-1", ""), database=True)


@pytest.mark.parametrize(
    "other",
    [
        pytest.param(fault("SEC-TLS-002"), id="same area"),
        pytest.param(fault("NET-ADDR-001", follows=frozenset({"SEC-TLS-001"})), id="consequence"),
        pytest.param(fault("NET-POD-002"), id="the database's network"),
        pytest.param(fault("NET-ADDR-001", NftFilter("a/node-1", "")), id="same table"),
        pytest.param(fault("NET-ADDR-001", options=("--soak", "5s")), id="options"),
        pytest.param(fault("NET-ADDR-001", waived=("NET-ADDR-002",)), id="waiver"),
        pytest.param(fault("NET-DNS-014"), id="disruptive"),
    ],
)
def test_dependent_faults(other):
    assert not are_independent(PLAIN, other)
    assert not are_independent(other, PLAIN)


def test_fault_of_pod_traffic_needs_pods_that_reach_each_other():
    cuts_off_pods = fault("NET-UNDR-016", follows=frozenset({"NET-POD-006"}))
    assert not are_independent(cuts_off_pods, fault("NET-POD-011"))
    assert are_independent(cuts_off_pods, fault("NET-ADDR-002"))


def test_member_is_not_restarted_while_a_secret_is_wrong():
    wrong_secret = fault("SEC-TLS-003", EditSecret("a", "secrets/node", dict))
    restart = fault("DB-FORM-003", ReconfigureMember("a", dict.clear))
    assert not are_independent(wrong_secret, restart)
    assert not are_independent(restart, wrong_secret)


def test_batch_skips_dependent_faults_and_keeps_the_order():
    queue = deque(map(fault, ["SEC-TLS-001", "NET-ADDR-001", "NET-ADDR-002", "NET-DNS-001", "NET-MTU-001"]))
    assert [fault.name for fault in take_batch(queue, 3)] == ["SEC-TLS-001", "NET-ADDR-001", "NET-DNS-001"]
    assert [fault.name for fault in queue] == ["NET-ADDR-002", "NET-MTU-001"]


def test_prefers_the_first_fault_with_a_place():
    placed = fault("SEC-TLS-001", place="a")
    assert one_per_requirement([("x", PLAIN), ("y", placed), ("z", placed)]) == [("y", placed)]
