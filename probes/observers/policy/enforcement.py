"""Probe network policy enforcement between the roles' real pods, test pods, nodes, DNS and external hosts.

Every flow that must be denied has positive controls: an allowed flow between the same pods or, failing that, flows with
an unrestricted pod near each end. With dual stack, the matrix and the port scans are repeated over IPv6.
"""

from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from meshproof.analysis.policy.conformance.predicted import PolicyPredictor
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.catalogue import missing_capability_verdict
from meshproof.model.changes import Dependency
from meshproof.model.facts import Enforcement, Gap, PeerKind, Policies
from meshproof.model.facts.policy import NODE_PROBES_DISABLED, TEST_PODS_UNUSED, SweepWidth
from meshproof.model.fleet import Capability
from meshproof.model.plan import Plan
from meshproof.probes.observers.observer import observer
from meshproof.probes.observers.policy.bypass import probe_node_ports, probe_spoofing
from meshproof.probes.observers.policy.endpoints import discover_endpoints, listening_in_database_pods, to_flow_endpoint
from meshproof.probes.observers.policy.flows import FlowEndpoint, await_flows, probe_flows, unsent
from meshproof.probes.observers.policy.ingress_scan import scan_ingress
from meshproof.probes.observers.policy.matrix import FlowMatrix
from meshproof.probes.observers.policy.objects import read_policies
from meshproof.probes.observers.policy.pods import PolicyPod, deployed_test_pods, listen_in_new_pod
from meshproof.probes.observers.policy.port_scan import sweep_ports
from meshproof.probes.observers.policy.propagation import as_database_pod, recreated_test_pods
from meshproof.probes.observers.policy.witnesses import probe_witnesses
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.permissions import RbacRule, RbacScope, probe_rules, selector_rules
from meshproof.probes.runtime.probe_pods import ProbeSet


def _rules(scope: RbacScope) -> Iterator[RbacRule]:
    if (namespace := scope.policy_namespace) is None:
        return
    yield from selector_rules(scope.fleet.probe_namespace)
    if namespace != scope.fleet.probe_namespace:
        yield from probe_rules(namespace) + selector_rules(namespace)
    yield RbacRule("patch", "", "pods", namespace, "to add the database's labels to a running probe pod")
    if scope.has(Capability.NODE_PROBES):  # the Services are garbage-collected with the test pods
        yield RbacRule("create", "", "services", namespace, "to test whether a NodePort bypasses policy", optional=True)


@observer("enforcement", cross_region=True, rbac=_rules, depends_on=Dependency.WORKLOADS)
def observe_enforcement(clusters: Clusters, probe_set: ProbeSet) -> Enforcement:
    """Create the test pods, run all probes and delete the pods. Raises ProbeError if no pod starts."""
    plan, policy = clusters.fleet.plan, clusters.fleet.plan.policy
    if policy is None or Capability.POLICY not in clusters.fleet.capabilities:
        return Enforcement((), (), gaps=(Gap("", "flows under policy", "the environment file has no policy section"),))
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(max_workers=5, thread_name_prefix="policy"))
        policy_job = pool.submit(_policies, clusters)
        pod_set = stack.enter_context(deployed_test_pods(clusters, probe_set))
        found, policies = discover_endpoints(clusters, probe_set, pod_set), policy_job.result()
        unused = _unrepresentative(plan, policies, [*found.endpoints, *map(as_database_pod, pod_set.to_relabel)])
        matrix = FlowMatrix(policy, plan.services_routed, tuple(each for each in found.endpoints if each not in unused))
        _await_test_pods(clusters, matrix, policies)
        # The scan takes longest. Its indexes stay valid, because endpoints are only appended.
        ingress_job = pool.submit(scan_ingress, clusters, matrix, SweepWidth(clusters.port_scan_width))
        to_relabel = [each for each in pod_set.to_relabel if as_database_pod(each) not in unused]
        changes = stack.enter_context(recreated_test_pods(clusters, probe_set, matrix, to_relabel))
        matrix = replace(matrix, endpoints=matrix.endpoints + changes.recreated)
        _await_test_pods(clusters, matrix, policies, first_new=len(matrix.endpoints) - len(changes.recreated))
        endpoints, unopened = stack.enter_context(listening_in_database_pods(clusters, matrix.endpoints))
        matrix = replace(matrix, endpoints=endpoints)
        sweep_job = pool.submit(sweep_ports, clusters, matrix, SweepWidth(clusters.port_scan_width))
        bypass_job = pool.submit(probe_node_ports, clusters, matrix)
        spoof_job = pool.submit(probe_spoofing, clusters, matrix)
        stack.callback(pool.shutdown)  # the jobs end before their pods are deleted
        direct = probe_flows(clusters, matrix.endpoints, matrix.flows())
        scans, ingress = sweep_job.result(), ingress_job.result()
        bypass, spoofed = bypass_job.result(), spoof_job.result()
        ipv6 = probe_ipv6(clusters, matrix) if plan.dual_stack else Enforcement((), ())
        witnesses = probe_witnesses(clusters, probe_set, matrix, policies)
    gaps = [
        *pod_set.gaps,
        *found.gaps,
        *unopened,
        *direct.gaps,
        *scans.gaps,
        *ingress.gaps,
        *changes.gaps,
        *bypass.gaps,
        *spoofed.gaps,
    ]
    gaps += dict.fromkeys(
        Gap(each.participant.region, "database test pods", reason, (TEST_PODS_UNUSED,))
        for each, reason in unused.items()
    )
    if missing := missing_capability_verdict(clusters.fleet, frozenset({Capability.NODE_PROBES})):
        gaps.append(Gap("", "ingress from nodes and through NodePorts", missing.observed, (NODE_PROBES_DISABLED,)))
    sctp_regions = {
        test_pod.pod.region
        for test_pod in pod_set.test_pods
        if any(protocol == "SCTP" for protocol, _ in test_pod.listeners)
    }
    gaps += (
        Gap(region, "flows over SCTP", "no test pod could open an SCTP listener", ("sctp",))
        for region in clusters.regions
        if region not in sctp_regions
    )
    participants = (
        *direct.participants(matrix.endpoints),
        *(endpoint.participant for endpoint in (*changes.relabelled, *unused)),
    )
    ipv4 = Enforcement(
        participants,
        (*direct.trials, *changes.trials, *bypass.trials, *spoofed.trials),
        (*scans.sweeps, *ingress.sweeps),
        tuple(gaps),
        found.ipv6,
        witnesses,
    )
    return merge_families(ipv4, ipv6)


