"""Probe network policy enforcement between the roles' real pods, test pods, nodes, DNS and external hosts.

Every flow that must be denied has positive controls: an allowed flow between the same pods or, failing that, flows with
an unrestricted pod near each end. With dual stack, the matrix and the port scans are repeated over IPv6.
"""

from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

from meshproof.analysis.formation.connections import firewalled_ports
from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.catalogue import missing_capability_verdict
from meshproof.model.changes import Dependency
from meshproof.model.facts import Enforcement, FlowTrial, Gap, PeerKind, Policies, ProbeOutcome
from meshproof.model.facts.policy import NODE_PROBES_DISABLED, TEST_PODS_UNUSED
from meshproof.model.fleet import Capability
from meshproof.model.formatting import format_list, grouped
from meshproof.model.plan import Plan
from meshproof.probes.observers.observer import observer
from meshproof.probes.observers.policy.bypass import probe_node_ports, probe_spoofing
from meshproof.probes.observers.policy.endpoints import discover_endpoints, listening_in_database_pods, to_flow_endpoint
from meshproof.probes.observers.policy.existing_pods import ExistingPods, use_existing_pods
from meshproof.probes.observers.policy.flows import FlowEndpoint, FlowSpec, TrialBatch, await_flows, probe_flows, unsent
from meshproof.probes.observers.policy.ingress_scan import no_role_sources, probe_pod_sources, scan_ingress
from meshproof.probes.observers.policy.matrix import FlowMatrix, nodes_with_sctp
from meshproof.probes.observers.policy.objects import read_policies
from meshproof.probes.observers.policy.pods import PolicyPod, deployed_test_pods, listen_in_new_pod
from meshproof.probes.observers.policy.port_scan import ScanResults, scan_between_members
from meshproof.probes.observers.policy.probe_traffic import ProbeTraffic
from meshproof.probes.observers.policy.propagation import new_pod_flows, probe_relabelling
from meshproof.probes.observers.policy.scan_budget import ScanBudget, read_scan_budget
from meshproof.probes.observers.policy.witnesses import probe_witnesses
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.measurements import Batch, Measurement
from meshproof.probes.runtime.permissions import RbacRule, RbacScope, probe_rules, selector_rules
from meshproof.probes.runtime.probe_pods import ProbeSet


def _rules(scope: RbacScope) -> Iterator[RbacRule]:
    if (namespace := scope.policy_namespace) is None:
        return
    yield from selector_rules(scope.fleet.probe_namespace)
    if namespace != scope.fleet.probe_namespace:
        yield from probe_rules(namespace) + selector_rules(namespace)
    yield RbacRule("patch", "", "pods", namespace, "to change the labels of a running test pod")
    if scope.has(Capability.NODE_PROBES):  # the Services are garbage-collected with the test pods
        yield RbacRule("create", "", "services", namespace, "to test whether a NodePort bypasses policy", optional=True)


