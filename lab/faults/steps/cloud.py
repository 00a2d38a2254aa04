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
"""Transforms the `nft list chain` output of a chain."""


@dataclass(frozen=True)
class RulesChanged:
    """Edit an nftables chain on a VPC router."""

    region: LabRegion
    family: str
    chain: str
    change: Change

    def apply(self, control: Control) -> str:
        """Edit the chain and return its previous listing."""
        before = listed(control, self.region, self.family, self.chain)
        self._load(control, self.change(before))
        return before

    def heal(self, control: Control, saved: str) -> None:
        """Restore the chain."""
        self._load(control, saved)

    def _load(self, control: Control, text: str) -> None:
        flush = f"flush chain {self.family} {TABLE} {self.chain}\n"
        control.run(router(self.region), ["nft", "-f", "-"], text=flush + text)


@dataclass(frozen=True)
class RouteChanged:
    """Point a VPC route at the peering with `via`, or delete it if `via` is None."""

    region: LabRegion
    destination: str
    via: LabRegion | None

    def apply(self, control: Control) -> str:
        """Change the route and return the previous one."""
        location = router(self.region)
        before = control.run(location, ["ip", "-4", "route", "show", "exact", self.destination]).out.strip()
        control.run(location, ["ip", "route", "del", *before.split()])
        if self.via is not None:
            (hop,) = kernel_routes(control, location, str(self.via.plan.network))
            control.run(location, ["ip", "route", "add", self.destination, "via", hop["gateway"]])
        return before

    def heal(self, control: Control, saved: str) -> None:
        """Restore the route."""
        control.run(router(self.region), ["ip", "route", "replace", *saved.split()])


@dataclass(frozen=True)
class LinkShut:
    """Set a link of a VPC router down, which also removes its routes."""

    region: LabRegion
    device: str

    def apply(self, control: Control) -> list[str]:
        """Set the link down and return its routes."""
        location = router(self.region)
        routes = control.run(location, ["ip", "-4", "route", "show", "dev", self.device, "proto", "boot"]).out
        control.run(location, ["ip", "link", "set", self.device, "down"])
        return routes.splitlines()

    def heal(self, control: Control, saved: list[str]) -> None:
        """Set the link up and restore its routes."""
        commands = [f"link set {self.device} up", *(f"route replace {route} dev {self.device}" for route in saved)]
        control.run(router(self.region), ["ip", "-batch", "-"], text="\n".join(commands) + "\n")


def router(region: LabRegion) -> str:
    """Return the `Control.run` location of a region's VPC router."""
    return f"{region.name}/vpc"


def listed(control: Control, region: LabRegion, family: str, chain: str) -> str:
    """Return the `nft` listing of a chain on a VPC router."""
    return control.run(router(region), ["nft", "-n", "list", "chain", family, TABLE, chain]).out


def with_rule(rule: SecurityRule) -> Change:
    """Return an edit that inserts a rule at the top of the chain."""
    return lambda text: re.sub(r"(\tchain .*\{\n)", rf"\g<1>\t\t{rule_text(rule)}\n", text, count=1)


def without_rule(name: str) -> Change:
    """Return an edit that deletes the named rules, regardless of priority."""
    return lambda text: "".join(line for line in text.splitlines(keepends=True) if not _is(line, name))


def from_sources(name: str, sources: str) -> Change:
    """Return an edit that sets the sources of a rule, in nftables syntax; "" matches any source."""
    match = f"ip saddr {sources} " if sources else ""

    def change(text: str) -> str:
        return "".join(
            re.sub(r"ip saddr (\{[^}]*\}|\S+) ", match, line) if _is(line, name) else line
            for line in text.splitlines(keepends=True)
        )

    return change


def group_changed(lab: LabTopology, region: LabRegion, change: Change) -> RulesChanged:
    """Return a step that edits the security group of a region's nodes."""
    return RulesChanged(region, "bridge", security_group(lab, region).name, change)


def group_says(lab: LabTopology, region: LabRegion, pattern: str, *, says: bool = True) -> Confirm:
    """Confirm that a regular expression matches, or does not match, the listing of a region's security group."""
    group = security_group(lab, region).name
    return lambda control: bool(re.search(pattern, listed(control, region, "bridge", group))) is says


def _is(line: str, name: str) -> bool:
    """Return whether a line of an `nft` listing is the named rule."""
    return re.search(rf'comment "(\d+ )?{re.escape(name)}"', line) is not None
