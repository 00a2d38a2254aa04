"""Decide whether a failure may be due to a change of the clusters, and wait until it can be observed again.

Nothing is repeated for a check that passes, or for one that fails while the objects that it depends on stay the same.
"""

import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from meshproof.model.changes import (
    RECOVERY_TIME,
    ClusterChange,
    Dependency,
    DiscardedResult,
    FinalViolation,
    Observation,
)
from meshproof.model.verdict import Verdict
from meshproof.polling import poll
from meshproof.storage.changes import ChangeLog

MAX_REPETITIONS = 6

QUIET_PERIOD = timedelta(seconds=3)
"""Longer than the pause between two steps of a rollout."""

SETTLE_TIMEOUT = timedelta(minutes=3)
"""The longest wait before one repetition."""

POLL_INTERVAL = timedelta(milliseconds=250)


@dataclass(frozen=True)
class Failure:
    """The result of a violated or inconclusive check, by its pytest node id. Equal failures confirm each other."""

    check: str
    observed: str
    violation: Verdict | None = field(default=None, compare=False)


def combine(observations: Iterable[Observation]) -> Observation:
    """Return the observation of a check that joins several. A change between two of them affects it too."""
    parts = list(observations)
    return Observation(
        start=min(part.start for part in parts),
        end=max(part.end for part in parts),
        dependency=max(part.dependency for part in parts),
    )


class Repeater:
    """The repetitions of one set of checks.

    Args:
        log: has the changes, and gets the discarded results.
        sleep: waits for some seconds, and may raise to cancel.
        now: returns the current time.
    """

    def __init__(
        self,
        log: ChangeLog,
        sleep: Callable[[float], None] = time.sleep,
        now: Callable[[], datetime] = lambda: datetime.now(UTC),
    ) -> None:
        self._log = log
        self._sleep = sleep
        self._now = now
        self._repetitions = 0
        self._final: set[Failure] = set()
        self._first_repeated: dict[Failure, datetime] = {}

    def select(self, failures: Mapping[Failure, Observation]) -> list[Failure]:
        """Return the failures to observe again, once the clusters have settled. The others are final."""
        changes = self._log.read().changes
        doubtful: dict[Failure, list[ClusterChange]] = {}
        for failure, observation in failures.items():
            causes = observation.affected_by(changes)
            unexplained = not causes or self._is_independent_of_workloads(failure, causes)
            if failure.violation and unexplained and failure not in self._final:
                self._log.add_violation(FinalViolation.of(failure.check, failure.violation))
            if unexplained or self._is_confirmed(failure, observation, causes):
                self._final.add(failure)
            elif failure not in self._final:
                doubtful[failure] = causes
        if not doubtful:
            return []
        if self._repetitions == MAX_REPETITIONS:
            self._log.add_unsettled(*(failure.check for failure in doubtful))
            return []
        self._repetitions += 1
        self._log.add_discarded(*(_discard(failure, causes) for failure, causes in doubtful.items()))
        self._await_recovery(doubtful)
        self._await_quiet(max(failures[failure].dependency for failure in doubtful))
        for failure in doubtful:
            self._first_repeated.setdefault(failure, self._now())
        return list(doubtful)

    def is_in_doubt(self, failure: Failure, observation: Observation) -> bool:
        """Return whether a change may explain a failure, without waiting or recording anything."""
        return failure not in self._final and bool(observation.affected_by(self._log.read().changes))

    def _is_independent_of_workloads(self, failure: Failure, causes: list[ClusterChange]) -> bool:
        """Return whether a failure has recurred while only workloads changed, which a repetition avoids."""
        return failure in self._first_repeated and all(cause.dependency is Dependency.WORKLOADS for cause in causes)

    def _is_confirmed(self, failure: Failure, observation: Observation, causes: list[ClusterChange]) -> bool:
        """Return whether the same failure has outlasted the changes during which it first appeared."""
        if failure not in self._first_repeated:
            return False
        during_change = any(
            cause.end > observation.start for cause in causes if cause.dependency < Dependency.WORKLOADS
        )
        recovered = observation.start >= self._first_repeated[failure] + RECOVERY_TIME
        return recovered and not during_change

    def _await_recovery(self, failures: Iterable[Failure]) -> None:
        """If all failures have been seen before, an immediate repetition would only show them once more."""
        known = [self._first_repeated.get(failure) for failure in failures]
        if all(known):
            recovered = max(filter(None, known)) + RECOVERY_TIME
            poll(lambda: self._now() >= recovered, wait=POLL_INTERVAL, sleep=self._sleep)

    def _await_quiet(self, dependency: Dependency) -> None:
        """Wait until each change is complete or stuck. Workloads may never stop changing, so later ones are ignored.

        A pod that is Ready in a crash loop has to fail again or prove stable. Its back-off may be short, so no quiet
        period follows that.
        """
        start = self._now()

        def matters(change: ClusterChange) -> bool:
            if change.dependency is Dependency.WORKLOADS and change.start > start:
                return False
            return change.dependency <= dependency

        def is_quiet() -> bool:
            changes = filter(matters, self._log.read().changes)
            ends = (change.end if change.crash_loop else change.end + QUIET_PERIOD for change in changes)
            # The test pods of the last observation need a moment to disappear, too.
            return self._now() >= min(max([start + QUIET_PERIOD, *ends]), start + SETTLE_TIMEOUT)

        poll(is_quiet, wait=POLL_INTERVAL, sleep=self._sleep)


def _discard(failure: Failure, causes: Iterable[ClusterChange]) -> DiscardedResult:
    ordered = sorted(causes, key=lambda cause: cause.dependency)
    return DiscardedResult(failure.check, failure.observed, tuple(map(str, ordered)))
