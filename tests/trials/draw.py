"""Draw failures from what runs in a lab, run the suites as a user does during each, and judge the run by properties.

Each run's baseline is one without a failure. Then apply each script that the run printed, and measure what it does.
After an edit that fails the gate, apply the report's undo, and run the suites again.
Each trial's screen, report and recording go to `reports/draw/PROFILE/REGION.FAILURE/`, and its result is appended to
`reports/draw/trials.jsonl`. See docs/internals/fault-injection.md.

Exit code: 0 if all properties held in all trials, 1 if not, 4 for an unknown failure or a lab that cannot be used;
130 if interrupted.
"""

import argparse
import json
import sys
import tempfile
import time
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from random import Random
from textwrap import shorten

from meshproof.lab.admin import CommandOutput, FaultError, RunningLabAdmin, wait_for
from meshproof.lab.runtime import speed
from meshproof.model.layer import Layer
from meshproof.provision.errors import ProvisionError
from meshproof.provision.lab_options import AWS_CALICO
from meshproof.reporting.model import Compliance
from tests.trials.cause_review import run_confirm
from tests.trials.faults import CATALOGUES
from tests.trials.faults.model import Fault, PlantedFault
from tests.trials.faults.reference import Reference
from tests.trials.faults.steps.node import node_is_not_ready
from tests.trials.faults.survey import Failure, list_failures, list_wrong_edits
from tests.trials.properties import ScriptTrial, Trial, broken_properties, named_failures, position_of, store_trial
from tests.trials.prove import (
    HEAL_TIMEOUT,
    RECORDING,
    REPORTS,
    SCRATCH_PREFIX,
    TrialLab,
    await_database,
    interrupt_on_signals,
    temporary_lab,
)
from tests.trials.remedies import RunPrinted
from tests.trials.scripts import try_scripts

SETTLE_TIME = timedelta(seconds=2)
"""The pause after planting, for an API server to load an admission rule and for a controller to react."""

ROLLOUT_TIME = timedelta(seconds=20)
"""How long an edited workload gets to replace its pods before the run. It may never succeed."""

MAX_SLOWDOWN = 2
"""The target for a run's duration, as a multiple of that without a failure. It does not decide the exit code."""

WORKERS = ("-n", "auto")

NODE_LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"


@dataclass
class Result:
    """The result of one run with randomly drawn failures, stored as a line of `trials.jsonl`.

    Attributes:
        name: REGION.FAILURE, or two of them joined by "+".
        edits: the field and both values of each wrong edit.
        slowdown: the duration of the run, divided by that of a run without a failure.
        named: the failures that the report names.
        broken: how the report misjudges the failures (from `broken_properties`), or the error of the trial.
        confirms: the result of `judge_confirm` for each command that the report printed.
        fixes: the kind of each fix that the report gave.
        noise: the harmless edits that were planted too.
        positions: that of each failure's object among the report's changes.
        undo: the exit code of the run after the report's undo; None if there was no undo to apply.
    """

    profile: str
    name: str
    edits: list[str] = field(default_factory=list)
    exit: int | None = None
    seconds: float = 0
    slowdown: float = 0
    named: list[str] = field(default_factory=list)
    broken: list[str] = field(default_factory=list)
    confirms: dict[str, str] = field(default_factory=dict)
    fixes: list[str] = field(default_factory=list)
    scripts: Sequence[ScriptTrial] = ()
    noise: list[str] = field(default_factory=list)
    positions: list[int | None] = field(default_factory=list)
    undo: int | None = None

    def __str__(self) -> str:
        outcome = "; ".join(self.broken) or "all properties hold"
        name = " ".join((self.name, *(f"({shorten(edit, 120)})" for edit in self.edits)))
        undo = "" if self.undo is None else f", {self.undo} after the undo"
        return f"{name}: exit {self.exit} in {self.seconds:.0f} s ({self.slowdown:.1f} x){undo}: {outcome}"


@dataclass(frozen=True)
class Healthy:
    """The run without a failure, which is the baseline of all trials on a lab."""

    folder: Path
    seconds: float


