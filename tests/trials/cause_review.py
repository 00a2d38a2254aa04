"""Compare the causes in a report with the planted fault: the places that they name, and their `confirm` commands."""

import re
import shlex
import subprocess
import sys
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from meshproof.lab.admin import COMMAND_TIMEOUT, CommandOutput
from meshproof.lab.topology import LabTopology
from meshproof.model.layer import Layer
from meshproof.paths import IMPORT_ROOT
from tests.trials.faults.model import Fault

LAB_EXEC = "meshproof lab exec "

LAB_ADVISORIES = ("NET-ROUTE-004",)
"""What a healthy lab violates with the file from `init`: it has one route reflector in each cluster."""

SHOWS_FAULT, SAME_RESULT, OUTSIDE_LAB = "shows the fault", "has the SAME result without it", "leaves the LAB"

_VOLATILE = re.compile(
    "|".join(
        (
            r"(resourceVersion|generation|uid|Resource Version|Generation|UID):.*",
            r"\d{4}-\d\d-\d\d([T ][\d:.]+Z?)?",  # a date
            r"\b\d\d:\d\d:\d\d(\.\d+)?",  # a time of day
            r"\b(\d+(\.\d+)? ?(ns|us|µs|ms|s|m|h|d))+\b",  # a duration or an age
            r"(?<![\d.])\d+\.\d+(?![\d.])",  # a measurement, unlike an address
            r"\b(Hold|Keepalive) timer:.*",  # BIRD
            r"\b(Import|Export) (updates|withdraws):.*",
            r"\bpackets \d+ bytes \d+",  # nftables
        )
    )
)
"""Output that differs between any two calls, and so says nothing about a fault."""


def wrong_places(fault: Fault, lab: LabTopology, causes: Iterable[str]) -> list[str]:
    """Return the root cause texts that name nodes or regions of the lab, but none in which the fault was planted."""
    nodes = [node.name for region in lab.regions for node in region.nodes]
    regions = [region.name for region in lab.regions]
    planted_nodes = fault.nodes(lab)
    return [
        text
        for text in causes
        if _names_only_others(text, nodes, planted_nodes) or _names_only_others(text, regions, fault.regions)
    ]


def _names_only_others(text: str, names: Iterable[str], planted: Collection[str]) -> bool:
    named = {name for name in names if name in text}
    return bool(planted and named) and named.isdisjoint(planted)


def review_incident(fault: Fault, report: Mapping[str, Any]) -> tuple[bool, list[str]]:
    """Judge whether the root causes in a compliance.json describe a planted fault that has patterns in `Fault.names`.

    Returns:
        (found, surplus). `found` is True if the first cause matches all patterns, and each further part of a combined
        fault has a cause too. `surplus` has the requirement ids of all other causes, which would send a reader to
        change something healthy.
    """
    causes = [cause for cause in (report["root_cause"], *report["other_causes"]) if cause]
    causes = [cause for cause in causes if cause["requirement"] not in LAB_ADVISORIES]
    if causes:
        first = f"{causes[0]['observed']} {causes[0]['text']}"
    else:  # an API server that only the runner cannot reach violates nothing
        first = next(row["reason"] for row in report["requirements"] if row["id"] == fault.requirement)
    is_found, others = all(re.search(name, first) for name in fault.names), causes[1:]
    if fault.layer is not Layer.AVAILABILITY:  # the pod that is down must be a symptom
        is_found &= bool(causes) and fault.requirement in causes[0]["explains"]
        is_found &= all(cause["layer"] != Layer.AVAILABILITY for cause in causes)
    for part in fault.parts[1:]:
        own = [cause for cause in others if any(region in cause["observed"] for region in part.regions)]
        is_found &= bool(own)
        others = [cause for cause in others if cause not in own[:1]]
    return is_found, [cause["requirement"] for cause in others]


def review_setup(fault: Fault, report: Mapping[str, Any]) -> tuple[bool, list[str]]:
    """Judge whether the root causes in a compliance.json name the mesh set-up step that a planted fault left out.

    Returns:
        (found, surplus). `found` is True if the run failed, and its first cause has that step and matches the patterns
        in `Fault.names`. `surplus` has the requirement ids of the other causes that fail the run although they are
        only inferred: no API object shows a missing or wrong step.
    """
    if not (first := report["root_cause"]):
        return False, []
    text = " ".join(first[key] for key in ("observed", "text", "remedy"))
    is_found = first["step"] == fault.left_out and all(re.search(name, text) for name in fault.names)
    others = [cause["requirement"] for cause in report["other_causes"] if cause["is_inferred"]]
    return is_found and report["run"]["exit"] == 1, [
        requirement for requirement in others if requirement in report["gate"]["blocking"]
    ]


def run_confirm(command: str) -> CommandOutput | None:
    """Run the shell command that a report prints to confirm a root cause, and return its output.

    Return None, and run nothing, unless each command in it is a `meshproof lab exec`.
    """
    parts = re.split(r"\n| \|\| | && | ; ", command)
    if not all(part.startswith(LAB_EXEC) for part in parts):
        return None
    return run_script(command, len(parts))


def run_script(command: str, parts: int = 1) -> CommandOutput:
    """Run a shell script, and return its exit code and output. In it, `meshproof` runs this source tree's code.

    The time limit is `COMMAND_TIMEOUT` multiplied by `parts`.
    """
    script = f'meshproof() {{ {shlex.quote(sys.executable)} -m meshproof "$@"; }}\n{command}'
    limit = ("timeout", str(COMMAND_TIMEOUT.total_seconds() * parts))  # it ends the whole process group
    result = subprocess.run(
        [*limit, "sh", "-c", script],
        cwd=IMPORT_ROOT,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    return CommandOutput(result.returncode, result.stdout, result.stderr)


def judge_confirm(with_fault: CommandOutput | None, without_fault: CommandOutput | None) -> str:
    """Return `SHOWS_FAULT` if a command's two outputs differ, else `SAME_RESULT`; `OUTSIDE_LAB` if one is None.

    Both are results of `run_confirm`. Differences in times, counters and line order do not count.
    """
    if with_fault is None or without_fault is None:
        return OUTSIDE_LAB
    return SHOWS_FAULT if stable_difference(without_fault, with_fault) else SAME_RESULT


def stable_difference(before: CommandOutput, after: CommandOutput) -> list[str]:
    """Return the lines that only one of two outputs has, with "-" or "+" as in a diff, ignoring times and counters."""
    old, new = _stable_lines(before), _stable_lines(after)
    return [*(f"- {line}" for line in old - new), *(f"+ {line}" for line in new - old)]


def _stable_lines(output: CommandOutput) -> Counter[str]:
    lines = _VOLATILE.sub("", output.out + output.err).splitlines()
    return Counter([f"exit code {output.code}", *(" ".join(line.split()) for line in lines)])
