"""Tell a firewall that admits only the database between regions from a network that does not connect them.

CockroachDB's guides for EKS and GKE set up such a firewall. It drops the probes' own traffic, as a missing route would.
"""

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from itertools import permutations

from meshproof.analysis.formation.connections import client_ports
from meshproof.analysis.formation.members import database_of
from meshproof.kube.errors import ProbeError
from meshproof.logs import ignore_errors, log
from meshproof.model.facts import ProbeOutcome
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.plan import Cni
from meshproof.probes.database.factory import open_database
from meshproof.probes.messages import BatchSpec, Target
from meshproof.probes.observers.database_pods import list_members
from meshproof.probes.observers.reachability.matrix import TIMEOUT_S, WINDOW
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_operation
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

_BLOCKED = frozenset({ProbeOutcome.DROPPED, ProbeOutcome.PROHIBITED, ProbeOutcome.REFUSED})


def resolve_probe_traffic(clusters: Clusters, probe_set: ProbeSet) -> Fleet:
    """Return the fleet, marked as `firewalled` if the file leaves that open and measurements show it.

    Any doubt leaves the fleet as it is, so that the checks report the lost probes. DNS has its own checks either way.
    """
    fleet, plan = clusters.fleet, clusters.fleet.plan
    is_open_question = plan.cni is Cni.NATIVE and plan.underlay.probe_traffic is None
    if (
        not is_open_question
        or not {Capability.PROBE_PODS, Capability.DATABASE_WORKLOAD} <= fleet.effective_capabilities
    ):
        return fleet
    with ignore_errors("looking for a firewall between the regions", ProbeError):
        are_probes_blocked = all(_is_cut_off(clusters, probe_set, region) for region in clusters.regions)
        if are_probes_blocked and _is_database_connected(clusters, probe_set):
            log.info("the regions reach each other's database but no probe pod, so no further probes cross regions")
            underlay = replace(plan.underlay, probe_traffic=False)
            return replace(fleet, plan=replace(plan, underlay=underlay), firewalled=True)
    return fleet


def _is_cut_off(clusters: Clusters, probe_set: ProbeSet, region: str) -> bool:
    """Return whether a probe pod of the region is known to reach none in the other regions."""
    targets = [pod.control for pod in probe_set.on_pods() if pod.region != region]
    outcomes = _connect(clusters, probe_set.on_pods(), region, targets)
    return bool(outcomes) and outcomes <= _BLOCKED


def _is_database_connected(clusters: Clusters, probe_set: ProbeSet) -> bool:
    """Return whether every region reaches the database of every other. The checks examine each node and port."""
    plan, database = clusters.fleet.plan, database_of(clusters.fleet.plan)
    for source, target in permutations(clusters.regions, 2):
        ports = [port for port in client_ports(plan, source, target) if port != database.console_port]
        if not ports:
            return _is_database_healthy(clusters, probe_set)
        members = [pod for pod in list_members(clusters.cluster(target), database) if pod.address]
        targets = [(str(pod.address), port, "") for pod in members for port in ports]
        if ProbeOutcome.OPEN not in _connect(clusters, probe_set.clients(), source, targets):
            return False
    return True


def _is_database_healthy(clusters: Clusters, probe_set: ProbeSet) -> bool:
    """If clients must stay in their region, only the database can show that its nodes are connected."""
    if Capability.DATABASE not in clusters.fleet.effective_capabilities:
        return False
    with closing(open_database(clusters, probe_set)) as database:
        return not database.unhealthy_reason()


def _connect(clusters: Clusters, pods: Sequence[ProbePod], region: str, targets: Sequence[Target]) -> set[ProbeOutcome]:
    """Return the outcomes of TCP handshakes from the region's first pod; none if it has no pod. Raises ProbeError."""
    source = next((pod for pod in pods if pod.region == region), None)
    if source is None or not targets:
        return set()
    operation = ops.probe(batches=[BatchSpec(kind="connect", targets=targets, timeout=TIMEOUT_S, window=WINDOW)])
    (batch,) = run_operation(clusters.cluster(region), source, operation)["batches"]
    return set(map(ProbeOutcome, column(batch, "outcome")))
