"""Probe network policy enforcement between test pods, workload pods, nodes, DNS and external hosts.

Every flow that must be denied has positive controls: an allowed flow between the same pods or, failing that, flows with
an unrestricted pod near each end.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from analysis.core.fleet import Capability
from analysis.facts import Enforcement, Gap
from probes.observers.policy.flows import await_flows, probe_flows
from probes.observers.policy.ipv6 import merge_families, probe_ipv6
from probes.observers.policy.matrix import FlowMatrix, to_flow_endpoint
from probes.observers.policy.nodeport_bypass import probe_node_ports
from probes.observers.policy.objects import read_policies
from probes.observers.policy.pods import deployed_test_pods
from probes.observers.policy.port_scan import SweepWidth, sweep_ports
from probes.observers.policy.propagation import probe_propagation
from probes.observers.policy.spoofing import probe_spoofing
from probes.observers.policy.witnesses import probe_witnesses
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbeSet


def observe_enforcement(mesh: Mesh, probe_set: ProbeSet) -> Enforcement:
    """Create the test pods, run all probes and delete the pods. Raises ProbeError if no pod starts."""
    if mesh.fleet.plan.policy is None or Capability.POLICY not in mesh.fleet.capabilities:
        return Enforcement((), (), gaps=(Gap("", "flows under policy", "the environment file has no policy section"),))
    with deployed_test_pods(mesh, probe_set) as pod_set:
        matrix = FlowMatrix.build(mesh, probe_set, pod_set)
        # Policy admits a new pod only after its address has propagated, and a port scan is never repeated.
        await_flows(mesh, matrix.endpoints, matrix.database_flows(), within=mesh.fleet.plan.budgets.pod_ready)
        with ThreadPoolExecutor(max_workers=5, thread_name_prefix="policy") as pool:
            sweep_job = pool.submit(sweep_ports, mesh, matrix, SweepWidth(mesh.port_scan_width))
            change_job = pool.submit(probe_propagation, mesh, probe_set, matrix, pod_set)
            bypass_job = pool.submit(probe_node_ports, mesh, matrix)
            spoof_job = pool.submit(probe_spoofing, mesh, matrix)
            policy_job = pool.submit(read_policies, mesh)
            direct = probe_flows(mesh, matrix.endpoints, matrix.flows())
            scans, changes, bypass = sweep_job.result(), change_job.result(), bypass_job.result()
            spoofed = spoof_job.result()
        ipv6 = probe_ipv6(mesh, matrix) if mesh.fleet.plan.dual_stack else Enforcement((), ())
        witnesses = probe_witnesses(mesh, probe_set, matrix, policy_job.result())
    gaps = [*pod_set.gaps, *matrix.gaps, *direct.gaps, *scans.gaps, *changes.gaps, *bypass.gaps, *spoofed.gaps]
    sctp_regions = {
        test_pod.pod.region
        for test_pod in pod_set.test_pods
        if any(protocol == "SCTP" for protocol, _ in test_pod.listeners)
    }
    gaps += (
        Gap(region, "flows over SCTP", "no test pod could open an SCTP listener", ("sctp",))
        for region in mesh.regions
        if region not in sctp_regions
    )
    # A network set may still list the pods that were deleted, so their addresses are recorded too.
    reused = {endpoint.participant.address for endpoint in changes.endpoints}
    deleted = [to_flow_endpoint(test_pod) for test_pod in pod_set.to_recreate if test_pod.pod.address not in reused]
    participants = (
        *matrix.participants(direct.unhealthy),
        *(endpoint.participant for endpoint in (*changes.endpoints, *deleted)),
    )
    ipv4 = Enforcement(
        participants,
        (*direct.trials, *changes.trials, *bypass.trials, *spoofed.trials),
        scans.sweeps,
        tuple(gaps),
        matrix.ipv6,
        witnesses,
    )
    return merge_families(ipv4, ipv6)