# A port scan occupies source ports of a probe pod, among which `loss` chooses its own.
@observer("enforcement", after=["loss"], cross_region=True, rbac=_rules, depends_on=Dependency.WORKLOADS)
def observe_enforcement(clusters: Clusters, probe_set: ProbeSet) -> Enforcement:
    """Probe which flows network policy allows and denies, creating temporary test pods where they are needed.

    Only the flow probes and port scans count as bulk traffic, so other observers can take measurements while test pods
    start or are relabelled.

    Raises:
        ProbeError: no test pod started.
    """
    plan, policy = clusters.fleet.plan, clusters.fleet.plan.policy
    if policy is None or Capability.POLICY not in clusters.fleet.capabilities:
        return Enforcement((), (), gaps=(Gap("", "flows under policy", "the environment file has no policy section"),))
    policies = _policies(clusters)
    found = discover_endpoints(clusters, probe_set)
    matrix = FlowMatrix(policy, plan.services_routed, found.endpoints, firewalled_ports(plan))
    budget = read_scan_budget(clusters, probe_set, policies)
    existing = use_existing_pods(clusters, probe_set, matrix, policies, budget)
    differences = ProbeTraffic(clusters.fleet, policies).test_pod_differences()
    needs = {region: replace(needs, database=region not in differences) for region, needs in existing.needs.items()}
    with ThreadPoolExecutor(max_workers=1, thread_name_prefix="scan") as pool:
        # This scan takes longest, so it neither waits for the test pods nor keeps them running.
        scan_job = pool.submit(scan_ingress, clusters, existing.matrix, budget, existing.scan_sources)
        with deployed_test_pods(clusters, probe_set, needs) as (test_pods, unstarted):
            facts = _probe_with_test_pods(clusters, probe_set, existing, test_pods, policies, budget=budget)
        facts = _with_scans(facts, scan_job.result())
    gaps = (*unstarted, *_unused_gaps(differences.items()), *found.gaps, *facts.gaps, *_untested(clusters, facts))
    return replace(facts, gaps=(*gaps, *budget.gaps), ipv6=found.ipv6)


def _probe_with_test_pods(
    clusters: Clusters,
    probe_set: ProbeSet,
    existing: ExistingPods,
    test_pods: Sequence[PolicyPod],
    policies: Policies,
    *,
    budget: ScanBudget,
) -> Enforcement:
    """Add the test pods to the existing endpoints, and run all policy probes except port scans from probe pods.

    The existing endpoints keep their indexes.
    """
    plan, started = clusters.fleet.plan, [to_flow_endpoint(test_pod) for test_pod in test_pods]
    unused = _unrepresentative(plan, policies, [*existing.matrix.endpoints, *started])
    matrix = existing.matrix.extended(endpoint for endpoint in started if endpoint not in unused)
    _await_test_pods(clusters, matrix, policies)
    to_scan = {target: pod for target, pod in no_role_sources(matrix).items() if target not in existing.scan_sources}
    with ThreadPoolExecutor(max_workers=1, thread_name_prefix="scan") as pool:
        scan_job = pool.submit(scan_ingress, clusters, matrix, budget, to_scan)
        with clusters.bulk_traffic():
            facts = _probe_ipv4(clusters, matrix, budget)
            ipv6 = probe_ipv6(clusters, matrix, policies, budget) if plan.dual_stack else Enforcement((), ())
        witnesses = probe_witnesses(clusters, probe_set, matrix, policies)
        relabelling = probe_relabelling(clusters, matrix, facts.trials)
        facts = _with_scans(facts, scan_job.result())
    unused_gaps = _unused_gaps((endpoint.participant.region, reason) for endpoint, reason in unused.items())
    ipv4 = Enforcement(
        participants=(*facts.participants, *(endpoint.participant for endpoint in unused)),
        trials=(*facts.trials, *relabelling.trials),
        sweeps=facts.sweeps,
        gaps=(*facts.gaps, *relabelling.gaps, *unused_gaps),
        witnesses=witnesses,
    )
    return merge_families(ipv4, ipv6)


def _unused_gaps(reasons: Iterable[tuple[str, str]]) -> list[Gap]:
    """Return a gap for each distinct (region, reason) for which database test pods could not be used."""
    return [Gap(region, "database test pods", reason, (TEST_PODS_UNUSED,)) for region, reason in dict.fromkeys(reasons)]


