"""Collect the fact family "idle": probes that last through the run."""

import time
from datetime import timedelta
from itertools import groupby
from operator import itemgetter

from meshproof.analysis.reachability.performance import plan_pairs
from meshproof.concurrency import map_concurrently
from meshproof.model.changes import Dependency
from meshproof.model.facts import HeartbeatSample, IdleConnections, IdleSample, NodePair
from meshproof.model.facts.quality import HEARTBEAT_INTERVAL_S
from meshproof.probes.observers.observer import Phase, observer
from meshproof.probes.observers.reachability.pairs import PairProber, Results
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import POD_TTL
from meshproof.probes.runtime.ops import Operation
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.traffic import PACKET_BYTES

TIMEOUT_S = 3.5
"""The timeout of an idle connection's check in seconds. Allows for four retransmissions of data, or two of a SYN."""

MAX_HEARTBEATS = 128
"""The limit of node pairs with a heartbeat. Up to 21 nodes in each of three regions, they include every node."""

MIN_LOST_BEATS = 4
"""How many lost heartbeats in a row are a blackout. Random loss of 1% in each direction causes one in a week."""

BEAT_BYTES = 2 * PACKET_BYTES
CONNECTIONS_BYTES = 16 * PACKET_BYTES
AGENT_TIMEOUT = timedelta(seconds=20)


def open_idle_connections(clusters: Clusters, probe_set: ProbeSet) -> float:
    """Open idle TCP connections and start heartbeats between nodes, unless that was done before.

    Return the age of the newest connection in seconds. Connections are made on the host network as well as between
    pods, because a middlebox does not see the connections inside a tunnel. `observe_idle` reports any errors.
    """
    prober = PairProber(clusters, probe_set)
    held, _ = _hold_and_beat(prober, check=False)
    return min((0.0 if "error" in state else ops.hold_idle.result(state)["age"] for _, (state,) in held), default=0.0)


@observer("idle", phase=Phase.LAST, after=["performance"], depends_on=Dependency.NETWORK)
def observe_idle(clusters: Clusters, probe_set: ProbeSet) -> IdleConnections:
    """Wait until the held TCP connections have been idle for the plan's `soak`, and test whether they survived."""
    if soak := clusters.fleet.plan.soak:
        time.sleep(max(0.0, soak.total_seconds() - open_idle_connections(clusters, probe_set)))
    prober = PairProber(clusters, probe_set)
    held, heartbeats = _hold_and_beat(prober, check=True)
    samples = [
        IdleSample(pair, result["idle"], result["survived"], result["reset"], result["control"])
        for pairs, results in held
        if not prober.failed("idle connections", pairs[0], results)
        for pair, result in zip(pairs, ops.check_idle.result(results[1])["targets"] or (), strict=True)
    ]
    beats = tuple(
        HeartbeatSample(pair, result["sent"], result["answered"], tuple((at, lost) for at, lost in result["blackouts"]))
        for pairs, results in heartbeats
        if not prober.failed("heartbeat", pairs[0], results)
        for pair, result in zip(pairs, ops.check_heartbeat.result(results[0])["targets"], strict=True)
    )
    return IdleConnections(tuple(samples), tuple(prober.gaps), beats, BEAT_BYTES * sum(beat.sent for beat in beats))


def _hold_and_beat(prober: PairProber, *, check: bool) -> list[list[tuple[list[NodePair], Results]]]:
    return [results for _, results in map_concurrently(lambda send: send(prober, check=check), (_hold, _beat))]


def _beat(prober: PairProber, *, check: bool) -> list[tuple[list[NodePair], Results]]:
    """Start heartbeats between a sample of nodes in different regions or, with `check`, read their results.

    Return (node pairs, agent results) for each source node.
    """
    regions = [list(nodes) for _, nodes in groupby(sorted(prober.nodes()), key=itemgetter(0))]
    count = max(1, MAX_HEARTBEATS // max(1, len(regions) * (len(regions) - 1)))
    planned = plan_pairs((node for nodes in regions for node in nodes[:count]), peers=1)

    def operations(source: ProbePod, pairs: list[NodePair]) -> list[Operation[object]]:
        name = f"{source.name}-beat-{prober.generation}"
        if check:
            return [ops.check_heartbeat(name=name)]
        start = ops.heartbeat(
            name=name,
            addresses=[str(prober.pod(pair.target).address) for pair in pairs],
            interval=HEARTBEAT_INTERVAL_S,
            limit=prober.affordable("heartbeat", BEAT_BYTES * len(planned)),
            min_lost=MIN_LOST_BEATS,
            lifetime=POD_TTL.total_seconds(),
        )
        return [start]

    return prober.run("heartbeat", planned, operations, AGENT_TIMEOUT, size=BEAT_BYTES)


def _hold(prober: PairProber, *, check: bool) -> list[tuple[list[NodePair], Results]]:
    def operations(source: ProbePod, pairs: list[NodePair]) -> list[Operation[object]]:
        name, targets = f"{source.name}-idle-{prober.generation}", [prober.target(pair, "sink") for pair in pairs]
        hold = ops.hold_idle(name=name, targets=targets, timeout=TIMEOUT_S, lifetime=POD_TTL.total_seconds())
        return [hold, ops.check_idle(name=name)] if check else [hold]

    planned = plan_pairs(prober.nodes())
    planned += prober.between_hosts(planned)
    return prober.run("idle connections", planned, operations, AGENT_TIMEOUT, size=CONNECTIONS_BYTES)
