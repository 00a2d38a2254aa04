"""`meshproof report`: rebuild the reports of a finished run."""

from pathlib import Path

import click

from meshproof.cli.output import StatusLine
from meshproof.reporting.allure.page import build_allure
from meshproof.reporting.integrity import ALLURE_PAGE
from meshproof.reporting.loader import load_run
from meshproof.reporting.writer import JUNIT, RENDERERS, restore_reports


@click.command()
@click.argument("folder", metavar="[RUN]", default="reports/latest", type=click.Path(path_type=Path))
@click.option("--allure/--no-allure", default=True, help="Build the Allure report. Needs Node.js 20 or later, and npm.")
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
