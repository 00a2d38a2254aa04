"""Derive from the pods' probes which addresses of other clusters each node has a working route to."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address

from meshproof.analysis.reachability.partition import cross_region_probes
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.model.facts import Inventory, ReachabilityMatrix
from meshproof.model.facts.findings import node_gap
from meshproof.model.formatting import NodeKey, missing_region_gaps
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding


@dataclass
class ProbedAddresses:
    """The remote pod addresses with which a node's probes passed (`reached`) or `failed`, in either direction.

    An address in both sets has a working route.
    """

    reached: set[IPv4Address] = field(default_factory=set)
    failed: set[IPv4Address] = field(default_factory=set)

    def add(self, address: IPv4Address, *, passed: bool) -> None:
        """Record whether a probe of a remote pod address passed."""
        (self.reached if passed else self.failed).add(address)


def probed_addresses(matrix: ReachabilityMatrix) -> defaultdict[NodeKey, ProbedAddresses]:
    """Return, by node, the remote pod addresses with which conclusive probes passed or failed.

    A probe counts for the target's node as well as the source's, because the reply needs a route too.
    """
    probed: defaultdict[NodeKey, ProbedAddresses] = defaultdict(ProbedAddresses)
    for source, target, _, passed in cross_region_probes(matrix):
        probed[source.region, source.node].add(target.address, passed=passed)
        probed[target.region, target.node].add(source.address, passed=passed)
    return probed


def probe_gaps(
    plan: Plan, inventory: Inventory, matrix: ReachabilityMatrix, probed: Mapping[NodeKey, ProbedAddresses]
) -> Iterator[Finding]:
    """Yield an inconclusive finding for each node that lacks a conclusive probe with some other region.

    A planned region without nodes gets one too. A region without any probe pod causes findings for its own nodes, and
    not for every node that could not probe it.
    """
    regions = {endpoint.address: endpoint.region for endpoint in matrix.endpoints if not endpoint.on_host}
    nodes = planned_nodes(plan, inventory)
    yield from missing_region_gaps(plan, (node.region for node in nodes), "its nodes")
    for node in nodes:
        results = probed.get((node.region, node.name), ProbedAddresses())
        covered = {regions[address] for address in results.reached | results.failed}
        if not covered or set(regions.values()) - covered - {node.region}:
            yield node_gap(node, "probes with every other cluster", matrix.gaps)