def _policies(clusters: Clusters) -> Policies:
    """Return the run's snapshot of the policies if only its dry runs are incomplete, and otherwise read them."""
    snapshot = clusters.policies()
    if snapshot and list(snapshot.gaps) == snapshot.gaps_naming("admissions"):
        return replace(snapshot, gaps=())
    return read_policies(clusters)


def _unrepresentative(plan: Plan, policies: Policies, endpoints: Sequence[FlowEndpoint]) -> dict[FlowEndpoint, str]:
    """Return the database test pods that policy treats differently from the real ones, each with the difference."""
    predictor = PolicyPredictor(plan, policies, tuple(each.participant for each in endpoints))
    return {each: reason for each in endpoints if (reason := predictor.difference(each.participant))}


def _await_test_pods(clusters: Clusters, matrix: FlowMatrix, policies: Policies, *, first_new: int = 0) -> None:
    """Wait for the allowed flows of new pods, which policy admits only after their addresses have propagated."""
    predictor = PolicyPredictor(clusters.fleet.plan, policies, matrix.participants())
    flows = [
        flow
        for flow in matrix.declared_flows()
        for each in [unsent(matrix.endpoints, flow)]
        if max(flow.source, flow.target) >= first_new
        if PeerKind.ROLE in (each.source.kind, each.target.kind) and not predictor.denies(each)
    ]
    await_flows(clusters, matrix.endpoints, flows, within=clusters.fleet.plan.budgets.pod_ready)


def probe_ipv6(clusters: Clusters, ipv4: FlowMatrix) -> Enforcement:
    """Probe between the endpoints that have an IPv6 address. A test pod without one becomes a gap."""
    candidates = [each for each in ipv4.endpoints if each.listener_name or each.participant.ipv6_address]
    results = clusters.each(candidates, lambda each: each.participant.region, partial(_over_ipv6, clusters.fleet.plan))
    gaps = [
        Gap.of(each.participant.region, f"IPv6 listeners of {each.participant.name}", result, ("trials",))
        for each, result in results
        if isinstance(result, ProbeError)
    ]
    ready = [result for _, result in results if isinstance(result, FlowEndpoint)]
    with listening_in_database_pods(clusters, ready) as (endpoints, unopened):
        matrix = FlowMatrix(ipv4.policy, ipv4.services_routed, endpoints)
        direct = probe_flows(clusters, endpoints, matrix.flows())
        scans = sweep_ports(clusters, matrix, SweepWidth(clusters.port_scan_width))
        ingress = scan_ingress(clusters, matrix, SweepWidth(clusters.port_scan_width))
    gaps += (
        replace(gap, subject=f"IPv6 {gap.subject}") for gap in (*unopened, *direct.gaps, *scans.gaps, *ingress.gaps)
    )
    return Enforcement(direct.participants(endpoints), direct.trials, (*scans.sweeps, *ingress.sweeps), tuple(gaps))


def merge_families(ipv4: Enforcement, ipv6: Enforcement) -> Enforcement:
    """Append the IPv6 participants and their results to those of IPv4."""
    offset = len(ipv4.participants)
    trials = (replace(each, source=each.source + offset, target=each.target + offset) for each in ipv6.trials)
    sweeps = (replace(each, source=each.source + offset, target=each.target + offset) for each in ipv6.sweeps)
    return replace(
        ipv4,
        participants=ipv4.participants + ipv6.participants,
        trials=(*ipv4.trials, *trials),
        sweeps=(*ipv4.sweeps, *sweeps),
        gaps=ipv4.gaps + ipv6.gaps,
    )


def _over_ipv6(plan: Plan, cluster: Cluster, endpoint: FlowEndpoint) -> FlowEndpoint:
    participant = endpoint.participant
    if endpoint.pod and endpoint.pod.workload:
        member = replace(participant, family=6, listening=())
        return FlowEndpoint(member, endpoint.pod.over_ipv6(plan), identity=endpoint.identity)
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
