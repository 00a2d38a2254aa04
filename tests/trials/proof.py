"""Store and render fault injection results as `proof.json` and `proof.md`.

Both files are rewritten after every trial, so that an interrupted run can be resumed.
"""

import json
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from meshproof.storage.files import write_json, write_text
from tests.trials.cause_review import SHOWS_FAULT
from tests.trials.placement import WRONG

HEADINGS = ("fault", "requirement", "detected", "found by", "layer", "diagnosed", "follows", "false alarms", "s")


@dataclass(frozen=True)
class FaultTrial:
    """The result of running the suites against one fault.

    Attributes:
        name: the fault's name; `requirement` and `layer` are also the fault's.
        detected: whether its requirement was violated or, at the `default_tier`, whether any violation failed the gate.
        verdicts: the verdict of each failing requirement, by id.
        red: requirement ids by the node id of each check that reported a violation.
        unexpected: failing requirements that the fault does not explain (false alarms).
        layer_named: the root cause layer in the report, if any.
        error: why the trial did not complete, or "".
        narrow: whether only the fault's requirement was checked.
        not_checked: requirements without a verdict or with deselected checks.
        commit: of the suites, with "-dirty" after local changes.
        earlier: summaries of previous attempts, oldest first.
        causes: the requirement of each cause in the report.
        places: the subjects of the violations of its requirement.
        events: whether the run had random events.
        batch: the other faults that were planted during the same run.
        placement: the result of `judge_placement`, for a fault that has a `hop`.
        default_tier: whether the run had the file from `init`, the verifier's token and the default gate.
        wrong_places: the causes that name only other nodes or regions than those of the fault.
        confirms: the result of `judge_confirm` for each command that the report printed.
    """

    name: str
    profile: str
    requirement: str
    layer: str
    detected: bool = False
    verdicts: dict[str, str] = field(default_factory=dict)
    red: dict[str, str] = field(default_factory=dict)
    unexpected: list[str] = field(default_factory=list)
    layer_named: str | None = None
    seconds: float = 0.0
    error: str = ""
    narrow: bool = False
    not_checked: list[str] = field(default_factory=list)
    commit: str = ""
    earlier: list[str] = field(default_factory=list)
    causes: list[str] = field(default_factory=list)
    places: list[str] = field(default_factory=list)
    events: bool = False
    batch: list[str] = field(default_factory=list)
    placement: str = ""
    default_tier: bool = False
    wrong_places: list[str] = field(default_factory=list)
    confirms: dict[str, str] = field(default_factory=dict)

    @property
    def passed(self) -> bool:
        """Whether the fault was detected, with no error, no false alarm and no root cause in the wrong place.

        Each command that the report printed to confirm a cause must also have shown the fault.
        """
        is_misplaced = self.placement == WRONG or bool(self.wrong_places)
        is_misplaced |= self.default_tier and not self.layer_correct
        return self.detected and not (self.unexpected or self.error or is_misplaced or self.useless_confirms)

    @property
    def useless_confirms(self) -> list[str]:
        """The results in `confirms` of the commands that did not show the fault."""
        return [result for result in self.confirms.values() if result != SHOWS_FAULT]

    @property
    def layer_correct(self) -> bool:
        """Whether root cause analysis reported the layer of the planted fault.

        If it reported no layer for lack of evidence, it is enough that the fault was detected or that the trial ran at
        the default tier. The same holds for faults planted together: nothing tells which of them a cause belongs to.
        """
        if self.layer_named is None or self.batch:
            return self.detected or self.default_tier
        return self.layer_named == self.layer

    @property
    def misdiagnosed(self) -> bool:
        """Whether the only fault of a run was detected, but attributed to another layer."""
        return self.detected and not self.layer_correct

    @property
    def summary(self) -> str:
        """The result in one line."""
        parts = [f"{'detected' if self.detected else 'MISSED'} {self.placement}".rstrip()]
        if self.unexpected:
            parts.append(f"false alarms: {', '.join(self.unexpected)}")
        if self.wrong_places:
            parts.append("a cause names a WRONG place")
        if self.default_tier and not self.layer_correct:
            parts.append(f"a cause has the WRONG layer {self.layer_named}")
        parts += (f"its command {result}" for result in self.useless_confirms)
        if self.error:
            parts.append(" ".join(self.error.split()))
        return ", ".join(parts)


