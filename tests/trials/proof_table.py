"""Add the trials of `make prove` to the published results, of which the manual's build makes a table.

    python -m tests.trials.proof_table [PROOF_JSON ...]

`docs/internals/trials.jsonl` keeps the last narrow, whole and default-tier trial of each fault and profile.

Exit code: 0, or 4 if a file is unreadable, in which case nothing is written.
"""

import argparse
import json
import sys
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict
from pathlib import Path

from meshproof.model.catalogue import load_catalogue
from meshproof.model.formatting import grouped
from meshproof.storage.files import write_text
from tests.trials.faults import CATALOGUES
from tests.trials.faults.model import Fault
from tests.trials.proof import FaultTrial, read_proof
from tests.trials.prove import ROOT, SURVIVAL_AREA

TRIALS = ROOT / "docs/internals/trials.jsonl"

_K3S_TEST = "tests/unit/analysis/test_cilium_faults.py::test_fault_violates_only_expected_requirements"
WITHOUT_FAULT = {
    "NET-MTU-012": (
        "No profile encrypts. A test adds WireGuard to a lab, and lets one node bypass it",
        "tests/lab/cilium/test_wireguard.py::test_detects_the_one_node_that_sends_cleartext",
    ),
    "DB-FORM-007": (
        "Needs CockroachDB. A test leaves a region out of a synthetic join list",
        "tests/unit/analysis/formation/test_join_list.py::test_reports_missing_region",
    ),
    "DB-FORM-013": (
        "Needs CockroachDB. A test gives its double under-replicated ranges",
        "tests/unit/probes/database/cockroachdb/test_cockroachdb.py::test_detects_faults_in_every_release",
    ),
    "MESH-CP-019": ("Needs k3s. A test plants the fault in synthetic facts", _K3S_TEST),
}
"""By requirement: why the catalogue has no fault for it, and the test that violates it instead."""

_UNPUBLISHED = ("verdicts", "red", "not_checked", "seconds", "causes", "confirms")
_SHOWN_PLACES = 2
_LAB_REGIONS = 3


def published_trials() -> list[FaultTrial]:
    """Return the published fault injection trials, from docs/internals/trials.jsonl."""
    return [FaultTrial(**json.loads(line)) for line in TRIALS.read_text().splitlines()]


def merged(trials: Iterable[FaultTrial]) -> list[FaultTrial]:
    """Return the last trial for each combination of fault, profile, `default_tier` and `narrow`, sorted.

    Trials of faults that no longer exist are left out.
    """
    known = _faults()
    last = {(trial.requirement, trial.name, trial.profile, trial.default_tier, trial.narrow): trial for trial in trials}
    return [trial for _, trial in sorted(last.items()) if (trial.profile, trial.name) in known]


def unproven(trials: Iterable[FaultTrial]) -> list[str]:
    """Return the ids of the requirements that have no passed fault trial and are not exempted by `WITHOUT_FAULT`."""
    proven = _proven(trials)
    return [
        requirement.id
        for requirement in load_catalogue().requirements
        if requirement.id not in proven.union(WITHOUT_FAULT)
    ]


def _proven(trials: Iterable[FaultTrial]) -> set[str]:
    """Return the requirements with a passed trial. Default-tier trials, which any check can pass, do not count."""
    return {trial.requirement for trial in trials if trial.passed and not trial.default_tier}


def render_page(trials: Sequence[FaultTrial]) -> str:
    """Return the manual's page for these trials, as Markdown."""
    heading = ("# Results of fault injection", "", "See [how to read them](fault-injection.md#results).")
    return "".join(f"{line}\n" for line in (*heading, *_totals(trials), *_tables(trials)))


def _faults() -> dict[tuple[str, str], Fault]:
    return {(profile, fault.name): fault for profile, faults in CATALOGUES.items() for fault in faults()}


