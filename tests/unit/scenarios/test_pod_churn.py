"""Convergence polling and sample recording of the pod churn scenario."""

from dataclasses import replace
from datetime import timedelta
from ipaddress import IPv4Address
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest
from tenacity import wait_fixed, wait_none

from meshproof import polling
from meshproof.analysis.routing.convergence import check_convergence
from meshproof.kube.errors import ProbeError
from meshproof.model.plan import Budgets
from meshproof.model.verdict import Outcome
from meshproof.polling import poll
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.scenarios import pod_churn as module
from meshproof.scenarios.pod_churn import PodChurn
from tests.topologies import aws_calico

SHORT_BUDGET = timedelta(seconds=0.05)


class FakeMesh:
    """Runs work synchronously, with region names in place of clusters."""

    fleet = SimpleNamespace(plan=aws_calico("unit").plan)
    regions = ("east", "west")

    def each(self, items, region, work):
        outcomes = []
        for item in items:
            try:
                outcomes.append((item, work(region(item), item)))
            except ProbeError as error:
                outcomes.append((item, error))
        return outcomes


def pod(region, node, *, on_host=False):
    return ProbePod(
        region, node, "meshproof", f"probe-{node}", on_host, IPv4Address("192.168.0.66"), 20257, 20257, 20258
    )


PODS = (pod("east", "east-1"), pod("east", "east-1", on_host=True), pod("west", "west-1"), pod("west", "west-2"))


@pytest.fixture(autouse=True)
def no_waiting(monkeypatch):
    monkeypatch.setattr(polling, "POLL_BACKOFF", wait_none())
    monkeypatch.setattr(module, "OVERRUN", timedelta(0))


@pytest.fixture
def churn():
    return PodChurn(FakeMesh(), ProbeSet("run-1", "meshproof", "2026-11-22T12:00:00+00:00", PODS))


@pytest.fixture
def polling_clock(monkeypatch):
    """Let time pass only between polls, so that the samples do not depend on the load of the machine."""
    slept = []
    monkeypatch.setattr("time.sleep", slept.append)
    monkeypatch.setattr("time.monotonic", lambda: sum(slept))
    monkeypatch.setattr(polling, "POLL_BACKOFF", wait_fixed(SHORT_BUDGET / 10))


def scripted(*results):
    """Return a condition that yields the results in order, repeats the last, and raises any that is an exception."""
    remaining = list(results)

    def condition(cluster, observer):
        result = remaining.pop(0) if len(remaining) > 1 else remaining[0]
        if isinstance(result, Exception):
            raise result
        return result, "seen" if result else "not seen"

    return condition


def test_selects_probe_pods(churn):
    assert [pod.node for pod in churn.probe_pods(on_host=False, outside="east")] == ["west-1", "west-2"]
    assert [pod.node for pod in churn.probe_pods(on_host=True, inside="east")] == ["east-1"]
    assert [pod.node for pod in churn.remote_observers(outside="east")] == ["west-2"]


def test_requires_two_consecutive_samples(churn):
    churn.await_convergence(
        "block", PODS[2:3], scripted(False, True, False, True, True), appears=True, budget=timedelta(seconds=5)
    )
    assert [sample.present for sample in churn.history.samples] == [False, True, False, True, True]
    assert check_convergence("converges", churn.history).outcome is Outcome.MET


def test_no_convergence_is_violated(churn, polling_clock):
    churn.await_convergence("block", PODS[2:3], scripted(False), appears=True, budget=SHORT_BUDGET)
    verdict = check_convergence("converges", churn.history)
    assert verdict.outcome is Outcome.VIOLATED
    assert "not seen" in verdict.observed


def test_probe_error_is_inconclusive(churn):
    churn.await_convergence("block", PODS[2:3], scripted(ProbeError("pod is gone")), appears=True, budget=SHORT_BUDGET)
    verdict = check_convergence("converges", churn.history)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "pod is gone" in verdict.observed


def test_retries_after_probe_error(churn):
    condition = scripted(ProbeError("stream broke"), True)
    churn.await_convergence("block", PODS[2:3], condition, appears=True, budget=timedelta(seconds=5))
    assert check_convergence("converges", churn.history).outcome is Outcome.MET


def test_addition_then_removal(churn):
    churn.await_convergence("block", PODS[2:], scripted(True), appears=True, budget=timedelta(seconds=5))
    churn.await_convergence("block", PODS[2:], scripted(False), appears=False, budget=timedelta(seconds=5))
    added, removed = churn.history.changes
    assert added.until == removed.at
    verdict = check_convergence("converges", churn.history)
    assert verdict.outcome is Outcome.MET
    assert verdict.examined == 4


def test_samples_invariants_continuously(churn, polling_clock):
    invariants = [("a pod", PODS[:1], scripted(True)), ("a block", PODS[2:], scripted(True, True, False, True))]
    churn.watch(invariants, duration=SHORT_BUDGET)
    assert {(sample.observer, sample.subject) for sample in churn.history.samples} == {
        (PODS[0].identity, "a pod"),
        (PODS[2].identity, "a block"),
        (PODS[3].identity, "a block"),
    }
    verdict = check_convergence("no interruption", churn.history)
    assert verdict.outcome is Outcome.VIOLATED
    assert "a block" in verdict.observed


