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
from meshproof.model.cni import Cni
from meshproof.model.facts import ProbeOutcome
from meshproof.model.fleet import Capability, Fleet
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
    """Test whether a firewall blocks probes between regions; return the fleet with `underlay.probe_traffic` to match.

    The fleet is marked as `firewalled` if a firewall is found and the environment file leaves `probe_traffic` unset.
    `probe_traffic: false` in the file is kept only if some traffic passes between the regions. In any doubt, the checks
    send their probes and report the lost ones. DNS has its own checks either way.
    """
    fleet, plan = clusters.fleet, clusters.fleet.plan
    if plan.cni is not Cni.NATIVE or Capability.PROBE_PODS not in fleet.effective_capabilities:
        return fleet
    if plan.underlay.probe_traffic is False:
        return _verify_declared_firewall(clusters, probe_set)
    if plan.underlay.probe_traffic or Capability.DATABASE_WORKLOAD not in fleet.effective_capabilities:
        return fleet
    with ignore_errors("looking for a firewall between the regions", ProbeError):
        are_probes_blocked = all(_is_cut_off(clusters, probe_set, region) for region in clusters.regions)
        if are_probes_blocked and _is_database_connected(clusters, probe_set):
            log.info("the regions reach each other's database but no probe pod, so no further probes cross regions")
            underlay = replace(plan.underlay, probe_traffic=False)
            return replace(fleet, plan=replace(plan, underlay=underlay), firewalled=True)
    return fleet


def _verify_declared_firewall(clusters: Clusters, probe_set: ProbeSet) -> Fleet:
    """Return the fleet, with `underlay.probe_traffic: false` dropped if some region is cut off from all the others.

    A region is cut off if it reaches neither a probe pod nor the database of another region. Without this, clusters
    that have no route between them would pass, because no check would send anything.
    """
    fleet, plan = clusters.fleet, clusters.fleet.plan
    if not probe_set.on_pods() or len(clusters.regions) < 2:
        return fleet
    with ignore_errors("looking for traffic that passes the firewall between the regions", ProbeError):
        if all(_reaches_another_region(clusters, probe_set, region) for region in clusters.regions):
            return fleet
    log.info("no packet of a region has reached another, so they are probed although underlay.probe_traffic is false")
    return replace(fleet, plan=replace(plan, underlay=replace(plan.underlay, probe_traffic=None)))


def _reaches_another_region(clusters: Clusters, probe_set: ProbeSet, region: str) -> bool:
    if _does_database_respond(clusters, probe_set, region):
        return True
    return ProbeOutcome.OPEN in _probe_other_regions(clusters, probe_set, region)


def _does_database_respond(clusters: Clusters, probe_set: ProbeSet, source: str) -> bool:
    """Return whether a database pod in another region accepts or refuses a TCP connection from `source`.

    A refusal counts because it shows a working path; the database's checks judge it. The result is also True if policy
    keeps clients in their region, because the checks of that policy send the database's own traffic instead.
    """
    if Capability.DATABASE_WORKLOAD not in clusters.fleet.effective_capabilities:
        return False
    for target in (region for region in clusters.regions if region != source):
        outcomes = _connect_to_database(clusters, probe_set, source, target)
        if outcomes is None or outcomes & {ProbeOutcome.OPEN, ProbeOutcome.REFUSED}:
            return True
    return False


def _is_cut_off(clusters: Clusters, probe_set: ProbeSet, region: str) -> bool:
    """Return whether a region's probe pod tried the probe pods of the other regions, and was blocked from all."""
    outcomes = _probe_other_regions(clusters, probe_set, region)
    return bool(outcomes) and outcomes <= _BLOCKED


def _probe_other_regions(clusters: Clusters, probe_set: ProbeSet, region: str) -> set[ProbeOutcome]:
    targets = [pod.control for pod in probe_set.on_pods() if pod.region != region]
    return _connect(clusters, probe_set.on_pods(), region, targets)


def _is_database_connected(clusters: Clusters, probe_set: ProbeSet) -> bool:
    """Return whether every region reaches the database of every other. The checks examine each node and port."""
    for source, target in permutations(clusters.regions, 2):
        outcomes = _connect_to_database(clusters, probe_set, source, target)
        if outcomes is None:
            return _is_database_healthy(clusters, probe_set)
        if ProbeOutcome.OPEN not in outcomes:
            return False
    return True


def _connect_to_database(clusters: Clusters, probe_set: ProbeSet, source: str, target: str) -> set[ProbeOutcome] | None:
    """Return the outcomes of a client's handshakes with another region's database pods; None if policy allows none."""
    plan, database = clusters.fleet.plan, database_of(clusters.fleet.plan)
    ports = [port for port in client_ports(plan, source, target) if port != database.console_port]
    if not ports:
        return None
    members = [pod for pod in list_members(clusters.cluster(target), database) if pod.address]
    targets = [(str(pod.address), port, "") for pod in members for port in ports]
    return _connect(clusters, probe_set.clients(), source, targets)


def _is_database_healthy(clusters: Clusters, probe_set: ProbeSet) -> bool:
    """Return whether the database reports itself healthy, which shows that its nodes are connected."""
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
