"""Replay recorded observers with one failing request at a time, and compare the verdicts."""

from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import wraps
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from meshproof.judge.checks import Check
from meshproof.judge.evaluation import CheckEvaluator
from meshproof.model.cache import cached_on_facts
from meshproof.model.catalogue import load_catalogue
from meshproof.model.errors import RequirementInconclusive
from meshproof.model.fleet import Fleet
from meshproof.model.verdict import Outcome, Verdict
from meshproof.probes.runtime.clusters import Clusters
from meshproof.storage.run_folder import Run
from tests.trials.sweep.failures import REPEAT
from tests.trials.sweep.recording import SweepRecording
from tests.trials.sweep.transport import InjectionPoint, Request, SweepTransport


class ReplayedVerdict(NamedTuple):
    """A check's outcome, reason, number of examined objects, and the fact families that it read."""

    outcome: Outcome
    reason: str
    examined: int
    families: frozenset[str]


@dataclass
class SweepResult:
    """The result of failing each request of one fact family in one recording.

    Attributes:
        requests: the number of distinct requests.
        points: the number of combinations of a request and a failure that were tried.
        compound: the number of those combinations after which a request had no recorded response, and failed as well.
        flips: forbidden changes of a verdict, and other reasons for which the sweep fails; one line each.
    """

    requests: int = 0
    points: int = 0
    compound: int = 0
    flips: list[str] = field(default_factory=list)


def evaluate(checks: Iterable[Check], fleet: Fleet, facts: Mapping[str, Any]) -> dict[Check, ReplayedVerdict]:
    """Return the judge's verdict for each check. A family of `facts` can be the exception that its observer raised."""

    def read(name: str) -> object:
        if isinstance(value := facts.get(name, LookupError(name)), Exception):
            raise RequirementInconclusive(str(value))
        return value

    evaluator = CheckEvaluator(Run("sweep", Path(), datetime.now(UTC)), load_catalogue(), fleet, read)
    verdicts = {check: evaluator.call(_violated_by_assertions(check)) for check in checks}
    return {
        check: ReplayedVerdict(verdict.outcome, verdict.observed, verdict.examined, check.inputs)
        for check, verdict in verdicts.items()
    }


def _violated_by_assertions(check: Check) -> Check:
    """The judge takes any error for a missing verdict, which would hide an `assert` that damaged facts fail."""

    @wraps(check.function)
    def call(*args: object) -> Verdict:
        try:
            return check.function(*args)
        except AssertionError as error:
            return Verdict(Outcome.VIOLATED, "", repr(error))

    return replace(check, function=call)


def is_flip(before: ReplayedVerdict, after: ReplayedVerdict, failure: str) -> bool:
    """Return whether an injected request failure changed a check's verdict in a way that is not allowed.

    A verdict may become inconclusive or, if `failure` is "forbidden", not tested. A verdict that stays met must not
    cover fewer objects, because a violation among the omitted objects would have been hidden.
    """
    if after.outcome is before.outcome:
        return after.outcome is Outcome.MET and after.examined < before.examined
    return after.outcome is not Outcome.INCONCLUSIVE and (failure, after.outcome) != ("forbidden", Outcome.NOT_TESTED)


def select_points(counts: Counter[Request], sample: int | None) -> list[InjectionPoint]:
    """Return all (request, failure) pairs, or a sample that covers as many requests as possible."""
    random, ranked = Random(0), []
    for request, count in counts.items():
        names = [name for name in request.failures if name != REPEAT or count > 1]
        ranks = random.sample(range(len(names)), len(names))
        ranked += [
            (rank + random.random(), InjectionPoint(request, name)) for rank, name in zip(ranks, names, strict=True)
        ]
    return sorted(point for _, point in sorted(ranked)[:sample])  # by request, so that equal facts are adjacent


@cached_on_facts
def _baseline(recording: SweepRecording) -> dict[Check, ReplayedVerdict]:
    return evaluate(recording.checks, recording.fleet, recording.facts)


def sweep(recording: SweepRecording, family: str, sample: int | None = None) -> SweepResult:
    """Fail in turn the requests that gather one kind of facts (`family`); return the forbidden verdict changes.

    After each failure, the checks that read those facts are evaluated again; see `is_flip`. `sample` limits the number
    of failures that are replayed.
    """
    result = SweepResult()
    baseline = {check: baseline for check, baseline in _baseline(recording).items() if family in baseline.families}
    recent = deque([(recording.facts[family], baseline)], maxlen=4)
    for point, facts in _observations(recording, family, result, sample):
        evaluated = next((verdicts for known, verdicts in recent if known == facts), {})
        if not evaluated:
            evaluated = evaluate(baseline, recording.fleet, recording.facts | {family: facts})
            recent.append((facts, evaluated))
        for check, before in baseline.items():
            after = evaluated[check]
            if is_flip(before, after, point.failure) if point else after.outcome is not before.outcome:
                cause = f"{point.failure} of {point.request}" if point else "replay without a failure"
                change = f"{before.outcome.value} -> {after.outcome.value}"
                result.flips.append(f"{check.requirement} {change} | {cause} | {after.reason}")
    return result


def _observations(
    recording: SweepRecording, family: str, result: SweepResult, sample: int | None
) -> Iterator[tuple[InjectionPoint | None, Any]]:
    """Gather one kind of facts again with one injected failure at a time, and yield (injected failure, facts).

    A replay first yields (None, the facts without a failure). If it is repeatable, it then tries each failure of
    each request, or at most `sample` of them. Facts that use streams cannot be replayed, so their recorded results
    are yielded. The counts of requests and of injected failures in `result` are updated.
    """
    if live := recording.live.get(family):
        result.requests, result.points = len({point.request for point in live}), len(live)
        yield from live.items()
        return
    with closing(Clusters(recording.fleet, recording.run_id, lambda: recording.facts["networks"])) as clusters:
        control = SweepTransport(recording.responses[family], recording.run_id)
        yield None, recording.observe(family, clusters, control)
        result.requests = len(control.counts)
        result.flips += (f"not repeatable | {request}" for request in control.unrecorded)
        for point in () if result.flips else select_points(control.counts, sample):
            transport = SweepTransport(control.responses, recording.run_id, point=point)
            yield point, recording.observe(family, clusters, transport)
            result.points += point.request in transport.counts
            result.compound += bool(transport.unrecorded)
