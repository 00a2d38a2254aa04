"""Verify the database pods' readiness, anti-affinity, volumes, node capacity and disruption budgets (DB-FORM)."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import replace
from itertools import combinations
from math import ceil
from typing import Protocol, TypeVar

from meshproof import ClusterRef, ObjectRef, PodRef, RegionRef, requirement
from meshproof.analysis.formation.members import (
    PlannedMember,
    database_of,
    database_region_gaps,
    describe_replicas,
    expected_members,
)
from meshproof.analysis.parsers.cockroach import locate_stores
from meshproof.model.facts import (
    COCKROACHDB,
    DatabasePod,
    DisruptionBudget,
    NodeCapacity,
    StatefulSet,
    VolumeClaim,
    Workloads,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.measurements import format_counts, format_groups, format_values
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Verdict, conclude

BOUND = "Bound"
GIB = 1 << 30

LENIENT_S = 5
"""The shortest timeout of a liveness probe that produces no remark."""


@requirement("DB-FORM-004")
def test_stateful_sets_have_all_pods_ready(plan: Plan, workloads: Workloads) -> Verdict:
    """DB-FORM-004: verify that every region has the planned number of Ready pods."""
    unobserved = {gap.region for gap in workloads.gaps if gap.concerns("stateful_sets", "pods")}
    regions = [region.name for region in plan.regions if region.name not in unobserved]
    return conclude(
        expected=f"all database pods are Ready, {describe_replicas(plan)}",
        examined=len(regions),
        what="regions",
        measured=f"Ready pods: {describe_replicas(plan)}",
        violations=filter(None, (_readiness_finding(plan, workloads, region) for region in regions)),
        gaps=gap_findings(workloads.gaps, "stateful_sets", "pods"),
        warnings=[
            f"{each.region}: the liveness probe of {each.name} times out after {each.liveness_timeout:g} s, so it "
            "restarts nodes that are merely overloaded, as after a failover: remove it, or make it lenient"
            for each in workloads.stateful_sets
            if database_of(plan).engine == COCKROACHDB and (each.liveness_timeout or LENIENT_S) < LENIENT_S
        ],
    )


def _readiness_finding(plan: Plan, workloads: Workloads, region: str) -> Finding | None:
    database, planned = database_of(plan), database_of(plan).replicas_in(region)
    pods, stateful_sets = _by_region(workloads.pods)[region], _by_region(workloads.stateful_sets)[region]
    if stateful_sets:
        subject = ObjectRef(region, f"StatefulSet {format_list(each.name for each in stateful_sets)}")
        ready, total = sum(each.ready for each in stateful_sets), sum(each.replicas for each in stateful_sets)
    else:
        subject = ObjectRef(region, f"pods of Service {database.namespace(region)}/{database.service}")
        ready, total = sum(pod.ready for pod in pods), len(pods)
    if ready == total == planned:
        return None
    waiting = format_list(f"{pod.name} is {pod.phase}" for pod in pods if not pod.ready)
    observed = f"{ready} of {total} Ready" if pods or stateful_sets else "not found"
    cause = "the StatefulSet was scaled" if stateful_sets and total != planned else None
    return Finding(subject, f"{planned} of {planned} pods Ready", "; ".join(filter(None, (observed, waiting))), cause)


@requirement("DB-FORM-015")
def test_pods_run_on_separate_nodes(plan: Plan, workloads: Workloads) -> Verdict:
    """DB-FORM-015: verify that no two database pods share a node."""
    pods_by_node: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
    for pod in workloads.pods:
        if pod.node:
            pods_by_node[pod.region, pod.node].append(pod.name)
    nodes = Counter(capacity.region for capacity in workloads.capacities)
    return conclude(
        expected="no two database pods share a node",
        examined=sum(map(len, pods_by_node.values())),
        what="scheduled database pods",
        measured=format_groups((pod.node, pod.name) for pod in workloads.pods),
        violations=[
            Finding(
                ObjectRef(region, f"node {node}"),
                "one database pod at most",
                format_list(names),
                "there are fewer nodes than pods"
                if 0 < nodes[region] < database_of(plan).replicas_in(region)
                else None,
            )
            for (region, node), names in pods_by_node.items()
            if len(names) > 1
        ],
        gaps=gap_findings(workloads.gaps, "pods")
        or database_region_gaps(plan, (pod.region for pod in workloads.pods), "its pods"),
    )


@requirement("DB-FORM-016")
def test_volumes_are_bound_at_their_planned_size(plan: Plan, workloads: Workloads) -> Verdict:
    """DB-FORM-016: verify the default StorageClass and every database pod's volume claims."""
    planned = database_of(plan).storage
    gaps = gap_findings(workloads.gaps, "claims", "storage_classes", "stateful_sets")
    unobserved = {(gap.region, part) for gap in workloads.gaps for part in gap.parts or ("claims", "storage_classes")}
    violations: list[Finding] = []
    warnings: list[str] = []
    for region in plan.regions:
        defaults = [sc.name for sc in workloads.storage_classes if sc.region == region.name and sc.default]
        if (
            not defaults
            and (region.name, "storage_classes") not in unobserved
            and _needs_default_class(region.name, workloads)
        ):
            names = [sc.name for sc in workloads.storage_classes if sc.region == region.name]
            observed = f"no default among StorageClasses {format_list(names)}" if names else "there is no StorageClass"
            violations.append(Finding(ClusterRef(region.name), "a default StorageClass", observed))
        if len(defaults) > 1:
            warnings.append(
                f"cluster {region.name} has {len(defaults)} default StorageClasses: {format_list(defaults)}"
            )
    gaps += (
        Finding(PodRef(pod.region, pod.name), "a volume for its store", "the --store path matches no volume mount")
        for pod in workloads.pods
        if pod.mounts and None in locate_stores(pod.command, pod.mounts)
    )
    for member in expected_members(plan, workloads):
        pod_claims, stores = _claims_of(member, workloads)
        if not stores and (member.region, "claims") not in unobserved:
            violations.append(
                Finding(str(member), "a volume for its store", "no PersistentVolumeClaim", "the store is ephemeral")
            )
        violations += _claim_findings(stores, planned)
        violations += _claim_findings((claim for claim in pod_claims if claim not in stores), None)
    return conclude(
        expected="a bound volume" + (f" of {_gib(planned)}" if planned else "") + " for every database pod",
        examined=len(workloads.claims),
        reference_gaps=gap_findings(workloads.gaps, "pods"),
        what="PersistentVolumeClaims",
        measured=format_counts(
            f"{each.phase} {_gib(each.size or 0)} {each.storage_class}" for each in workloads.claims
        ),
        violations=violations,
        gaps=gaps,
        warnings=warnings,
    )


