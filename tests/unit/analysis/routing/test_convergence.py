"""Test convergence verdicts for timely, late, flapping and incomplete samples."""

from dataclasses import replace
from datetime import timedelta

import pytest

from meshproof.analysis.routing.convergence import (
    ConvergenceHistory,
    ExpectedChange,
    Sample,
    TimelineEntry,
    build_timeline,
    check_convergence,
)
from meshproof.model.facts import Gap
from meshproof.model.layer import Layer
from meshproof.model.subjects import NodeRef, Place, RegionRef, Subject, locate
from meshproof.model.verdict import Outcome

BUDGET = timedelta(seconds=15)
BLOCK = "192.168.10.0/26"
ADDED = ExpectedChange(
    BLOCK, at=100, appears=True, until=200, observers=("west-1", "west-2"), budget=BUDGET, cause="a filter"
)
REMOVED = ExpectedChange(BLOCK, at=200, appears=False, until=300, observers=("west-1", "west-2"), budget=BUDGET)


def series(observer, *states, since=100.0):
    """Return one sample per second, each with a latency of 0.5 s."""
    return [Sample(observer, BLOCK, since + n, since + n + 0.5, present) for n, present in enumerate(states)]


def judge(*samples, changes=(ADDED,), gaps=(), remarks=()):
    return check_convergence("the route converges", ConvergenceHistory(changes, tuple(samples), gaps, remarks))


def test_convergence_within_budget_is_met():
    verdict = judge(*series("west-1", False, True, True), *series("west-2", True, True))
    assert verdict.outcome is Outcome.MET
    assert verdict.examined == 2


def test_reports_time_closest_to_budget():
    added = [*series("west-1", False, False, True), *series("west-2", True)]
    removed = [*series("west-1", True, False, since=200), *series("west-2", False, since=200)]
    verdict = judge(*added, *removed, changes=(ADDED, replace(REMOVED, budget=timedelta(seconds=2))))
    assert verdict.observed.endswith("(worst convergence time 1.5 s, budget 2 s)")


def test_one_late_observer_is_violated():
    verdict = judge(*series("west-1", True), *series("west-2", *[False] * 20, True, True))
    assert verdict.outcome is Outcome.VIOLATED
    assert verdict.observed == f"{BLOCK} at west-2: appeared after 20.5 s"
    assert verdict.cause == "a filter"


def test_no_convergence_is_violated():
    verdict = judge(*series("west-1", *[False] * 17), *series("west-2", *[False] * 17))
    assert verdict.outcome is Outcome.VIOLATED
    assert verdict.observed == f"{BLOCK} at west-1 and west-2: still absent after 16.0 s"


def test_change_overrides_layer():
    never = [*series("west-1", *[False] * 17), *series("west-2", *[False] * 17)]
    assert judge(*never).layer is None
    assert judge(*never, changes=(replace(ADDED, layer=Layer.RIB),)).layer is Layer.RIB


def test_temporary_convergence_is_violated():
    verdict = judge(*series("west-1", True, True), *series("west-2", True, *[False] * 20))
    assert verdict.outcome is Outcome.VIOLATED


def test_flapping_extends_convergence_time():
    verdict = judge(*series("west-1", True), *series("west-2", True, False, True, True))
    assert verdict.outcome is Outcome.MET
    late = judge(*series("west-1", True), *series("west-2", True, *[False] * 16, True))
    assert late.outcome is Outcome.VIOLATED


def test_short_sampling_is_inconclusive():
    verdict = judge(*series("west-1", True), *series("west-2", False, False))
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "west-2" in verdict.observed


def test_persistent_probe_error_is_inconclusive():
    failing = [Sample("west-2", BLOCK, 100 + n, 100 + n, None, "pod is gone") for n in range(20)]
    verdict = judge(*series("west-1", True), *failing)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "pod is gone" in verdict.observed


def test_tolerates_transient_probe_errors():
    verdict = judge(*series("west-1", True), *series("west-2", None, None, True, True))
    assert verdict.outcome is Outcome.MET


def test_no_samples_is_inconclusive():
    assert judge().outcome is Outcome.INCONCLUSIVE
    assert judge(changes=()).outcome is Outcome.INCONCLUSIVE


def test_ignores_samples_before_change():
    verdict = judge(*series("west-1", True), *series("west-2", True, True, since=90))
    assert verdict.outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize(("delay", "outcome"), [(3, Outcome.MET), (18, Outcome.VIOLATED)])
def test_budget_applies_to_removal(delay, outcome):
    verdict = judge(
        *series("west-1", True),
        *series("west-2", True),
        *series("west-1", *[True] * delay, False, since=200),
        *series("west-2", False, since=200),
        changes=(ADDED, REMOVED),
    )
    assert verdict.outcome is outcome


def test_samples_apply_to_one_change():
    verdict = judge(
        *series("west-1", True), *series("west-2", True), *series("west-1", False, since=200), changes=(ADDED, REMOVED)
    )
    assert verdict.outcome is Outcome.INCONCLUSIVE


