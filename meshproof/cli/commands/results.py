"""`meshproof report`, `diff` and `verify-report`: work with the folder of a finished run."""

from pathlib import Path

import click

from meshproof.analysis.drift.model import Drift
from meshproof.cli.output import StatusLine, json_option
from meshproof.model.formatting import escape_controls
from meshproof.reporting.allure.page import build_allure
from meshproof.reporting.baseline import Comparable
from meshproof.reporting.drift import compare_runs, format_drift
from meshproof.reporting.errors import ReportError
from meshproof.reporting.history import History
from meshproof.reporting.integrity import (
    ALLURE_PAGE,
    CHECKSUMS,
    SIGNATURE,
    covers_environment,
    verify_checksums,
    verify_signature,
)
from meshproof.reporting.loader import FinishedRun, load_run
from meshproof.reporting.writer import JUNIT, RENDERERS, restore_reports
from meshproof.storage.run_folder import ENVIRONMENT
from meshproof.storage.serialization import to_json


@click.command()
@click.argument("folder", metavar="[RUN]", default="reports/latest", type=click.Path(path_type=Path))
@click.option("--allure/--no-allure", default=True, help="Build the Allure report. Needs Node.js 26 or later, and npm.")
@click.option("--exit-zero", is_flag=True, help="Exit with 0 if the reports were written, even if the run failed.")
def report(folder: Path, allure: bool, exit_zero: bool) -> int:
    """Build the Allure report of the folder RUN (default: reports/latest), and restore its other reports.

    No check runs and no cluster is contacted. The exit code is that of the run, or 4 if the folder is damaged or a
    report cannot be written.
    """
    run = load_run(folder)
    click.echo(run.compliance.summary)
    restore_reports(run)
    for name in (*RENDERERS, JUNIT.name):
        if (folder / name).exists():
            click.echo(folder / name)
    if allure:
        with StatusLine("Allure") as status:
            status.stage("building (the first build installs it with npm)")
            build_allure(run)
        click.echo(folder / ALLURE_PAGE)
    return 0 if exit_zero else run.compliance.run.exit


@click.command()
@click.argument("folders", nargs=-1, type=click.Path(path_type=Path), metavar="[[BEFORE] RUN]")
@json_option
def diff(folders: tuple[Path, ...], as_json: bool) -> int:
    """Show what has changed up to the run folder RUN (default: reports/latest), and how to undo each edit.

    BEFORE is a run folder or a recording; by default, the last whole run that passed. "!" marks a regression.
    The exit code is 0 without drift, 1 with drift, and 4 if a folder is damaged or there is no run to compare with.
    """
    if len(folders) > 2:
        raise click.UsageError("Name at most two folders.")
    run = load_run(folders[-1] if folders else Path("reports/latest"))
    drift = compare_runs(_earlier_run(folders[0], run), run) if len(folders) == 2 else _drift_of(run)
    click.echo(to_json(drift).strip() if as_json else escape_controls("\n".join(format_drift(drift))))
    return int(bool(drift.changes or drift.edits))


def _earlier_run(folder: Path, run: FinishedRun) -> Comparable:
    before, name = Comparable.load(folder), run.compliance.environment.name
    if before.fleet and before.fleet.plan.name != name:
        click.echo(f"warning: comparing different environments, {before.fleet.plan.name} and {name}", err=True)
    return before


def _drift_of(run: FinishedRun) -> Drift:
    """Return the changes since a run's baseline. The run has stored them, unless it is of meshproof 0.3.0."""
    info, drift = run.compliance.run, run.compliance.drift
    if drift and (drift.baseline_start or drift.edits is not None):
        return drift
    history = History(run.folder.parent, run.compliance.environment.name)
    if baseline := not info.replay_of and history.baseline(info.start, other_than=info.id):
        return compare_runs(Comparable.recall(history, baseline), run)
    raise ReportError(f"no whole run passed before {info.id}; to compare it with another, name both folders")


@click.command()
@click.argument("run", type=click.Path(path_type=Path))
@click.option(
    "--allowed-signers",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Require a signature by a key in this file; see ALLOWED SIGNERS in ssh-keygen(1).",
)
def verify_report(run: Path, allowed_signers: Path | None) -> None:
    """Check that no file of the run folder RUN was modified, removed or added.

    The exit code is 0 if the folder is intact, whatever its gate result, and otherwise 4.
    """
    signer = "The signature was NOT checked: pass --allowed-signers." if (run / SIGNATURE).exists() else "Not signed."
    if allowed_signers:
        signer = verify_signature(run, allowed_signers)
    names = verify_checksums(run)
    click.echo(f"{len(names)} files match {CHECKSUMS}.\n{signer}")
    if (run / ALLURE_PAGE).exists():
        click.echo(f"{ALLURE_PAGE} is not covered; `meshproof report` rebuilds it.")
    if any((run / ENVIRONMENT).glob("*")) and not covers_environment(names):
        click.echo(f"{ENVIRONMENT}/ is not covered, and can contain private keys.")
