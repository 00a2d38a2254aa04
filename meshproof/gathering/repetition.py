"""Decide whether a failure may be due to a change of the clusters, and wait until it can be observed again.

A failure is retried only if a change happened while it was observed, and can affect its components and its path.
Any other failure is reported at once. A check that passes is never repeated.
"""

import time
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from meshproof.model.changes import (
    RECOVERY_TIME,
    RESUME_TIME,
    ClusterChange,
    Dependency,
    DiscardedResult,
    FinalViolation,
    Observation,
    recurrence_key,
)
from meshproof.model.formatting import format_list
from meshproof.model.subjects import Location, locate
from meshproof.model.verdict import Finding, Verdict, with_findings
from meshproof.polling import poll
from meshproof.storage.changes import ChangeLog

MAX_REPETITIONS = 6

QUIET_PERIOD = timedelta(seconds=3)
"""The time without changes before a repetition. It exceeds the pause between two steps of a rollout."""

SETTLE_TIMEOUT = timedelta(minutes=3)
"""The longest wait before one repetition."""

POLL_INTERVAL = timedelta(milliseconds=250)


@dataclass(frozen=True)
class Failure:
    """The result of a violated or inconclusive check.

    `check` is the check's pytest node id. `violation` is its verdict without the waived findings, if it has one.
    """

    check: str
    observed: str
    violation: Verdict | None = field(default=None, compare=False)


def combine(observations: Iterable[Observation]) -> Observation:
    """Merge the observation periods of a check's fact families into one, from the first start to the last end.

    A cluster change between two of the periods affects the check too.
    """
    parts = list(observations)
    return Observation(
        start=min(part.start for part in parts),
        end=max(part.end for part in parts),
        dependency=max(part.dependency for part in parts),
        direct=all(part.direct for part in parts),
    )


@dataclass(frozen=True)
class _Symptom:
    """One violation of a check or, if `finding` is None, its missing facts.

    Attributes:
        key: identifies the same symptom in a later observation.
        causes: the changes that could explain it.
    """

    key: Hashable
    finding: Finding | None
    observation: Observation
    causes: tuple[ClusterChange, ...]

    @property
    def events(self) -> set[tuple[str, datetime]]:
        """The (description, start) of each change in `causes`, which identifies it even after it has ended."""
        return {(str(cause), cause.start) for cause in self.causes}

    @property
    def may_depend_on_changed_member(self) -> bool:
        """Whether a changed database pod in any region may have caused this symptom, through quorum or DNS."""
        return not self.observation.direct and any(cause.dependency is Dependency.DATABASE for cause in self.causes)


def _symptoms(failure: Failure, observation: Observation, changes: Iterable[ClusterChange]) -> Iterator[_Symptom]:
    causes = tuple(observation.affected_by(changes))
    violations = failure.violation.violations if failure.violation else ()
    for finding in violations:
        path = locate(finding.subject) if observation.direct else Location()
        on_path = tuple(cause for cause in causes if cause.is_on_path(path))
        yield _Symptom((failure.check, recurrence_key(finding)), finding, observation, on_path)
    # A gap has no path: the control or the request that failed can be anywhere.
    if not (failure.violation and violations):
        yield _Symptom(failure, None, observation, causes)
    elif failure.violation.gaps:
        yield _Symptom((failure.check, failure.violation.gaps[0].subject), None, observation, causes)


@dataclass
class _PendingRetry:
    """The history of a symptom that is being retried.

    Attributes:
        since: when its first retry began.
        occurrences: one for each time that the symptom appeared during a different change.
    """

    since: datetime
    occurrences: list[_Symptom]

    def is_new(self, symptom: _Symptom) -> bool:
        """Return whether the cluster changes that may explain a symptom all differ from those of its earlier cases."""
        return all(symptom.events.isdisjoint(earlier.events) for earlier in self.occurrences)

    def is_recurrence(self, symptom: _Symptom) -> bool:
        """Return whether a failure has come back in too many retries for cluster changes to be its cause."""
        if all(cause.dependency is Dependency.WORKLOADS for cause in symptom.causes):
            return True  # a repetition avoids the workloads that change
        if symptom.finding is None or not self.is_new(symptom):
            return False
        location = locate(symptom.finding.subject)
        retries = 1
        if any(cause.is_at(location) for cause in symptom.causes):  # the failing node or pod itself changed
            retries += 1
        if symptom.may_depend_on_changed_member:
            retries += 1
        return len(self.occurrences) >= retries

    def has_outlasted(self, symptom: _Symptom) -> bool:
        """Return whether a symptom persists `RECOVERY_TIME` after its first retry, with no change still going on."""
        start = symptom.observation.start
        causes = [cause for cause in symptom.causes if cause.dependency < Dependency.WORKLOADS]
        during_change = any(cause.end > start for cause in causes)
        return start >= self.since + RECOVERY_TIME and not during_change


