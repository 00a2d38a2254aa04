"""Start pytest on the suites, for `run`, `replay` and `nightly`."""

import os
import shlex
import sys
from collections.abc import Mapping, Sequence
from typing import NoReturn

import click

from meshproof.model.suites import added_suites
from meshproof.paths import IMPORT_ROOT, TOP_LEVEL

LOG_LEVEL = "meshproof.log_level"
"""The key of --log-level in `click.Context.meta`."""

PASS_THROUGH = {"ignore_unknown_options": True}

REPORT_OPTIONS = (
    click.Option(
        ["--requirement"],
        metavar="ID|AREA",
        multiple=True,
        help="Check only this requirement (NET-ADDR-005) or area (NET-ADDR). Repeatable.",
    ),
    click.Option(
        ["--require-answers"],
        metavar="QUESTION,...",
        multiple=True,
        help="Fail unless these are tested: routes, pods, mtu, dns, survival, ports.",
    ),
    click.Option(
        ["--rerun-failed"],
        metavar="[RUN]",
        is_flag=False,
        flag_value="",
        help="Check only what failed in the folder RUN, or in the environment's last run.",
    ),
    click.Option(["--region"], metavar="NAME", help="Verify only this region: its findings and its outages."),
    click.Option(["--node"], metavar="NAME", help="Report only the findings that concern this node. No disruption."),
    click.Option(["-v", "--verbose"], is_flag=True, help="Show pytest's output, with every check and failure."),
    click.Option(
        ["--gate"], type=click.Choice(["must", "all"]), help="With all, SHOULD requirements decide the exit code too."
    ),
    click.Option(["--reports"], type=click.Path(file_okay=False), default="reports", help="Where to write reports."),
)

OUTAGE_OPTIONS = (
    click.Option(
        ["--outages"], type=click.Choice(["needed", "all"]), help="With all, inject every mode in each region."
    ),
    click.Option(["--outage"], metavar="NAME", multiple=True, help="Inject only this outage. Repeatable."),
    click.Option(
        ["--accept-quorum-loss"],
        metavar="DATABASE|system|all",
        multiple=True,
        help="Inject an outage although it makes this data unavailable. Repeatable.",
    ),
)


def exec_pytest(options: Mapping[str, str | bool | tuple[str, ...] | None], arguments: Sequence[str]) -> NoReturn:
    """Replace this process with pytest, so that it receives signals directly and sets the exit code."""
    os.execv(sys.executable, pytest_command(options, arguments))  # noqa: S606


def pytest_command(options: Mapping[str, str | bool | tuple[str, ...] | None], arguments: Sequence[str]) -> list[str]:
    """Return the command line, and set the environment variable that it needs.

    Args:
        options: values of long options, by click's parameter name.
        arguments: passed on unchanged.
    """
    command = [sys.executable, "-P", "-m", "pytest", str(TOP_LEVEL / "suites"), "-c", str(TOP_LEVEL / "pytest.ini")]
    command += ["-o", f"pythonpath={shlex.quote(str(IMPORT_ROOT))}"]  # this copy, also if it is not installed
    # pytest would load the conftest.py of every folder above an added suite, which belongs to other tests.
    command += ["--noconftest", "-p", "meshproof.fixtures.plugin", "--brief"]
    command += [f"--suite={folder}" for folder in added_suites()]
    if (context := click.get_current_context(silent=True)) and LOG_LEVEL in context.meta:
        command.append(f"--log-level={context.meta[LOG_LEVEL]}")
    for name, given in options.items():
        flag = f"--{name.replace('_', '-')}"
        values = given if isinstance(given, tuple) else (given,)
        command += [flag if value is True else f"{flag}={value}" for value in values if value not in (None, False)]
    # The cache and assertion rewriting would write into site-packages. The variable also reaches nested pytest runs.
    os.environ["PYTEST_ADDOPTS"] = f"-p no:cacheprovider --assert=plain {os.environ.get('PYTEST_ADDOPTS', '')}"
    return [*command, *arguments]