@dataclass
class ProofRecord:
    """The results of a fault injection run, which are written to `proof.json` and `proof.md` in `folder`.

    Attributes:
        selected: (profile, name) of each fault to try.
        trials: the last trial of each fault, by (profile, name).
        baseline: by profile, the checks that pass without a fault, with their requirement ids.
    """

    folder: Path
    selected: list[tuple[str, str]]
    trials: dict[tuple[str, str], FaultTrial] = field(default_factory=dict)
    baseline: dict[str, dict[str, str]] = field(default_factory=dict)

    def resume(self, *, narrow: bool, default_tier: bool = False) -> None:
        """Load the earlier trials and the baseline from the folder's `proof.json`, if it exists.

        Raises:
            ValueError: the trials are malformed, or ran with another `narrow` or `default_tier` and would be lost.
        """
        if (path := self.folder / "proof.json").exists():
            trials, self.baseline = read_proof(path)
            if any(trial.narrow != narrow for trial in trials):
                scope = "whole" if narrow else "narrow"
                raise ValueError(f"{path} has {scope} trials; repeat that run's options, or choose other --reports")
            if any(trial.default_tier != default_tier for trial in trials):
                raise ValueError(
                    f"{path} has trials of another tier; repeat that run's options, or choose other --reports"
                )
            self.trials = {(trial.profile, trial.name): trial for trial in trials}

    @property
    def pending(self) -> list[tuple[str, str]]:
        """The selected faults without a passing trial."""
        return [key for key in self.selected if key not in self.trials or not self.trials[key].passed]

    def add(self, trial: FaultTrial) -> None:
        """Record a trial and write the files. It replaces any previous trial of the fault, whose summary it keeps."""
        if previous := self.trials.get((trial.profile, trial.name)):
            trial = replace(trial, earlier=[*previous.earlier, previous.summary])
        self.trials[trial.profile, trial.name] = trial
        self.write()

    def write(self) -> dict[str, Any]:
        """Write `proof.json` and `proof.md`, each atomically, and return the content of `proof.json`.

        Its key `uncovered` lists, by profile, the requirements that pass on a healthy lab and have no detected fault.
        `never_red` lists the checks that pass there and that no fault made fail. `layers_right` is the share of the
        faults outside batches whose layer was diagnosed correctly, or None if there are no such faults.
        """
        trials, total = self.trials.values(), len({*self.selected, *self.trials})
        alone = [trial for trial in trials if not trial.batch]
        not_tried = [key for key in self.selected if key not in self.trials]
        judged = len(alone) + len(not_tried)
        uncovered = {
            profile: sorted({*checks.values()} - {t.requirement for t in trials if t.detected and t.profile == profile})
            for profile, checks in self.baseline.items()
        }
        data = {
            "faults": [asdict(trial) for trial in trials],
            "not_tried": not_tried,
            "detection_rate": sum(trial.detected for trial in trials) / (total or 1),
            "false_alarms": sum(len(trial.unexpected) for trial in trials),
            "layers_right": sum(trial.layer_correct for trial in alone) / judged if judged else None,
            "uncovered": uncovered,
            "never_red": sorted(set().union(*self.baseline.values()).difference(*(trial.red for trial in trials))),
            "baseline": self.baseline,
            "seconds": round(sum(trial.seconds for trial in trials)),
        }
        write_json(self.folder / "proof.json", data)
        write_text(self.folder / "proof.md", "".join(f"{line}\n" for line in _markdown(list(trials), data)))
        return data


def read_proof(path: Path) -> tuple[list[FaultTrial], dict[str, dict[str, str]]]:
    """Return the trials and the baseline of a `proof.json`. Raises OSError, or ValueError if it is malformed."""
    try:
        data = json.loads(path.read_bytes())
        return [FaultTrial(**entry) for entry in data["faults"]], dict(data["baseline"])
    except (KeyError, TypeError, ValueError) as error:
        raise ValueError(f"{path} is malformed ({type(error).__name__}: {error})") from error


def summarize(data: Mapping[str, Any]) -> str:
    """Return the totals of `proof.json` in one line."""
    placements = Counter(filter(None, (trial.get("placement") for trial in data["faults"])))
    placed = "".join(f"{count} {placement}, " for placement, count in placements.items())
    confirms = Counter(result for trial in data["faults"] for result in trial["confirms"].values())
    confirmed = f"{confirms[SHOWS_FAULT]} of {confirms.total()} commands show their fault, " if confirms else ""
    layers = ""
    if data["layers_right"] is not None:
        layers = f"no wrong layer for {data['layers_right']:.0%} of the faults outside batches, "
    return (
        f"{len(data['faults'])} faults tried, {len(data['not_tried'])} not tried, "
        f"detection rate {data['detection_rate']:.0%}, {placed}{confirmed}"
        f"{data['false_alarms']} false alarms, {layers}{data['seconds']} s"
    )


def _markdown(trials: list[FaultTrial], data: Mapping[str, Any]) -> Iterator[str]:
    yield from ("# Proof that the checks can fail", "", f"{summarize(data)}.")
    notes = {
        "Commits": sorted({trial.commit for trial in trials} - {""}),
        "Causes that name a wrong place": [
            f"{t.name} ({t.profile}): {place}" for t in trials for place in t.wrong_places
        ],
        "Commands that do not confirm their fault": [
            f"{t.name} ({t.profile}): `{' '.join(command.split())}` {result}"
            for t in trials
            for command, result in t.confirms.items()
            if result != SHOWS_FAULT
        ],
        "Trials that were repeated or did not complete": [
            f"{t.name} ({t.profile}): {'; then '.join([*t.earlier, t.summary])}" for t in trials if t.earlier or t.error
        ],
        "Requirements without a detected fault": [
            f"{p}: {', '.join(ids)}" for p, ids in data["uncovered"].items() if ids
        ],
        "Checks that detected no fault": [f"`{check}`" for check in data["never_red"]],
    }
    for heading, lines in notes.items():
        yield from ("", f"## {heading}", "", *(f"- {line}" for line in lines)) if lines else ()
    for profile in dict.fromkeys(trial.profile for trial in trials):
        yield from ("", f"## {profile}", "", f"| {' | '.join(HEADINGS)} |", "|" + " --- |" * len(HEADINGS))
        yield from (f"| {' | '.join(_cells(trial))} |" for trial in trials if trial.profile == profile)


def _describe_diagnosis(trial: FaultTrial) -> str:
    if trial.batch:
        return "not judged in a batch"
    if trial.layer_named == trial.layer:
        return "the same"
    return "none" if trial.layer_correct else (trial.layer_named or "none").upper()


def _cells(trial: FaultTrial) -> Iterator[str]:
    yield from (trial.name, trial.requirement, "yes" if trial.detected else "NO")
    yield ", ".join(check.rpartition("::")[2] for check, owner in trial.red.items() if owner == trial.requirement)
    yield from (trial.layer, _describe_diagnosis(trial))
    yield ", ".join(
        requirement for requirement in trial.verdicts if requirement not in (trial.requirement, *trial.unexpected)
    )
    yield from (", ".join(trial.unexpected), f"{trial.seconds:.1f}")
