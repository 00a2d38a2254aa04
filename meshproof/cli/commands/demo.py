"""`meshproof demo`: replay the bundled recording of a broken mesh."""

from pathlib import Path
from typing import Any

import click

from meshproof.cli.pytest_runner import REPORT_OPTIONS, exec_pytest

RECORDING = Path(__file__).parents[2] / "demo"


@click.command(params=[*REPORT_OPTIONS])
def demo(**options: Any) -> None:
    """Evaluate a recording of a lab in which one node rejects a BGP route, and write the reports.

    This needs no cluster, no lab and no privileges. The exit code is 1, as for any run that finds a violation.
    """
    click.echo("This demo is meant to fail: in the recorded lab, one node rejects a BGP route.")
    exec_pytest({"replay": str(RECORDING), **options}, ["-m", "not disruptive"])