def draw(failures: Mapping[str, Failure], exits: Mapping[str, int | None], options: argparse.Namespace) -> list[str]:
    """Draw failures at random, and return the name of each trial: REGION.FAILURE, or two of them joined by "+".

    Args:
        failures: every failure that the lab supports, by REGION.FAILURE.
        exits: the exit code of each failure that has been tried alone, by its name without the region.
        options: with `pairs`, a trial has two failures in different regions. Each has failed the gate alone.
            With `noise`, it has one such. With `edits`, the failures are wrong edits, and otherwise none is.
    """
    names = [name for name, failure in failures.items() if bool(failure.edit) == options.edits]
    regions = options.region or [names[0].partition(".")[0]]
    shuffled = [name.split(".") for name in Random(options.seed).sample(names, len(names))]
    if options.noise:
        return [f"{region}.{failure}" for region, failure in shuffled if region in regions and exits.get(failure)][
            : options.sample
        ]
    if not options.pairs:
        new = [f"{region}.{failure}" for region, failure in shuffled if region in regions and failure not in exits]
        return _objects_in_turn(new, failures)[: options.sample]
    harmful = [(region, failure) for region, failure in shuffled if exits.get(failure)]
    pairs = [
        f"{region}.{failure}+{other_region}.{other}"
        for (region, failure), (other_region, other) in zip(harmful[::2], harmful[1::2], strict=False)
        if region != other_region and failure != other
    ]
    return pairs[: options.sample]


def draw_noise(
    failures: Mapping[str, Failure], exits: Mapping[str, int | None], trial: str, options: argparse.Namespace
) -> list[str]:
    """Draw `options.noise` edits that have passed the gate alone, each of another object than the trial's."""
    harmless = sorted(name for name, failure in failures.items() if failure.edit and exits.get(failure.name) == 0)
    Random(f"{options.seed} {trial}").shuffle(harmless)
    by_object = {(failures[name].region, failures[name].path): name for name in harmless}
    for name in trial.split("+"):
        by_object.pop((failures[name].region, failures[name].path), None)
    return list(by_object.values())[: options.noise]


def _objects_in_turn(names: Sequence[str], failures: Mapping[str, Failure]) -> list[str]:
    """Order failures so that each object has one before any has a second: a pod template has most of the fields."""
    drawn: Counter[str] = Counter()

    def turn(name: str) -> int:
        subject = "/".join(failures[name].path.split("/")[-2:]) or name  # each region's database has its own namespace
        drawn[subject] += 1
        return drawn[subject]

    return sorted(names, key=turn)


@cache
def _wrong_edits(admin: RunningLabAdmin, region: str) -> list[Failure]:
    # Each costs a request, and a healed object has its fields again.
    return list_wrong_edits(admin, region)


def _survey(lab: TrialLab, regions: set[str], *, with_edits: bool) -> dict[str, Failure]:
    """List the regions' possible failures by "REGION.NAME". Replaced pods get new names, so each trial lists anew."""
    surveyed = (region for region in lab.admin.topology.regions if region.name in regions)
    failures = []
    for region in surveyed:
        failures += list_failures(lab.admin, region)
        failures += _wrong_edits(lab.admin, region.name) if with_edits else ()
    return {f"{failure.region}.{failure.name}": failure for failure in failures}


def _are_nodes_ready(lab: TrialLab, since: datetime) -> bool:
    """Return whether all nodes are Ready, and have renewed their Leases after `since`.

    A recovering kubelet updates its pods before its Node object, so the lab's health checks can pass too early. A node
    whose kubelet has not yet renewed its Lease can lose its Ready condition during the next trial.
    """
    for node in lab.admin.topology.nodes:
        lease = lab.admin.get(node.region, f"{NODE_LEASES}/{node.name}")
        if not lease or datetime.fromisoformat(lease["spec"]["renewTime"]) < since:
            return False
        if node_is_not_ready(node)(lab.admin):
            return False
    return True


