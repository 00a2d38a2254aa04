"""Observers look until they have noticed, and everything they saw is written down."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest
from tenacity import wait_none

from analysis.core.verdict import Outcome
from analysis.routing.convergence import judge_followed
from kube.errors import ProbeError
from lab.topology import aws_calico
from probes.runtime import polling
from probes.runtime.polling import poll
from probes.runtime.probe_pods import ProbePod, ProbeSet
from scenarios import pod_churn as module
from scenarios.pod_churn import Churn

SOON = timedelta(seconds=0.05)


class FakeMesh:
    """Runs the work on the spot; clusters are their names."""

    fleet = SimpleNamespace(plan=aws_calico("unit").plan)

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
    monkeypatch.setattr(polling, "LOOK_AGAIN", wait_none())
    monkeypatch.setattr(module, "LINGER", timedelta(0))


@pytest.fixture
def churn():
    return Churn(FakeMesh(), ProbeSet("run-1", "meshproof", "2026-11-22T12:00:00+00:00", PODS))


def seeing(*answers):
    """A look that sees one after the other, then the last for ever; an error is raised."""
    left = list(answers)

    def look(cluster, observer):
        answer = left.pop(0) if len(left) > 1 else left[0]
        if isinstance(answer, Exception):
            raise answer
        return answer, "seen" if answer else "not seen"

    return look


def test_standing_probes_by_kind_and_region(churn):
    assert [pod.node for pod in churn.standing(on_host=False, outside="east")] == ["west-1", "west-2"]
    assert [pod.node for pod in churn.standing(on_host=True, inside="east")] == ["east-1"]
    assert [pod.node for pod in churn.lookouts(outside="east")] == ["west-2"]


def test_an_observer_must_notice_twice_in_a_row(churn):
    churn.follow("block", PODS[2:3], seeing(False, True, False, True, True), appears=True, budget=timedelta(seconds=5))
    assert [sample.present for sample in churn.history.samples] == [False, True, False, True, True]
    assert judge_followed("noticed", churn.history).outcome is Outcome.MET


def test_an_observer_that_never_notices_is_late(churn):
    churn.follow("block", PODS[2:3], seeing(False), appears=True, budget=SOON)
    verdict = judge_followed("noticed", churn.history)
    assert verdict.outcome is Outcome.VIOLATED
    assert "not seen" in verdict.observed


def test_a_failing_instrument_says_nothing(churn):
    churn.follow("block", PODS[2:3], seeing(ProbeError("pod is gone")), appears=True, budget=SOON)
    verdict = judge_followed("noticed", churn.history)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "pod is gone" in verdict.observed


def test_a_failing_instrument_is_asked_again(churn):
    look = seeing(ProbeError("stream broke"), True)
    churn.follow("block", PODS[2:3], look, appears=True, budget=timedelta(seconds=5))
    assert judge_followed("noticed", churn.history).outcome is Outcome.MET


def test_one_subject_comes_and_goes(churn):
    churn.follow("block", PODS[2:], seeing(True), appears=True, budget=timedelta(seconds=5))
    churn.follow("block", PODS[2:], seeing(False), appears=False, budget=timedelta(seconds=5))
    came, went = churn.history.changes
    assert came.until == went.at
    verdict = judge_followed("noticed", churn.history)
    assert verdict.outcome is Outcome.MET
    assert verdict.examined == 4


def test_what_should_not_be_noticed_is_watched_by_all_the_whole_time(churn):
    watches = [("a pod", PODS[:1], seeing(True)), ("a block", PODS[2:], seeing(True, True, False, True))]
    churn.watch(watches, lasting=SOON)
    assert {(sample.observer, sample.subject) for sample in churn.history.samples} == {
        (PODS[0].identity, "a pod"),
        (PODS[2].identity, "a block"),
        (PODS[3].identity, "a block"),
    }
    verdict = judge_followed("nobody notices", churn.history)
    assert verdict.outcome is Outcome.VIOLATED
    assert "a block" in verdict.observed


def test_what_stands_is_watched_while_something_else_is_followed(churn):
    with churn.watching([("a pod", PODS[:1], seeing(True))]):
        churn.follow("a block", PODS[2:], seeing(False, False, True), appears=True, budget=timedelta(seconds=5))
    assert {change.subject for change in churn.history.changes} == {"a pod", "a block"}
    verdict = judge_followed("one stands, one comes", churn.history)
    assert (verdict.outcome, verdict.examined) == (Outcome.MET, 3)


def test_what_could_not_be_done_leaves_the_requirement_open(churn):
    churn.follow("block", PODS[2:], seeing(True), appears=True, budget=timedelta(seconds=5))
    churn.miss("east", "a second pod", "no address left")
    churn.remark("the block was kept")
    verdict = judge_followed("noticed", churn.history)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert verdict.warnings == ("the block was kept",)


def test_polling_gives_the_last_answer_when_time_is_over():
    answers = iter(range(100))
    assert poll(lambda: next(answers), until=lambda answer: answer == 3, within=timedelta(seconds=5)) == 3
    assert poll(lambda: "no", until=lambda answer: answer == "yes", within=timedelta(0)) == "no"


def test_two_churns_of_one_run_do_not_share_pods(churn):
    other = Churn(FakeMesh(), replace(churn._standing))
    assert churn.run != other.run


def test_a_mesh_that_recovers_from_an_earlier_check_is_waited_for(churn):
    assert churn.in_order("east", PODS[2:3], seeing(False, ProbeError("busy"), True), what="the standing pod")
    assert churn.history.gaps == ()


def test_a_mesh_that_is_not_in_order_is_left_alone_and_said_so(churn, monkeypatch):
    monkeypatch.setattr(module, "SETTLED_WITHIN", SOON)
    assert not churn.in_order("east", PODS[2:3], seeing(False), what="the standing pod")
    (gap,) = churn.history.gaps
    assert "before anything was changed: not seen" in str(gap)
