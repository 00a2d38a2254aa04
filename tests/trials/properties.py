"""Judge a run during failures by properties that hold for any failure (docs/internals/fault-injection.md)."""

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from textwrap import shorten

from meshproof.judge.answers import Answer
from meshproof.model.formatting import format_list
from meshproof.model.verdict import Outcome
from meshproof.reporting.model import Compliance, RootCauseEntry
from meshproof.storage.files import write_json
from tests.trials.faults.reference import LabHealth
from tests.trials.faults.survey import Failure

FILE = "failures.json"

UNDECIDED = 11
"""The exit code of a run that lacks facts, and has found no violation."""

_LIVE_MEMBERS = re.compile(r"(\d+) of \d+ members (?:are|is) live")
_SERVING_MEMBERS = re.compile(r"(\d+) of \d+ members (?:(?:are|is) known to )?accepts? SQL")
_OPENS_PORTS = re.compile(r"delete-(\w*networkpolicies|daemonsets-(calico|cilium))|edit-")
"""The failures after which the lab may not enforce the planned policy for a new pod."""


@dataclass(frozen=True)
class ScriptTrial:
    """What the script of a fix did in the lab.

    Attributes:
        error: why it failed; "" if it did not.
        changed: the region and the API path of each object that it created or changed.
        worked: the number of connections that worked before it, and after it.
        lost: the connections that worked before it, and not after it.
    """

    fix: str
    error: str
    changed: Sequence[tuple[str, str]]
    worked: tuple[int, int]
    lost: Sequence[str]


@dataclass(frozen=True)
class Trial:
    """A run during planted failures, with its report and the lab's health as measured before and after it.

    The report is judged only by what both measurements agree on. `scripts` are its scripts, as they ran afterwards.
    `noise` is the number of harmless edits that were planted too.
    """

    failures: Sequence[Failure]
    before: LabHealth
    after: LabHealth
    report: Compliance
    members: int
    scripts: Sequence[ScriptTrial] = ()
    noise: int = 0

    @property
    def causes(self) -> list[RootCauseEntry]:
        """The report's root causes whose own requirement, or a requirement that they explain, makes the run fail."""
        blocking = set(self.report.gate.blocking)
        causes = self.report.causes.values() if self.report.has_failing_violation else ()
        return [cause for cause in causes if blocking & {cause.requirement, *cause.explains}]

    @property
    def items(self) -> list[str]:
        """One text for each root cause that fails the run, and for each cluster or node that it could not observe."""
        causes = [" ".join((*cause.where, cause.observed, cause.text)) for cause in self.causes]
        return causes + [f"{gap.subject} {gap.observed}" for gap in self.report.obstacles]

    def is_broken(self, health: LabHealth) -> bool:
        """Return whether traffic, DNS, a node or the database has a fault."""
        is_network_working = health.traffic and health.dns and health.dns_over_tcp
        return not (is_network_working and health.are_nodes_ready and health.members == self.members)

    def names(self, failure: Failure, text: str) -> bool:
        """Return whether a report's text names a failure: its region, and one of the names in `failure.names`.

        The region alone suffices if that cluster's API server did not respond.
        """
        is_silent = failure.region in (*self.before.silent_clusters, *self.after.silent_clusters)
        return failure.region in text and (is_silent or any(name in text for name in failure.names))


def store_trial(trial: Trial, recording: Path) -> None:
    """Write a trial's failures and health measurements into its recording, to judge a replay. Raises OSError."""
    failures = [asdict(replace(failure, steps=())) for failure in trial.failures]
    data = {"failures": failures, "health": [asdict(trial.before), asdict(trial.after)], "members": trial.members}
    write_json(recording / FILE, data)


def read_trial(recording: Path, report: Compliance) -> Trial:
    """Return the trial of a recording, with the report of its replay. Raises OSError or ValueError."""
    data = json.loads((recording / FILE).read_bytes())
    before, after = (LabHealth(**health) for health in data["health"])
    return Trial([Failure(**failure) for failure in data["failures"]], before, after, report, data["members"])


def broken_properties(trial: Trial) -> list[str]:
    """Return "PROPERTY: what was seen" for each way in which the trial's report misjudges the planted failures."""
    return [*_gate(trial), *_causes(trial), *_advice(trial), *_harm(trial), *_answers(trial), *_changes(trial)]


def named_failures(trial: Trial) -> list[str]:
    """Return the names of the planted failures that the report mentions as a root cause or as unobservable."""
    return [failure.name for failure in trial.failures if any(trial.names(failure, text) for text in trial.items)]


def position_of(failure: Failure, report: Compliance) -> int | None:
    """Return the position, from 1, of a failure's object among a report's changes; None if it is not among them."""
    *_, resource, name = ["", "", *failure.path.split("/")]
    for position, edit in enumerate(report.drift.edits or () if report.drift else (), start=1):
        is_of_kind = resource.startswith(edit.kind.lower().removesuffix("y"))
        if is_of_kind and (edit.region, edit.name.rpartition("/")[2]) == (failure.region, name):
            return position
    return None


