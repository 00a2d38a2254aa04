"""Pod-to-pod reachability: connectivity, source addresses, and convergence after pod churn."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import partial

from meshproof import (
    ClusterRef,
    Finding,
    Plan,
    RegionRef,
    Subject,
    Verdict,
    conclude,
    gap_findings,
    requirement,
)
from meshproof.analysis.reachability.matrix import MatrixView, check_source_preserved
from meshproof.analysis.routing.convergence import check_convergence
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.concurrency import map_concurrently
from meshproof.model.facts import Inventory, ProbeProtocol, ProbeScope, ReachabilityMatrix
from meshproof.model.formatting import grouped, missing_pair_gaps, qualify_name
from meshproof.model.measurements import format_durations
from meshproof.model.plan import RegionPlan
from meshproof.model.subjects import Location, Place, Traffic
from meshproof.model.verdict import Outcome
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.scenarios.pod_churn import PodChurn
from meshproof.storage.evidence import Evidence
from meshproof.suites import skips

REUSE_ATTEMPTS = 3
"""Not every CNI honors a requested IP, and other workloads may be allocated it first."""


@requirement("NET-POD-002")
def test_pods_reach_each_other_across_clusters(
    plan: Plan, reachability: ReachabilityMatrix, inventory: Inventory
) -> Verdict:
    verdict = check_each_family(plan, reachability, partial(check_between_clusters, plan, inventory))
    return _with_paths(verdict, reachability, ProbeScope.BETWEEN_CLUSTERS)


@requirement("NET-POD-004")
def test_no_snat_across_clusters(plan: Plan, reachability: ReachabilityMatrix, inventory: Inventory) -> Verdict:
    return check_each_family(plan, reachability, lambda matrix, _: check_source_preserved(inventory, matrix))


@requirement("NET-POD-006", skip_if=[skips.SINGLE_NODES])
def test_pods_reach_each_other_inside_clusters(plan: Plan, reachability: ReachabilityMatrix) -> Verdict:
    verdict = check_each_family(plan, reachability, partial(check_inside_clusters, plan))
    return _with_paths(verdict, reachability, ProbeScope.INSIDE_CLUSTER)


def _with_paths(verdict: Verdict, matrix: ReachabilityMatrix, scope: ProbeScope) -> Verdict:
    """Return a met verdict with the node pairs that connected over TCP as its `paths`; other verdicts unchanged.

    A met verdict can reduce another requirement's finding to an advisory, but only for the node pairs in `paths`.
    """
    if verdict.outcome is not Outcome.MET:
        return verdict
    nodes = [Place(endpoint.region, endpoint.node) for endpoint in matrix.endpoints]
    targets = grouped(sorted(matrix.select(scope, ProbeProtocol.TCP).open_pairs))
    traffic = (Traffic("TCP"), Traffic("UDP"))  # it is met even if ping is filtered
    paths = []
    for source, reached in targets.items():
        paths.append(Location((nodes[source],), tuple(nodes[index] for index in reached), traffic=traffic))
    return replace(verdict, paths=tuple(paths))


def check_each_family(
    plan: Plan, matrix: ReachabilityMatrix, evaluate: Callable[[ReachabilityMatrix, ReachabilityMatrix | None], Verdict]
) -> Verdict:
    """Evaluate IPv4 and, with dual stack, IPv6; return the worse verdict, with the findings of both.

    `evaluate` gets the matrix of one family, and that of the other if there is one.
    """
    ipv4 = evaluate(matrix, matrix.ipv6)
    if not plan.dual_stack:
        return ipv4
    ipv6 = evaluate(matrix.ipv6 or ReachabilityMatrix((), (), ()), matrix)
    ipv6 = replace(ipv6, findings=_mark(ipv6.findings), gaps=_mark(ipv6.gaps))
    worse, better = sorted((ipv4, ipv6), key=lambda verdict: -verdict.outcome.rank)
    gaps = (*_gaps(ipv4), *_gaps(ipv6))
    violations = (finding for finding in (*ipv4.findings, *ipv6.findings) if finding not in gaps)
    return replace(
        worse,
        observed="; ".join(f"{'IPv4' if result is ipv4 else 'IPv6'}: {result.observed}" for result in (worse, better)),
        findings=(*violations, *gaps),
        gaps=gaps if worse.outcome is Outcome.VIOLATED else (),
        examined=ipv4.examined + ipv6.examined,
        remarks=tuple(dict.fromkeys((*ipv4.remarks, *ipv6.remarks))),
    )


def _mark(findings: Iterable[Finding]) -> tuple[Finding, ...]:
    """Append " (IPv6)" to the subject of each finding, so that a waiver can cover one IP family."""
    return tuple(replace(finding, subject=finding.subject + " (IPv6)") for finding in findings)


def _gaps(verdict: Verdict) -> tuple[Finding, ...]:
    return verdict.gaps if verdict.outcome is Outcome.VIOLATED else verdict.findings


def check_between_clusters(
    plan: Plan, inventory: Inventory, matrix: ReachabilityMatrix, other_family: ReachabilityMatrix | None = None
) -> Verdict:
    """Verify pod connectivity between the nodes of different clusters (NET-POD-002)."""
    view = MatrixView(matrix, other_family)
    tallies = [view.tally(protocol, ProbeScope.BETWEEN_CLUSTERS) for protocol in ProbeProtocol]
    gaps = [*gap_findings([*inventory.gaps, *matrix.gaps]), *view.agent_gaps()]
    gaps += _nodes_without_probe_pod(plan, inventory, matrix)
    for tally in tallies:
        probed = {(view.regions[source], view.regions[target]) for source, target in tally.probes.pairs}
        gaps += view.inconclusive_gaps(tally) + view.coverage_gaps(tally, plan)
        gaps += missing_pair_gaps(plan, probed, f"{tally.protocol.value.upper()} probes", "not probed")
    return conclude(
        expected="pods on any two nodes of different clusters reach each other over TCP and UDP",
        examined=sum(len(tally.probes) for tally in tallies),
        what=f"cross-cluster probes{view.sample_note}",
        measured=format_durations((rtt for tally in tallies for rtt in tally.probes.rtt), "RTT"),
        violations=view.violations(tallies),
        gaps=dict.fromkeys(gaps),
        remarks=view.ping_remarks(tallies) + view.retry_remarks() + view.sampling_remarks(),
    )


def _nodes_without_probe_pod(plan: Plan, inventory: Inventory, matrix: ReachabilityMatrix) -> Iterator[Finding]:
    with_pods = {(end.region, end.node) for end in matrix.endpoints if not end.on_host}
    for planned in planned_nodes(plan, inventory):
        node = planned.region, planned.name
        if node not in with_pods:
            yield Finding("node " + qualify_name(node), "a probe pod on the node", "no probe pod")


def _has_node_pairs(region: RegionPlan, matrix: ReachabilityMatrix) -> bool:
    """Return whether a region should have two or more nodes to probe between.

    It should if several are planned, unless it has shrunk to one node and its `min_node_count` is 1.
    """
    nodes = {endpoint.node for endpoint in matrix.endpoints if endpoint.region == region.name}
    has_shrunk = len(nodes) == region.min_node_count == 1
    return region.node_count > 1 and not has_shrunk


def check_inside_clusters(
    plan: Plan, matrix: ReachabilityMatrix, other_family: ReachabilityMatrix | None = None
) -> Verdict:
    """Verify pod connectivity between the nodes of each cluster (NET-POD-006)."""
    expected = "pods on different nodes of one cluster reach each other over TCP and UDP"
    view = MatrixView(matrix, other_family)
    tallies = [view.tally(protocol, ProbeScope.INSIDE_CLUSTER) for protocol in ProbeProtocol]
    probed = {view.regions[source] for tally in tallies for source in set(tally.probes.source)}
    return conclude(
        expected=expected,
        examined=sum(len(tally.probes) for tally in tallies),
        what=f"intra-cluster probes{view.sample_note}",
        measured=format_durations((rtt for tally in tallies for rtt in tally.probes.rtt), "RTT"),
        violations=view.violations(tallies),
        gaps=[
            *gap_findings(matrix.gaps),
            *(finding for tally in tallies for finding in view.inconclusive_gaps(tally)),
            *view.agent_gaps(),
            *(finding for tally in tallies for finding in view.sampling_gaps(tally, plan)),
            *_unprobed_clusters(plan, matrix, probed),
        ],
        remarks=view.ping_remarks(tallies),
    )


def _unprobed_clusters(plan: Plan, matrix: ReachabilityMatrix, probed: set[str]) -> Iterator[Finding]:
    for region in plan.regions:
        if region.name not in probed and _has_node_pairs(region, matrix):
            yield Finding(ClusterRef(region.name), "probes between its nodes", "not probed")


@requirement("NET-POD-010")
def test_new_pods_are_reachable_within_budget(plan: Plan, churn: PodChurn, evidence: Evidence) -> Verdict:
    budget = plan.budgets.pod_ready
    map_concurrently(lambda region: start_pod(churn, region.name, budget), plan.regions)

    churn.save_evidence(evidence)
    return check_convergence(
        f"a new pod is reachable from every other cluster within {budget.total_seconds():g} s of starting",
        churn.history,
    )


def start_pod(churn: PodChurn, region: str, budget: timedelta) -> None:
    """Create a pod, and wait until the other regions reach it."""
    control = churn.probe_pods(on_host=False, inside=region)[-1]
    observers = churn.remote_observers(outside=region)
    if churn.check_baseline(region, observers, churn.reachable(control), what=f"the pod {control.address}"):
        pod = churn.start(region, control.node)
        subject = Subject(f"new pod {pod.address} on {control.node}", RegionRef(pod.region))
        churn.await_convergence(subject, observers, churn.reachable(pod), appears=True, budget=budget)


@requirement("NET-POD-011", exclusive=True)
def test_pod_ip_is_released_and_reused(plan: Plan, churn: PodChurn, evidence: Evidence) -> Verdict:
    region, budget = plan.regions[0], plan.budgets.pod_ready
    control = churn.probe_pods(on_host=False, inside=region.name)[-1]
    observers = churn.remote_observers(outside=region.name)
    if churn.check_baseline(region.name, observers, churn.reachable(control), what=f"the pod {control.address}"):
        reuse_pod_ip(churn, region.name, control.node, observers, budget)

    churn.save_evidence(evidence)
    return check_convergence(
        "a deleted pod's IP stops responding and, if reused, reaches the new pod, each within "
        f"{budget.total_seconds():g} s",
        churn.history,
    )


def reuse_pod_ip(churn: PodChurn, region: str, node: str, observers: Sequence[ProbePod], budget: timedelta) -> None:
    """Delete a temporary pod, then request its IP for a new pod, monitoring reachability at each step."""
    first = churn.reuse_or_start(region, node)
    subject = Subject(f"first pod {first.address} on {node}", RegionRef(first.region))
    churn.await_convergence(subject, observers, churn.reachable(first), appears=True, budget=budget)
    churn.stop(first)
    cause = "a stale interface or route remains, or the IP was reassigned"
    churn.await_convergence(subject, observers, churn.still_reachable(first), appears=False, budget=budget, cause=cause)
    for _ in range(REUSE_ATTEMPTS):
        second = churn.start(region, node, address=first.address)
        if second.address == first.address:
            cause = "the IP is still routed to the deleted pod's interface"
            subject = Subject(f"second pod {second.address} on {node}", RegionRef(second.region))
            churn.await_convergence(
                subject, observers, churn.reachable(second), appears=True, budget=budget, cause=cause
            )
            return
    churn.remark(f"IP reuse was not tested: the CNI assigned {first.address} to none of the next {REUSE_ATTEMPTS} pods")
