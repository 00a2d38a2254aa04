"""Steps on a VPC router: security group rules, routes and peering links."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass

from analysis.facts import SecurityRule
from lab.faults.model import Confirm, Control
from lab.faults.steps.node import kernel_routes
from lab.network.cloud import TABLE, rule_text, security_group
from lab.topology import LabRegion, LabTopology

Change = Callable[[str], str]
"""From a chain as `nft` lists it to what it is to be."""


@dataclass(frozen=True)
class RulesChanged:
    """A chain of a VPC router's rules, edited."""

    region: LabRegion
    family: str
    chain: str
    change: Change

    def apply(self, control: Control) -> str:
        """Edit it and remember how it was."""
        before = listed(control, self.region, self.family, self.chain)
        self._load(control, self.change(before))
        return before

    def heal(self, control: Control, memory: str) -> None:
        """Put it back as it was."""
        self._load(control, memory)

    def _load(self, control: Control, text: str) -> None:
        flush = f"flush chain {self.family} {TABLE} {self.chain}\n"
        control.run(router(self.region), ["nft", "-f", "-"], text=flush + text)


@dataclass(frozen=True)
class RouteChanged:
    """A route of a VPC's route table that leads to another region's network, or is not there at all."""

    region: LabRegion
    destination: str
    via: LabRegion | None

    def apply(self, control: Control) -> str:
        """Change it and remember how it was."""
        there = router(self.region)
        before = control.run(there, ["ip", "-4", "route", "show", "exact", self.destination]).out.strip()
        control.run(there, ["ip", "route", "del", *before.split()])
        if self.via is not None:
            (hop,) = kernel_routes(control, there, str(self.via.plan.network))
            control.run(there, ["ip", "route", "add", self.destination, "via", hop["gateway"]])
        return before

    def heal(self, control: Control, memory: str) -> None:
        """Put it back as it was."""
        control.run(router(self.region), ["ip", "route", "replace", *memory.split()])


@dataclass(frozen=True)
class LinkShut:
    """A leg of a VPC's router, shut; its routes go with it."""

    region: LabRegion
    device: str

    def apply(self, control: Control) -> list[str]:
        """Shut it and remember the routes that led there."""
        there = router(self.region)
        routes = control.run(there, ["ip", "-4", "route", "show", "dev", self.device, "proto", "boot"]).out
        control.run(there, ["ip", "link", "set", self.device, "down"])
        return routes.splitlines()

    def heal(self, control: Control, memory: list[str]) -> None:
        """Open it, and let the routes lead there again."""
        orders = [f"link set {self.device} up", *(f"route replace {route} dev {self.device}" for route in memory)]
        control.run(router(self.region), ["ip", "-batch", "-"], text="\n".join(orders) + "\n")


def router(region: LabRegion) -> str:
    """The region's router as `Control.run` names it."""
    return f"{region.name}/vpc"


def listed(control: Control, region: LabRegion, family: str, chain: str) -> str:
    """A chain of the router's rules as `nft` lists it."""
    return control.run(router(region), ["nft", "-n", "list", "chain", family, TABLE, chain]).out


def with_rule(rule: SecurityRule) -> Change:
    """One more rule, before all others."""
    return lambda text: re.sub(r"(\tchain .*\{\n)", rf"\g<1>\t\t{rule_text(rule)}\n", text, count=1)


def without_rule(name: str) -> Change:
    """Without the rules of that name, whatever their priority."""
    return lambda text: "".join(line for line in text.splitlines(keepends=True) if not _is(line, name))


def from_sources(name: str, sources: str) -> Change:
    """The rule of that name with other sources: `nft`'s words, none at all for anybody."""
    words = f"ip saddr {sources} " if sources else ""

    def change(text: str) -> str:
        return "".join(
            re.sub(r"ip saddr (\{[^}]*\}|\S+) ", words, line) if _is(line, name) else line
            for line in text.splitlines(keepends=True)
        )

    return change


def group_changed(lab: LabTopology, region: LabRegion, change: Change) -> RulesChanged:
    """The security group of the region's nodes, edited."""
    return RulesChanged(region, "bridge", security_group(lab, region).name, change)


def group_says(lab: LabTopology, region: LabRegion, pattern: str, *, says: bool = True) -> Confirm:
    """A line of the region's security group matches that pattern, or none does."""
    group = security_group(lab, region).name
    return lambda control: bool(re.search(pattern, listed(control, region, "bridge", group))) is says


def _is(line: str, name: str) -> bool:
    return re.search(rf'comment "(\d+ )?{re.escape(name)}"', line) is not None
