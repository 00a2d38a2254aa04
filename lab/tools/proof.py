"""Store and render fault injection results as `proof.json` and `proof.md`.

Both files are rewritten after every trial, so that an interrupted run can be resumed.
"""

from __future__ import annotations

import hashlib
import json
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, TypeAlias

from meshproof.lab.faults.model import Fault
from meshproof.model.verdict import Outcome
from meshproof.storage.files import write_json, write_text

ROOT = Path(__file__).resolve().parents[2]

SOURCE_PATHS = ("fixtures", "lab", "meshproof", "probes", "provision", "suites", "conftest.py", "pyproject.toml")
"""The paths on which the outcome of a trial depends, relative to the project root."""

LabKind: TypeAlias = tuple[str, bool]
"""A lab's profile, and whether it runs the database."""

Catalogues: TypeAlias = Mapping[str, Sequence[Fault]]
"""Faults by profile."""

HEADINGS = (
    *("fault", "summary", "requirement", "killed", "found by"),
    *("layer", "diagnosed", "follows", "false alarms", "tries", "s"),
)

NOT_TRIED = "not tried"
"""The error prefix of a fault that has no trial."""


@dataclass(frozen=True)
class Revision:
    """The version of the code in a trial.

    Attributes:
        commit: HEAD, or "" outside a git checkout.
        code: digest of the source files, including uncommitted changes.
    """

    commit: str = ""
    code: str = ""


def current_revision(root: Path = ROOT) -> Revision:
    """Return the revision of the working tree."""
    git = subprocess.run(["git", "rev-parse", "HEAD"], cwd=root, capture_output=True, text=True, check=False)
    digest = hashlib.sha256()
    for name in SOURCE_PATHS:
        for path in sorted((root / name).rglob("*")) if (root / name).is_dir() else [root / name]:
            if path.suffix in (".py", ".yaml", ".toml", ".html", ".j2") and path.is_file():
                digest.update(f"{path.relative_to(root)}\0".encode() + path.read_bytes())
    return Revision(git.stdout.strip() if git.returncode == 0 else "", digest.hexdigest()[:16])


@dataclass(frozen=True)
class FaultTrial:
    """The result of running the suites against one fault.

    Attributes:
        killed: whether the fault's requirement was violated.
        verdicts: the verdict of each failing requirement, by id.
        violated_checks: requirement ids by the node id of each check that reported a violation.
        unexpected: failing requirements that the fault does not explain (false alarms).
        layer_named: the root cause layer in the report, if any.
        error: why the trial did not complete, or "".
        narrow: whether only the fault's requirement was checked.
        unchecked: requirements without a verdict or with deselected checks.
        earlier: summaries of previous attempts, oldest first.
    """

    fault: Fault
    profile: str
    killed: bool = False
    verdicts: dict[str, str] = field(default_factory=dict)
    violated_checks: dict[str, str] = field(default_factory=dict)
    unexpected: tuple[str, ...] = ()
    layer_named: str | None = None
    seconds: float = 0.0
    error: str = ""
    narrow: bool = False
    unchecked: tuple[str, ...] = ()
    revision: Revision = Revision()
    earlier: tuple[str, ...] = ()

    @property
    def passed(self) -> bool:
        """Whether the fault was killed without a false alarm or an error."""
        return self.killed and not self.unexpected and not self.error

    @property
    def found_by(self) -> list[str]:
        """The function names of the checks of the fault's requirement that reported a violation."""
        return [
            check.rpartition("::")[2]
            for check, requirement in self.violated_checks.items()
            if requirement == self.fault.requirement
        ]

    @property
    def layer_correct(self) -> bool:
        """Whether root cause analysis reported the fault's layer."""
        return self.layer_named == self.fault.layer.value

    @property
    def attempted(self) -> bool:
        """Whether the trial was run."""
        return not self.error.startswith(NOT_TRIED)

    @property
    def summary(self) -> str:
        """The result in one line."""
        alarms = f", false alarms: {', '.join(self.unexpected)}" if self.unexpected else ""
        error = f", {self.error.splitlines()[0]}" if self.error else ""
        return f"{'killed' if self.killed else 'survived'}{alarms}{error}"

    @property
    def tries(self) -> tuple[str, ...]:
        """The summaries of all attempts, including this one."""
        return (*self.earlier, self.summary) if self.attempted else ()


