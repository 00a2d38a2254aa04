"""Remove and restore the VPC peering between two regions while pinging between nodes."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import ClassVar

from meshproof.analysis.underlay.nodes import PeeringLoss, PeeringPhase, RegionPing
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model import disruption
from meshproof.model.facts import Gap, ProbeOutcome
from meshproof.model.fleet import VantageKind, VantagePoint
from meshproof.polling import poll
from meshproof.probes.messages import BatchSpec
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.vantage_point import find_vantage_point, run
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.guard import OutageSteps
from meshproof.scenarios.disruptor import Disruptor

PING_TIMEOUT_S = 1.0
TRIES = 2
COMMAND_TIMEOUT = timedelta(seconds=20)
RECOVERY_TIMEOUT = timedelta(seconds=60)


@dataclass(frozen=True)
class RestoreRoutes:
    """The rollback that restores a lab router's peering `routes`. `command` is the prefix that runs `ip` there."""

    kind: ClassVar[str] = "peering-routes"

    region: str
    command: list[str]
    routes: list[str]

    def apply(self) -> str:
        """Add the routes again. Raises OutageError."""
        router = VantagePoint(VantageKind.ROUTER, f"router of {self.region}", tuple(self.command))
        for route in reversed(self.routes):
            _run_ip(router, f"route replace {route}")
        return f"{self.region}: peering routes restored"


def _run_ip(router: VantagePoint, arguments: str) -> str:
    try:
        result = run(router, ["ip", *arguments.split()], within=COMMAND_TIMEOUT)
    except ProbeError as error:
        raise OutageError(str(error)) from error
    if result.exit_code:
        stderr = result.stderr.decode("utf-8", "replace").strip()
        raise OutageError(f"ip {arguments} exited with {result.exit_code}: {stderr}", where=router.name)
    return result.stdout.decode("utf-8", "replace")


class PeeringOutage:
    """Removes peering routes from the regional routers, which are accessible only in the lab."""

    def __init__(self, clusters: Clusters, probe_set: ProbeSet, disruptor: Disruptor) -> None:
        self._clusters = clusters
        self._disruptor = disruptor
        # Use the last node of each region, which is a worker if the region has any.
        self._hosts = {pod.region: pod for pod in probe_set.on_hosts()}
        self._pods = {pod.region: pod for pod in probe_set.on_pods()}

    def measure_loss(self, a: str, b: str) -> PeeringLoss:
        """Ping between all regions before, during and after the loss of the peering between `a` and `b`.

        Raises:
            RequirementInconclusive: the removal was refused, or a router command failed.
        """
        was_connected = self._pods_connected(a, b)  # wait for recovery only if pods are connected now
        trials = list(self._trials(PeeringPhase.BEFORE))
        gaps = []
        with self._disruptor.applied(disruption.REMOVE_PEERING, [a, b], partial(self._plan_removal, a, b)):
            trials += self._trials(PeeringPhase.WITHOUT)
        if was_connected and not poll(lambda: self._pods_connected(a, b), until=bool, within=RECOVERY_TIMEOUT):
            reason = f"not within {RECOVERY_TIMEOUT.total_seconds():g} s"
            gaps.append(Gap(a, f"pod connectivity between {a} and {b} after the peering was restored", reason))
        trials += self._trials(PeeringPhase.AFTER)
        return PeeringLoss(a, b, tuple(trials), tuple(gaps))

    def _plan_removal(self, a: str, b: str) -> OutageSteps:
        rollbacks = (self._read_routes(a, peer=b), self._read_routes(b, peer=a))

        def inject() -> tuple[()]:
            for rollback in rollbacks:
                for route in rollback.routes:
                    _run_ip(self._router(rollback.region), f"route del {route}")
            return ()

        return OutageSteps(rollbacks, inject)

    def _read_routes(self, region: str, *, peer: str) -> RestoreRoutes:
        router = self._router(region)
        output = _run_ip(router, f"-4 route show dev {peer} proto boot")  # interfaces are named after the peer regions
        routes = [f"{line.strip()} dev {peer}" for line in output.splitlines() if line.strip()]
        return RestoreRoutes(region, list(router.command), routes)

    def _router(self, region: str) -> VantagePoint:
        router = find_vantage_point(self._clusters.fleet, VantageKind.ROUTER, region)
        if router is None:
            raise ProbeError(f"{region}: its router cannot be reached")
        return router

    def _trials(self, phase: PeeringPhase) -> Iterator[RegionPing]:
        for source, target, outcome, detail in self._ping(self._hosts):
            yield RegionPing(phase, source, target, outcome, detail)

    def _pods_connected(self, a: str, b: str) -> bool:
        probes = {region: pod for region, pod in self._pods.items() if region in (a, b)}
        return all(outcome is ProbeOutcome.OPEN for _a, _b, outcome, _detail in self._ping(probes))

    def _ping(self, probes: dict[str, ProbePod]) -> list[tuple[str, str, ProbeOutcome, str]]:
        """Ping between all regions concurrently; return (source region, target region, outcome, detail)."""

        def ping(cluster: Cluster, source: ProbePod) -> list[tuple[ProbeOutcome, str]]:
            targets = [(str(target.address), 0, target.identity) for target in others(source)]
            batch = BatchSpec(kind="icmp", targets=targets, timeout=PING_TIMEOUT_S, tries=TRIES)
            (result,) = run_operation(cluster, source, ops.probe(batches=[batch]))["batches"]
            outcomes = zip(column(result, "outcome"), column(result, "detail"), strict=True)
            return [(ProbeOutcome(outcome), detail or "") for outcome, detail in outcomes]

        def others(source: ProbePod) -> list[ProbePod]:
            return [probe for probe in probes.values() if probe.region != source.region]

        results = []
        for source, outcomes in self._clusters.each(probes.values(), lambda pod: pod.region, ping):
            if isinstance(outcomes, ProbeError):
                outcomes = [(ProbeOutcome.INCONCLUSIVE, str(outcomes))] * len(others(source))
            results += [
                (source.region, target.region, outcome, detail)
                for target, (outcome, detail) in zip(others(source), outcomes, strict=True)
            ]
        return results
