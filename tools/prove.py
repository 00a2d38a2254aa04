"""Prove that every check can fail: plant each fault in a lab, run the suites, and compare the verdicts.

    python tools/prove.py [--profile NAME ...] [--fault NAME ...] [--sample N] [--labs N] [--narrow] [--reports DIR]
                          [--resume [--any-code]]

A fault is killed when its requirement is violated, at its `place` if it has one. Any other failing requirement outside
`Fault.follows` is a false alarm. Results go to `reports/proof.json` and `reports/proof.md`, and the evidence of
unexpected results to `reports/proof/PROFILE/FAULT/`. See docs/internals/fault-injection.md.

Exit code: 0 if all faults were killed without a false alarm and the root cause layer was correct for at least 95%; 1
otherwise; 4 for an unknown fault or unreadable results; 130 if interrupted.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections import deque
from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any, Generic, TypeVar
from zlib import crc32

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

from analysis.core.verdict import Outcome  # noqa: E402 - the path must be set first
from lab import launcher, state  # noqa: E402
from lab.faults import CATALOGUES  # noqa: E402
from lab.faults.control import LabControl, wait_for  # noqa: E402
from lab.faults.model import Fault, FaultError, PlantedFault  # noqa: E402
from lab.faults.steps.database_client import database_health_error  # noqa: E402
from lab.runtime.stages import Stage  # noqa: E402
from lab.topology import TOPOLOGIES  # noqa: E402
from provision.progress import NoProgress  # noqa: E402
from tools.proof import Catalogues, FaultTrial, LabKind, PreviousResults, ProofRecord, current_revision, load_results  # noqa: E402
from tools.suite_server import SuiteServer, SuitesTimeoutError  # noqa: E402
from tools.trial_selection import read_deselected  # noqa: E402

LAB_PREFIX = "prove-"
LABS = 3
CONFIRM_TIMEOUT = timedelta(seconds=20)
HEAL_TIMEOUT = timedelta(seconds=60)
DATABASE_TIMEOUT = timedelta(seconds=120)
"""How long the database may take to become healthy, at lab start and after a fault."""
REPORTS = ROOT / "reports"
EVIDENCE = "proof"
"""The directory for the evidence of unexpected results."""

MIN_LAYER_ACCURACY = 0.95
"""The fraction of faults for which root cause analysis must report the correct layer."""

SURVIVAL_AREA = "DB-SURV"
"""The area whose checks need outages."""

POLICY_AREA = "NET-POL"
"""Its checks create and delete labelled pods, and cost as much as all other areas together."""

POLICY_SAMPLE_INTERVAL = 5
"""One in this many faults of other areas also runs the policy checks."""

NO_EXTRA_REPORTS = ("--alluredir=", "--junitxml=")
"""Disables the reports that trials do not use."""

SUITE_TIMEOUT = timedelta(minutes=10)
NO_VERDICT = {Outcome.NOT_APPLICABLE.value, Outcome.NOT_COVERED.value, Outcome.NOT_TESTED.value}
NOT_FAILING = NO_VERDICT | {Outcome.MET.value, Outcome.WAIVED.value}

K = TypeVar("K", bound=Hashable)


@dataclass(frozen=True)
class SuiteRun:
    """One run of the suites: its folder and its compliance report."""

    folder: Path
    report: dict[str, Any]
    cpu: float = 0.0

    @property
    def rows(self) -> list[dict[str, Any]]:
        """The report entry of each requirement."""
        rows: list[dict[str, Any]] = self.report["requirements"]
        return rows

    @property
    def failing(self) -> dict[str, str]:
        """The verdicts of the failing requirements, by id."""
        return {row["id"]: row["verdict"] for row in self.rows if row["verdict"] not in NOT_FAILING}

    def checks(self, verdict: Outcome) -> dict[str, str]:
        """Return the requirement id of each check with this verdict, by node id without parameters."""
        return {
            test["nodeid"].partition("[")[0]: row["id"]
            for row in self.rows
            for test in row["tests"]
            if test["verdict"] == verdict.value
        }

    def places(self, requirement: str) -> list[str]:
        """Return the distinct subjects of a requirement's violations. Gaps have no cause."""
        tests = (test for row in self.rows if row["id"] == requirement for test in row["tests"])
        return sorted({each["subject"] for test in tests for each in test["findings"] if each.get("cause")})

    @property
    def unchecked(self) -> tuple[str, ...]:
        """The requirements without a verdict or with deselected checks."""
        without_verdict = {row["id"] for row in self.rows if row["verdict"] in NO_VERDICT}
        return tuple(sorted(without_verdict | read_deselected(self.folder) - set(self.failing)))

    def describe(self, requirements: Iterable[str]) -> str:
        """Return the verdicts and reasons of these requirements as text."""
        ids = set(requirements)
        return "\n".join(f"{row['id']} {row['verdict']}\n{row['reason']}\n" for row in self.rows if row["id"] in ids)