def as_data(
    trials: Sequence[FaultTrial], baseline: Mapping[LabKind, Mapping[str, str]], seconds: float, code: str = ""
) -> dict[str, Any]:
    """Return the content of `proof.json`.

    `uncovered` lists the baseline requirements without a killed fault, and `never_red` the baseline checks that no
    fault made fail.

    Args:
        trials: in catalogue order.
        baseline: for each kind of lab, the checks that pass without a fault and their requirement ids.
        seconds: the total elapsed time.
        code: the source digest of the baseline runs.
    """
    profiles = {}
    for profile in dict.fromkeys([*(kind[0] for kind in baseline), *(trial.profile for trial in trials)]):
        profile_trials = [trial for trial in trials if trial.profile == profile]
        killed = {trial.fault.requirement for trial in profile_trials if trial.killed}
        checked = {
            requirement for kind, checks in baseline.items() if kind[0] == profile for requirement in checks.values()
        }
        profiles[profile] = {**_totals(profile_trials), "uncovered": sorted(checked - killed)}
    all_checks = {check for checks in baseline.values() for check in checks}
    return {
        "faults": [_entry(trial) for trial in trials],
        **_totals(trials),
        "uncovered": sorted({requirement for item in profiles.values() for requirement in item["uncovered"]}),
        "never_red": sorted(all_checks - {check for trial in trials for check in trial.violated_checks}),
        "profiles": profiles,
        "baseline": [
            {"profile": profile, "database": database, "code": code, "checked": dict(sorted(checked.items()))}
            for (profile, database), checked in baseline.items()
        ],
        "seconds": round(seconds, 1),
    }


def _entry(trial: FaultTrial) -> dict[str, Any]:
    return {
        "name": trial.fault.name,
        "profile": trial.profile,
        "requirement": trial.fault.requirement,
        "killed": trial.killed,
        "expected": sorted({trial.fault.requirement} | trial.fault.follows),
        "verdicts": trial.verdicts,
        "red": trial.violated_checks,
        "unexpected": list(trial.unexpected),
        "layer": trial.fault.layer.value,
        "layer_named": trial.layer_named,
        "seconds": round(trial.seconds, 2),
        "error": trial.error,
        "narrow": trial.narrow,
        "not_checked": list(trial.unchecked),
        "commit": trial.revision.commit,
        "code": trial.revision.code,
        "tries": len(trial.tries),
        "earlier": list(trial.earlier),
    }


def _totals(trials: Sequence[FaultTrial]) -> dict[str, Any]:
    return {
        "tried": sum(trial.attempted for trial in trials),
        "kill_rate": sum(trial.killed for trial in trials) / len(trials) if trials else 0.0,
        "false_alarms": sum(len(trial.unexpected) for trial in trials),
        "layers_right": sum(trial.layer_correct for trial in trials) / len(trials) if trials else 0.0,
    }


@dataclass(frozen=True)
class PreviousResults:
    """The results of an earlier run.

    Attributes:
        trials: by (profile, fault name).
        baseline: see `as_data`.
        seconds: the elapsed time.
    """

    trials: Mapping[tuple[str, str], FaultTrial] = field(default_factory=dict)
    baseline: Mapping[LabKind, Mapping[str, str]] = field(default_factory=dict)
    seconds: float = 0.0


