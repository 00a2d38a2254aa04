"""Prove that every check can fail: plant each fault in a lab, run the suites, and compare the verdicts.

    python -m meshproof.lab.tools.prove [--profile NAME ...] [--fault NAME ...] [--sample N] [--labs N | --lab NAME]
        [--narrow]
                          [--reports DIR] [--resume [--any-code]]

A fault is killed when its requirement is violated, at its `place` if it has one. Any other failing requirement outside
`Fault.follows` is a false alarm. Results go to `reports/proof.json` and `reports/proof.md`, and the evidence of
unexpected results to `reports/proof/PROFILE/FAULT/`. See docs/internals/fault-injection.md.

Exit code: 0 if all faults were killed without a false alarm and the root cause layer was correct for at least 95%; 1
otherwise; 4 for an unknown fault, an unsuitable lab or unreadable results; 130 if interrupted.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import deque
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any, Generic, TypeVar
from zlib import crc32

from meshproof.lab import launcher, state
from meshproof.lab.access import LabAccess
from meshproof.lab.faults import CATALOGUES, supported_faults
from meshproof.lab.faults.control import LabControl, wait_for
from meshproof.lab.faults.model import Fault, FaultError, PlantedFault
from meshproof.lab.faults.steps.database_client import database_health_error
from meshproof.lab.runtime.stages import Stage
from meshproof.lab.tools.proof import (
    ROOT,
    Catalogues,
    FaultTrial,
    LabKind,
    PreviousResults,
    ProofRecord,
    current_revision,
    load_results,
)
from meshproof.lab.tools.trial_selection import read_deselected
from meshproof.lab.topology import TOPOLOGIES
from meshproof.model.fleet import OutageMode
from meshproof.model.verdict import Outcome
from meshproof.provision.errors import ProvisionError
from meshproof.provision.progress import NoProgress
from meshproof.scenarios.survival.experiments import experiments_for, plan_experiments

LAB_PREFIX, SCRATCH_PREFIX = "prove-", "meshproof-prove-"
CONFIRM_TIMEOUT = timedelta(seconds=60)
"""Long enough for a rollout."""
HEAL_TIMEOUT = timedelta(seconds=90)
"""BIRD waits up to 30 s before it retries a session that failed."""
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

PYTEST = (sys.executable, "-m", "pytest")
NO_EXTRA_REPORTS = ("--alluredir=", "--junitxml=")
"""Disables the reports that trials do not use."""

STOP_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)
SUITE_TIMEOUT = timedelta(minutes=10)
NO_VERDICT = {Outcome.NOT_APPLICABLE.value, Outcome.NOT_COVERED.value, Outcome.NOT_TESTED.value}
NOT_FAILING = NO_VERDICT | {Outcome.MET.value, Outcome.WAIVED.value}

K = TypeVar("K", bound=Hashable)


@dataclass(frozen=True)
class SuiteRun:
    """One run of the suites: its folder and its compliance report."""

    folder: Path
    report: dict[str, Any]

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


@contextmanager
def temporary_lab(kind: LabKind, name: str = "") -> Iterator[str]:
    """Start a lab, yield its name once it is ready, and remove it. It also stops if this process is killed.

    Raises:
        ProvisionError: the lab did not start.
    """
    profile, database = kind
    name = name or _lab_name(0)
    folder = state.claim(name)
    try:
        lab = launcher.launch(TOPOLOGIES[profile](name, database=database), folder, progress=NoProgress())
        launcher.await_stage(lab, Stage.READY, progress=NoProgress())
        yield name
    finally:
        if registered := state.read_lab(folder):
            state.remove(registered)


def _lab_name(number: int | str) -> str:
    return f"{LAB_PREFIX}{os.getpid()}-{number}"


class TrialLab:
    """Runs fault trials in sequence on a running lab.

    Attributes:
        control: administrative access to the lab.
        reusable: False after a fault could not be applied or healed, which leaves the lab's state unknown.
    """

    def __init__(self, name: str, scratch: Path, evidence: Path | None = None, *, narrow: bool = False) -> None:
        """Wait for the lab's database, if it has one.

        Args:
            name: as in `meshproof lab list`.
            scratch: a directory for the runs' output, which the caller removes.
            evidence: where to keep the output of unexpected results; by default in `scratch`.
            narrow: whether a trial runs only the checks of its fault's requirement.

        Raises:
            ProvisionError: there is no such lab.
            FaultError: the database did not become healthy.
        """
        self._lab = state.find_lab(name)
        self._topology = LabAccess(self._lab).topology
        self.profile = self._topology.profile
        self.control = LabControl(name)
        self.reusable = True
        self._reports = scratch / name
        self._reports.mkdir(parents=True, exist_ok=True)
        self._evidence = evidence or scratch / EVIDENCE
        self._narrow = narrow
        # An interrupted trial need not clean up in a lab that is about to be removed.
        self._outlives_run = not name.startswith(_lab_name(""))
        self._await_database()

    def _await_database(self) -> None:
        if self._topology.database:
            wait_for(lambda: not database_health_error(self.control), DATABASE_TIMEOUT, "the database to be healthy")

    def run_suites(self, *selection: str) -> SuiteRun:
        """Run the suites on the lab with additional pytest arguments.

        Raises:
            FaultError: the run timed out or produced no usable report, or the lab stopped.
        """
        arguments = ["suites/", "-q", "-p", "no:cacheprovider", "--tb=no", "-n", "0", *NO_EXTRA_REPORTS]
        arguments += ["--env", str(self.control.folder.environment), "--reports", str(self._reports), *selection]
        output, latest = self._reports / "output.txt", self._reports / "latest"
        code = self._run_pytest(arguments, output)
        if not (latest / "compliance.json").exists() or code not in (0, 1, 11):
            raise FaultError(f"pytest exited with {code}: {output.read_text(errors='replace')[-2000:]}")
        # Renamed, so that the next run spends no time on drift.
        folder = latest.resolve().rename(self._reports / f"trial-{latest.resolve().name}")
        latest.unlink()
        return SuiteRun(folder, json.loads((folder / "compliance.json").read_text()))

    def _run_pytest(self, arguments: Sequence[str], output: Path) -> int:
        """Return the exit code. No process or temporary file of the run outlasts the call, however it ends."""
        with output.open("wb") as log, tempfile.TemporaryDirectory(dir=self._reports) as temporary:
            process = subprocess.Popen(
                ["setpriv", "--pdeathsig=INT", *PYTEST, *arguments],
                cwd=ROOT,
                env=os.environ | {"TMPDIR": temporary},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
            try:
                wait_for(
                    lambda: process.poll() is not None or not self._lab.state.process.alive, SUITE_TIMEOUT, "pytest"
                )
            finally:
                if self._outlives_run:
                    process.send_signal(signal.SIGINT)  # it ends its outage and deletes its probe pods
                    with suppress(subprocess.TimeoutExpired):
                        process.wait(HEAL_TIMEOUT.total_seconds())
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        return process.returncode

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
        except KeyboardInterrupt:
            if self._outlives_run:
                planted.heal()
            raise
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
            default = plan_experiments(self._topology.plan, OutageMode, all_outages=False)
            outages = "needed" if experiments_for(fault.requirement, default) else "all"
            return ("--requirement", fault.requirement, "--outages", outages, "--accept-quorum-loss=all", *ports)
        checks_policy = is_policy_fault or crc32(fault.name.encode()) % POLICY_SAMPLE_INTERVAL == 0
        without = () if checks_policy else ("--without", POLICY_AREA)
        return ("-p", "meshproof.lab.tools.trial_selection", "--disruptive-of", fault.requirement, *ports, *without)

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
    """Run every fault that has no passing trial on record, in up to `labs` temporary labs at a time.

    The faults of a profile share two labs, one with and one without the database. A lab is replaced if a fault could
    not be applied or healed. `narrow` checks only each fault's requirement and skips the baseline, so it detects
    neither false alarms nor uncovered requirements. No lab remains when this returns or raises.
    """
    by_kind: dict[LabKind, list[Fault]] = {}
    for profile, fault in record.pending(catalogues):
        by_kind.setdefault((profile, fault.database), []).append(fault)
    backlog, stopping = Backlog(by_kind), threading.Event()
    total, count = sum(map(len, by_kind.values())), itertools.count(1)

    def run_trials(lab: TrialLab, kind: LabKind, *, first: bool) -> None:
        if first and not narrow and not record.has_baseline(kind):
            record.add_baseline(kind, lab.run_baseline())
        while lab.reusable and (fault := backlog.take(kind)):
            trial = lab.run_trial(fault)
            if stopping.is_set():  # the lab was stopped during the trial
                return
            record.add(trial)
            _print_progress(trial, next(count), total)

    def work(number: int, scratch: Path) -> None:
        while not stopping.is_set() and (task := backlog.assign_lab()):
            kind, first = task
            try:
                with temporary_lab(kind, _lab_name(number)) as name:
                    run_trials(TrialLab(name, scratch, reports / EVIDENCE, narrow=narrow), kind, first=first)
            except Exception as error:  # the other labs continue; the remaining faults count as not tried
                if not stopping.is_set():
                    print(f"{kind[0]}: {type(error).__name__}: {error}", file=sys.stderr, flush=True)
                backlog.discard(kind)

    _remove_labs()
    with tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX) as scratch, ThreadPoolExecutor(labs) as pool:
        others: list[Future[None]] = []
        try:
            others += (pool.submit(work, number, Path(scratch)) for number in range(1, min(labs, total)))
            work(0, Path(scratch))
            wait(others)
        finally:
            # Signals reach only this thread. The others end when their labs do.
            stopping.set()
            while wait(others, timeout=0.1).not_done:
                for lab in _own_labs():
                    state.stop(lab)
            _remove_labs()


def _own_labs() -> list[state.Lab]:
    return [lab for lab in state.all_labs() if lab.state.name.startswith(_lab_name(""))]


def _remove_labs() -> None:
    """Remove the labs of this run, and the directories that a run leaves behind if it gets SIGKILL."""
    dead = [lab for lab in state.all_labs() if lab.state.name.startswith(LAB_PREFIX) and not lab.state.process.alive]
    for lab in (*dead, *_own_labs()):
        state.remove(lab)


def prove_on(name: str, catalogues: Catalogues, reports: Path, record: ProofRecord) -> None:
    """Run narrow trials on a running lab, which is left running.

    Raises:
        FaultError: a fault could not be applied or healed. The remaining faults count as not tried.
    """
    faults = [fault for _, fault in record.pending(catalogues)]
    with tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX) as scratch:
        lab = TrialLab(name, Path(scratch), reports / EVIDENCE, narrow=True)
        for count, fault in enumerate(faults, 1):
            trial = lab.run_trial(fault)
            record.add(trial)
            _print_progress(trial, count, len(faults))
            if not lab.reusable:
                raise FaultError(
                    f"the state of lab {name} is unknown after {fault.name}; take it down and start it again"
                )


def _print_progress(trial: FaultTrial, count: int, total: int) -> None:
    result = "killed" if trial.killed else "SURVIVED"
    notes = [f"false alarms: {', '.join(trial.unexpected)}"] if trial.unexpected else []
    if trial.killed and not trial.layer_correct:
        notes.append(f"the diagnosis names {trial.layer_named or 'no layer'}, not {trial.fault.layer.value}")
    notes += [trial.error] if trial.error else []
    print(f"[{count}/{total}] {trial.fault.name}: {result} in {trial.seconds:.1f} s {'; '.join(notes)}", flush=True)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="prove", description="Verify that the suites detect every planted fault.")
    where = parser.add_mutually_exclusive_group()
    where.add_argument("--profile", action="append", choices=sorted(CATALOGUES), help="only this profile; repeatable")
    where.add_argument("--lab", metavar="NAME", help="use this running lab instead of starting any; implies --narrow")
    parser.add_argument("--fault", action="append", metavar="NAME", help="only this fault; repeatable")
    parser.add_argument("--sample", type=int, metavar="N", help="only N faults, spread over the catalogues")
    parser.add_argument("--narrow", action="store_true", help="run only the checks of each fault's requirement")
    parser.add_argument("--labs", type=int, default=1, metavar="N", help="labs that run at a time (default 1)")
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


def _available_faults(options: argparse.Namespace) -> Catalogues:
    """Return the faults that the running lab supports, or else those of all profiles."""
    if not options.lab:
        return {profile: faults() for profile, faults in CATALOGUES.items()}
    lab = LabAccess(state.find_lab(options.lab)).topology
    return {lab.profile: supported_faults(lab)}


def _select_faults(available: Catalogues, options: argparse.Namespace) -> dict[str, list[Fault]]:
    """Return the selected faults by profile. Raise ValueError for an unknown name."""
    selected = [
        (profile, fault) for profile in dict.fromkeys(options.profile or available) for fault in available[profile]
    ]
    if options.fault:
        if unknown := sorted(set(options.fault) - {fault.name for _, fault in selected}):
            hint = f"--lab {options.lab} --list" if options.lab else "--list"
            raise ValueError(f"unknown fault {', '.join(unknown)}; see `{hint}`")
        selected = [(profile, fault) for profile, fault in selected if fault.name in options.fault]
    if options.sample and options.sample < len(selected):
        selected = [selected[i * len(selected) // options.sample] for i in range(options.sample)]
    catalogues: dict[str, list[Fault]] = {}
    for profile, fault in selected:
        catalogues.setdefault(profile, []).append(fault)
    return catalogues


def _interrupt(*_: object) -> None:
    """Raise KeyboardInterrupt once, so that a second signal does not interrupt the clean-up."""
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    raise KeyboardInterrupt


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the trials, write the results and return the exit code."""
    options = _parser().parse_args(arguments)
    options.narrow |= bool(options.lab)
    try:
        available = _available_faults(options)
        catalogues = _select_faults(available, options)
    except (ProvisionError, ValueError) as error:
        print(error, file=sys.stderr)
        return 4
    if options.list:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # exit quietly when piped to `head`
        for profile, faults in catalogues.items():
            for fault in faults:
                print(f"{profile:14} {fault.name:32} {fault.requirement:15} {fault.summary}")
        return 0
    for number in STOP_SIGNALS:
        signal.signal(number, _interrupt)  # also SIGINT, which background jobs inherit as ignored
    options.reports.mkdir(parents=True, exist_ok=True)
    try:
        record = _open_record(available, catalogues, options)
    except ValueError as error:
        print(error, file=sys.stderr)
        return 4
    try:
        if options.lab:
            prove_on(options.lab, catalogues, options.reports, record)
        else:
            prove(catalogues, max(1, options.labs), options.reports, record, narrow=options.narrow)
    except FaultError as error:
        print(error, file=sys.stderr)
        return 1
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


def _open_record(available: Catalogues, catalogues: Catalogues, options: argparse.Namespace) -> ProofRecord:
    """Return a new or resumed record. Raise ValueError if the previous results are malformed."""
    revision, previous = current_revision(), PreviousResults()
    if options.resume:
        previous = load_results(
            options.reports, available, None if options.any_code else revision.code, narrow=options.narrow
        )
        selected = {(profile, fault.name) for profile, faults in catalogues.items() for fault in faults}
        known = selected | previous.trials.keys()  # keep the results of faults that are not selected now
        catalogues = {
            profile: [fault for fault in faults if (profile, fault.name) in known]
            for profile, faults in available.items()
        }
    else:
        shutil.rmtree(options.reports / EVIDENCE, ignore_errors=True)
    record = ProofRecord(options.reports, catalogues, revision, previous)
    record.write()
    return record


if __name__ == "__main__":
    sys.exit(main())