class TrialLab:
    """A lab that runs fault trials in sequence. Use it as a context manager.

    Attributes:
        reusable: False after a fault could not be applied or healed, which leaves the lab's state unknown.
    """

    def __init__(
        self,
        kind: LabKind,
        number: int,
        scratch: Path,
        evidence: Path,
        *,
        narrow: bool = False,
        name: str = "",
        nodes: int = 0,
    ) -> None:
        self.profile, self._database = kind
        self.name = name or f"{LAB_PREFIX}{os.getpid()}-{number}"
        self._reports = scratch / self.name
        self._evidence = evidence
        self.reusable = True
        self._narrow = narrow
        self._size: dict[str, Any] = {"nodes": nodes} if nodes else {}
        self._server: SuiteServer | None = None
        self._control: LabControl | None = None
        self._lab: state.Lab | None = None

    def __enter__(self) -> TrialLab:
        # Launch directly instead of through the CLI, so that the lab exits with this process.
        self._reports.mkdir(parents=True, exist_ok=True)
        self._server = SuiteServer(self._reports)
        folder = state.claim(self.name)
        topology = TOPOLOGIES[self.profile](self.name, database=self._database, **self._size)
        self._lab = launcher.launch(topology, folder, progress=NoProgress())
        launcher.await_stage(self._lab, Stage.READY, progress=NoProgress())
        self._control = LabControl(self.name)
        self._await_database()
        return self

    def __exit__(self, *exc: object) -> None:
        self._control = None
        if self._server is not None:
            self._server.close()
        if self._lab is not None:
            state.remove(self._lab)

    @property
    def control(self) -> LabControl:
        """Administrative access to the running lab."""
        if self._control is None:
            raise FaultError(f"{self.name} is not up")
        return self._control

    def _await_database(self) -> None:
        if self._database:
            wait_for(lambda: not database_health_error(self.control), DATABASE_TIMEOUT, "the database to be healthy")

    def run_suites(self, *selection: str) -> SuiteRun:
        """Run the suites on the lab with additional pytest arguments.

        Raises:
            FaultError: the run timed out or produced no usable report.
        """
        assert self._server is not None
        arguments = ["suites/", "-q", "-p", "no:cacheprovider", "--tb=no", "-n", "0", *NO_EXTRA_REPORTS]
        arguments += ["--env", str(self.control.folder.environment), "--reports", str(self._reports), *selection]
        try:
            run = self._server.pytest(arguments, SUITE_TIMEOUT)
        except SuitesTimeoutError as error:
            raise FaultError(f"{error} after {SUITE_TIMEOUT}") from error
        latest = self._reports / "latest"
        if not (latest / "compliance.json").exists() or run.code not in (0, 1, 11):
            raise FaultError(f"pytest exited with {run.code}: {run.output[-2000:]}")
        # Renamed, so that the next run spends no time on drift.
        folder = latest.resolve().rename(self._reports / f"trial-{latest.resolve().name}")
        latest.unlink()
        return SuiteRun(folder, json.loads((folder / "compliance.json").read_text()), run.cpu)

    def run_baseline(self) -> dict[str, str]:
        """Run all checks without a fault and return those that pass, with their requirement ids.

        Raises:
            FaultError: a requirement failed.
        """
        run = self.run_suites()
        if run.failing:
            directory = self._save_evidence(run, "baseline", run.failing)
            raise FaultError(f"the baseline run on {self.profile} failed: {run.failing}; see {directory}")
        return run.checks(Outcome.MET)

    def run_trial(self, fault: Fault) -> FaultTrial:
        """Plant a fault, run the suites, heal it, and wait until the lab is healthy."""
        started = time.monotonic()
        planted = PlantedFault(fault, self.control)
        error, run = "", None
        self.reusable = False
        try:
            planted.apply()
            self.reusable = True
            wait_for(lambda: fault.confirm(self.control), CONFIRM_TIMEOUT, f"{fault.name} to take effect")
            run = self.run_suites(*self._selection(fault), *fault.options)
        except FaultError as failure:
            error = str(failure)
        try:
            planted.heal()
            self.control.wait_healthy(HEAL_TIMEOUT)
            self._await_database()
        except FaultError as failure:
            error, self.reusable = f"{error}; {failure}" if error else str(failure), False
        failing = run.failing if run else {}
        places = run.places(fault.requirement) if run else []
        misplaced = bool(fault.place) and places != [fault.place]
        if misplaced and places:
            print(f"{fault.name}: expected the place {fault.place}, found {'; '.join(places)}", flush=True)
        trial = FaultTrial(
            fault,
            self.profile,
            killed=failing.get(fault.requirement) == Outcome.VIOLATED.value and not misplaced,
            verdicts=failing,
            violated_checks=run.checks(Outcome.VIOLATED) if run else {},
            unexpected=tuple(sorted(set(failing) - {fault.requirement} - fault.follows)),
            layer_named=(run.report["root_cause"] or {}).get("layer") if run else None,
            seconds=time.monotonic() - started,
            cpu=run.cpu if run else 0.0,
            error=error,
            narrow=self._narrow,
            unchecked=run.unchecked if run else (),
        )
        if run and not (trial.passed and trial.layer_correct):
            self._save_evidence(run, fault.name, trial.unexpected or [fault.requirement])
        return trial

    def _selection(self, fault: Fault) -> tuple[str, ...]:
        """Return pytest arguments that select the non-disruptive checks and those of the fault's requirement.

        Outages dominate the run time, so survival faults run only their own requirement. Port scans run only for policy
        faults. Other faults run the policy checks in a deterministic sample.
        """
        is_policy_fault = fault.requirement.startswith(POLICY_AREA)
        ports = () if is_policy_fault else ("--policy-sweep", "none")
        if self._narrow or fault.requirement.startswith(SURVIVAL_AREA):
            return ("--requirement", fault.requirement, *ports)
        checks_policy = is_policy_fault or crc32(fault.name.encode()) % POLICY_SAMPLE_INTERVAL == 0
        without = () if checks_policy else ("--without", POLICY_AREA)
        return ("-p", "tools.trial_selection", "--disruptive-of", fault.requirement, *ports, *without)

    def _save_evidence(self, run: SuiteRun, name: str, requirements: Iterable[str]) -> Path:
        """Save a run's output and the lab's logs, because the result may not be reproducible."""
        directory = self._evidence / self.profile / name
        shutil.rmtree(directory, ignore_errors=True)
        shutil.copytree(run.folder, directory, ignore=shutil.ignore_patterns("fleet.json", "environment", ".*"))
        shutil.copytree(self.control.folder.logs, directory / "lab-logs")
        (directory / "unexpected.txt").write_text(run.describe(requirements))
        return directory


