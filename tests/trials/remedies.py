"""Do in a lab exactly what a report says: run its script, and add the firewall rules that it says to check."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import Any

from meshproof.analysis.firewall_rules import ALL_TRAFFIC
from meshproof.lab.admin import CommandOutput, FaultError, LabAdmin
from meshproof.lab.network.cloud import TCP, UDP
from meshproof.lab.topology import LabTopology
from meshproof.model.cidr import overlaps
from meshproof.model.facts import SecurityRule
from meshproof.model.setup import SetupStep
from tests.trials.cause_review import LAB_EXEC, SHOWS_FAULT, judge_confirm, run_confirm, run_script
from tests.trials.faults.model import Fault, Step
from tests.trials.faults.steps.cloud import add_rule

_CIDRS = r"[\d.]+/\d+(?:(?:, | and )[\d.]+/\d+)*"
_RULES = re.compile(rf"allow (all traffic|(?:TCP|UDP|IP protocol) \d+) ((?:from {_CIDRS} to {_CIDRS}(?:; )?)+)")
_DIRECTION = re.compile(rf"from ({_CIDRS}) to ({_CIDRS})")
_CREATION = re.compile(r"(?ms)^[^\n]* create -f - <<'EOF'\n.*?^EOF$")
_CLIENT = re.compile(r"(?<![\w-])(?:kubectl|helm|cilium clustermesh) ")
_SCRIPT_TIMEOUTS = 5
"""The multiple of a command's timeout that a script gets, because it can wait for a rollout."""


@dataclass(frozen=True)
class RunPrinted:
    """A fault step that runs a report's fix script. Healing deletes the objects that the script created.

    The fault's own steps restore the objects that the script changed.
    """

    script: str

    def apply(self, admin: LabAdmin) -> None:
        """Run the script. If it fails, or would leave the lab, delete what it has created and raise FaultError."""
        try:
            _run(self.script)
        except FaultError:
            self.heal(admin, None)
            raise

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the objects that the script created."""
        for command in _CREATION.findall(self.script):
            _run(command.replace(" create -f - ", " delete --ignore-not-found -f - ", 1))


def _run(script: str) -> None:
    for line in script.splitlines():
        if _CLIENT.search(line) and LAB_EXEC not in line:
            raise FaultError(f"the report's command is not for the lab: {line}")
    if (result := run_script(script, _SCRIPT_TIMEOUTS)).code:
        raise FaultError(f"`{script}` exited with {result.code}: {result.err.strip()}")


def has_lab_script(cause: Mapping[str, Any]) -> bool:
    """Return whether a cause in compliance.json has a script that can run here: the lab has no Helm release."""
    return bool(cause["apply"]) and not (cause["step"] and SetupStep(cause["step"]).shares_identities)


def printed_steps(cause: Mapping[str, Any], lab: LabTopology) -> list[Step]:
    """Return lab steps that apply the advice of a cause in compliance.json: its script and its firewall rules."""
    steps: list[Step] = []
    if has_lab_script(cause):
        steps.append(RunPrinted(cause["apply"]))
    if cause["step"] not in (SetupStep.PEERINGS, SetupStep.POD_ROUTES):  # their rules are only the second guess
        for traffic, directions in _RULES.findall(cause["remedy"]):
            steps += _rules(traffic, directions, lab)
    return steps


def describe_trial(
    fault: Fault, cause: Mapping[str, Any], with_fault: CommandOutput | None, exit_code: int
) -> dict[str, Any]:
    """Run a cause's fix script a second time, and return the content of trial.json (tests/cases/fixes).

    Args:
        fault: what was planted.
        cause: the entry of `causes` in compliance.json that has the script.
        with_fault: the output of the cause's `confirm` command before the script ran.
        exit_code: the exit code of the meshproof run after the script.
    """
    shows_fault = None
    if with_fault:
        shows_fault = judge_confirm(with_fault, run_confirm(cause["confirm"])) == SHOWS_FAULT
    fix = {
        "kind": cause["fix"],
        "changes": cause["changes"],
        "script": cause["apply"],
        "applied_by_hand": "",
        "confirm_showed_fault": shows_fault,
        "exit_code_pasted_again": run_script(cause["apply"], _SCRIPT_TIMEOUTS).code,
    }
    return {"programs": "the lab's stand-ins", "fault": fault.summary, "fixes": [fix], "exit_code_after": exit_code}


def _rules(traffic: str, directions: str, lab: LabTopology) -> Iterator[Step]:
    protocol, ports = _parse_traffic(traffic)
    for sources, targets in _DIRECTION.findall(directions):
        rule = SecurityRule("Printed", True, protocol, tuple(_networks(sources)), ports, priority=150)
        for region in lab.regions:
            if overlaps(_networks(targets), region.plan.node_cidr, region.plan.pod_cidr):
                yield add_rule(lab, region, rule)


def _parse_traffic(text: str) -> tuple[int | None, tuple[int, int] | None]:
    """Parse a firewall rule's traffic, such as "TCP 179", into (IP protocol number, port range); None means all."""
    if text == ALL_TRAFFIC:
        return None, None
    kind, _, number = text.rpartition(" ")
    if kind == "IP protocol":
        return int(number), None
    return {"TCP": TCP, "UDP": UDP}[kind], (int(number), int(number))


def _networks(text: str) -> Sequence[IPv4Network]:
    return [IPv4Network(cidr) for cidr in re.split(", | and ", text)]
