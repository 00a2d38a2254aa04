"""Detect network partitions between regions from the reachability matrix.

Operations that need cross-region connectivity use this to fail fast instead of timing out.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain

from analysis.core.cache import once
from analysis.facts import Endpoint, ProbeOutcome, ProbeProtocol, ReachabilityMatrix, Scope


@dataclass(frozen=True)
class Cuts:
    """The region pairs that have no connectivity in either direction."""

    pairs: frozenset[frozenset[str]] = frozenset()

    def between(self, region: str, other: str) -> bool:
        """Return whether two regions are partitioned from each other."""
        return frozenset((region, other)) in self.pairs

    def parts(self, regions: Iterable[str]) -> tuple[tuple[str, ...], ...]:
        """Group the regions into connected components."""
        components: list[tuple[str, ...]] = []
        for region in regions:
            adjacent = [
                component for component in components if not all(self.between(region, other) for other in component)
            ]
            components = [
                *(component for component in components if component not in adjacent),
                (*chain.from_iterable(adjacent), region),
            ]
        return tuple(components)


@once
def find_cuts(matrix: ReachabilityMatrix, *, nodes: bool = False) -> Cuts:
    """Return the region pairs for which every conclusive pod probe failed.

    Args:
        matrix: the probe results.
        nodes: require that every node-to-node probe failed too.
    """
    pairs = _silent(matrix)
    return Cuts(pairs & _silent(matrix, on_host=True) if nodes else pairs)


def _silent(matrix: ReachabilityMatrix, *, on_host: bool = False) -> frozenset[frozenset[str]]:
    probed: set[tuple[str, str]] = set()
    connected: set[tuple[str, str]] = set()
    for source, target, _protocol, passed in crossings(matrix, on_host=on_host):
        pair = source.region, target.region
        probed.add(pair)
        if passed:
            connected.add(pair)
    return frozenset(map(frozenset, probed)) - frozenset(map(frozenset, connected))


def crossings(
    matrix: ReachabilityMatrix, *, on_host: bool = False
) -> Iterator[tuple[Endpoint, Endpoint, ProbeProtocol, bool]]:
    """Yield (source, target, protocol, passed) for each conclusive cross-region probe between pods or hosts.

    Endpoints that failed their loopback control are excluded, which distinguishes a node failure from a path failure.
    """
    healthy = {agent.endpoint for agent in matrix.agents if agent.loopback_ok and not agent.error}
    endpoints = [endpoint if index in healthy else None for index, endpoint in enumerate(matrix.endpoints)]
    for protocol in ProbeProtocol:
        probes = matrix.among(Scope.BETWEEN_HOSTS if on_host else Scope.BETWEEN_CLUSTERS, protocol)
        for source_index, target_index, outcome in zip(probes.source, probes.target, probes.outcome, strict=True):
            source, target = endpoints[source_index], endpoints[target_index]
            if source is None or target is None or outcome is ProbeOutcome.INCONCLUSIVE:
                continue
            if source.region != target.region:
                yield source, target, protocol, outcome is ProbeOutcome.OPEN
