"""Collect the fact families "idle" and "conntrack": connections held through the run, and the nodes' state tables."""

from __future__ import annotations

import time
from datetime import timedelta

from meshproof.analysis.reachability.node_pairs import plan_pairs
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Conntrack, ConntrackTable, Gap, IdleConnections, IdleSample, NodePair
from meshproof.probes.observers.observer import Phase, observer
from meshproof.probes.observers.reachability.pairs import PairProber, Results
from meshproof.probes.runtime.agent_client import Operation, run_operation
from meshproof.probes.runtime.deploy import POD_TTL
from meshproof.probes.runtime.mesh import Mesh
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

TIMEOUT_S = 3.5
"""Allows for four retransmissions of data, or two of a SYN."""

AGENT_TIMEOUT = timedelta(seconds=20)
SETTINGS = ("count", "max", "tcp_timeout_established", "tcp_loose")


def open_idle_connections(mesh: Mesh, probe_set: ProbeSet) -> float:
    """Make the agents hold idle connections, unless they do already. Return the age of the newest, in seconds.

    Nodes are connected as well as pods, because a middlebox does not see the connections inside a tunnel. Errors are
    left to `observe_idle`.
    """
    held = _hold(PairProber(mesh, probe_set), check=False)
    return min((float(results[0].get("age", 0)) for _, results in held), default=0.0)


@observer("idle", phase=Phase.LAST, after=["performance"])
def observe_idle(mesh: Mesh, probe_set: ProbeSet) -> IdleConnections:
    """Wait until the connections have been idle for the plan's `soak`, then send data on them."""
    if soak := mesh.fleet.plan.soak:
        time.sleep(max(0.0, soak.total_seconds() - open_idle_connections(mesh, probe_set)))
    prober = PairProber(mesh, probe_set)
    samples = [
        IdleSample(pair, result["idle"], result["survived"], result["reset"], result["control"])
        for pairs, results in _hold(prober, check=True)
        if not prober.failed("idle connections", pairs[0], results)
        for pair, result in zip(pairs, results[1]["targets"], strict=True)
    ]
    return IdleConnections(tuple(samples), tuple(prober.gaps))


def _hold(prober: PairProber, *, check: bool) -> list[tuple[list[NodePair], Results]]:
    def operations(source: ProbePod, pairs: list[NodePair]) -> list[Operation]:
        name, targets = f"{source.name}-idle", [prober.target(pair, "sink") for pair in pairs]
        hold = {"name": name, "targets": targets, "timeout": TIMEOUT_S, "lifetime": POD_TTL.total_seconds()}
        return [{"op": "hold_idle", **hold}, *([{"op": "check_idle", "name": name}] if check else [])]

    planned = plan_pairs(prober.nodes())
    return prober.run("idle connections", planned + prober.between_hosts(planned), operations, AGENT_TIMEOUT)


@observer("conntrack", phase=Phase.IMMEDIATE)
def observe_conntrack(mesh: Mesh, probe_set: ProbeSet) -> Conntrack:
    """Read the conntrack sysctls of every node through its host network probe pod."""
    read = {"op": "read", "files": [f"/proc/sys/net/netfilter/nf_conntrack_{name}" for name in SETTINGS]}
    tables, untracked, gaps = [], 0, list(probe_set.gaps)
    for pod, result in mesh.each(
        probe_set.on_hosts(),
        lambda pod: pod.region,
        lambda cluster, pod: run_operation(cluster, pod, read, within=AGENT_TIMEOUT),
    ):
        if isinstance(result, ProbeError):
            gaps.append(Gap(pod.region, f"node {pod.node}: conntrack", str(result)))
        elif not any(result["contents"]):
            untracked += 1
        elif not all(result["contents"]):
            gaps.append(Gap(pod.region, f"node {pod.node}: conntrack", "some of its sysctls cannot be read"))
        else:
            entries, limit, timeout, loose = map(int, result["contents"])
            tables.append(ConntrackTable(pod.region, pod.node, entries, limit, timeout, bool(loose)))
    return Conntrack(tuple(tables), untracked, tuple(gaps))
