"""Steps on a VPC router: security group rules, routes and peering links."""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace

from meshproof.lab.admin import FaultError, LabAdmin
from meshproof.lab.network.cloud import TABLE, rule_text, security_group
from meshproof.lab.topology import AZURE, LabRegion, LabTopology
from meshproof.model.facts import SecurityRule
from tests.trials.faults.model import NftFilter
from tests.trials.faults.steps.node import chain, kernel_routes

ChainEdit = Callable[[str], str]
"""Transforms the `nft list chain` output of a chain."""


@dataclass(frozen=True)
class EditRouterChain:
    """Edit an nftables chain on a VPC router."""

    region: LabRegion
    family: str
    chain: str
    change: ChainEdit

    def apply(self, admin: LabAdmin) -> str:
        """Edit the chain and return its previous listing. Raises FaultError."""
        listing = ["nft", "-n", "list", "chain", self.family, TABLE, self.chain]
        before = admin.run(router_location(self.region), listing).out
        if (after := self.change(before)) == before:
            raise FaultError(f"{router_location(self.region)}: the edit does not change the chain {self.chain}")
        self._load(admin, after)
        return before

    def heal(self, admin: LabAdmin, saved: str) -> None:
        """Restore the chain."""
        self._load(admin, saved)

    def _load(self, admin: LabAdmin, text: str) -> None:
        flush = f"flush chain {self.family} {TABLE} {self.chain}\n"
        admin.run(router_location(self.region), ["nft", "-f", "-"], text=flush + text)


@dataclass(frozen=True)
class ChangeVpcRoute:
    """A fault step that redirects a region's VPC route to `destination` over the peering with the region `via`.

    If `via` is None, the route is deleted.
    """

    region: LabRegion
    destination: str
    via: LabRegion | None

    def apply(self, admin: LabAdmin) -> str:
        """Change the route and return the previous one."""
        location = router_location(self.region)
        before = admin.run(location, ["ip", "-4", "route", "show", "exact", self.destination]).out.strip()
        admin.run(location, ["ip", "route", "del", *before.split()])
        if self.via is not None:
            (hop,) = kernel_routes(admin, location, str(self.via.plan.network))
            admin.run(location, ["ip", "route", "add", self.destination, "via", hop["gateway"]])
        return before

    def heal(self, admin: LabAdmin, saved: str) -> None:
        """Restore the route."""
        admin.run(router_location(self.region), ["ip", "route", "replace", *saved.split()])


@dataclass(frozen=True)
class SetLinkDown:
    """Set a link of a VPC router down, which also removes its routes."""

    region: LabRegion
    device: str

    def apply(self, admin: LabAdmin) -> list[str]:
        """Set the link down and return its routes."""
        location = router_location(self.region)
        routes = admin.run(location, ["ip", "-4", "route", "show", "dev", self.device, "proto", "boot"]).out
        admin.run(location, ["ip", "link", "set", self.device, "down"])
        return routes.splitlines()

    def heal(self, admin: LabAdmin, saved: list[str]) -> None:
        """Set the link up and restore its routes."""
        commands = [f"link set {self.device} up", *(f"route replace {route} dev {self.device}" for route in saved)]
        admin.run(router_location(self.region), ["ip", "-batch", "-"], text="\n".join(commands) + "\n")


def router_location(region: LabRegion) -> str:
    """Return the `LabAdmin.run` location of a region's VPC router."""
    return f"{region.name}/vpc"


def drop_in_vpc(region: LabRegion, *matches: str) -> NftFilter:
    """Return a step that drops matching packets on a VPC router, in a table separate from the cloud's rules."""
    return NftFilter(router_location(region), chain("forward", "; ".join(f"{match} counter drop" for match in matches)))


def with_rule(rule: SecurityRule) -> ChainEdit:
    """Return an edit that inserts a security group rule at the top of an nftables chain listing."""
    return lambda text: re.sub(r"(\tchain .*\{\n)", rf"\g<1>\t\t{rule_text(rule)}\n", text, count=1)


def without_rule(name: str) -> ChainEdit:
    """Return an edit that deletes the rules called `name`, of any priority, from an nftables chain listing."""
    return lambda text: "".join(line for line in text.splitlines(keepends=True) if not is_rule(line, name))


def with_sources(name: str, sources: str) -> ChainEdit:
    """Return an edit that sets the sources of the security group rule `name`, in nftables syntax; "" matches any."""
    match = f"ip saddr {sources} " if sources else ""

    def change(text: str) -> str:
        return "".join(
            re.sub(r"ip saddr (\{[^}]*\}|\S+) ", match, line) if is_rule(line, name) else line
            for line in text.splitlines(keepends=True)
        )

    return change


def edit_security_group(lab: LabTopology, region: LabRegion, change: ChainEdit) -> EditRouterChain:
    """Return a step that edits the security group of a region's nodes."""
    return EditRouterChain(region, "bridge", security_group(lab, region).name, change)


def add_rule(lab: LabTopology, region: LabRegion, rule: SecurityRule) -> EditRouterChain:
    """Return a step that adds a rule to the security group of a region's nodes. Only Azure uses the rule's priority."""
    return edit_security_group(lab, region, with_rule(rule if lab.cloud == AZURE else replace(rule, priority=None)))


def is_rule(line: str, name: str) -> bool:
    """Return whether a line of an `nft` listing is the named rule."""
    return re.search(rf'comment "(\d+ )?{re.escape(name)}"', line) is not None