class Backlog(Generic[K]):
    """Thread-safe queues of faults by kind of lab."""

    def __init__(self, catalogues: Mapping[K, Sequence[Fault]]) -> None:
        self._queues = {kind: deque(faults) for kind, faults in catalogues.items()}
        self._labs = dict.fromkeys(catalogues, 0)
        self._lock = threading.Lock()

    def assign_lab(self) -> tuple[K, bool] | None:
        """Assign a new lab to the kind with the most queued faults per lab.

        Returns:
            The kind and whether this is its first lab, or None if all queues are empty.
        """
        with self._lock:
            waiting = [kind for kind, faults in self._queues.items() if faults]
            if not waiting:
                return None
            kind = max(waiting, key=lambda name: len(self._queues[name]) / (1 + self._labs[name]))
            self._labs[kind] += 1
            return kind, self._labs[kind] == 1

    def take(self, kind: K) -> Fault | None:
        """Pop the next fault of a kind, or return None."""
        with self._lock:
            return self._queues[kind].popleft() if self._queues[kind] else None

    def discard(self, kind: K) -> None:
        """Discard the queued faults of a kind."""
        with self._lock:
            self._queues[kind].clear()


def prove(catalogues: Catalogues, labs: int, reports: Path, record: ProofRecord, *, narrow: bool = False) -> None:
    """Run every fault that has no passing trial on record, in `labs` parallel labs.

    A lab is replaced if a fault could not be applied or healed. `narrow` checks only each fault's requirement and
    skips the baseline, so it detects neither false alarms nor uncovered requirements.
    """
    by_kind: dict[tuple[LabKind, int], list[Fault]] = {}
    for profile, faults in catalogues.items():
        for fault in faults:
            if not record.has_passed(profile, fault):
                by_kind.setdefault(((profile, fault.database), fault.nodes), []).append(fault)
    backlog = Backlog(by_kind)
    total = sum(map(len, by_kind.values()))
    count = itertools.count(1)
    for leftover in state.all_labs():  # a killed run leaves its labs' directories behind
        if leftover.state.name.startswith(LAB_PREFIX) and not leftover.state.process.alive:
            state.remove(leftover)
    evidence = reports / EVIDENCE
    with tempfile.TemporaryDirectory(prefix="meshproof-prove-", ignore_cleanup_errors=True) as scratch:

        def work(number: int) -> None:
            while task := backlog.assign_lab():
                queue, first = task
                kind, nodes = queue
                try:
                    with TrialLab(kind, number, Path(scratch), evidence, narrow=narrow, nodes=nodes) as lab:
                        if first and not narrow and not record.has_baseline(kind):
                            record.add_baseline(kind, lab.run_baseline())
                        while fault := backlog.take(queue):
                            trial = lab.run_trial(fault)
                            record.add(trial)
                            _print_progress(trial, next(count), total)
                            if not lab.reusable:
                                break
                except Exception as error:  # the other labs continue; the remaining faults count as not tried
                    print(f"{kind[0]}: {type(error).__name__}: {error}", file=sys.stderr, flush=True)
                    backlog.discard(queue)

        # Daemon threads, so that an interrupt does not wait for running trials.
        threads = [threading.Thread(target=work, args=(number,), daemon=True) for number in range(min(labs, total))]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()


