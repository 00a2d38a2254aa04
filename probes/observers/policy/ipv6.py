"""Repeat the policy test matrix and the port scans over IPv6, between the same pods and nodes."""

from dataclasses import replace
from functools import partial

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Enforcement, Gap
from meshproof.model.plan import Plan
from meshproof.probes.observers.policy.endpoints import listening_in_database_pods, to_flow_endpoint
from meshproof.probes.observers.policy.flows import FlowEndpoint, probe_flows
from meshproof.probes.observers.policy.matrix import FlowMatrix
from meshproof.probes.observers.policy.pods import PolicyPod, listen_in_new_pod
from meshproof.probes.observers.policy.port_scan import SweepWidth, sweep_ports
from meshproof.probes.runtime.mesh import Mesh


def probe_ipv6(mesh: Mesh, ipv4: FlowMatrix) -> Enforcement:
    """Probe between the endpoints that have an IPv6 address. A test pod without one becomes a gap."""
    candidates = [each for each in ipv4.endpoints if each.listener_name or each.participant.ipv6_address]
    results = mesh.each(candidates, lambda each: each.participant.region, partial(_over_ipv6, mesh.fleet.plan))
    gaps = [
        Gap.of(each.participant.region, f"IPv6 listeners of {each.participant.name}", result, ("trials",))
        for each, result in results
        if isinstance(result, ProbeError)
    ]
    ready = [result for _, result in results if isinstance(result, FlowEndpoint)]
    with listening_in_database_pods(mesh, ready) as (endpoints, unopened):
        matrix = FlowMatrix(ipv4.policy, ipv4.services_routed, endpoints)
        direct = probe_flows(mesh, endpoints, matrix.flows())
        scans = sweep_ports(mesh, matrix, SweepWidth(mesh.port_scan_width))
    gaps += (replace(gap, subject=f"IPv6 {gap.subject}") for gap in (*unopened, *direct.gaps, *scans.gaps))
    return Enforcement(direct.participants(endpoints), direct.trials, scans.sweeps, tuple(gaps))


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
        PolicyPod(pod, participant.kind, participant.role, listeners, unrestricted=endpoint.unrestricted)
    )
