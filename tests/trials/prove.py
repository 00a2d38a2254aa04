"""Prove that every check can fail: plant each fault in a lab, run the suites, and compare the verdicts.

A fault is detected if its requirement is violated, at its `place` or in its region. Any other failing requirement
outside `Fault.follows` is a false alarm. With `--default-tier`, the runs have a user's access, and a fault is
detected if it fails the default gate. Results go to `reports/proof.json` and `reports/proof.md`, and the evidence
of unexpected results to `reports/proof/PROFILE/FAULT/`. See docs/internals/fault-injection.md.

Exit code: 0 if all faults were detected without a false alarm and the root cause layer was wrong for at most 5%; 1
otherwise; 4 for an unknown fault, an unsuitable lab or unreadable results; 130 if interrupted.
"""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from random import Random
from typing import Any
from zlib import crc32

import yaml

from meshproof.kube.labels import OWNED
from meshproof.lab import launcher, state
from meshproof.lab.access import LabAccess
from meshproof.lab.admin import CommandOutput, FaultError, RunningLabAdmin, wait_for
from meshproof.lab.in_use.events import random_events
from meshproof.lab.in_use.tenants import add_tenants
from meshproof.lab.runtime import speed
from meshproof.lab.runtime.stages import Stage
from meshproof.lab.topology import TOPOLOGIES, LabRegion, LabTopology
from meshproof.model.catalogue import load_catalogue
from meshproof.model.decision import Context, decide_verdict
from meshproof.model.fleet import OutageMode
from meshproof.model.formatting import grouped
from meshproof.model.plan import Waiver
from meshproof.model.verdict import Finding, Outcome, Verdict
from meshproof.provision.errors import ProvisionError
from meshproof.provision.lab_options import KUBEADM
from meshproof.provision.progress import NoProgress
from meshproof.reporting.history.store import HISTORY
from meshproof.reporting.model import TraceEntry
from meshproof.scenarios.survival.experiments import experiments_for, plan_experiments
from meshproof.storage.serialization import from_json
from tests.trials.cause_review import (
    judge_confirm,
    review_incident,
    review_setup,
    run_confirm,
    stable_difference,
    wrong_places,
)
from tests.trials.default_access import DefaultAccess, default_access
from tests.trials.faults import CATALOGUES, supported_faults
from tests.trials.faults.generated import PREFIX, generate
from tests.trials.faults.incidents import incidents, unready_by_network
from tests.trials.faults.model import Fault, PlantedFault, together
from tests.trials.faults.setup import missing_steps
from tests.trials.faults.steps.database_client import database_health_error
from tests.trials.placement import judge_placement
from tests.trials.proof import FaultTrial, ProofRecord, summarize
from tests.trials.remedies import describe_trial, printed_steps
from tests.trials.trial_batches import one_per_requirement, suits_default_tier, take_batch
from tests.trials.trial_selection import read_deselected

ROOT = Path(__file__).resolve().parents[2]
LAB_PREFIX, SCRATCH_PREFIX = "prove-", "meshproof-prove-"
LAB_NAME = f"{LAB_PREFIX}{os.getpid()}"
CONFIRM_TIMEOUT = timedelta(seconds=90)
"""How long a fault may take to have its effect: enough for a rollout, or for Kubernetes to notice a lost node."""
HEAL_TIMEOUT = timedelta(seconds=90)
"""How long the lab may take to recover. BIRD waits up to 30 s before it retries a session that failed."""
DATABASE_TIMEOUT = timedelta(seconds=120)
"""How long the database may take to become healthy, at lab start and after a fault."""
REPORTS = ROOT / "reports"
EVIDENCE = "proof"
"""The directory for the evidence of unexpected results."""

RECORDING = "recording"
"""The directory, in that evidence, with which a run at the default tier can be replayed."""

MIN_LAYER_ACCURACY = 0.95
"""The fraction of faults for which root cause analysis must report the correct layer, or none."""

SURVIVAL_AREA = "DB-SURV"
"""The area whose checks need outages."""

POLICY_AREA = "NET-POL"
"""The area whose checks create and delete labelled pods, and cost as much as all other areas together."""

POLICY_SAMPLE_INTERVAL = 5
"""One in this many faults of other areas also runs the policy checks."""

PYTEST = (sys.executable, "-m", "pytest")
NO_EXTRA_REPORTS = ("--alluredir=", "--junitxml=")
"""Disables the reports that trials do not use."""

STOP_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)
SUITE_TIMEOUT = timedelta(minutes=10)
NO_VERDICT = {Outcome.NOT_APPLICABLE.value, Outcome.NOT_COVERED.value, Outcome.NOT_TESTED.value}
NOT_FAILING = NO_VERDICT | {Outcome.MET.value, Outcome.WAIVED.value}

