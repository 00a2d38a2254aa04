"""A partition: regions that nothing passes between, as opposed to nodes that are lost and routes that are missing.

What needs several regions cannot come about then, and nobody has to wait until that is certain.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import chain

from analysis.core.cache import once
from analysis.facts import Endpoint, ProbeOutcome, ProbeProtocol, ReachabilityMatrix, Scope


@dataclass(frozen=True)
class Cuts:
    """Pairs of regions that nothing passes between, in either direction."""

    pairs: frozenset[frozenset[str]] = frozenset()

    def between(self, one: str, other: str) -> bool:
        """Whether these two are such a pair."""
        return frozenset((one, other)) in self.pairs

    def parts(self, regions: Iterable[str]) -> tuple[tuple[str, ...], ...]:
        """The regions in groups without a way from one to another; a single group where the mesh holds together."""
        parts: list[tuple[str, ...]] = []
        for region in regions:
            near = [part for part in parts if not all(self.between(region, other) for other in part)]
            parts = [*(part for part in parts if part not in near), (*chain.from_iterable(near), region)]
        return tuple(parts)


@once
def find_cuts(matrix: ReachabilityMatrix, *, nodes: bool = False) -> Cuts:
    """The pairs of regions whose pods were seen not to reach each other; one probe that came through is enough.

    Args:
        matrix: what probes saw.
        nodes: only where the same was seen of their nodes, for what goes by nodes' addresses.
    """
    pairs = _silent(matrix)
    return Cuts(pairs & _silent(matrix, on_host=True) if nodes else pairs)


def _silent(matrix: ReachabilityMatrix, *, on_host: bool = False) -> frozenset[frozenset[str]]:
    tried: set[tuple[str, str]] = set()
    connected: set[tuple[str, str]] = set()
    for source, target, _protocol, passed in crossings(matrix, on_host=on_host):
        pair = source.region, target.region
        tried.add(pair)
        if passed:
            connected.add(pair)
    return frozenset(map(frozenset, tried)) - frozenset(map(frozenset, connected))


def crossings(
    matrix: ReachabilityMatrix, *, on_host: bool = False
) -> Iterator[tuple[Endpoint, Endpoint, ProbeProtocol, bool]]:
    """The probes between different regions that say something, of pods or of nodes: both ends, how, and if it passed.

    An agent that did not reach its own listener proves nothing: that is how a lost node is told from a lost way.
    """
    well = {agent.endpoint for agent in matrix.agents if agent.loopback_ok and not agent.error}
    sound = [endpoint if place in well else None for place, endpoint in enumerate(matrix.endpoints)]
    for protocol in ProbeProtocol:
        probes = matrix.among(Scope.BETWEEN_HOSTS if on_host else Scope.BETWEEN_CLUSTERS, protocol)
        for here, there, outcome in zip(probes.source, probes.target, probes.outcome, strict=True):
            source, target = sound[here], sound[there]
            if source is None or target is None or outcome is ProbeOutcome.INCONCLUSIVE:
                continue
            if source.region != target.region:
                yield source, target, protocol, outcome is ProbeOutcome.OPEN