def _probe_ipv4(clusters: Clusters, matrix: FlowMatrix, budget: ScanBudget) -> Enforcement:
    """Run the IPv4 policy probes concurrently: direct flows, NodePorts, spoofing, and scans between database pods."""
    with (
        listening_in_database_pods(clusters, matrix.endpoints) as (endpoints, unopened),
        ThreadPoolExecutor(max_workers=3, thread_name_prefix="policy") as pool,
    ):
        matrix = replace(matrix, endpoints=endpoints)
        scan_job = pool.submit(scan_between_members, clusters, matrix, budget)
        bypass_jobs = [pool.submit(probe, clusters, matrix) for probe in (probe_node_ports, probe_spoofing)]
        direct = _measure_flows(clusters, endpoints, [*matrix.flows(), *new_pod_flows(matrix)])
        batches = [direct, *(job.result() for job in bypass_jobs)]
        facts = Enforcement(
            participants=direct.participants(endpoints),
            trials=tuple(trial for batch in batches for trial in batch.trials),
            gaps=(*unopened, *(gap for batch in batches for gap in batch.gaps)),
        )
        return _with_scans(facts, scan_job.result())


def _measure_flows(clusters: Clusters, endpoints: Sequence[FlowEndpoint], flows: Sequence[FlowSpec]) -> TrialBatch:
    """Return a trial for each flow, reusing the run's earlier results that are still valid and probing the rest."""

    def describe(flow: FlowSpec) -> Measurement:
        source, target = endpoints[flow.source].participant, endpoints[flow.target].participant
        key = source, target, flow.kind, flow.port, flow.mode, len(flow.controls)
        return Measurement(key, (source.region, source.node), (target.region, target.node))

    batch: Batch[FlowSpec, FlowTrial] = clusters.measurements.begin(flows, describe)
    sent = probe_flows(clusters, endpoints, batch.pending)
    unreliable = sent.unhealthy.union(sent.listener_errors)
    batch.record(
        (flow, trial)
        for flow, trial in zip(batch.pending, sent.trials, strict=True)
        if trial.outcome is not ProbeOutcome.INCONCLUSIVE and trial.control is not False
        if unreliable.isdisjoint((flow.source, flow.target))
    )
    kept = (replace(trial, source=flow.source, target=flow.target) for flow, trial in batch.kept.items())
    return replace(sent, trials=(*sent.trials, *kept))


def _with_scans(facts: Enforcement, scans: ScanResults) -> Enforcement:
    return replace(facts, sweeps=(*facts.sweeps, *scans.port_scans), gaps=(*facts.gaps, *scans.gaps))


def _untested(clusters: Clusters, facts: Enforcement) -> Iterator[Gap]:
    """Yield a gap for the policy probes that cannot be sent: from nodes and through NodePorts, or over SCTP.

    The former need node probes to be allowed, and the latter a kernel on which an SCTP listener can start.
    """
    if missing := missing_capability_verdict(clusters.fleet, frozenset({Capability.NODE_PROBES})):
        yield Gap("", "ingress from nodes and through NodePorts", missing.observed, (NODE_PROBES_DISABLED,))
    listening = {(pod.region, pod.node) for pod in facts.participants if pod.listening}
    without_sctp = sorted(listening - nodes_with_sctp(facts.participants))
    for region, nodes in grouped(without_sctp).items():
        yield Gap(region, "flows over SCTP", f"no SCTP listener could start on {format_list(nodes)}", ("sctp",))


def _policies(clusters: Clusters) -> Policies:
    """Return the policies that the run has already gathered, or read them if they are absent or incomplete."""
    snapshot = clusters.policies()
    if snapshot and list(snapshot.gaps) == snapshot.gaps_naming("admissions"):
        return replace(snapshot, gaps=())
    return read_policies(clusters)


def _unrepresentative(plan: Plan, policies: Policies, endpoints: Sequence[FlowEndpoint]) -> dict[FlowEndpoint, str]:
    """Return the database test pods that policy treats differently from the real ones, each with the difference."""
    predictor = PolicyPredictor(plan, policies, tuple(endpoint.participant for endpoint in endpoints))
    return {endpoint: reason for endpoint in endpoints if (reason := predictor.difference(endpoint.participant))}


