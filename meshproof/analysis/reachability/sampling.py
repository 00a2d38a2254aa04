"""Sample the pod pairs to probe when the full connectivity matrix is too large.

Pod pairs grow quadratically, but pods on one node share its routes, tunnels and packet filters. A sample therefore
omits pod pairs, and covers all node pairs or those of `meshproof.model.sampling`. It is deterministic for a given seed.
"""

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass
from math import lcm
from random import Random

from meshproof.model.facts import Sampling
from meshproof.model.formatting import grouped


@dataclass(frozen=True)
class PairSelection:
    """The probe targets of each pod.

    Attributes:
        targets: the target indexes per pod, starting after its own index to spread the load on listeners.
        sampling: None for a full matrix.
    """

    targets: tuple[tuple[int, ...], ...]
    sampling: Sampling | None = None


def choose_pairs(
    nodes: Sequence[Hashable], *, limit: int, seed: str, node_pairs: Iterable[tuple[Hashable, Hashable]] | None = None
) -> PairSelection:
    """Select all ordered pod pairs or, if there are more than `limit`, a sample of about that size.

    A sample covers every ordered pair of distinct nodes and uses every pod as source and target, even if that exceeds
    `limit`. The loads of the pods on one node differ by at most one. Time is linear in the sample size.

    Args:
        nodes: the node of each pod.
        limit: the maximum number of pairs in a full matrix.
        seed: the random seed, such as the run id.
        node_pairs: the only node pairs to cover, with as few pod pairs as use every pod. Each node must be a source.
    """
    pod_count = len(nodes)
    possible = pod_count * (pod_count - 1)
    if possible <= limit and node_pairs is None:
        return PairSelection(tuple((*range(source + 1, pod_count), *range(source)) for source in range(pod_count)))
    pods_of = grouped((node, pod) for pod, node in enumerate(nodes))
    groups = list(pods_of.values())
    if node_pairs is None:
        peers = [[b for b in range(len(groups)) if b != a] for a in range(len(groups))]
    else:
        numbers = {node: number for number, node in enumerate(pods_of)}
        peers, limit = [[] for _ in groups], 0
        for source, target in node_pairs:
            peers[numbers[source]].append(numbers[target])
    chosen = _sample(groups, peers, limit, Random(seed))  # noqa: S311 - not used for security
    return PairSelection(
        tuple(_rotate_targets(source, targets) for source, targets in enumerate(chosen)),
        Sampling(seed, sum(map(len, peers)), sum(map(len, chosen)), possible),
    )


def _rotate_targets(source: int, targets: list[int]) -> tuple[int, ...]:
    return tuple(sorted(targets, key=lambda target: (target < source, target)))


def _sample(
    groups: Sequence[Sequence[int]], peers: Sequence[Sequence[int]], limit: int, random: Random
) -> list[list[int]]:
    """Return, for each pod, the indexes of the pods to probe, using each node's pods round-robin from a random offset.

    `groups` has each node's pod indexes, and `peers` each node's target nodes. `limit` is the intended number of pairs.
    """
    targets: list[list[int]] = [[] for group in groups for _pod in group]
    if not any(peers):
        return targets
    max_pods = max(map(len, groups))
    # Pod pairs per node pair: at least enough to use every pod of the largest node.
    quota = max(1, limit // sum(map(len, peers)), -(-max_pods // min(map(len, peers))))
    sender = [random.randrange(len(group)) for group in groups]
    receiver = [random.randrange(len(group)) for group in groups]
    for a, sources in enumerate(groups):
        for b in peers[a]:
            sinks = groups[b]
            pairs = min(quota, len(sources) * len(sinks))
            # Pairs repeat after `cycle` steps, so each cycle shifts the targets by one. The last, possibly incomplete
            # cycle is not shifted, which keeps the load even for the next node pair.
            cycle = lcm(len(sources), len(sinks))
            last = (pairs - 1) // cycle
            for pair in range(pairs):
                source = sources[(sender[a] + pair) % len(sources)]
                targets[source].append(sinks[(receiver[b] + pair + pair // cycle - last) % len(sinks)])
            sender[a] += pairs
            receiver[b] += pairs
    return targets