def _needs_default_class(region: str, workloads: Workloads) -> bool:
    stateful_sets, claims = _by_region(workloads.stateful_sets)[region], _by_region(workloads.claims)[region]
    return any(each.storage and not each.explicit_class for each in stateful_sets) or any(
        claim.phase != BOUND and not claim.storage_class for claim in claims
    )


def _claims_of(member: PlannedMember, workloads: Workloads) -> tuple[list[VolumeClaim], list[VolumeClaim]]:
    """Return a pod's claims, and those that hold a store. A StatefulSet's claims, VOLUME-POD, outlive their pod."""
    claims, suffix = _by_region(workloads.claims)[member.region], f"-{member.pod}"
    pod = next((pod for pod in workloads.pods if (pod.region, pod.name) == (member.region, member.pod)), None)
    stateful_sets = _by_region(workloads.stateful_sets)[member.region]
    if pod and (pod.claims or not stateful_sets):
        volumes, stores = {claim: volume for volume, claim in pod.claims}, store_volumes(pod)
    else:
        volumes = {claim.name: claim.name.removesuffix(suffix) for claim in claims if claim.name.endswith(suffix)}
        stores = {volume for each in stateful_sets for volume in store_volumes(each)}
    own = [claim for claim in claims if claim.name in volumes]
    if pod and pod.mounts and not set(locate_stores(pod.command, pod.mounts)) <= {None, *volumes.values()}:
        return own, []  # a claim for logs or for another store does not make this store persistent
    return own, [claim for claim in own if not stores or volumes[claim.name] in stores]