def _print_progress(trial: FaultTrial, count: int, total: int) -> None:
    result = "killed" if trial.killed else "SURVIVED"
    notes = [f"false alarms: {', '.join(trial.unexpected)}"] if trial.unexpected else []
    if trial.killed and not trial.layer_correct:
        notes.append(f"the diagnosis names {trial.layer_named or 'no layer'}, not {trial.fault.layer.value}")
    notes += [trial.error] if trial.error else []
    print(f"[{count}/{total}] {trial.fault.name}: {result} in {trial.seconds:.1f} s {'; '.join(notes)}", flush=True)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="prove", description="Verify that the suites detect every planted fault.")
    parser.add_argument(
        "--profile",
        action="append",
        choices=sorted(CATALOGUES),
        help="only this profile; repeatable (default: the simulated ones)",
    )
    parser.add_argument("--fault", action="append", metavar="NAME", help="only this fault; repeatable")
    parser.add_argument("--sample", type=int, metavar="N", help="only N faults, spread over the catalogues")
    parser.add_argument("--narrow", action="store_true", help="run only the checks of each fault's requirement")
    parser.add_argument("--labs", type=int, default=LABS, metavar="N", help=f"parallel labs (default {LABS})")
    parser.add_argument(
        "--reports", type=Path, default=REPORTS, metavar="DIR", help="output directory (default reports/)"
    )
    parser.add_argument(
        "--resume",
        action="store_true",
        help="resume from --reports: run the faults that have not passed with the current code",
    )
    parser.add_argument("--any-code", action="store_true", help="with --resume: accept results of other revisions")
    parser.add_argument("--list", action="store_true", help="list the faults and exit")
    return parser