def test_sample_order_is_irrelevant():
    samples = [*series("west-1", False, True), *series("west-2", True)]
    assert judge(*samples) == judge(*reversed(samples))


def test_reports_gaps_and_remarks():
    verdict = judge(*series("west-1", True), *series("west-2", True), gaps=(Gap("west", "a second pod", "no address"),))
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "no address" in verdict.observed
    remarked = judge(*series("west-1", True), *series("west-2", True), remarks=("the block was kept",))
    assert remarked.outcome is Outcome.MET
    assert remarked.remarks == ("the block was kept",)


INVARIANT = replace(ADDED, budget=timedelta(0))


def judge_invariant(*samples, gaps=()):
    return judge(*samples, changes=(INVARIANT,), gaps=gaps)


def test_uninterrupted_invariant_is_met():
    verdict = judge_invariant(*series("west-1", True, True, True), *series("west-2", True, True))
    assert verdict.outcome is Outcome.MET
    assert verdict.examined == 2


def test_single_failure_violates_invariant():
    verdict = judge_invariant(*series("west-1", True, True), *series("west-2", True, True, False, True))
    assert verdict.outcome is Outcome.VIOLATED
    assert verdict.observed == f"{BLOCK} at west-2: 1/4 samples failed, first after 2.0 s"
    assert verdict.cause == "a filter"


@pytest.mark.parametrize(
    ("states", "outcome"),
    [
        ((True, None, None), Outcome.INCONCLUSIVE),
        ((True, None, True), Outcome.INCONCLUSIVE),
        ((False, None, True), Outcome.VIOLATED),
    ],
)
def test_invariant_with_probe_errors_is_not_met(states, outcome):
    assert judge_invariant(*series("west-1", True), *series("west-2", *states)).outcome is outcome


def test_unobserved_invariant_is_inconclusive():
    failing = Sample("west-2", BLOCK, 101, 102, None, "pod is gone")
    verdict = judge_invariant(*series("west-1", True), failing)
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "pod is gone" in verdict.observed
    assert judge_invariant(*series("west-1", True), *series("west-2", True), gaps=[Gap("a", "b", "c")]).outcome is (
        Outcome.INCONCLUSIVE
    )


def test_timeline():
    added = ExpectedChange("the pod 10.0.0.1", 100.0, True, 120.0, ("east", "west"), timedelta(seconds=5))
    removed = ExpectedChange("the pod 10.0.0.1", 120.0, False, 130.0, ("east",), timedelta(seconds=5))
    samples = (
        Sample("east", added.subject, 100.5, 100.6, False, "no answer"),
        Sample("east", added.subject, 101.0, 101.2, True),
        Sample("west", added.subject, 106.0, 106.1, False, "no route"),
        Sample("east", removed.subject, 121.0, 121.5, False),
    )
    assert build_timeline(ConvergenceHistory((removed, added), samples)) == (
        TimelineEntry(0.0, "the pod 10.0.0.1 added", "east", 1.2, 5.0, "2 samples, 1 mismatched: no answer"),
        TimelineEntry(0.0, "the pod 10.0.0.1 added", "west", None, 5.0, "1 sample, 1 mismatched: no route"),
        TimelineEntry(20.0, "the pod 10.0.0.1 removed", "east", 1.5, 5.0, "1 sample"),
    )


def test_findings_refer_to_the_change_and_the_observer():
    subject = "pod in " + RegionRef("east")
    observers = (NodeRef("west", "late"), NodeRef("west", "silent"))
    change = ExpectedChange(subject, at=0, appears=True, until=10, observers=observers, budget=timedelta(seconds=1))
    history = ConvergenceHistory((change,), (Sample(observers[0], subject, 5, 6, present=False),))
    violation, gap = check_convergence(history=history, expected="convergence").findings
    assert set(locate(violation.subject).places) == {Place("east"), Place("west", "late")}
    assert set(locate(gap.subject).places) == {Place("east"), Place("west", "silent")}


def test_violation_names_the_node_of_a_probe_pod():
    observer = Subject("west/probe-3df562", NodeRef("west", "node-1"))
    change = ExpectedChange("route", at=0, appears=True, until=10, observers=(observer,), budget=timedelta(seconds=1))
    history = ConvergenceHistory((change,), (Sample(observer, "route", 5, 6, present=False),))
    [violation] = check_convergence(history=history, expected="convergence").findings
    assert violation.subject == "route at west/node-1"


def test_an_invariant_reports_its_first_failure():
    verdict = judge_invariant(*series("west-1", True, True), *series("west-2", True, False, True, False))
    assert "1.0 s" in verdict.observed


@pytest.mark.parametrize(
    ("since", "present", "outcome"),
    [(114.5, True, "met"), (115, True, "violated"), (114.5, False, "inconclusive"), (115, False, "violated")],
)
def test_both_sides_of_the_budget(since, present, outcome):
    assert judge(*series("west-1", True), *series("west-2", present, since=since)).outcome.value == outcome
