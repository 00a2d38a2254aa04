"""A peering of two regions' networks, taken away and brought back; and who answers whom on the underlay meanwhile."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING

from analysis.core.fleet import Stand
from analysis.facts import Gap, ProbeOutcome
from analysis.underlay.nodes import PairTrial, PeeringLoss, Phase
from probes.runtime.polling import poll

if TYPE_CHECKING:
    from analysis.core.fleet import Outpost
    from kube.cluster import Cluster
    from probes.runtime.mesh import Mesh
    from probes.runtime.probe_pods import ProbePod, ProbeSet

PING_TIMEOUT_S = 1.0
TRIES = 2
WITHIN = timedelta(seconds=20)
COMMAND_WITHIN = timedelta(seconds=20)
BACK_WITHIN = timedelta(seconds=60)


class Peerings:
    """Takes peerings away where somebody may: at the routers between the regions, which only a lab lets us use."""

    def __init__(self, mesh: Mesh, probe_set: ProbeSet) -> None:
        self._mesh = mesh
        # The last node of each region: a plain worker where there are any.
        self._hosts = {pod.region: pod for pod in probe_set.on_hosts()}
        self._pods = {pod.region: pod for pod in probe_set.on_pods()}

    @property
    def can_be_lost(self) -> bool:
        """Whether this environment lets a peering be taken away."""
        return any(post.stand is Stand.ROUTER for post in self._mesh.fleet.outposts)

    def lose(self, a: str, b: str) -> PeeringLoss:
        """Ping between all regions before the peering goes, without it, and after.

        Raises:
            ProbeError: a router did not do what it was told.
        """
        whole = self._mesh_is_whole(a, b)  # pods that do not reach each other now need not be waited for afterwards
        trials = list(self._trials(Phase.BEFORE))
        gaps = []
        with self.lost(a, b):
            trials += self._trials(Phase.WITHOUT)
        if whole and not poll(lambda: self._mesh_is_whole(a, b), until=bool, within=BACK_WITHIN):
            reason = f"not within {BACK_WITHIN.total_seconds():g} s"
            gaps.append(Gap(a, f"pods of {a} and {b} reach each other again after their peering came back", reason))
        trials += self._trials(Phase.AFTER)
        return PeeringLoss(a, b, tuple(trials), tuple(gaps))

    @contextmanager
    def lost(self, a: str, b: str) -> Iterator[None]:
        """While this lasts, neither region's router has a route by their peering.

        Raises:
            ProbeError: a router did not do what it was told.
        """
        routes: list[tuple[Outpost, str]] = []
        try:
            for region, other in ((a, b), (b, a)):
                router = self._router(region)
                # A router's devices bear the names of the regions at their other ends.
                shown = self._tell(router, "-4", "route", "show", "dev", other, "proto", "boot")
                for route in filter(None, (line.strip() for line in shown.splitlines())):
                    words = f"{route} dev {other}"
                    routes.append((router, words))
                    self._tell(router, "route", "del", *words.split())
            yield
        finally:
            for router, words in reversed(routes):
                self._tell(router, "route", "replace", *words.split())

    def _router(self, region: str) -> Outpost:
        from kube.errors import ProbeError
        from probes.runtime.vantage_point import outpost

        router = outpost(self._mesh.fleet, Stand.ROUTER, region)
        if router is None:
            raise ProbeError(f"{region}: its router cannot be reached")
        return router

    @staticmethod
    def _tell(router: Outpost, *words: str) -> str:
        from kube.errors import ProbeError
        from probes.runtime.vantage_point import run

        done = run(router, ["ip", *words], within=COMMAND_WITHIN)
        if done.exit_code:
            said = done.stderr.decode("utf-8", "replace").strip()
            raise ProbeError(f"{router.name}: ip {' '.join(words)} ended with {done.exit_code}: {said}")
        return done.stdout.decode("utf-8", "replace")

    def _trials(self, phase: Phase) -> Iterator[PairTrial]:
        for source, target, outcome, detail in self._ping(self._hosts):
            yield PairTrial(phase, source, target, outcome, detail)

    def _mesh_is_whole(self, a: str, b: str) -> bool:
        """Whether pods of the two regions answer each other: what stands on the underlay has come back too."""
        ends = {region: pod for region, pod in self._pods.items() if region in (a, b)}
        return all(outcome is ProbeOutcome.OPEN for _a, _b, outcome, _said in self._ping(ends))

    def _ping(self, ends: dict[str, ProbePod]) -> list[tuple[str, str, ProbeOutcome, str]]:
        """Every end pings every other, all at once."""
        from kube.errors import ProbeError
        from probes.runtime.agent_client import ask_probe, column

        def ping(cluster: Cluster, source: ProbePod) -> list[tuple[ProbeOutcome, str]]:
            targets = [[str(target.address), 0, target.identity] for target in others(source)]
            batch = {"kind": "icmp", "targets": targets, "timeout": PING_TIMEOUT_S, "tries": TRIES}
            (done,) = ask_probe(cluster, source, {"op": "probe", "batches": [batch]}, within=WITHIN)["batches"]
            outcomes = zip(column(done, "outcome"), column(done, "detail"), strict=True)
            return [(ProbeOutcome(outcome), detail or "") for outcome, detail in outcomes]

        def others(source: ProbePod) -> list[ProbePod]:
            return [end for end in ends.values() if end.region != source.region]

        seen = []
        for source, outcomes in self._mesh.each(ends.values(), lambda pod: pod.region, ping):
            if isinstance(outcomes, ProbeError):
                outcomes = [(ProbeOutcome.INCONCLUSIVE, str(outcomes))] * len(others(source))
            seen += [
                (source.region, target.region, outcome, detail)
                for target, (outcome, detail) in zip(others(source), outcomes, strict=True)
            ]
        return seen
