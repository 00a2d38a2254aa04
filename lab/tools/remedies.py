"""Do in a lab exactly what a report says: run its commands, and add the firewall rules of its remedies."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import Any

from meshproof.analysis.firewall_rules import ALL_TRAFFIC
from meshproof.lab.faults.model import Control, FaultError, Step
from meshproof.lab.faults.steps.cloud import add_rule
from meshproof.lab.network.cloud import TCP, UDP
from meshproof.lab.tools.cause_review import LAB_EXEC, run_script
from meshproof.lab.topology import LabTopology
from meshproof.model.cidr import overlaps
from meshproof.model.facts import SecurityRule
from meshproof.model.setup import SetupStep

_CIDRS = r"[\d.]+/\d+(?:(?:, | and )[\d.]+/\d+)*"
_RULE = re.compile(rf"Allow (all traffic|(?:TCP|UDP|IP protocol) \d+) from ({_CIDRS}) to ({_CIDRS})")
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
    if cause["step"] not in (SetupStep.PEERINGS, SetupStep.POD_ROUTES):  # their rules are only the second guess
        steps += _rules(cause["remedy"], lab)
    return steps


def _rules(remedy: str, lab: LabTopology) -> Iterator[Step]:
    for traffic, sources, targets in _RULE.findall(remedy):
        protocol, ports = _parse_traffic(traffic)
        rule = SecurityRule("Printed", True, protocol, tuple(_networks(sources)), ports, priority=150)
        for region in lab.regions:
            if overlaps(_networks(targets), region.plan.node_cidr, region.plan.pod_cidr):
                yield add_rule(lab, region, rule)


def _parse_traffic(text: str) -> tuple[int | None, tuple[int, int] | None]:
    """Return the protocol and the ports of a `SecurityRule`."""
    if text == ALL_TRAFFIC:
        return None, None
    kind, _, number = text.rpartition(" ")
    if kind == "IP protocol":
        return int(number), None
    return {"TCP": TCP, "UDP": UDP}[kind], (int(number), int(number))


def _networks(text: str) -> Sequence[IPv4Network]:
    return [IPv4Network(each) for each in re.split(", | and ", text)]
