"""Do in a lab exactly what a report says: run its commands, and add the firewall rules of its remedies."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import Any

from meshproof.lab.faults.model import Control, FaultError, Step
from meshproof.lab.faults.steps.cloud import add_rule
from meshproof.lab.network.cloud import TCP, UDP
from meshproof.lab.tools.cause_review import LAB_EXEC, run_script
from meshproof.lab.topology import LabTopology
from meshproof.model.facts import SecurityRule
from meshproof.model.setup import SetupStep

_CIDRS = r"[\d.]+/\d+(?:(?:, | and )[\d.]+/\d+)*"
_RULE = re.compile(rf"Allow (TCP|UDP|IP protocol) (\d+) from ({_CIDRS}) to ({_CIDRS})")
_COMMAND = re.compile(r"(?ms)^[^\n]*<<'EOF'\n.*?^EOF$|^[^\n]+$")
_CREATE, _DELETE = " create -f - ", " delete --ignore-not-found -f - "


@dataclass(frozen=True)
class RunPrinted:
    """Run one command of a report. Healing deletes what it created; the fault's own steps restore what it changed."""

    command: str

    def apply(self, control: Control) -> None:
        """Run it. Raises FaultError if it fails, or would leave the lab."""
        _run(self.command)

    def heal(self, control: Control, saved: None) -> None:
        """Delete its object, if it created one."""
        if _CREATE in self.command:
            _run(self.command.replace(_CREATE, _DELETE, 1))


def _run(command: str) -> None:
    if not command.startswith(LAB_EXEC):
        raise FaultError(f"the report's command is not for the lab: {command}")
    if (result := run_script(command)).code:
        raise FaultError(f"`{command}` exited with {result.code}: {result.err.strip()}")


def printed_steps(cause: Mapping[str, Any], lab: LabTopology) -> list[Step]:
    """Return the steps that perform the remedy of a cause in compliance.json; none if it prints no object or rule."""
    steps: list[Step] = [RunPrinted(command) for command in _COMMAND.findall(cause["apply"])]
    if cause["step"] != SetupStep.PEERINGS:  # its rules are only for networks that are connected
        steps += _rules(cause["remedy"], lab)
    return steps


def _rules(remedy: str, lab: LabTopology) -> Iterator[Step]:
    for kind, text, sources, targets in _RULE.findall(remedy):
        number = int(text)
        protocol, ports = {"TCP": (TCP, (number, number)), "UDP": (UDP, (number, number))}.get(kind, (number, None))
        rule = SecurityRule("Printed", True, protocol, tuple(_networks(sources)), ports, priority=150)
        for region in lab.regions:
            if any(region.plan.node_cidr.subnet_of(each) for each in _networks(targets)):
                yield add_rule(lab, region, rule)


def _networks(text: str) -> Sequence[IPv4Network]:
    return [IPv4Network(each) for each in re.split(", | and ", text)]
