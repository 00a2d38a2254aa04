"""Remove and restore the VPC peering between two regions while pinging between nodes."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta

from meshproof.analysis.underlay.nodes import PeeringLoss, PeeringPhase, RegionPing
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Gap, ProbeOutcome
from meshproof.model.fleet import VantageKind, VantagePoint
from meshproof.polling import poll
from meshproof.probes.messages import BatchSpec
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.vantage_point import find_vantage_point, run

PING_TIMEOUT_S = 1.0
TRIES = 2
COMMAND_TIMEOUT = timedelta(seconds=20)
RECOVERY_TIMEOUT = timedelta(seconds=60)


class PeeringOutage:
    """Removes peering routes from the regional routers, which are accessible only in the lab."""

    def __init__(self, clusters: Clusters, probe_set: ProbeSet) -> None:
        self._clusters = clusters
        # Use the last node of each region, which is a worker if the region has any.
        self._hosts = {pod.region: pod for pod in probe_set.on_hosts()}
        self._pods = {pod.region: pod for pod in probe_set.on_pods()}

    @property
    def is_supported(self) -> bool:
        """Whether the environment provides access to its routers."""
        return any(point.kind is VantageKind.ROUTER for point in self._clusters.fleet.vantage_points)

    def measure_loss(self, a: str, b: str) -> PeeringLoss:
        """Ping between all regions before, during and after the loss of the peering between `a` and `b`.

        Raises:
            ProbeError: a router command failed.
        """
        was_connected = self._pods_connected(a, b)  # wait for recovery only if pods are connected now
        trials = list(self._trials(PeeringPhase.BEFORE))
        gaps = []
        with self.removed(a, b):
            trials += self._trials(PeeringPhase.WITHOUT)
        if was_connected and not poll(lambda: self._pods_connected(a, b), until=bool, within=RECOVERY_TIMEOUT):
            reason = f"not within {RECOVERY_TIMEOUT.total_seconds():g} s"
            gaps.append(Gap(a, f"pod connectivity between {a} and {b} after the peering was restored", reason))
        trials += self._trials(PeeringPhase.AFTER)
        return PeeringLoss(a, b, tuple(trials), tuple(gaps))

    @contextmanager
    def removed(self, a: str, b: str) -> Iterator[None]:
        """Delete the peering's routes on both routers, and restore them on exit.

        Raises:
            ProbeError: a router command failed.
        """
        routes: list[tuple[VantagePoint, str]] = []
        try:
            for region, other in ((a, b), (b, a)):
                router = self._router(region)
                # A router's interfaces are named after the peer regions.
                output = self._run_ip(router, "-4", "route", "show", "dev", other, "proto", "boot")
                for route in filter(None, (line.strip() for line in output.splitlines())):
                    spec = f"{route} dev {other}"
                    routes.append((router, spec))
                    self._run_ip(router, "route", "del", *spec.split())
            yield
        finally:
            for router, spec in reversed(routes):
                self._run_ip(router, "route", "replace", *spec.split())

    def _router(self, region: str) -> VantagePoint:
        router = find_vantage_point(self._clusters.fleet, VantageKind.ROUTER, region)
        if router is None:
            raise ProbeError(f"{region}: its router cannot be reached")
        return router

    @staticmethod
    def _run_ip(router: VantagePoint, *args: str) -> str:
        result = run(router, ["ip", *args], within=COMMAND_TIMEOUT)
        if result.exit_code:
            stderr = result.stderr.decode("utf-8", "replace").strip()
            raise ProbeError(f"{router.name}: ip {' '.join(args)} exited with {result.exit_code}: {stderr}")
        return result.stdout.decode("utf-8", "replace")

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