type LabKind = tuple[str, bool]
"""A lab's profile, and whether it runs the database."""

type Faults = dict[tuple[str, str], Fault]
"""Faults by (profile, name)."""


@dataclass(frozen=True)
class SuiteRun:
    """One run of the suites: its folder, its compliance report and the waivers of its lab."""

    folder: Path
    report: dict[str, Any]
    waivers: Sequence[Waiver] = ()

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
        """Return {pytest node id without parameters: requirement id} for the checks that have this verdict."""
        return {
            test["nodeid"].partition("[")[0]: row["id"]
            for row in self.rows
            for test in row["tests"]
            if test["verdict"] == verdict.value
        }

    def violations(self, requirement: str) -> list[Finding]:
        """Return a requirement's violations that are not waived, read from the verdict.json files of the run.

        Only those files distinguish violations from gaps.
        """
        paths = (evidence["path"] for row in self.rows if row["id"] == requirement for evidence in row["evidence"])
        files = (self.folder / path for path in paths if path.endswith("/verdict.json"))
        measured = (from_json(Verdict, file.read_bytes()) for file in files)
        context = Context(load_catalogue().get(requirement), self.waivers)
        verdicts = (decide_verdict(measurement, context)[0] for measurement in measured)
        return [
            finding for verdict in verdicts if verdict.outcome is Outcome.VIOLATED for finding in verdict.violations
        ]

    def places(self, requirement: str) -> list[str]:
        """Return the distinct subjects of a requirement's violations."""
        return sorted({str(finding.subject) for finding in self.violations(requirement)})

    def has_found(self, fault: Fault) -> bool:
        """Return whether the run detected a planted fault.

        All requirements in `fault.must_violate` must be violated, and `fault.requirement` at the fault's place.
        """
        if any(self.failing.get(requirement) != Outcome.VIOLATED.value for requirement in fault.must_violate):
            return False
        if any(row["id"] in fault.harm and row["advisory"] for row in self.rows):
            return False
        if not (placed := fault.is_placed(self.violations(fault.requirement))):
            expected, found = fault.place or " or ".join(sorted(fault.regions)), self.places(fault.requirement)
            print(f"{fault.name}: expected the place {expected}, found {'; '.join(found)}", flush=True)
        return placed

    def placement(self, fault: Fault) -> str:
        """Return the `judge_placement` rating of how exactly the packet traces locate a planted fault.

        Return "" unless each part of the fault declares the `hop` at which it is planted.
        """
        hops = [part.hop for part in fault.parts or (fault,)]
        return judge_placement(hops, map(TraceEntry.model_validate, self.report["traces"])) if all(hops) else ""

    @property
    def causes(self) -> list[dict[str, Any]]:
        """The root cause, if any, and the other causes."""
        return [self.report["root_cause"], *self.report["other_causes"]] if self.report["root_cause"] else []

    @property
    def blocking(self) -> dict[str, str]:
        """The verdicts of the failing requirements that fail the gate, by id."""
        return {name: verdict for name, verdict in self.failing.items() if name in self.report["gate"]["blocking"]}

    @property
    def blocking_causes(self) -> list[dict[str, Any]]:
        """The report's causes whose own requirement, or a requirement that they explain, makes the run fail.

        The other causes are advisories, which a healthy lab has too.
        """
        return [cause for cause in self.causes if self.blocking.keys() & {cause["requirement"], *cause["explains"]}]

    @property
    def unchecked(self) -> list[str]:
        """The requirements without a verdict or with deselected checks."""
        without_verdict = {row["id"] for row in self.rows if row["verdict"] in NO_VERDICT}
        return sorted(without_verdict | read_deselected(self.folder) - set(self.failing))

    def describe(self, requirements: Iterable[str]) -> str:
        """Return the verdicts and reasons of these requirements as text."""
        ids = set(requirements)
        return "\n".join(f"{row['id']} {row['verdict']}\n{row['reason']}\n" for row in self.rows if row["id"] in ids)


@contextmanager
def temporary_lab(kind: LabKind, name: str = LAB_NAME, slowdown: float = 1.0) -> Iterator[str]:
    """Start a lab, yield its name once it is ready, and remove it. It also stops if this process is killed.

    Raises:
        ProvisionError: the lab did not start.
    """
    profile, database = kind
    folder = state.claim(name)
    try:
        topology = replace(TOPOLOGIES[profile](name, database=database), slowdown=slowdown)
        lab = launcher.launch(topology, folder, progress=NoProgress())
        launcher.await_stage(lab, Stage.READY, progress=NoProgress())
        yield name
    finally:
        if registered := state.read_lab(folder):
            state.remove(registered)


