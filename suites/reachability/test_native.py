"""Verify node routes and hop counts with native routing, where VPC route tables deliver pod traffic."""

from __future__ import annotations

from collections import defaultdict

from meshproof import Finding, Plan, RegionRef, Verdict, conclude, gap_findings, not_applicable, requirement
from meshproof.analysis.reachability.matrix import DIRECT_PATH_TTL
from meshproof.model.facts import (
    ProbeProtocol,
    ProbeScope,
    ReachabilityMatrix,
    Underlay,
)
from meshproof.model.formatting import format_list
from meshproof.model.measurements import format_values
from meshproof.model.plan import Cni


@requirement("NET-POD-007", needs=["native-routing", "node-probes"])
def test_native_routing_has_no_extra_hops(plan: Plan, reachability: ReachabilityMatrix, underlay: Underlay) -> Verdict:
    """Verify that cross-region pod traffic crosses only its two nodes and the underlay routers (NET-POD-007)."""
    if plan.cni is Cni.CILIUM_CLUSTERMESH:
        return not_applicable("pod traffic takes no extra hops", "Cilium's own hops depend on its host routing mode")
    expected: defaultdict[frozenset[str], set[int]] = defaultdict(set)
    for trace in underlay.traces:
        if trace.reached:
            expected[frozenset((trace.source.region, trace.target.region))].add(DIRECT_PATH_TTL - len(trace.hops) + 1)
    observed: defaultdict[frozenset[str], set[int]] = defaultdict(set)
    echoes = reachability.select(ProbeScope.BETWEEN_CLUSTERS, ProbeProtocol.ICMP)
    for source, target, ttl in zip(echoes.source, echoes.target, echoes.ttl, strict=True):
        pair = frozenset((reachability.endpoints[source].region, reachability.endpoints[target].region))
        observed[pair] |= {ttl} if ttl is not None else set()
    measured = [pair for pair in observed if observed[pair] and expected[pair]]
    return conclude(
        expected="pod traffic between regions takes as many hops as node traffic, plus the two nodes",
        examined=len(measured),
        what="region pairs",
        measured=format_values((ttl for pair in measured for ttl in observed[pair]), "TTL"),
        violations=[
            Finding(
                "pods of " + format_list(map(RegionRef, sorted(pair))),
                f"echo replies with TTL {min(expected[pair])} or more",
                f"TTL {min(observed[pair])}",
                "a VPC route sends the pod CIDR through a gateway or another node",
            )
            for pair in measured
            if min(observed[pair]) < min(expected[pair])
        ],
        gaps=[
            *gap_findings(reachability.gaps),
            *(
                Finding(
                    format_list(map(RegionRef, sorted(pair))),
                    "an echo between pods and a traceroute between nodes",
                    "no reply",
                )
                for pair in observed
                if pair not in measured
            ),
        ],
    )