def load_results(folder: Path, catalogues: Catalogues, code: str | None, *, narrow: bool) -> PreviousResults:
    """Load the results in `folder` that match the catalogues, `narrow` and the source digest `code` (None: any).

    Raises:
        ValueError: `proof.json` is malformed.
    """
    path = folder / "proof.json"
    if not path.exists():
        return PreviousResults()
    faults = {(profile, fault.name): fault for profile, catalogue in catalogues.items() for fault in catalogue}
    try:
        data = json.loads(path.read_text(encoding="utf-8"))
        trials = {}
        for entry in data["faults"]:
            fault = faults.get((entry["profile"], entry["name"]))
            if fault and entry["tries"] and entry["narrow"] == narrow and code in (None, entry["code"]):
                trials[entry["profile"], fault.name] = _parse_trial(entry, fault)
        baseline = {
            (item["profile"], item["database"]): dict(item["checked"])
            for item in data["baseline"]
            if code in (None, item["code"])
        }
        return PreviousResults(trials, baseline, float(data["seconds"]))
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise ValueError(f"cannot resume: {path} is malformed ({type(error).__name__}: {error})") from error


class ProofRecord:
    """Thread-safe results of the current run. Every addition is written to disk immediately."""

    def __init__(
        self, folder: Path, catalogues: Catalogues, revision: Revision, previous: PreviousResults | None = None
    ) -> None:
        self._folder = folder
        self._catalogues = catalogues
        self._revision = revision
        previous = previous or PreviousResults()
        self._trials = dict(previous.trials)
        self._baseline = dict(previous.baseline)
        self._started = time.monotonic() - previous.seconds
        self._lock = threading.Lock()

    def has_passed(self, profile: str, fault: Fault) -> bool:
        """Return whether a fault has a passing trial."""
        trial = self._trials.get((profile, fault.name))
        return trial is not None and trial.passed

    def pending(self, catalogues: Catalogues) -> list[tuple[str, Fault]]:
        """Return the faults without a passing trial, with their profiles."""
        pairs = ((profile, fault) for profile, faults in catalogues.items() for fault in faults)
        return [pair for pair in pairs if not self.has_passed(*pair)]

    def has_baseline(self, kind: LabKind) -> bool:
        """Return whether a baseline run is recorded for this kind of lab."""
        return kind in self._baseline

    def add(self, trial: FaultTrial) -> None:
        """Record a trial. It replaces any previous trial of the fault and keeps that trial's summary."""
        with self._lock:
            key = (trial.profile, trial.fault.name)
            earlier = self._trials[key].tries if key in self._trials else ()
            self._trials[key] = replace(trial, revision=self._revision, earlier=earlier)
            self._write()

    def add_baseline(self, kind: LabKind, checked: Mapping[str, str]) -> None:
        """Record the checks that pass on a healthy lab, with their requirement ids."""
        with self._lock:
            self._baseline[kind] = checked
            self._write()

    def write(self) -> None:
        """Write `proof.json` and `proof.md`, each atomically."""
        with self._lock:
            self._write()

    @property
    def trials(self) -> list[FaultTrial]:
        """The trial of each fault in catalogue order, with placeholders for those not run."""
        missing = f"{NOT_TRIED}: the run was interrupted, or the lab did not start or failed its baseline"
        return [
            self._trials.get((profile, fault.name), FaultTrial(fault, profile, error=missing))
            for profile, faults in self._catalogues.items()
            for fault in faults
        ]

    @property
    def data(self) -> dict[str, Any]:
        """The content of `proof.json`."""
        return as_data(self.trials, self._baseline, time.monotonic() - self._started, self._revision.code)

    def _write(self) -> None:
        data = self.data
        write_json(self._folder / "proof.json", data)
        write_text(self._folder / "proof.md", as_markdown(self.trials, data))