def _await_test_pods(clusters: Clusters, matrix: FlowMatrix, policies: Policies) -> None:
    """Wait up to `budgets.pod_ready` until the allowed flows from and to the new test pods pass.

    Policy admits these flows only after the pods' addresses have propagated.
    """
    predictor = PolicyPredictor(clusters.fleet.plan, policies, matrix.participants())
    flows = [
        flow
        for flow in matrix.declared_flows()
        for trial in [unsent(matrix.endpoints, flow)]
        if PeerKind.ROLE in (trial.source.kind, trial.target.kind) and not predictor.denies(trial)
    ]
    await_flows(clusters, matrix.endpoints, flows, within=clusters.fleet.plan.budgets.pod_ready)


def probe_ipv6(clusters: Clusters, ipv4: FlowMatrix, policies: Policies, budget: ScanBudget) -> Enforcement:
    """Repeat the policy probes and port scans over IPv6. A test pod that cannot listen on IPv6 becomes a gap."""
    candidates = [
        endpoint for endpoint in ipv4.endpoints if endpoint.listener_name or endpoint.participant.ipv6_address
    ]
    results = clusters.each(
        candidates, lambda endpoint: endpoint.participant.region, partial(_over_ipv6, clusters.fleet.plan)
    )
    gaps = [
        Gap.of(endpoint.participant.region, f"IPv6 listeners of {endpoint.participant.name}", result, ("trials",))
        for endpoint, result in results
        if isinstance(result, ProbeError)
    ]
    ready = [result for _, result in results if isinstance(result, FlowEndpoint)]
    with listening_in_database_pods(clusters, ready) as (endpoints, unopened):
        matrix = replace(ipv4, endpoints=endpoints)
        direct = _measure_flows(clusters, endpoints, matrix.flows())
        scans = scan_between_members(clusters, matrix, budget)
        predictor = PolicyPredictor(clusters.fleet.plan, policies, matrix.participants())
        sources = no_role_sources(matrix) | probe_pod_sources(clusters, matrix, predictor)
        ingress = scan_ingress(clusters, matrix, budget, sources)
    gaps += (
        replace(gap, subject=f"IPv6 {gap.subject}") for gap in (*unopened, *direct.gaps, *scans.gaps, *ingress.gaps)
    )
    return Enforcement(
        direct.participants(endpoints), direct.trials, (*scans.port_scans, *ingress.port_scans), tuple(gaps)
    )


def merge_families(ipv4: Enforcement, ipv6: Enforcement) -> Enforcement:
    """Append the IPv6 participants and their results to those of IPv4."""
    offset = len(ipv4.participants)
    trials = (replace(trial, source=trial.source + offset, target=trial.target + offset) for trial in ipv6.trials)
    port_scans = (
        replace(port_scan, source=port_scan.source + offset, target=port_scan.target + offset)
        for port_scan in ipv6.sweeps
    )
    return replace(
        ipv4,
        participants=ipv4.participants + ipv6.participants,
        trials=(*ipv4.trials, *trials),
        sweeps=(*ipv4.sweeps, *port_scans),
        gaps=ipv4.gaps + ipv6.gaps,
    )


def _over_ipv6(plan: Plan, cluster: Cluster, endpoint: FlowEndpoint) -> FlowEndpoint:
    participant = endpoint.participant
    if endpoint.pod and endpoint.pod.workload:
        member = replace(participant, family=6, listening=())
        return replace(endpoint, participant=member, pod=endpoint.pod.over_ipv6(plan), listener_name="")
    if endpoint.pod is None or not endpoint.listener_name:
        return replace(endpoint, participant=replace(participant, family=6))
    ports = sorted({port for _, port in participant.listening})
    pod, listeners = listen_in_new_pod(cluster, endpoint.pod.over_ipv6(plan), ports=ports)
    return to_flow_endpoint(
        PolicyPod(
            pod,
            participant.kind,
            participant.role,
            listeners,
            unrestricted=endpoint.unrestricted,
            scan_only=endpoint.scan_only,
        )
    )
