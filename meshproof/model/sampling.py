"""Sample the ordered node pairs of a large mesh, so that the number of probes grows linearly with the nodes.

All probes between nodes use this design. The nodes of each region are shuffled by the seed, and each is paired with the
next few nodes of every region, in both directions. Every node is thus a source and a target in every directed pair of
regions: a fault of a node or a region is always probed, but a fault of a single node pair only by chance.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from itertools import product
from typing import Protocol

from meshproof.model.formatting import NodeKey, group_by_location

PEERS = 8

type NodePair = tuple[NodeKey, NodeKey]


class OnNode(Protocol):
    """Something that belongs to a node, such as a probe pod or a route."""

    @property
    def region(self) -> str:
        """The node's region."""

    @property
    def node(self) -> str:
        """The node's name."""


@dataclass(frozen=True)
class NodeSample:
    """A seeded sample of node pairs, in which each node has at least `peers` peers per region, or all if fewer."""

    seed: str
    peers: int = PEERS

    def pairs(self, sources: Iterable[NodeKey], targets: Iterable[NodeKey]) -> Iterator[NodePair]:
        """Yield each sampled (source, target) pair of distinct nodes once. The nodes' given order has no effect."""
        for senders, receivers in product(self._shuffled(sources), self._shuffled(targets)):
            if senders == receivers:
                ahead = range(1, min(-(-self.peers // 2), len(senders) - 1) + 1)
                steps = sorted({step % len(senders) for distance in ahead for step in (distance, -distance)})
                yield from ((a, senders[(i + step) % len(senders)]) for i, a in enumerate(senders) for step in steps)
                continue
            # Both directions between two regions get the same pairs, which the diagnosis of one-way loss needs.
            smaller, larger = sorted((senders, receivers), key=lambda nodes: (len(nodes), nodes[0]))
            for (index, a), step in product(enumerate(larger), range(min(self.peers, len(smaller)))):
                if a != (b := smaller[(index + step) % len(smaller)]):
                    yield (a, b) if larger is senders else (b, a)

    def _shuffled(self, nodes: Iterable[NodeKey]) -> list[list[NodeKey]]:
        by_region: defaultdict[str, list[NodeKey]] = defaultdict(list)
        for node in sorted(set(nodes), key=lambda node: shuffle_key(self.seed, node)):
            by_region[node[0]].append(node)
        return [by_region[region] for region in sorted(by_region)]


def shuffle_key(seed: str, node: NodeKey) -> bytes:
    """Return a sort key that shuffles nodes, in the same order in every process that has the seed."""
    return blake2b(ascii((seed, node)).encode()).digest()


def choose_sample(nodes: Iterable[NodeKey], limit: int, seed: str, peers: int = PEERS) -> NodeSample | None:
    """Return a sample of node pairs to probe, or None to probe all pairs.

    A sample is used if the nodes form more than `limit` ordered pairs and some region has more than `peers` nodes.
    """
    sizes = Counter(region for region, _ in set(nodes))
    total = sizes.total()
    return NodeSample(seed, peers) if total * (total - 1) > limit and max(sizes.values()) > peers else None


def select_pairs(sample: NodeSample | None, sources: Sequence[NodeKey], targets: Sequence[NodeKey]) -> list[NodePair]:
    """Return the sampled pairs of distinct nodes or, without a sample, all of them in the order of the arguments."""
    return list(sample.pairs(sources, targets)) if sample else [(a, b) for a in sources for b in targets if a != b]


def remote_targets[Peer: OnNode](peers: Iterable[Peer], sample: NodeSample) -> dict[NodeKey, list[Peer]]:
    """Return, for each node, the items of `peers` that the sample makes its targets in other regions.

    `peers` has one item per node, and its order is kept.
    """
    by_node = {(peer.region, peer.node): peer for peer in peers}
    order = {node: index for index, node in enumerate(by_node)}
    targets: dict[NodeKey, list[Peer]] = {}
    for a, b in sorted(sample.pairs(by_node, by_node), key=lambda pair: order[pair[1]]):
        if a[0] != b[0]:
            targets.setdefault(a, []).append(by_node[b])
    return targets


def required_pairs(
    sample: NodeSample | None, sources: Sequence[NodeKey], targets: Sequence[NodeKey], probed: Iterable[NodePair]
) -> list[NodePair]:
    """Return the node pairs that need a probe result for a verdict to be met: all pairs, unless there is a sample.

    With a sample, these are the `probed` pairs, plus each sampled pair whose source probed no node in the target's
    region, or whose target was probed by no node in the source's region. The sample itself cannot be required, because
    it shifts if a node joins or leaves during the run.
    """
    pairs = select_pairs(sample, sources, targets)
    if sample is None:
        return pairs
    senders, receivers = set(sources), set(targets)
    found = sorted({(a, b) for a, b in probed if a in senders and b in receivers and a != b})
    sent, received = {(a, b[0]) for a, b in found}, {(a[0], b) for a, b in found}
    return found + [(a, b) for a, b in pairs if (a, b[0]) not in sent or (a[0], b) not in received]


def coverage_note(pairs: Collection[NodePair]) -> str:
    """Return a suffix such as " (sampled: 2% of node pairs)"; "" if `pairs` has every pair of its nodes.

    Only the directed region pairs that occur in `pairs` count.
    """
    ends: defaultdict[tuple[str, str], tuple[set[NodeKey], set[NodeKey]]] = defaultdict(lambda: (set(), set()))
    for a, b in pairs:
        sources, targets = ends[a[0], b[0]]
        sources.add(a)
        targets.add(b)
    possible = sum(len(sources) * len(targets) - len(sources & targets) for sources, targets in ends.values())
    return f" (sampled: {format_share(len(pairs), possible)} of node pairs)" if len(pairs) < possible else ""


def format_share(part: int, whole: int) -> str:
    """Format an incomplete share as a percentage that is rounded to neither 0% nor 100%."""
    share = min(99, 100 * part / max(1, whole))
    return f"{share:.{0 if share >= 1 else 2}f}%"


def group_pairs[End](
    sample: NodeSample | None,
    failed: Iterable[tuple[End, End]],
    probed: Iterable[tuple[End, End]],
    region_of: Callable[[End], str],
) -> list[tuple[frozenset[End], list[End]]]:
    """Group failed (source, target) pairs into (sources, targets): the targets that failed from the same sources.

    With a `sample`, each target has different sources, so that rule would group nothing. If all `probed` pairs from one
    region to another failed, they therefore form one group.
    """
    pairs = list(dict.fromkeys(failed))
    if sample is None or not pairs:
        return group_by_location(pairs)
    working = {(region_of(a), region_of(b)) for a, b in set(probed).difference(pairs)}
    down: defaultdict[tuple[str, str], list[tuple[End, End]]] = defaultdict(list)
    rest: list[tuple[End, End]] = []
    for a, b in pairs:
        (rest if (regions := (region_of(a), region_of(b))) in working else down[regions]).append((a, b))
    whole = [(frozenset(a for a, _ in group), list(dict.fromkeys(b for _, b in group))) for group in down.values()]
    return whole + group_by_location(rest)