def await_database(admin: RunningLabAdmin) -> None:
    """Wait until the lab's database, if it has one, is healthy. Raises FaultError."""
    if admin.topology.database:
        timeout = DATABASE_TIMEOUT * admin.topology.slowdown
        wait_for(lambda: not database_health_error(admin), timeout, "the database to be healthy")


class TrialLab:
    """Runs fault trials in sequence on a running lab.

    Attributes:
        admin: administrative access to the lab.
        access: while it is set, runs have this access and the default gate; see `as_user`.
        reusable: False after a fault could not be applied or healed, which leaves the lab's state unknown.
    """

    def __init__(
        self, name: str, scratch: Path, evidence: Path | None = None, *, narrow: bool = False, seed: str | None = None
    ) -> None:
        """Wait for the lab's database, if it has one.

        Args:
            name: the lab's name, as in `meshproof lab list`.
            scratch: a directory for the runs' output, which the caller removes.
            evidence: where to keep the output of unexpected results; by default in `scratch`.
            narrow: whether a trial runs only the checks of its fault's requirement.
            seed: if given, the baseline and the trials run during random events.

        Raises:
            ProvisionError: there is no such lab.
            FaultError: the database did not become healthy.
        """
        self._lab = state.find_lab(name)
        self._topology = LabAccess(self._lab).topology
        self.profile = self._topology.profile
        self.admin = RunningLabAdmin(name)
        self.access: DefaultAccess | None = None
        self.reusable = True
        self._reports = scratch / name
        self._reports.mkdir(parents=True, exist_ok=True)
        self._evidence = evidence or scratch / EVIDENCE
        self._narrow = narrow
        self._seed = seed
        self._confirm_results: dict[str, CommandOutput | None] = {}  # by command, while the last fault was planted
        # An interrupted trial need not clean up in a lab that is about to be removed.
        self._outlives_run = name != LAB_NAME
        await_database(self.admin)

    @contextmanager
    def as_user(self) -> Iterator[None]:
        """Run the block's trials with a new user's access: the unedited file from `init`, and its verifier.

        Raises FaultError.
        """
        previous = self.access
        with (
            tempfile.TemporaryDirectory(dir=self._reports) as folder,
            default_access(self.admin, Path(folder)) as self.access,
        ):
            try:
                yield
            finally:
                self.access = previous

    def run_suites(self, *selection: str) -> SuiteRun:
        """Run the suites on the lab with additional pytest arguments.

        Raises:
            FaultError: the run timed out or produced no usable report, or the lab stopped.
        """
        arguments = ["suites/", "-q", "-p", "no:cacheprovider", "--tb=no", "-n", "0", *NO_EXTRA_REPORTS]
        if self.access:
            arguments += ["--env", str(self.access.environment), "--record", str(self._reports / RECORDING)]
        else:  # a fault that needs the full scan has that among its options
            arguments += ["--env", str(self.admin.folder.environment), "--gate=all", "--port-scan", "sample"]
        arguments += ["--reports", str(self._reports), *selection]
        output, latest = self._reports / "output.txt", self._reports / "latest"
        code = self._run_pytest(arguments, output)
        if not (latest / "compliance.json").exists() or code not in (0, 1, 11):
            raise FaultError(f"pytest exited with {code}: {output.read_text(errors='replace')[-2000:]}")
        # So that the next run has no baseline, unless it is given one.
        shutil.rmtree(self._reports / HISTORY, ignore_errors=True)
        folder = latest.resolve().rename(self._reports / f"trial-{latest.resolve().name}")
        latest.unlink()
        return SuiteRun(folder, json.loads((folder / "compliance.json").read_text()), self._topology.plan.waivers)

    def _run_pytest(self, arguments: Sequence[str], output: Path) -> int:
        """Return the exit code. No process or temporary file of the run outlasts the call, however it ends."""
        token = {"KUBECONFIG": str(self.access.kubeconfig)} if self.access else {}
        with output.open("wb") as log, tempfile.TemporaryDirectory(dir=self._reports) as temporary:
            process = subprocess.Popen(
                ["setpriv", "--pdeathsig=INT", *PYTEST, *arguments],
                cwd=ROOT,
                env=os.environ | token | {"TMPDIR": temporary},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
            try:
                timeout = SUITE_TIMEOUT * self._topology.slowdown**2  # as the budget that a fault can use up: rejoin
                wait_for(lambda: process.poll() is not None or not self._lab.state.process.alive, timeout, "pytest")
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
        """Run the suites without a fault, and return {passing check: its requirement id}; {} within `as_user`.

        Raises:
            FaultError: a requirement failed.
        """
        if self._seed is None:
            run = self.run_suites()
        else:  # an outage would prevent events, and an event would prolong the outage
            with self._events("baseline"):
                run = self.run_suites("-m", "not disruptive")
            self.admin.wait_healthy(HEAL_TIMEOUT)
        if failing := run.blocking if self.access else run.failing:
            directory = self.save_evidence(run, "baseline", failing)
            raise FaultError(f"the baseline run on {self.profile} failed: {failing}; see {directory}")
        return {} if self.access else run.checks(Outcome.MET)

    def run_batch(self, faults: Sequence[Fault]) -> list[FaultTrial]:
        """Plant independent faults together, run the suites once, heal the lab, and return one trial for each fault.

        See `trial_batches` for which faults are independent. The call waits until the lab is healthy again.
        """
        started = time.monotonic()
        combined = together(*faults) if len(faults) > 1 else faults[0]
        self._confirm_results.clear()
        run, error = self._run_with(combined)
        trials = []
        for fault in faults:
            trial = FaultTrial(
                name=fault.name,
                profile=self.profile,
                requirement=fault.requirement,
                layer=fault.layer.value,
                seconds=round((time.monotonic() - started) / len(faults), 2),
                error=error,
                narrow=self._narrow,
                events=self._seed is not None,
                batch=[other.name for other in faults if other is not fault],
                default_tier=self.access is not None,
            )
            trials.append(self._evaluate(trial, replace(fault, follows=combined.follows), run) if run else trial)
        return trials

    def _run_with(self, fault: Fault) -> tuple[SuiteRun | None, str]:
        """Plant a fault, run the suites and heal the lab; return (the run or None, the text of any errors)."""
        planted = PlantedFault(fault, self.admin)
        try:
            return self._plant_run_and_heal(planted)
        except KeyboardInterrupt:
            if self._outlives_run:
                planted.heal()
            raise

    def _plant_run_and_heal(self, planted: PlantedFault) -> tuple[SuiteRun | None, str]:
        fault = planted.fault
        error, run = "", None
        self.reusable = False
        try:
            planted.apply()
            self.reusable = True
            for part in fault.parts or (fault,):
                wait_for(partial(part.confirm, self.admin), CONFIRM_TIMEOUT, f"{part.name} to take effect")
            with self._events(fault.name), self.as_user() if fault.left_out else nullcontext():
                run = self.run_suites(*self._selection(fault), *fault.options, *self._extend_environment(fault))
                if fault.left_out:
                    self._follow_remedy(fault, run, self.save_evidence(run, fault.name, run.blocking))
            if self.access:
                self._confirm_results = self._run_confirms(run)
        except FaultError as failure:
            error = str(failure)
        try:
            planted.heal()
            self.admin.wait_healthy(HEAL_TIMEOUT)
            await_database(self.admin)
        except FaultError as failure:
            error, self.reusable = f"{error}; {failure}" if error else str(failure), False
        return run, error

    def _follow_remedy(self, fault: Fault, run: SuiteRun, evidence: Path) -> None:
        """Apply the fix script and firewall rules of the report's first cause, run the suites again, and undo the fix.

        If there is a script, its result is written to trial.json in the recording under `evidence`.

        Raises:
            FaultError: the script failed, or the run after it did.
        """
        if not (run.causes and (steps := printed_steps(run.causes[0], self._topology))):
            return
        cause, remedy = run.causes[0], PlantedFault(replace(fault, steps=tuple(steps)), self.admin)
        with_fault = self._run_confirms(run).get(cause["confirm"])
        try:
            remedy.apply()
            self.admin.wait_healthy(HEAL_TIMEOUT)
            await_database(self.admin)
            after = self.run_suites()
            if cause["apply"]:
                self._await_probe_pods()
                trial = describe_trial(fault, cause, with_fault, after.report["run"]["exit"])
                (evidence / RECORDING / "trial.json").write_text(json.dumps(trial, indent=1) + "\n")
        finally:
            remedy.heal()
        if after.report["run"]["exit"]:
            directory = self.save_evidence(after, f"{fault.name}-corrected", after.blocking)
            raise FaultError(f"the run after the printed remedy failed: {after.blocking}; see {directory}")
        print(f"{fault.name}: the run after the printed remedy passed", flush=True)

    def _run_confirms(self, run: SuiteRun) -> dict[str, CommandOutput | None]:
        commands = [cause["confirm"] for cause in run.blocking_causes if cause["confirm"]]
        if commands:
            self._await_probe_pods()
        return {command: run_confirm(command) for command in commands}

    def _await_probe_pods(self) -> None:
        """Wait until a run's probe pods are gone, because their routes would make two outputs of a command differ."""

        def has_probe_pods(region: LabRegion) -> bool:
            pods = self.admin.get(region.name, f"/api/v1/pods?labelSelector={OWNED}%3Dtrue")
            return bool(pods and pods["items"])

        wait_for(lambda: not any(map(has_probe_pods, self._topology.regions)), HEAL_TIMEOUT, "the probes to end")

    def _extend_environment(self, fault: Fault) -> tuple[str, ...]:
        """Return pytest arguments for a copy of the environment file with the fault's flows and waivers, if any."""
        if self.access or not (fault.flows or fault.waived):
            return ()
        document = yaml.safe_load(self.admin.folder.environment.read_text())
        document["flows"] += fault.flows
        waiver = {"object": "*", "reason": fault.summary, "owner": "meshproof", "expiry": "2099-12-31"}
        document["waivers"] += [{"requirement": requirement, **waiver} for requirement in fault.waived]
        (file := self._reports / "environment.yaml").write_text(yaml.safe_dump(document, sort_keys=False))
        return "--env", str(file)

    def _events(self, trial: str) -> AbstractContextManager[object]:
        """Return a context manager that causes random cluster events during a trial; without a seed, it does nothing.

        The events depend only on the seed and on the name `trial`, not on earlier trials.
        """
        return nullcontext() if self._seed is None else random_events(self.admin, f"{self._seed}/{trial}")

    def _evaluate(self, trial: FaultTrial, fault: Fault, run: SuiteRun) -> FaultTrial:
        if fault.left_out:
            is_named, others = review_setup(fault, run.report)
            causes = [cause["requirement"] for cause in run.blocking_causes]
            return replace(trial, detected=is_named, unexpected=others, causes=causes, default_tier=True)
        found = all(run.has_found(part) for part in fault.parts or (fault,))
        layers = [cause["layer"] for cause in run.causes]
        told_apart = bool(fault.parts) and len(layers) == len(fault.parts)
        if not all(part.hop for part in fault.parts):  # generated faults are judged by hop, not by layer
            told_apart &= Counter(filter(None, layers)) <= Counter(part.layer.value for part in fault.parts)
        if told_apart:
            layers = [layer for layer in layers if layer == trial.layer]
        trial = replace(
            trial,
            detected=found and (told_apart or not fault.parts),
            causes=[cause["requirement"] for cause in run.causes],
            places=run.places(fault.requirement),
            placement="" if trial.batch else run.placement(fault),
            verdicts=run.failing,
            red=run.checks(Outcome.VIOLATED),
            unexpected=sorted(set(run.failing) - {fault.requirement} - fault.follows),
            layer_named=next(iter(layers), None),
            not_checked=run.unchecked,
            commit=run.report["run"]["commit"] or "",
        )
        if fault.names:
            is_named, others = review_incident(fault, run.report)
            trial = replace(trial, detected=is_named, unexpected=others, layer_named=None, placement="")
            trial = replace(trial, confirms=dict(self.compare_confirms(fault.name, self._confirm_results)))
        elif self.access:
            trial = self._evaluate_as_user(trial, fault, run)
        if fault.names or not trial.passed or trial.misdiagnosed:
            self.save_evidence(run, fault.name, trial.unexpected or [fault.requirement])
        return trial

    def _evaluate_as_user(self, trial: FaultTrial, fault: Fault, run: SuiteRun) -> FaultTrial:
        """Return `trial` with its results filled in from the causes that fail `run` under the default settings.

        The lab must have been healed, because the commands that confirm the causes are run again.
        """
        causes = run.blocking_causes
        layers = [cause["layer"] for cause in causes if cause["layer"]]
        planted = {part.layer.value for part in fault.parts or (fault,)}
        other_layers = [layer for layer in layers if layer not in planted]
        texts = [" ".join((*cause["where"], cause["text"])) for cause in causes]
        return replace(
            trial,
            detected=Outcome.VIOLATED.value in run.blocking.values(),
            causes=[cause["requirement"] for cause in causes],
            places=[place for cause in causes for place in cause["where"]],
            unexpected=[],  # most `follows` leave out the database and the policy checks, which this run has
            layer_named=next(iter(other_layers), trial.layer if layers else None),
            wrong_places=[] if trial.placement else wrong_places(fault, self._topology, texts),
            confirms=dict(self.compare_confirms(fault.name, self._confirm_results)),
        )

    def compare_confirms(self, name: str, outputs: Mapping[str, CommandOutput | None]) -> Iterator[tuple[str, str]]:
        """Rerun a report's commands that confirm a cause on the healed lab; yield (command, `judge_confirm` result).

        `outputs` has each command's output during the fault `name`. The diff to the new output is saved as evidence.
        """
        for number, (command, with_fault) in enumerate(outputs.items(), start=1):
            without_fault = run_confirm(command)
            if with_fault and without_fault:
                file = self._evidence / self.profile / f"{name}.confirm-{number}.diff"
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_text("\n".join([command, *stable_difference(without_fault, with_fault), ""]))
            yield command, judge_confirm(with_fault, without_fault)

    def _selection(self, fault: Fault) -> tuple[str, ...]:
        """Return pytest arguments that select the non-disruptive checks and those of the fault's requirement.

        Outages dominate the run time, so survival faults run only their own requirement. Port scans run only for policy
        faults. Of the other faults, only a deterministic sample runs the policy checks. Within `as_user`, the result is
        empty, so that the run has the default selection.
        """
        if self.access:
            return ()
        requirements = [requirement for part in fault.parts or (fault,) for requirement in part.must_violate]
        is_policy_fault = any(requirement.startswith(POLICY_AREA) for requirement in requirements)
        ports = () if is_policy_fault else ("--port-scan", "none")
        if self._narrow or fault.requirement.startswith(SURVIVAL_AREA):
            default = plan_experiments(self._topology.plan, OutageMode, all_outages=False)
            outages = "needed" if experiments_for(fault.requirement, default) else "all"
            selected = (word for requirement in requirements for word in ("--requirement", requirement))
            return (*selected, "--outages", outages, "--accept-quorum-loss=all", *ports)
        checks_policy = is_policy_fault or crc32(fault.name.encode()) % POLICY_SAMPLE_INTERVAL == 0
        without = () if checks_policy else ("--without", POLICY_AREA)
        plugin = ("-p", "tests.trials.trial_selection", "--disruptive-of", fault.requirement)
        return (*plugin, *(f"--follows={requirement}" for requirement in sorted(fault.follows)), *ports, *without)

    def save_evidence(self, run: SuiteRun, name: str, requirements: Iterable[str]) -> Path:
        """Save a run's output and the lab's logs, as the result may not recur; return the evidence directory `name`."""
        directory = self._evidence / self.profile / name
        shutil.rmtree(directory, ignore_errors=True)
        shutil.copytree(run.folder, directory, ignore=shutil.ignore_patterns("fleet.json", "environment", ".*"))
        shutil.copytree(self.admin.folder.logs, directory / "lab-logs")
        if (recording := self._reports / RECORDING).exists():
            shutil.copytree(recording, directory / RECORDING)
            shutil.copy(self._reports / "output.txt", directory)
        if self.access:
            shutil.copy(self.access.environment, directory)
        (directory / "unexpected.txt").write_text(run.describe(requirements))
        return directory


def prove(
    faults: Faults,
    record: ProofRecord,
    scratch: Path,
    *,
    narrow: bool,
    seed: str | None = None,
    batch_size: int = 1,
    default_tier: bool = False,
) -> None:
    """Plant each pending fault of `record` in a temporary lab, run the suites, and record the result.

    One lab runs at a time. The faults of a profile share two labs, one with and one without the database. A lab is
    replaced if a fault could not be applied or healed. If a lab does not start, or fails its baseline (a run without
    faults), its faults are not tried. `narrow` checks only each fault's requirement and skips the baseline, so it
    detects neither false alarms nor uncovered requirements. With a `seed`, the labs have other teams' workloads, a
    default-deny policy and random cluster events. With `default_tier`, every lab has the database.
    """
    for stale in state.all_labs():  # of a run that got SIGKILL
        if stale.state.name.startswith(LAB_PREFIX) and not stale.state.process.alive:
            state.remove(stale)
    queues: dict[LabKind, deque[Fault]] = {}
    for key in record.pending:
        queues.setdefault((key[0], default_tier or faults[key].database), deque()).append(faults[key])
    for kind, queue in queues.items():
        needs_baseline = not (narrow or queue[0].left_out)  # these run `init` themselves, and end with a pass
        try:
            while queue:
                with temporary_lab(kind, slowdown=speed.host_slowdown()) as name:
                    lab = TrialLab(name, scratch, record.folder / EVIDENCE, narrow=narrow, seed=seed)
                    if seed is not None:
                        add_tenants(lab.admin)
                    with lab.as_user() if default_tier else nullcontext():
                        if needs_baseline:
                            record.baseline.setdefault(lab.profile, {}).update(lab.run_baseline())
                        needs_baseline = False
                        _run_trials(lab, queue, record, batch_size)
        except (FaultError, ProvisionError) as error:
            print(f"{kind[0]}: {error}", file=sys.stderr, flush=True)


def prove_on(
    name: str,
    faults: Faults,
    record: ProofRecord,
    scratch: Path,
    *,
    narrow: bool,
    seed: str | None = None,
    batch_size: int = 1,
    default_tier: bool = False,
) -> None:
    """Run trials on a running lab, which is left running. Raises FaultError if its state becomes unknown."""
    lab = TrialLab(name, scratch, record.folder / EVIDENCE, narrow=narrow, seed=seed)
    with lab.as_user() if default_tier else nullcontext():
        _run_trials(lab, deque(faults[key] for key in record.pending), record, batch_size)
    if not lab.reusable:
        raise FaultError(f"the state of lab {name} is unknown after the last fault; take it down and start it again")


def _run_trials(lab: TrialLab, queue: deque[Fault], record: ProofRecord, batch_size: int) -> None:
    while queue and lab.reusable:
        for trial in lab.run_batch(take_batch(queue, batch_size)):
            record.add(trial)
            print(f"[{len(queue)} left] {_describe(trial)}", flush=True)


def _describe(trial: FaultTrial) -> str:
    line = f"{trial.name}: {trial.summary} in {trial.seconds:.1f} s"
    if trial.misdiagnosed and not trial.default_tier:
        line += f"; the diagnosis names {trial.layer_named or 'no layer'}, not {trial.layer}"
    if len(trial.causes) > 1 and not trial.batch:
        line += f"; {len(trial.causes)} causes: {', '.join(trial.causes)}"
    return line


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="prove", description="Verify that the suites detect every planted fault.")
    where = parser.add_mutually_exclusive_group()
    where.add_argument("--profile", action="append", choices=sorted(CATALOGUES), help="only this profile; repeatable")
    where.add_argument("--lab", metavar="NAME", help="use this running lab instead of starting any")
    parser.add_argument("--fault", action="append", metavar="NAME", help="only this fault, or A+B at once; repeatable")
    parser.add_argument("--seeds", type=int, nargs=2, metavar=("FIRST", "LAST"), help="only these generated faults")
    parser.add_argument("--sample", type=int, metavar="N", help="only N faults, spread over the catalogues")
    parser.add_argument("--shuffle", metavar="SEED", help="order the faults at random, also for --sample")
    parser.add_argument("--default-tier", action="store_true", help="run as a user does, with the file from init")
    parser.add_argument("--incidents", action="store_true", help="the table of what can be down, at the default tier")
    parser.add_argument("--setup", action="store_true", help="the steps of the set-up, each left out before init runs")
    parser.add_argument("--each-requirement", action="store_true", help="only one fault for each requirement")
    parser.add_argument("--batch", type=int, default=1, metavar="N", help="up to N independent faults per narrow run")
    parser.add_argument("--narrow", action="store_true", help="run only the checks of each fault's requirement")
    parser.add_argument("--events", metavar="SEED", help="cause random events; labs that it starts are also in use")
    parser.add_argument("--reports", type=Path, default=REPORTS, metavar="DIR", help="default: reports/")
    parser.add_argument("--resume", action="store_true", help="keep the trials in --reports that have passed")
    parser.add_argument("--list", action="store_true", help="list the faults and exit")
    return parser