def _parse_trial(entry: dict[str, Any], fault: Fault) -> FaultTrial:
    # Re-evaluate against the current catalogue, whose expectations may have changed.
    return FaultTrial(
        fault,
        entry["profile"],
        killed=entry["verdicts"].get(fault.requirement) == Outcome.VIOLATED.value
        and (entry["killed"] or not fault.place),  # otherwise it named the wrong place
        verdicts=entry["verdicts"],
        violated_checks=entry["red"],
        unexpected=tuple(sorted(set(entry["verdicts"]) - {fault.requirement} - fault.follows)),
        layer_named=entry["layer_named"],
        seconds=entry["seconds"],
        error=entry["error"],
        narrow=entry["narrow"],
        unchecked=tuple(entry["not_checked"]),
        revision=Revision(entry["commit"], entry["code"]),
        earlier=tuple(entry["earlier"]),
    )


def as_markdown(trials: Sequence[FaultTrial], data: dict[str, Any]) -> str:
    """Render `proof.md`: the totals and, per profile, the trials and a matrix of faults by requirements."""
    lines = [
        "# Proof that the checks can fail",
        "",
        f"{data['tried']} of {len(trials)} faults were planted, {sum(t.killed for t in trials)} killed "
        f"(kill rate {data['kill_rate']:.0%}), {data['false_alarms']} false alarms, in {data['seconds']} s.",
        "",
        f"The diagnosis names the layer of {sum(t.layer_correct for t in trials)} of {len(trials)} faults "
        f"({data['layers_right']:.0%}).",
        "",
        "A fault is killed when its requirement is violated. Its declared consequences may also fail; any other",
        "failing requirement is a false alarm. `not_checked` in `proof.json` lists the requirements that a trial",
        "did not fully check.",
    ]
    commits = sorted({trial.revision.commit[:12] for trial in trials if trial.attempted and trial.revision.commit})
    if commits:
        lines += ["", f"Tried at commit {', '.join(commits)}."]
    if retried := [trial for trial in trials if len(trial.tries) > 1]:
        lines += ["", "Tried more than once:", ""]
        lines += [f"- {trial.fault.name} ({trial.profile}): {'; then '.join(trial.tries)}" for trial in retried]
    if data["never_red"]:
        lines += ["", "Checks that detected no fault:", "", *(f"- `{check}`" for check in data["never_red"])]
    for profile, totals in data["profiles"].items():
        lines += ["", f"## {profile}", "", *_profile_section([t for t in trials if t.profile == profile], totals)]
    return "\n".join(lines) + "\n"


def _profile_section(trials: Sequence[FaultTrial], totals: dict[str, Any]) -> Iterator[str]:
    yield f"| {' | '.join(HEADINGS)} |"
    yield "|" + " --- |" * len(HEADINGS)
    for trial in trials:
        follows = ", ".join(r for r in trial.verdicts if r != trial.fault.requirement and r not in trial.unexpected)
        alarms = ", ".join(trial.unexpected) or "none"
        yield (
            f"| {trial.fault.name} | {trial.fault.summary} | {trial.fault.requirement} | "
            f"{'yes' if trial.killed else 'NO'} | {', '.join(trial.found_by) or '-'} | {trial.fault.layer.value} | "
            f"{'the same' if trial.layer_correct else (trial.layer_named or 'none').upper()} | "
            f"{follows or '-'} | {alarms} | {len(trial.tries)} | {trial.seconds:.1f} |"
        )
    failing = sorted({requirement for trial in trials for requirement in trial.verdicts})
    yield from ("", "Faults by requirements: V violated, i inconclusive, blank not failing.", "")
    yield "| fault | " + " | ".join(failing) + " |"
    yield "| --- |" + " --- |" * len(failing)
    letters = {Outcome.VIOLATED.value: "V", Outcome.INCONCLUSIVE.value: "i"}
    for trial in trials:
        cells = (letters.get(trial.verdicts.get(requirement, ""), " ") for requirement in failing)
        yield f"| {trial.fault.name} | " + " | ".join(cells) + " |"
    if totals["uncovered"]:
        yield from ("", "Checked requirements without a killed fault: " + ", ".join(totals["uncovered"]))
    errors = [f"- {trial.fault.name}: {trial.error}" for trial in trials if trial.error]
    if errors:
        yield from ("", "Trials that did not complete:", "", *errors)