def _run_trial(lab: TrialLab, name: str, healthy: Healthy, noise: Sequence[Failure]) -> Iterator[Result]:
    """Plant the failures in `name`, run the suites, heal the lab, and yield the one result.

    `name` is REGION.FAILURE, or several joined by "+". `noise` is planted too, and should not be blamed.
    Yield nothing if a failure is no longer possible, because its pod has moved since the failure was drawn.
    """
    result = Result(lab.profile, name, noise=[f"{failure.region}.{failure.name}" for failure in noise])
    options = (*WORKERS, "--baseline", str(healthy.folder))
    available = _survey(lab, {part.partition(".")[0] for part in name.split("+")}, with_edits=".edit-" in name)
    if not available.keys() >= set(name.split("+")):
        print(f"{name} no longer exists", flush=True)
        return
    failures = [available[part] for part in name.split("+")]
    result.edits = [failure.edit for failure in failures if failure.edit]
    steps = tuple(step for failure in (*noise, *failures) for step in failure.steps)
    planted = PlantedFault(Fault(name, name, Layer.AVAILABILITY, "", steps), lab.admin)
    reference = Reference(lab.admin)
    outputs: dict[str, CommandOutput | None] = {}
    try:
        with reference.listening():
            planted.apply()
            time.sleep(SETTLE_TIME.total_seconds())
            if any(failure.edit and failure.path.startswith("/apis/apps/") for failure in (*noise, *failures)):
                with suppress(FaultError):
                    lab.admin.wait_healthy(ROLLOUT_TIME)
            before, start = reference.measure(), time.monotonic()
            run = lab.run_suites(*options)
            result.seconds = round(time.monotonic() - start, 1)
            after = reference.measure()
            outputs = {command: run_confirm(command) for cause in run.blocking_causes if (command := cause["confirm"])}
            result.fixes = [cause["fix"] for cause in run.causes if cause["fix"]]
            result.scripts = try_scripts(lab.admin, reference, run.causes)
        report = Compliance.model_validate(run.report)
        trial = Trial(failures, before, after, report, len(lab.admin.plan.regions), result.scripts, len(noise))
        result.exit, result.slowdown = trial.report.run.exit, round(result.seconds / healthy.seconds, 2)
        result.named, result.broken = named_failures(trial), broken_properties(trial)
        result.positions = [position_of(failure, report) for failure in failures]
        store_trial(trial, lab.save_evidence(run, name + "+noise" * bool(noise), run.blocking) / RECORDING)
        if result.exit and not noise and all(result.positions):
            _try_undo(lab, result, trial, options)
    except FaultError as error:
        result.broken = [f"error: {' '.join(str(error).split())}"]
    finally:
        try:
            planted.heal()
            healed_at = datetime.now(UTC)
            lab.admin.wait_healthy(HEAL_TIMEOUT)
            await_database(lab.admin)
            wait_for(lambda: _are_nodes_ready(lab, healed_at), HEAL_TIMEOUT, "the nodes to be Ready")
            result.confirms = dict(lab.compare_confirms(name, outputs))
        except FaultError as error:
            print(f"the lab has not recovered from {name}: {error}", file=sys.stderr, flush=True)
            lab.reusable = False
    yield result


def _try_undo(lab: TrialLab, result: Result, trial: Trial, options: Sequence[str]) -> None:
    """Apply the undo of each planted change as it is printed, and run the suites again. Raises FaultError."""
    report, touched = trial.report, {place for script in trial.scripts for place in script.changed}
    # An undo refuses an object that was written after its run, as by the trial of a fix.
    if any((failure.region, failure.path) in touched for failure in trial.failures):
        report = Compliance.model_validate(lab.run_suites(*options).report)
    positions = [position_of(failure, report) for failure in trial.failures]
    scripts = [report.edits[position - 1].undo if position else "" for position in positions]
    if not all(scripts):
        result.broken.append("undo: the report has none")
        return
    for script in scripts:
        RunPrinted(script).apply(lab.admin)
    with suppress(FaultError):  # the run then shows what is missing
        lab.admin.wait_healthy(HEAL_TIMEOUT)
        await_database(lab.admin)
    run = lab.run_suites(*options)
    result.undo = run.report["run"]["exit"]
    if result.undo:
        result.broken.append(f"undo: the next run fails with {', '.join(run.blocking)}")
        lab.save_evidence(run, f"{result.name}+undo", run.blocking)


