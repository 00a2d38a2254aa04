"""`meshproof replay`: evaluate recorded facts."""

from typing import Any

import click

from meshproof.cli.pytest_runner import PASS_THROUGH, REPORT_OPTIONS, exec_pytest


@click.command(context_settings=PASS_THROUGH, params=[*REPORT_OPTIONS])
@click.argument("directory", type=click.Path(exists=True, file_okay=False))
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED, metavar="[PYTEST_OPTION]...")
def replay(directory: str, arguments: tuple[str, ...], **options: Any) -> None:
    """Evaluate the facts in DIRECTORY again, without contacting a cluster.

    DIRECTORY is a report directory, or was written by `meshproof run --record`.
    """
    exec_pytest({"replay": directory, **options}, arguments)