def store_volumes(source: StatefulSet | DatabasePod) -> set[str]:
    """Return the names of the volumes that hold the node's stores (--store); empty unless all are known."""
    volumes = set(locate_stores(source.command, source.mounts))
    return set(filter(None, volumes)) if all(volumes) else set()


def _claim_findings(claims: Iterable[VolumeClaim], planned: int | None) -> list[Finding]:
    findings = []
    for claim in claims:
        subject = ObjectRef(claim.region, f"volume claim {claim.name}")
        if claim.phase != BOUND:
            cause = "there is no default StorageClass" if not claim.storage_class else "no volume was provisioned"
            findings.append(Finding(subject, "to be Bound", claim.phase, cause))
        elif planned and (claim.requested != planned or (claim.size is not None and claim.size < planned)):
            size = _gib(claim.size if claim.requested == planned else claim.requested)
            findings.append(Finding(subject, _gib(planned), size))
    return findings


@requirement("DB-FORM-017")
def test_nodes_have_capacity(plan: Plan, workloads: Workloads) -> Verdict:
    """DB-FORM-017: verify that every region has allocatable capacity for its database pods."""
    database = database_of(plan)
    pods, capacities = _by_region(workloads.pods), _by_region(workloads.capacities)
    violations: list[Finding] = []
    warnings: list[str] = []
    for region in plan.regions:
        region_pods, replicas = pods[region.name], database.replicas_in(region.name)
        cpu = max((pod.cpu for pod in region_pods if pod.cpu is not None), default=database.cpu)
        memory = max((pod.memory for pod in region_pods if pod.memory is not None), default=database.memory)
        if region_pods and not cpu and not memory:
            warnings.append(f"the database pods of {region.name} have no resource requests, so they fit on any node")
        if not capacities[region.name]:
            continue
        fitting = _count_fitting_pods(capacities[region.name], cpu or 0, memory or 0, limit=replicas)
        if fitting < replicas:
            empty = [replace(capacity, cpu_requested=0, memory_requested=0) for capacity in capacities[region.name]]
            undersized = _count_fitting_pods(empty, cpu or 0, memory or 0, limit=replicas) < replicas
            best = max(
                capacities[region.name],
                key=lambda capacity: (
                    capacity.cpu - capacity.cpu_requested,
                    capacity.memory - capacity.memory_requested,
                ),
            )
            free = _format_resources(best.cpu - best.cpu_requested, best.memory - best.memory_requested)
            violations.append(
                Finding(
                    "nodes of " + RegionRef(region.name),
                    f"capacity for {pluralize(replicas, 'pod')} of {_format_resources(cpu, memory)}",
                    f"capacity for {pluralize(fitting, 'pod')}; {best.node} has {free} left",
                    "the nodes are too small for the requests"
                    if undersized
                    else "other pods have reserved the capacity",
                )
            )
    gaps = gap_findings(workloads.gaps, "pods", "capacities")
    return conclude(
        expected="the nodes have allocatable capacity for the database pods' requests",
        examined=len(workloads.capacities),
        what="eligible nodes",
        measured=format_values(
            (
                _format_resources(each.cpu - each.cpu_requested, each.memory - each.memory_requested)
                for each in workloads.capacities
            ),
            "unrequested:",
        ),
        violations=violations,
        gaps=gaps
        or database_region_gaps(plan, (capacity.region for capacity in workloads.capacities), "node capacity"),
        warnings=warnings,
    )