def _totals(trials: Sequence[FaultTrial]) -> Iterator[str]:
    whole = [trial for trial in trials if _scope(trial) == "whole" and not trial.error]
    proven, tried = _proven(trials), {trial.name for trial in trials}
    default = [trial for trial in trials if trial.default_tier]
    totals = {
        "Requirements with a detected fault": f"{len(proven)} of {len(load_catalogue().requirements)}",
        "Requirements with a test instead": len(WITHOUT_FAULT),
        "Requirements with neither": ", ".join(unproven(trials)) or 0,
        "Faults that were run": f"{len(tried)} of {len({name for _, name in _faults()})}",
        "Whole trials": len(whole),
        "Whole trials with a false alarm": sum(bool(trial.unexpected) for trial in whole),
        "Whole trials with the root cause in another layer": sum(trial.misdiagnosed for trial in whole),
        "Trials at the default tier that failed the gate": (
            f"{sum(trial.detected for trial in default)} of {len(default)}"
        ),
    }
    yield from ("", "| Total | |", "| --- | --- |")
    yield from (f"| {name} | {value} |" for name, value in totals.items())


def _tables(trials: Sequence[FaultTrial]) -> Iterator[str]:
    faults = _faults()
    for area, requirements in grouped(
        (requirement.area_name, requirement.id) for requirement in load_catalogue().requirements
    ).items():
        yield from ("", f"## {area}", "", "| Requirement | Fault | Trial | Reported at |", "| --- " * 4 + "|")
        for requirement in requirements:
            yield from (f"| {requirement} | {' | '.join(row)} |" for row in _rows(requirement, trials, faults))


def _rows(
    requirement: str, trials: Sequence[FaultTrial], faults: dict[tuple[str, str], Fault]
) -> Iterator[tuple[str, str, str]]:
    if requirement in WITHOUT_FAULT:
        reason, test = WITHOUT_FAULT[requirement]
        file, _, name = test.partition("::")
        yield f"{reason}: [`{name}`](../../{file})", "a test instead", ""
    own = [trial for trial in trials if trial.requirement == requirement]
    for trial in own:
        fault = faults[trial.profile, trial.name]
        yield f"`{trial.name}`: {fault.summary}", _result(trial, fault), _places(trial)
    names = {fault.name for fault in faults.values() if fault.requirement == requirement}
    if not_run := sorted(names - {trial.name for trial in own}):
        yield ", ".join(f"`{name}`" for name in not_run), "*not run*", ""


def _scope(trial: FaultTrial) -> str:
    if trial.default_tier:
        return "default tier"
    if trial.batch:
        return "batch"
    return "narrow" if trial.narrow or trial.requirement.startswith(SURVIVAL_AREA) else "whole"


def _result(trial: FaultTrial, fault: Fault) -> str:
    result = trial.summary + _verified_place(trial, fault) if trial.passed else f"**{trial.summary}**"
    result = "; then ".join([*trial.earlier, result])
    return f"{result} ({trial.profile}, {_scope(trial)}{', events' if trial.events else ''})"


def _verified_place(trial: FaultTrial, fault: Fault) -> str:
    if trial.default_tier:
        return ""
    if fault.place:
        return " at its place"
    return " in its region" if 0 < len(fault.regions) < _LAB_REGIONS else ""


def _places(trial: FaultTrial) -> str:
    more = len(trial.places) - _SHOWN_PLACES
    return "; ".join(trial.places[:_SHOWN_PLACES]).replace("|", "\\|") + (f"; and {more} more" if more > 0 else "")


def _json_line(trial: FaultTrial) -> str:
    return json.dumps({key: value for key, value in asdict(trial).items() if value and key not in _UNPUBLISHED}) + "\n"


def main(arguments: Sequence[str] | None = None) -> int:
    """Merge the given proof.json files into docs/internals/trials.jsonl, and return the exit code."""
    parser = argparse.ArgumentParser(prog="proof-table", description="Publish the results of `make prove`.")
    parser.add_argument("files", nargs="*", type=Path, metavar="PROOF_JSON", help="results to add, oldest first")
    try:
        added = [trial for path in parser.parse_args(arguments).files for trial in read_proof(path)[0]]
    except (OSError, ValueError) as error:
        print(f"{error}; expected a proof.json of `make prove`", file=sys.stderr)
        return 4
    trials = merged([*published_trials(), *added])
    write_text(TRIALS, "".join(map(_json_line, trials)))
    print(f"{len(trials)} trials; requirements without a detected fault: {', '.join(unproven(trials)) or 'none'}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
