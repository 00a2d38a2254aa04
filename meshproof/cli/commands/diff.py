"""`meshproof diff`: show the drift between two runs."""

from pathlib import Path

import click

from meshproof.cli.output import json_option
from meshproof.reporting.drift import compare_runs, format_drift
from meshproof.reporting.loader import load_run
from meshproof.storage.serialization import to_json


@click.command()
@click.argument("before", type=click.Path(path_type=Path))
@click.argument("after", type=click.Path(path_type=Path))
@json_option
def diff(before: Path, after: Path, as_json: bool) -> int:
    """Show what changed between two run folders. "!" marks a regression.

    The exit code is 0 without drift, 1 with drift, and 4 if a folder is damaged.
    """
    runs = load_run(before), load_run(after)
    first, second = (run.compliance.environment.name for run in runs)
    if first != second:
        click.echo(f"warning: comparing different environments, {first} and {second}", err=True)
    drift = compare_runs(*runs)
    click.echo(to_json(drift).strip() if as_json else "\n".join(format_drift(drift)))
    return int(bool(drift.changes))
