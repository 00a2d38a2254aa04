"""Collect the fact family "loss": lost packets and failing flows between the pods of every node."""

from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import timedelta
from functools import partial
from math import ceil

from meshproof.model.changes import Dependency
from meshproof.model.facts import LossSample, NodePair, PacketLoss, ProbeOutcome
from meshproof.model.formatting import NodeKey
from meshproof.model.network_use import NetworkUse
from meshproof.probes.messages import BatchSpec
from meshproof.probes.observers.observer import Phase, observer
from meshproof.probes.observers.reachability.pairs import PairProber
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.ops import Operation
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.traffic import PACKET_BYTES

FLOWS = 36
"""The TCP flows from each end. 72 flows miss one bad path in 16 with a probability of (15/16)^72, below 1%."""

SEGMENTS, DATAGRAMS = 3, 36
SECOND_ROUND = (3 * FLOWS, 10, 10 * DATAGRAMS)
"""Flows, segments of each and datagrams for a pair that lost something."""

MAX_SEGMENTS = 30
MAX_HOST_PAIRS = 8
MAX_REPEATS_PER_NODE = 48
"""The limit of a node's pairs in the second sample. It may be losing packets because its conntrack table is full."""

TIMEOUT_S = 1.8
"""A probe's timeout in seconds. Allows for one SYN retransmission."""

UDP_WINDOW = 18
"""The datagrams in flight: few enough for the receive buffer of an unscheduled listener that all its peers probe."""


@observer(
    "loss",
    phase=Phase.IMMEDIATE,
    network=NetworkUse.BULK | NetworkUse.QUIET,
    cross_region=True,
    depends_on=Dependency.NETWORK,
)
def observe_loss(clusters: Clusters, probe_set: ProbeSet) -> PacketLoss:
    """Measure TCP and UDP loss between node pairs, and measure lossy pairs again with a larger sample.

    The result contains the samples of both rounds.
    """
    prober = PairProber(clusters, probe_set)
    pairs = prober.plan("loss", _cost(FLOWS, SEGMENTS, DATAGRAMS))
    # Without any loss, 4.6 / budget packets bound the rate by the budget with 99% confidence.
    fewest = min(Counter(pair.regions for pair in pairs if len(set(pair.regions)) > 1).values(), default=1)
    segments = min(MAX_SEGMENTS, max(SEGMENTS, ceil(4.7 / clusters.fleet.plan.budgets.loss / fewest / FLOWS)))
    if len(pairs) > prober.affordable("loss", _cost(FLOWS, segments, DATAGRAMS)):
        segments = SEGMENTS
    first = _sample(prober, pairs, FLOWS, segments, DATAGRAMS)
    lossy = [sample.pair for sample in sorted(first, key=_losses, reverse=True) if _losses(sample)]
    again = [*prober.between_hosts(lossy[:MAX_HOST_PAIRS]), *limit_per_node(lossy)]
    again = again[: prober.affordable("loss repeats", _cost(*SECOND_ROUND))]
    second = _sample(prober, again, *SECOND_ROUND)
    sent = len(first) * _cost(FLOWS, segments, DATAGRAMS) + len(second) * _cost(*SECOND_ROUND)
    return PacketLoss((*first, *second), sent, tuple(prober.gaps))


def limit_per_node(pairs: Iterable[NodePair]) -> Iterator[NodePair]:
    """Yield the node pairs, skipping those with a node that has already been in `MAX_REPEATS_PER_NODE` of them."""
    counts = Counter[NodeKey]()
    for pair in pairs:
        if max(counts[pair.source], counts[pair.target]) < MAX_REPEATS_PER_NODE:
            counts.update((pair.source, pair.target))
            yield pair


def _cost(flows: int, segments: int, datagrams: int) -> int:
    return PACKET_BYTES * (flows * (6 + 2 * segments) + 2 * datagrams)


def _losses(sample: LossSample) -> int:
    """Count the lost packets and failed flows of a sample.

    Lost UDP datagrams are not counted if all were lost, because UDP that does not work at all needs no second sample.
    """
    return sample.lost_segments + sample.delayed + len(sample.stuck) + sample.lost_datagrams % (sample.datagrams or 1)


def _is_lossless(sample: LossSample) -> bool:
    return sample.delivered == sample.flows and not (_losses(sample) or sample.lost_datagrams)


def _nothing_sent(pair: NodePair) -> LossSample:
    return LossSample(
        pair, flows=0, delivered=0, delayed=0, stuck=(), segments=0, lost_segments=0, datagrams=0, lost_datagrams=0
    )


def _sample(prober: PairProber, planned: list[NodePair], flows: int, segments: int, datagrams: int) -> list[LossSample]:
    def operations(_source: ProbePod, pairs: list[NodePair]) -> list[Operation[object]]:
        sinks = [prober.target(pair, "sink") for pair in pairs]
        echoes = ([prober.target(pair, "udp")] * datagrams for pair in pairs)
        batches = [
            BatchSpec(kind="udp", targets=targets, timeout=TIMEOUT_S, window=UDP_WINDOW, max_failures=UDP_WINDOW)
            for targets in echoes
        ]
        return [
            ops.flow_loss(targets=sinks, flows=flows, segments=segments, timeout=TIMEOUT_S),
            ops.probe(batches=batches),
        ]

    live = [pair for pair in planned if not prober.is_dead(pair)]
    batch = prober.measurements.begin(live, partial(prober.describe, (flows, segments, datagrams)), _is_lossless)
    samples = [_nothing_sent(pair) for pair in planned if prober.is_dead(pair)]
    size = _cost(flows, segments, datagrams)
    for pairs, results in prober.run("loss", batch.pending, operations, timedelta(seconds=30), size=size):
        if prober.failed("loss", pairs[0], results):
            continue
        tcp_results = ops.flow_loss.result(results[0])["targets"]
        udp_results = ops.probe.result(results[1])["batches"]
        for pair, tcp, udp in zip(pairs, tcp_results, udp_results, strict=True):
            outcomes = Counter(column(udp, "outcome"))
            echoes = udp["count"] - outcomes[ProbeOutcome.INCONCLUSIVE.value]
            sample = LossSample(
                pair=pair,
                flows=tcp["flows"],
                delivered=tcp["delivered"],
                delayed=tcp["delayed"],
                stuck=tuple(tcp["stuck"]),
                segments=tcp["sent"],
                lost_segments=tcp["lost"],
                datagrams=echoes,
                lost_datagrams=echoes - outcomes[ProbeOutcome.OPEN.value],
                held=tcp["held"],
                failing_ports=tuple((first, last, tried) for first, last, tried in tcp["failing_ports"]),
            )
            samples.append(sample)
    batch.record((sample.pair, sample) for sample in samples if sample.flows and sample.datagrams)
    return [*samples, *batch.kept.values()]