def _count_fitting_pods(capacities: Iterable[NodeCapacity], cpu: int, memory: int, *, limit: int) -> int:
    """Count the pods of this size that fit in the unreserved capacity, at most `limit` per node."""
    total = 0
    for capacity in capacities:
        resources = (
            (capacity.cpu - capacity.cpu_requested, cpu),
            (capacity.memory - capacity.memory_requested, memory),
        )
        total += max(0, min([limit, *(free // request for free, request in resources if request)]))
    return total


@requirement("DB-FORM-020")
def test_disruption_budget_limits_evictions(plan: Plan, workloads: Workloads) -> Verdict:
    """DB-FORM-020: verify that a PodDisruptionBudget limits evictions to one database pod per region."""
    pods = _by_region(workloads.pods)
    gaps = gap_findings(workloads.gaps, "budgets", "pods")
    unobserved = {gap.region for gap in workloads.gaps if gap.concerns("budgets", "pods")}
    violations: list[Finding] = []
    warnings: list[str] = []
    for region in plan.regions:
        for pod in pods[region.name] if region.name not in unobserved else ():
            budgets = [pdb for pdb in workloads.budgets if pdb.region == region.name and pod.name in pdb.covers]
            subject = PodRef(region.name, pod.name)
            if not budgets:
                observed = "no PodDisruptionBudget selects it"
                violations.append(Finding(subject, "a disruption budget with maxUnavailable 1", observed))
            elif len(budgets) > 1:
                cause = "the Eviction API rejects pods that have more than one budget"
                violations.append(
                    Finding(subject, "one disruption budget", format_list(pdb.name for pdb in budgets), cause)
                )
        # The Eviction API checks only the budget of the evicted pod, so separate budgets add up.
        separate = [
            pdb for pdb in _by_region(workloads.budgets)[region.name] if pdb.covers and allowed_disruptions(pdb)
        ]
        if any(set(one.covers).isdisjoint(other.covers) for one, other in combinations(separate, 2)):
            observed = f"budgets {format_list(pdb.name for pdb in separate)} allow a disruption each"
            violations.append(Finding(ClusterRef(region.name), "at most 1 disruption allowed", observed))
    for budget in workloads.budgets:
        allowed = allowed_disruptions(budget)
        subject = ObjectRef(budget.region, f"budget {budget.name}")
        if budget.covers and allowed > 1:
            violations.append(
                Finding(
                    subject, "at most 1 disruption allowed", f"allows {allowed} disruptions ({_format_limits(budget)})"
                )
            )
        elif budget.covers and allowed < 1:
            warnings.append(f"{subject} allows no disruption ({_format_limits(budget)}): nodes cannot be drained")
    return conclude(
        expected="a PodDisruptionBudget allows at most one database pod per region to be evicted at a time",
        examined=len(workloads.pods),
        what="database pods",
        measured=format_groups((each.region, _format_limits(each)) for each in workloads.budgets if each.covers),
        violations=violations,
        gaps=gaps or database_region_gaps(plan, (pod.region for pod in workloads.pods), "its pods"),
        warnings=warnings,
    )


def allowed_disruptions(budget: DisruptionBudget) -> int:
    """Return how many selected pods may be evicted at once if all are healthy. Percentages round up."""
    covered = len(budget.covers)
    if budget.max_unavailable:
        return _resolve_int_or_percent(budget.max_unavailable, covered)  # not capped at the current number of pods
    return max(0, covered - _resolve_int_or_percent(budget.min_available, covered)) if budget.min_available else covered


def _resolve_int_or_percent(text: str, total: int) -> int:
    return ceil(total * int(text[:-1]) / 100) if text.endswith("%") else int(text)


def _format_limits(budget: DisruptionBudget) -> str:
    limits = (("maxUnavailable", budget.max_unavailable), ("minAvailable", budget.min_available))
    return " ".join(f"{name}: {value}" for name, value in limits if value) or "no limit"


class _Regional(Protocol):
    @property
    def region(self) -> str: ...


R = TypeVar("R", bound=_Regional)


def _by_region(items: Iterable[R]) -> defaultdict[str, list[R]]:
    grouped: defaultdict[str, list[R]] = defaultdict(list)
    for item in items:
        grouped[item.region].append(item)
    return grouped


def _format_resources(cpu: int | None, memory: int | None) -> str:
    parts = [f"{cpu / 1000:g} CPU"] if cpu is not None else []
    return " and ".join([*parts, *([_gib(memory)] if memory is not None else [])])


def _gib(size: int | None) -> str:
    return "no size" if size is None else f"{size / GIB:g} GiB"