class Repeater:
    """Decides which failed checks to repeat because the clusters changed while their facts were gathered.

    Args:
        log: the run's change log, which supplies the cluster changes and records the discarded results.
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
        self._final: set[Hashable] = set()
        self._pending: dict[Hashable, _PendingRetry] = {}

    def select(self, failures: Mapping[Failure, Observation]) -> list[Failure]:
        """Return the failures that a cluster change may explain, after waiting for the clusters to settle."""
        if not failures:
            return []
        changes = self._await_confirmed_changes()
        to_retry: dict[Failure, list[_Symptom]] = {}
        for failure, observation in failures.items():
            if symptoms := self._report_or_retry(failure, _symptoms(failure, observation, changes)):
                to_retry[failure] = symptoms
        if not to_retry:
            return []
        if self._repetitions == MAX_REPETITIONS:
            self._log.add_unsettled(*(failure.check for failure in to_retry))
            return []
        self._repetitions += 1
        self._log.add_discarded(*(_discard(failure, symptoms) for failure, symptoms in to_retry.items()))
        self._prepare([symptom for symptoms in to_retry.values() for symptom in symptoms])
        return list(to_retry)

    def is_pending_retry(self, failure: Failure, observation: Observation) -> bool:
        """Return whether a change may explain part of a failure, without waiting or recording anything."""
        symptoms = _symptoms(failure, observation, self._log.read().changes)
        return any(symptom.causes and symptom.key not in self._final for symptom in symptoms)

    def _await_confirmed_changes(self) -> tuple[ClusterChange, ...]:
        """Return the logged cluster changes, after giving any interrupted API watch `RESUME_TIME` to resume."""
        starts = [change.start for change in self._log.read().changes if change.tentative]
        if starts:
            poll(lambda: self._now() >= max(starts) + RESUME_TIME, wait=POLL_INTERVAL, sleep=self._sleep)
        return self._log.read().changes

    def _report_or_retry(self, failure: Failure, symptoms: Iterable[_Symptom]) -> list[_Symptom]:
        """Record the violations that no change explains, and return the symptoms to retry."""
        undecided = [symptom for symptom in symptoms if symptom.key not in self._final]
        to_report: list[_Symptom] = []
        to_retry: list[_Symptom] = []
        for symptom in undecided:
            if self._is_independent_of_changes(symptom):
                to_report.append(symptom)
                self._final.add(symptom.key)
            elif self._has_outlasted_changes(symptom):
                self._final.add(symptom.key)  # not recorded, so the check's last result decides
            else:
                to_retry.append(symptom)
        findings = [symptom.finding for symptom in to_report if symptom.finding]
        if failure.violation and findings:
            self._log.add_violation(FinalViolation.of(failure.check, with_findings(failure.violation, findings)))
        return to_retry

    def _is_independent_of_changes(self, symptom: _Symptom) -> bool:
        if not symptom.causes:
            return True
        pending = self._pending.get(symptom.key)
        return pending is not None and pending.is_recurrence(symptom)

    def _has_outlasted_changes(self, symptom: _Symptom) -> bool:
        pending = self._pending.get(symptom.key)
        return pending is not None and pending.has_outlasted(symptom)

    def _prepare(self, symptoms: list[_Symptom]) -> None:
        """Wait for the clusters to recover and stop changing, and record that these symptoms are being retried."""
        self._await_recovery(symptoms)
        self._await_quiet(max(symptom.observation.dependency for symptom in symptoms))
        self._log.set_wait("")
        for symptom in symptoms:
            pending = self._pending.setdefault(symptom.key, _PendingRetry(self._now(), []))
            if pending.is_new(symptom):
                pending.occurrences.append(symptom)

    def _await_recovery(self, symptoms: list[_Symptom]) -> None:
        """Wait for `RECOVERY_TIME` if every symptom has been retried before: an immediate retry would fail again."""
        self._announce(cause for symptom in symptoms for cause in symptom.causes)
        if all(symptom.key in self._pending for symptom in symptoms):
            recovered = max(self._pending[symptom.key].since for symptom in symptoms) + RECOVERY_TIME
            poll(lambda: self._now() >= recovered, wait=POLL_INTERVAL, sleep=self._sleep)

    def _announce(self, changes: Iterable[ClusterChange]) -> None:
        self._log.set_wait(f"waiting to observe again, after {format_list(dict.fromkeys(changes), limit=1)}")

    def _await_quiet(self, dependency: Dependency) -> None:
        """Wait until the changes of the objects in the group `dependency` have ended, for at most `SETTLE_TIMEOUT`.

        A stuck change counts as ended. Workloads may never stop changing, so their later changes are ignored.
        For a pod in a crash loop, wait until it fails again or has stayed Ready long enough. Its back-off may be
        shorter than `QUIET_PERIOD`, so that period is not added.
        """
        start = self._now()

        def matters(change: ClusterChange) -> bool:
            if change.dependency is Dependency.WORKLOADS and change.start > start:
                return False
            return change.dependency <= dependency

        def is_quiet() -> bool:
            changes = list(filter(matters, self._log.read().changes))
            unfinished = [change for change in changes if change.end > self._now()]
            if unfinished:
                self._announce(unfinished)
            ends = (change.end if change.crash_loop else change.end + QUIET_PERIOD for change in changes)
            earliest = start + QUIET_PERIOD  # the test pods of the last observation need time to disappear
            quiet_from = max([earliest, *ends])
            return self._now() >= min(quiet_from, start + SETTLE_TIMEOUT)

        poll(is_quiet, wait=POLL_INTERVAL, sleep=self._sleep)


def _discard(failure: Failure, symptoms: Iterable[_Symptom]) -> DiscardedResult:
    causes = dict.fromkeys(cause for symptom in symptoms for cause in symptom.causes)
    ordered = sorted(causes, key=lambda cause: cause.dependency)
    return DiscardedResult(failure.check, failure.observed, tuple(map(str, ordered)))