def _select_faults(options: argparse.Namespace) -> Faults:
    """Raises ValueError for an unknown name."""
    if options.setup:
        selected = [(lab.profile, fault) for lab in _labs(options) for fault in missing_steps(lab)]
    elif options.lab:
        lab = LabAccess(state.find_lab(options.lab)).topology
        selected = [(lab.profile, fault) for fault in supported_faults(lab)]
    else:
        profiles, slowdown = options.profile or CATALOGUES, speed.host_slowdown()
        selected = [(profile, fault) for profile in profiles for fault in CATALOGUES[profile](slowdown)]
    if options.incidents:  # only the table is sampled; the other faults can be named
        table = [(lab.profile, fault) for lab in _labs(options) for fault in incidents(lab)]
        selected += [(lab.profile, fault) for lab in _labs(options) for fault in unready_by_network(lab)]
        selected = selected + table if options.fault else table
    if options.fault:
        selected += _generated(options)
        selected += list(_combinations(options.fault, selected))
        if unknown := sorted(set(options.fault) - {fault.name for _, fault in selected}):
            hint = f"--lab {options.lab} --list" if options.lab else "--list"
            raise ValueError(f"unknown fault {', '.join(unknown)}; see `{hint}`")
        selected = [(profile, fault) for profile, fault in selected if fault.name in options.fault]
    if options.default_tier and (options.seeds or not options.fault):
        selected = [(profile, fault) for profile, fault in selected if suits_default_tier(fault)]
    if options.shuffle:
        Random(options.shuffle).shuffle(selected)
    if options.each_requirement:
        selected = one_per_requirement(selected)
    if options.sample and options.sample < len(selected):
        selected = [selected[i * len(selected) // options.sample] for i in range(options.sample)]
    return {(profile, fault.name): fault for profile, fault in selected}


def _labs(options: argparse.Namespace) -> list[LabTopology]:
    if options.lab:
        return [LabAccess(state.find_lab(options.lab)).topology]
    profiles = options.profile or [*CATALOGUES, *([KUBEADM] if options.setup else [])]
    return [TOPOLOGIES[profile](LAB_NAME, database=True) for profile in profiles]


def _seeds(names: Iterable[str] | None) -> list[int]:
    return [int(seed) for name in names or () for seed in re.findall(rf"{PREFIX}(\d+)", name)]


def _generated(options: argparse.Namespace) -> Iterator[tuple[str, Fault]]:
    """Yield (profile, the fault generated from seed N) for each "seed-N" in --fault.

    Raises ValueError if the fault needs a database and the running lab has none.
    """
    for seed in _seeds(options.fault):
        for lab in _labs(options):
            if (fault := generate(lab, seed)).database and not lab.database:
                raise ValueError(f"{fault.name} needs a lab with --database")
            yield lab.profile, fault


def _combinations(names: Iterable[str], available: Sequence[tuple[str, Fault]]) -> Iterator[tuple[str, Fault]]:
    """Yield (profile, combined fault) for each name such as "A+B" and each profile that supports both A and B."""
    for profile, faults in grouped(available).items():
        by_name = {fault.name: fault for fault in faults}
        for parts in (name.split("+") for name in names if "+" in name):
            if by_name.keys() >= set(parts):
                yield profile, together(*(by_name[part] for part in parts))


def interrupt_on_signals() -> None:
    """Turn each of `STOP_SIGNALS` into KeyboardInterrupt; also SIGINT, which background jobs inherit as ignored."""
    for number in STOP_SIGNALS:
        signal.signal(number, _interrupt)


def _interrupt(*_: object) -> None:
    """Raise KeyboardInterrupt once, so that a second signal does not interrupt the clean-up."""
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    raise KeyboardInterrupt


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the trials, write the results and return the exit code."""
    options = _parse_options(arguments)
    try:
        faults = _select_faults(options)
        record = ProofRecord(options.reports, list(faults))
        if options.resume:
            record.resume(narrow=options.narrow, default_tier=options.default_tier or options.setup)
    except (ProvisionError, ValueError) as error:
        print(error, file=sys.stderr)
        return 4
    if options.list:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # exit quietly when piped to `head`
        for (profile, name), fault in faults.items():
            print(f"{profile:14} {name:32} {fault.requirement:15} {fault.summary}")
        return 0
    interrupt_on_signals()
    if not options.resume:
        shutil.rmtree(options.reports / EVIDENCE, ignore_errors=True)
    options.reports.mkdir(parents=True, exist_ok=True)
    record.write()
    page = options.reports / "proof.md"
    try:
        with tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX) as scratch:
            run = partial(prove_on, options.lab) if options.lab else prove
            run(
                faults,
                record,
                Path(scratch),
                narrow=options.narrow,
                seed=options.events,
                batch_size=options.batch,
                default_tier=options.default_tier,
            )
    except FaultError as error:
        print(error, file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print(f"interrupted; partial results are in {page}. Repeat the command with --resume", file=sys.stderr)
        return 130
    data = record.write()
    print(f"{summarize(data)}: {page}")
    judges_layers = data["layers_right"] is not None and not options.narrow  # a narrow run has too few violations
    misdiagnosed = judges_layers and data["layers_right"] < MIN_LAYER_ACCURACY
    return 1 if misdiagnosed or record.pending else 0


def _parse_options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = _parser()
    options = parser.parse_args(arguments)
    options.default_tier |= options.incidents
    if (options.default_tier or options.setup) and (options.narrow or options.batch > 1):
        parser.error("--default-tier runs all checks, so it excludes --narrow and --batch")
    if options.seeds:
        seeds = range(min(options.seeds), max(options.seeds) + 1)
        options.fault = [*(options.fault or ()), *(f"{PREFIX}{seed}" for seed in seeds)]
    if not options.default_tier:
        options.narrow |= options.batch > 1 or bool(_seeds(options.fault))  # a generated fault has no `follows`
    return options


if __name__ == "__main__":
    sys.exit(main())
