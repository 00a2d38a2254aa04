"""Detect network partitions between regions, and dead paths between nodes, from the reachability matrix.

Operations that need that connectivity use this to fail fast instead of timing out.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from meshproof.model.cache import cached_on_facts
from meshproof.model.facts import ProbeEndpoint, ProbeOutcome, ProbeProtocol, ProbeScope, ReachabilityMatrix
from meshproof.model.formatting import NodeKey

NodePaths = frozenset[tuple[NodeKey, NodeKey]]
"""The (source, target) nodes of paths between pods."""

NOT_ATTEMPTED = "not attempted: probe pods on the same path do not reach each other"

_LOST = (ProbeOutcome.DROPPED, ProbeOutcome.PROHIBITED)


@dataclass(frozen=True)
class Partitions:
    """The region pairs that have no connectivity in either direction."""

    pairs: frozenset[frozenset[str]] = frozenset()

    def between(self, region: str, other: str) -> bool:
        """Return whether two regions are partitioned from each other."""
        return frozenset((region, other)) in self.pairs

    def components(self, regions: Iterable[str]) -> tuple[tuple[str, ...], ...]:
        """Group the regions into connected components."""
        components: list[tuple[str, ...]] = []
        for region in regions:
            separate: list[tuple[str, ...]] = []
            connected: list[str] = []
            for component in components:
                if all(self.between(region, other) for other in component):
                    separate.append(component)
                else:
                    connected += component
            components = [*separate, (*connected, region)]
        return tuple(components)


@cached_on_facts
def find_partitions(matrix: ReachabilityMatrix, *, nodes: bool = False) -> Partitions:
    """Return the region pairs for which every conclusive pod probe failed.

    Args:
        matrix: the probe results.
        nodes: require that every node-to-node probe failed too.
    """
    pairs = _unreachable_pairs(matrix)
    return Partitions(pairs & _unreachable_pairs(matrix, on_host=True) if nodes else pairs)


@cached_on_facts
def find_dead_paths(matrix: ReachabilityMatrix) -> NodePaths:
    """Return the (source, target) nodes between whose pods every probe of every protocol was dropped or prohibited."""
    healthy = _healthy_endpoints(matrix)
    nodes = [(endpoint.region, endpoint.node) for endpoint in matrix.endpoints]
    scopes = (ProbeScope.BETWEEN_CLUSTERS, ProbeScope.INSIDE_CLUSTER)
    selections = [matrix.select(scope, protocol) for scope in scopes for protocol in ProbeProtocol]
    if not any(probes.lost for probes in selections):
        return frozenset()
    lost, others = set(), set()
    for probes in selections:
        for source, target, outcome in zip(probes.source, probes.target, probes.outcome, strict=True):
            if outcome in _LOST and {source, target} <= healthy:
                lost.add((nodes[source], nodes[target]))
            else:
                others.add((nodes[source], nodes[target]))
    return frozenset(lost - others)


def _unreachable_pairs(matrix: ReachabilityMatrix, *, on_host: bool = False) -> frozenset[frozenset[str]]:
    probed: set[tuple[str, str]] = set()
    connected: set[tuple[str, str]] = set()
    for source, target, _protocol, passed in cross_region_probes(matrix, on_host=on_host):
        pair = source.region, target.region
        probed.add(pair)
        if passed:
            connected.add(pair)
    return frozenset(map(frozenset, probed)) - frozenset(map(frozenset, connected))


def cross_region_probes(
    matrix: ReachabilityMatrix, *, on_host: bool = False
) -> Iterator[tuple[ProbeEndpoint, ProbeEndpoint, ProbeProtocol, bool]]:
    """Yield (source, target, protocol, passed) for each conclusive cross-region probe between pods or hosts.

    `on_host` selects the hosts. Endpoints that failed their loopback self-check are excluded, which distinguishes a
    node failure from a path failure.
    """
    healthy = _healthy_endpoints(matrix)
    endpoints = [endpoint if index in healthy else None for index, endpoint in enumerate(matrix.endpoints)]
    for protocol in ProbeProtocol:
        probes = matrix.select(ProbeScope.BETWEEN_HOSTS if on_host else ProbeScope.BETWEEN_CLUSTERS, protocol)
        for source_index, target_index, outcome in zip(probes.source, probes.target, probes.outcome, strict=True):
            source, target = endpoints[source_index], endpoints[target_index]
            if source is None or target is None:
                continue
            if source.region != target.region and outcome is not ProbeOutcome.INCONCLUSIVE:
                yield source, target, protocol, outcome is ProbeOutcome.OPEN


def _healthy_endpoints(matrix: ReachabilityMatrix) -> set[int]:
    """Return the indexes in `matrix.endpoints` of those whose probe agent ran and passed its loopback self-check."""
    running = [agent for agent in matrix.agents if not agent.error]
    return {agent.endpoint for agent in running if agent.loopback_ok}
