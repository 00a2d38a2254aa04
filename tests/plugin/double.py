"""A double of an environment, for tests of the plugins: it writes down what is done to it."""

from __future__ import annotations

import os
from dataclasses import replace
from ipaddress import IPv4Address
from pathlib import Path
from threading import Event
from typing import TYPE_CHECKING

from analysis.core.fleet import Capability, ClusterHandle, Fleet
from analysis.facts import (
    AgentHealth,
    Endpoint,
    Inventory,
    Node,
    Probe,
    ProbeOutcome,
    ProbeProtocol,
    ReachabilityMatrix,
)
from lab.topology import aws_calico
from provision.errors import ProvisionError

if TYPE_CHECKING:
    from provision.provider import Progress
    from storage.run_folder import Run

ALL = frozenset(Capability)


def fleet_of(name: str = "double", capabilities: frozenset[Capability] = ALL) -> Fleet:
    plan = replace(aws_calico(name).plan, name=name, waivers=())
    clusters = tuple(ClusterHandle(region.name, "/nowhere/kubeconfig", region.name) for region in plan.regions)
    return Fleet(plan, "double", clusters, capabilities, (("encapsulation", "VXLAN for IPIP"),), "v1.31.4")


def matrix_of(fleet: Fleet, outcome: ProbeOutcome) -> ReachabilityMatrix:
    """The first two regions have a pod and a node each that probe their like in the other, with that outcome."""
    ends = tuple(
        Endpoint(region.name, "node-1", f"{region.name}-{on_host}", IPv4Address("10.0.1.10"), on_host)
        for on_host in (False, True)
        for region in fleet.plan.regions[:2]
    )
    probes = tuple(Probe(source, source + 1, ProbeProtocol.TCP, 80, outcome) for source in (0, 2))
    return ReachabilityMatrix(ends, probes, tuple(AgentHealth(number, loopback_ok=True) for number in range(4)))


class DoubleSource:
    """Up, down and observe, each a line in `log`, so that a test can count them across processes."""

    environment = "double"
    title = "double (nothing real)"
    live = True

    def __init__(
        self,
        log: Path,
        *,
        capabilities: frozenset[Capability] = ALL,
        broken: str = "",
        slow: float = 0.0,
        probes: str = "open",
        plan: dict | None = None,
    ) -> None:
        self._plan = plan or {}
        self._log = log
        self._capabilities = capabilities
        self._broken = broken
        self._slow = slow
        self._probes = ProbeOutcome(probes)

    def open(self, run: Run, progress: Progress) -> Fleet:
        self._say("up")
        progress.stage("nothing")
        if self._broken == "up":
            raise ProvisionError("the double was told to fail", remedy="tell it something else")
        if self._broken == "ctrl-c":
            raise KeyboardInterrupt
        fleet = fleet_of(self.environment, self._capabilities)
        return replace(fleet, plan=replace(fleet.plan, **self._plan))

    def close(self, run: Run) -> None:
        if "PYTEST_XDIST_WORKER" not in os.environ:
            self._say("down")
        if self._broken == "down":
            raise ProvisionError("the double would not go")

    def settle(self, family: str, run: Run, fleet: Fleet, cuts: object) -> None:
        pass

    def observe(self, family: str, run: Run, fleet: Fleet) -> object:
        self._say(f"observe {family}")
        Event().wait(self._slow)
        if self._broken == "observe":
            raise OSError("the double is blind")
        if family == "reachability":
            return matrix_of(fleet, self._probes)
        if family != "inventory":
            raise OSError("the double sees only the inventory")
        nodes = tuple(
            Node(region.name, f"{region.name}-node-1", IPv4Address("10.0.1.10"), ready=True)
            for region in fleet.plan.regions
        )
        return Inventory(nodes, (), ())

    def _say(self, what: str) -> None:
        with self._log.open("a", encoding="utf-8") as log:
            log.write(f"{what}\n")