def _run_trials(options: argparse.Namespace, scratch: Path, log: Path) -> Iterator[Result]:
    """Run the selected trials and yield the result of each. A temporary lab that does not recover is replaced."""
    earlier = list(map(json.loads, log.read_text().splitlines())) if log.exists() else []
    queue: deque[str] | None = None
    while queue is None or queue:
        kind = options.profile, True
        with nullcontext(options.lab) if options.lab else temporary_lab(kind, slowdown=speed.host_slowdown()) as name:
            lab = TrialLab(name, scratch, log.parent)
            if queue is None:
                regions = {region.name for region in lab.admin.topology.regions}
                with_edits = options.edits or options.list or ".edit-" in " ".join(options.failure or ())
                failures = _survey(lab, regions, with_edits=with_edits)
                if options.list:
                    print(*(f"{name} {failure.edit}".rstrip() for name, failure in failures.items()), sep="\n")
                    return
                if unknown := {part for name in options.failure or () for part in name.split("+")} - set(failures):
                    raise ValueError(f"unknown failure {', '.join(sorted(unknown))}; see --list")
                alone = (
                    entry
                    for entry in earlier
                    if entry["profile"] == lab.profile and "+" not in entry["name"] and not entry.get("noise")
                )
                exits = {entry["name"].partition(".")[2]: entry["exit"] for entry in alone}
                queue = deque(options.failure or draw(failures, exits, options))
            with lab.as_user():
                start = time.monotonic()
                if (run := lab.run_suites(*WORKERS)).blocking:
                    raise FaultError(f"the run without a failure did not pass: {run.blocking}")
                healthy = Healthy(run.folder, time.monotonic() - start)
                lab.save_evidence(run, "baseline", ())
                print(f"a run without a failure takes {healthy.seconds:.0f} s", flush=True)
                while queue and lab.reusable:
                    noise = [failures[name] for name in draw_noise(failures, exits, queue[0], options)]
                    yield from _run_trial(lab, queue.popleft(), healthy, noise)
        if options.lab and not lab.reusable:
            raise FaultError(f"take lab {options.lab} down, and start it again")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="draw", description="Judge the suites on failures that are drawn at random.")
    where = parser.add_mutually_exclusive_group()
    where.add_argument("--profile", choices=sorted(CATALOGUES), default=AWS_CALICO)
    where.add_argument("--lab", metavar="NAME", help="use this running lab, which needs a database")
    parser.add_argument("--region", action="append", help="where to plant the failures; default: the first")
    parser.add_argument("--sample", type=int, default=20, metavar="N", help="draw N that --reports has no trial of")
    parser.add_argument("--seed", default="1", help="of the draw")
    parser.add_argument("--edits", action="store_true", help="draw wrong edits of one field, and no other failure")
    parser.add_argument("--pairs", action="store_true", help="combine failures that have failed the gate alone")
    parser.add_argument("--noise", type=int, default=0, metavar="N", help="add N harmless edits to a harmful one")
    parser.add_argument("--failure", action="append", metavar="REGION.NAME", help="draw none; or A+B; repeatable")
    parser.add_argument("--reports", type=Path, default=REPORTS, metavar="DIR", help="default: reports/")
    parser.add_argument("--list", action="store_true", help="list the failures and exit")
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the trials, store their results and return the exit code."""
    options = _parser().parse_args(arguments)
    log = options.reports / "draw" / "trials.jsonl"
    log.parent.mkdir(parents=True, exist_ok=True)
    results = []
    interrupt_on_signals()
    try:
        with tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX) as scratch:
            for result in _run_trials(options, Path(scratch), log):
                results.append(result)
                with log.open("a") as file:
                    print(json.dumps(asdict(result)), file=file)
                print(result, flush=True)
    except (FaultError, ProvisionError, ValueError) as error:
        print(error, file=sys.stderr)
        return 4
    except KeyboardInterrupt:
        print(f"interrupted; the results so far are in {log}", file=sys.stderr)
        return 130
    passed = sum(not result.broken for result in results)
    if results:
        slow = sum(result.slowdown > MAX_SLOWDOWN for result in results)
        print(f"all properties hold in {passed} of {len(results)} trials; {slow} runs were too slow: {log}")
    return int(passed < len(results))


if __name__ == "__main__":
    sys.exit(main())