def _select_faults(options: argparse.Namespace) -> dict[str, list[Fault]]:
    """Return the selected faults by profile. Raise ValueError for an unknown name."""
    selected = [(profile, fault) for profile in options.profile or CATALOGUES for fault in CATALOGUES[profile]()]
    if options.fault:
        if unknown := sorted(set(options.fault) - {fault.name for _, fault in selected}):
            raise ValueError(f"unknown fault {', '.join(unknown)}; see `--list`")
        selected = [(profile, fault) for profile, fault in selected if fault.name in options.fault]
    if options.sample and options.sample < len(selected):
        selected = [selected[i * len(selected) // options.sample] for i in range(options.sample)]
    catalogues: dict[str, list[Fault]] = {}
    for profile, fault in selected:
        catalogues.setdefault(profile, []).append(fault)
    return catalogues


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the trials, write the results and return the exit code."""
    options = _parser().parse_args(arguments)
    try:
        catalogues = _select_faults(options)
    except ValueError as error:
        print(error, file=sys.stderr)
        return 4
    if options.list:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # exit quietly when piped to `head`
        for profile, faults in catalogues.items():
            for fault in faults:
                print(f"{profile:14} {fault.name:32} {fault.requirement:15} {fault.summary}")
        return 0
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)  # background jobs inherit an ignored SIGINT
    options.reports.mkdir(parents=True, exist_ok=True)
    try:
        record = _open_record(catalogues, options)
    except ValueError as error:
        print(error, file=sys.stderr)
        return 4
    try:
        prove(catalogues, max(1, options.labs), options.reports, record, narrow=options.narrow)
    except KeyboardInterrupt:
        print(
            f"interrupted; partial results are in {options.reports / 'proof.md'}. Continue with --resume",
            file=sys.stderr,
        )
        return 130
    record.write()
    trials, data = record.trials, record.data
    passed = all(trial.passed for trial in trials)
    print(
        f"{len(trials)} faults, kill rate {data['kill_rate']:.0%}, {data['false_alarms']} false alarms, "
        f"correct layer for {data['layers_right']:.0%}, {data['seconds']} s: {options.reports / 'proof.md'}"
    )
    # A narrow run has too few violations for root cause analysis.
    diagnosed = options.narrow or data["layers_right"] >= MIN_LAYER_ACCURACY
    return 0 if passed and diagnosed else 1


def _open_record(catalogues: Catalogues, options: argparse.Namespace) -> ProofRecord:
    """Return a new or resumed record. Raise ValueError if the previous results are malformed."""
    revision, previous = current_revision(), PreviousResults()
    if options.resume:
        all_faults = {profile: catalogue() for profile, catalogue in CATALOGUES.items()}
        previous = load_results(
            options.reports, all_faults, None if options.any_code else revision.code, narrow=options.narrow
        )
        selected = {(profile, fault.name) for profile, faults in catalogues.items() for fault in faults}
        known = selected | previous.trials.keys()  # keep the results of faults that are not selected now
        catalogues = {
            profile: [fault for fault in faults if (profile, fault.name) in known]
            for profile, faults in all_faults.items()
        }
    else:
        shutil.rmtree(options.reports / EVIDENCE, ignore_errors=True)
    record = ProofRecord(options.reports, catalogues, revision, previous)
    record.write()
    return record


if __name__ == "__main__":
    sys.exit(main())