def _changes(trial: Trial) -> Iterator[str]:
    edits = trial.report.drift.edits if trial.report.drift else None
    planted = [failure for failure in trial.failures if failure.path and "/secrets/" not in failure.path]
    if edits is None:
        return
    if edits and not (planted or trial.noise):
        yield f"changes: nothing was edited, and the report has {edits[0]}"
    for failure in planted if trial.report.run.exit else ():
        position = position_of(failure, trial.report)
        if position is None or position > (3 if trial.noise else len(planted)):
            yield f"changes: {failure.name} is {f'number {position}' if position else 'not listed'}"
            continue
        old, _, new = failure.edit.partition(": ")[2].rpartition(" -> ")
        shown = edits[position - 1].text.lower()
        if failure.edit and new != "removed" and not (old.lower() in shown and new.lower() in shown):
            yield f"changes: the first field is not the edited one: {shown}"


def _gate(trial: Trial) -> Iterator[str]:
    code, measurements = trial.report.run.exit, (trial.before, trial.after)
    is_latent = any(failure.is_latent for failure in trial.failures)
    is_working = not any(map(trial.is_broken, measurements))
    if all(map(trial.is_broken, measurements)) and code == 0:
        yield "gate: traffic, DNS, a node or the database is broken, and the run passed"
    if is_working and not is_latent and all(health.is_ready and health.full_size for health in measurements) and code:
        yield f"gate: nothing is harmed, and the run exited with {code}"
    if not any(health.is_observable for health in measurements):
        is_only_hidden = is_working and not is_latent and not trial.before.silent_clusters
        if code == 0 or (is_only_hidden and code != UNDECIDED):
            yield f"gate: a part of the lab cannot be observed, and the run exited with {code}"
    if not trial.report.gate.verified:
        yield "coverage: no requirement was verified"


def _causes(trial: Trial) -> Iterator[str]:
    if not trial.report.run.exit:
        return
    if trial.report.run.exit == UNDECIDED and not trial.report.obstacles:
        yield "obstacle: the report does not say what prevents observation"
        return
    for name in sorted({failure.name for failure in trial.failures} - set(named_failures(trial))):
        yield f"place: no cause names {name}"
    for text in trial.items:
        if not any(trial.names(failure, text) for failure in trial.failures):
            yield f"place: the report blames something else: {shorten(text, 100)}"
    unexplained = [row.id for row in trial.report.unexplained(Outcome.VIOLATED) if row.id in trial.report.gate.blocking]
    if len(trial.causes) > len(trial.failures) or unexplained:
        yield f"one cause: {', '.join([*(cause.requirement for cause in trial.causes), *unexplained])}"
    if len(trial.report.obstacles) > len(trial.failures):
        yield f"obstacle: there are {len(trial.report.obstacles)} items"
    if trial.report.run.exit == UNDECIDED and (others := trial.report.unaccounted):
        yield f"obstacle: it does not account for {', '.join(row.id for row in others)}"


def _advice(trial: Trial) -> Iterator[str]:
    # An edited object still has its name, so its kind does not identify it.
    places = [(failure.region, failure.names[: 1 if failure.edit else None]) for failure in trial.failures]
    for cause in trial.report.causes.values():
        for change in cause.changes:
            if not any(region in change and name in change for region, names in places for name in names):
                yield f"advice: {change}"
    broken = {(failure.region, failure.path) for failure in trial.failures}
    for script in trial.scripts:
        for region, path in sorted(set(script.changed) - broken):
            yield f"advice: the script of {script.fix} changed {path} in {region}"


def _harm(trial: Trial) -> Iterator[str]:
    for script in trial.scripts:
        if script.error:
            yield f"script: {script.error}"
        if script.lost:
            yield f"harm: the script of {script.fix} broke {format_list(script.lost)}"


def _answers(trial: Trial) -> Iterator[str]:
    answers = {answer.question: answer for answer in trial.report.answers}
    measurements = trial.before, trial.after
    works = {"pods": {health.traffic for health in measurements}, "dns": {health.dns for health in measurements}}
    if works["dns"] == {True} and not all(health.dns_over_tcp for health in measurements):
        del works["dns"]  # names resolve and large answers do not, so either answer is true of something
    is_unmeasured = any(failure.is_latent or failure.in_pod for failure in trial.failures)
    is_unmeasured |= not all(health.full_size and health.are_nodes_ready for health in measurements)
    if works["pods"] == {True} and is_unmeasured:
        del works["pods"]  # the reference has neither new pods nor the database's own flows
    if not any(_OPENS_PORTS.match(failure.name) for failure in trial.failures):
        works["ports"] = {True}
    for question in works.keys() & answers.keys():
        untrue = {Answer.NO: {True}, Answer.YES: {False}}.get(answers[question].answer)
        is_limited = any(trial.names(failure, answers[question].text) for failure in trial.failures)
        if works[question] == untrue and not (is_limited and answers[question].answer is Answer.YES):  # "not covering"
            yield f"answers: {answers[question].title}: {answers[question].answer.label}"
    counts = sorted(health.members for health in measurements)
    text = " ".join((trial.report.database, *(answer.text for answer in answers.values())))
    # The lab asks over loopback, so it also counts a member that a policy hides from all clients.
    for pattern, least in ((_LIVE_MEMBERS, counts[0]), (_SERVING_MEMBERS, 0)):
        if wrong := [said[0] for said in pattern.finditer(text) if not least <= int(said[1]) <= counts[-1]]:
            yield f"answers: {wrong[0]}, but the lab counts {counts[-1]}"
