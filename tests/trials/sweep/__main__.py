"""Fail each API and exec request of a lab run in turn; a verdict may only become inconclusive.

See docs/internals/api-failure-sweep.md.

Exit code: 0 when no verdict flipped, 1 otherwise, 2 for a usage error, 130 when interrupted.
"""

import argparse
import gc
import json
import multiprocessing
import pickle
import signal
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, nullcontext
from dataclasses import asdict
from functools import cache, partial
from pathlib import Path
from typing import Any

import yaml

from meshproof.lab.access import LabAccess
from meshproof.lab.admin import FaultError, wait_for
from meshproof.lab.state import find_lab
from meshproof.model.verdict import Outcome
from meshproof.provision.errors import ProvisionError
from meshproof.provision.lab_options import MESH_PROFILES
from tests.trials.faults import CATALOGUES, supported_faults
from tests.trials.faults.model import Fault, PlantedFault
from tests.trials.prove import CONFIRM_TIMEOUT, REPORTS, TrialLab, temporary_lab
from tests.trials.sweep.recording import FILE, SweepRecording
from tests.trials.sweep.replay import sweep

FAULTS = yaml.safe_load(Path(__file__).with_name("faults.yaml").read_text(encoding="utf-8"))
STATES = ("healthy", "broken")


def record(name: str, folders: dict[str, Path], options: argparse.Namespace) -> None:
    """Run the suites on the lab `name`, and record its API responses once for each {state: output folder}.

    The states are "healthy" and "broken", for which faults are planted. A lab given with --lab is healed afterwards.
    Raises FaultError if the lab does not reach one of the states.
    """
    topology = LabAccess(find_lab(name)).topology
    known = {fault.name: fault for fault in supported_faults(topology)}
    faults = [known[fault_name] for fault_name in options.fault or FAULTS if fault_name in known]
    selection = [f"--requirement={requirement}" for requirement in options.requirement]
    selection += (f"--family={family}" for family in options.family or ())
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as heal:
        lab = TrialLab(name, Path(scratch))
        for state, folder in folders.items():
            for fault in faults if state == "broken" else ():
                planted = PlantedFault(fault, lab.admin)
                if options.lab:  # a temporary lab is removed instead
                    heal.callback(planted.heal)
                _plant(planted, fault, lab)
            run = lab.run_suites("-p", "tests.trials.sweep.recording", f"--responses={folder}", *selection)
            outcomes = (Outcome.MET, Outcome.VIOLATED, Outcome.INCONCLUSIVE)
            counts = ", ".join(f"{len(run.checks(outcome))} {outcome.value}" for outcome in outcomes)
            print(f"{folder.name}: recorded; checks: {counts}", flush=True)
            if state == "broken" and not run.checks(Outcome.VIOLATED):
                raise FaultError(f"{lab.profile}: the faults violate none of the recorded requirements")


def _plant(planted: PlantedFault, fault: Fault, lab: TrialLab) -> None:
    """Plant a fault. Only warn if another fault masks it, which narrows the sweep but does not invalidate it."""
    try:
        planted.apply()
        wait_for(partial(fault.confirm, lab.admin), CONFIRM_TIMEOUT, "its effect")
    except FaultError as error:
        print(f"warning: {lab.profile}: {fault.name} is not confirmed: {error}", file=sys.stderr, flush=True)


@cache
def _load(folder: Path) -> SweepRecording:
    return pickle.loads((folder / FILE).read_bytes())


def _sweep(job: tuple[Path, str], sample: int | None) -> dict[str, Any]:
    folder, family = job
    recording = _load(folder)
    gc.freeze()
    result = sweep(recording, family, sample)
    examples = {flip.partition(" | ")[0]: f"    {flip}" for flip in reversed(result.flips)}
    summary = f"{folder.name} {family}: {result.requests} requests, {result.points} points, {len(result.flips)} flips"
    print(summary, *examples.values(), sep="\n", flush=True)
    return {"recording": folder.name, "family": family, **asdict(result)}


def _jobs(root: Path, options: argparse.Namespace) -> list[tuple[Path, str]]:
    """Create the missing recordings, and return (recording directory, kind of facts) for each sweep to run."""
    jobs = []
    for profile in [find_lab(options.lab).state.profile] if options.lab else options.profile or MESH_PROFILES:
        folders = {state: root / f"{profile}-{state}" for state in STATES if options.state in (None, state)}
        if missing := {state: folder for state, folder in folders.items() if not (folder / FILE).exists()}:
            with nullcontext(options.lab) if options.lab else temporary_lab((profile, options.database)) as name:
                record(name, missing, options)
        for folder in folders.values():
            recording = _load(folder)
            jobs += ((folder, family) for family in (*recording.responses, *recording.live))
    return [job for job in jobs if not options.family or job[1] in options.family]


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="sweep", description=__doc__)
    add = parser.add_argument
    labs = parser.add_mutually_exclusive_group()
    labs.add_argument("--lab", metavar="NAME", help="use this running lab instead of starting labs")
    labs.add_argument("--profile", action="append", choices=MESH_PROFILES, help="only this profile; repeatable")
    add("--state", choices=STATES, help="only the healthy or only the broken lab")
    add("--fault", action="append", metavar="NAME", help="break the lab with this instead of faults.yaml; repeatable")
    add("--requirement", action="append", default=[], metavar="ID", help="record only this id or area; repeatable")
    add("--family", action="append", metavar="NAME", help="sweep only this family of facts; repeatable")
    add("--no-database", dest="database", action="store_false", help="use labs without a database")
    add("--sample", type=int, metavar="N", help="at most N points per family and recording")
    add("--keep", type=Path, metavar="DIR", help="keep recordings there and reuse them; they hold the lab's keys")
    add("--jobs", type=int, metavar="N", help="processes that replay (default: one per core)")
    add("--reports", type=Path, default=REPORTS, metavar="DIR", help="where to write sweep.json (default reports/)")
    options = parser.parse_args()
    known = {fault.name for faults in CATALOGUES.values() for fault in faults()}
    if unknown := sorted(set(options.fault or FAULTS) - known):
        parser.error(f"unknown fault {', '.join(unknown)}; see `make prove ARGS=--list`")
    return options


def main() -> int:
    """Record the labs, fail each recorded request in turn, write sweep.json, and return the exit code."""
    options = _options()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that labs and recordings are removed
    with tempfile.TemporaryDirectory(prefix="meshproof-sweep-") as scratch:
        try:
            jobs = _jobs((options.keep or Path(scratch)).resolve(), options)
        except (FaultError, ProvisionError) as error:
            print(f"the lab could not be recorded: {error}", file=sys.stderr)
            return 1
        # Forked workers share the loaded recordings. Those of the default start method cannot import a `__main__.py`.
        with ProcessPoolExecutor(options.jobs, multiprocessing.get_context("fork")) as pool:
            rows = list(pool.map(partial(_sweep, sample=options.sample), jobs))
    totals = {name: sum(row[name] for row in rows) for name in ("requests", "points", "compound")}
    totals["flips"] = sum(len(row["flips"]) for row in rows)
    options.reports.mkdir(parents=True, exist_ok=True)
    report = options.reports / "sweep.json"
    report.write_text(json.dumps(totals | {"families": rows}, indent=2) + "\n", encoding="utf-8")
    print(f"{', '.join(f'{count} {name}' for name, count in totals.items())}: {report}")
    return 0 if totals["points"] and not totals["flips"] else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