def test_samples_invariants_in_background(churn):
    with churn.watching([("a pod", PODS[:1], scripted(True))]):
        churn.await_convergence(
            "a block", PODS[2:], scripted(False, False, True), appears=True, budget=timedelta(seconds=5)
        )
    assert {change.subject for change in churn.history.changes} == {"a pod", "a block"}
    verdict = check_convergence("converges without interruption", churn.history)
    assert (verdict.outcome, verdict.examined) == (Outcome.MET, 3)


def test_recorded_gap_is_inconclusive(churn):
    churn.await_convergence("block", PODS[2:], scripted(True), appears=True, budget=timedelta(seconds=5))
    churn.record_gap("east", "a second pod", "no address remaining")
    churn.remark("the block was kept")
    verdict = check_convergence("converges", churn.history)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert verdict.remarks == ("the block was kept",)


def test_poll_returns_last_result_on_timeout():
    results = iter(range(100))
    assert poll(lambda: next(results), until=lambda result: result == 3, within=timedelta(seconds=5)) == 3
    assert poll(lambda: "no", until=lambda result: result == "yes", within=timedelta(0)) == "no"


def test_run_labels_are_unique(churn):
    other = PodChurn(FakeMesh(), replace(churn._probe_set))
    assert churn.run != other.run


def test_control_waits_for_recovery(churn):
    assert churn.check_baseline("east", PODS[2:3], scripted(False, ProbeError("busy"), True), what="the control pod")
    assert churn.history.gaps == ()


@pytest.mark.parametrize(("source", "recovers"), [("west-1", False), ("west-2", True)])
def test_control_does_not_wait_on_a_dead_path(churn, source, recovers):
    churn.dead_paths = frozenset({(("west", source), ("east", "east-1"))})
    assert churn.check_baseline("east", PODS[2:3], scripted(False, True), what="the control pod") is recovers


def test_failed_control_records_gap(churn, monkeypatch):
    monkeypatch.setattr(module, "CONTROL_TIMEOUT", SHORT_BUDGET)
    assert not churn.check_baseline("east", PODS[2:3], scripted(False), what="the control pod")
    (gap,) = churn.history.gaps
    assert "before any change: not seen" in str(gap)


def test_baseline_of_a_new_object_has_its_own_timeout(churn, monkeypatch):
    monkeypatch.setattr(module, "CONTROL_TIMEOUT", timedelta(0))
    late = scripted(False, False, True)
    assert churn.check_baseline("east", PODS[2:3], late, what="the new Service", within=timedelta(seconds=30))


def test_client_pods_are_not_observers():
    client = replace(PODS[-1], name="client", namespace="web", client_only=True)
    churn = PodChurn(FakeMesh(), ProbeSet("run-1", "meshproof", "", (*PODS, client)))
    assert churn.remote_observers(outside="east") == (PODS[-1],)


@pytest.mark.parametrize(
    ("node", "metadata", "restarts", "is_reused"),
    [
        ("east-1", {}, 0, True),
        ("east-2", {}, 0, False),
        ("east-1", {"deletionTimestamp": "2026-11-22T11:00:00Z"}, 0, False),
        ("east-1", {}, 1, False),
    ],
)
def test_reuses_only_an_intact_pod_on_the_same_node(churn, node, metadata, restarts, is_reused):
    left, mesh = PODS[0], Mock()
    churn._created, churn._started = True, {left.name: left}
    containers = [{"ready": True, "restartCount": restarts}]
    status = {"phase": "Running", "podIP": str(left.address), "containerStatuses": containers}
    mesh.cluster().items.return_value = [{"metadata": {"name": left.name, **metadata}, "status": status}]
    successor = PodChurn(mesh, ProbeSet("run-1", "meshproof", "", PODS))
    successor.start, successor.stop = Mock(), Mock()
    successor.take_over(churn)
    assert successor.reuse_or_start("east", node) == (left if is_reused else successor.start.return_value)
    assert successor.stop.called is not is_reused


@pytest.mark.parametrize("if_unknown", [True, False])
def test_the_caller_decides_what_a_failed_observation_counts_as(churn, if_unknown):
    condition = scripted(False, ProbeError("the agent does not respond"))
    assert churn.holds_anywhere(PODS[2:], condition, if_unknown=if_unknown) is if_unknown


@pytest.mark.parametrize(("convergence", "seconds"), [(10, 30), (30, 30), (120, 120)])
def test_the_wait_for_a_deletion_grows_with_the_budget(fake_clock, convergence, seconds):
    clusters = Mock(**{"cluster.return_value.items.return_value": [{"metadata": {"name": PODS[0].name}}]})
    clusters.fleet.plan.budgets = Budgets(convergence=timedelta(seconds=convergence))
    with (
        patch.object(polling, "POLL_BACKOFF", wait_fixed(1)),
        pytest.raises(ProbeError, match=f"still exists {seconds} s after"),
    ):
        PodChurn(clusters, ProbeSet("run-1", "meshproof", "", PODS)).stop(PODS[0])
