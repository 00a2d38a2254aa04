"""Verify the backends and load balancing of global (Cilium) and federated (Calico) Services (MESH-CP-018)."""

import time
from collections import defaultdict
from collections.abc import Sequence
from datetime import timedelta

from meshproof import Finding, NodeRef, Plan, RegionRef, Verdict, conclude, gap_findings, not_tested, requirement
from meshproof.analysis.cni_state import NEEDS_CONTROLLER, ready_remotes, supports_global_services
from meshproof.analysis.routing.convergence import check_convergence
from meshproof.model.facts import Federation, LoadBalancingTrial
from meshproof.model.formatting import format_list, missing_region_gaps, pluralize
from meshproof.model.measurements import format_groups
from meshproof.model.plan import RegionPlan, mesh_name, regions_by_mesh_name
from meshproof.polling import poll
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.scenarios.global_service import GlobalServiceScenario
from meshproof.scenarios.pod_churn import PodChurn
from meshproof.storage.evidence import Evidence

UNKNOWN_CLUSTER = "an unknown cluster"
"""The owner of backends that belong to no cluster, such as deleted pods."""


@requirement("MESH-CP-018", supplementary=True)
def test_global_services_span_clusters(plan: Plan, federation: Federation) -> Verdict:
    """Verify that global Services have backends in several clusters and are not the database's (MESH-CP-018)."""
    expected = "global Services have backends in several clusters, and none is in a database namespace"
    gaps = gap_findings(federation.gaps, "services")
    if not federation.services and not gaps:
        return not_tested(expected, "needs a global or federated Service", opt_in=True)
    regions = regions_by_mesh_name(plan)
    database_namespaces = (
        {(region.name, plan.database.namespace(region.name)) for region in plan.regions} if plan.database else set()
    )
    views: defaultdict[tuple[str, str], dict[str, list[str]]] = defaultdict(dict)
    violations: list[Finding] = []
    exporters: defaultdict[tuple[str, str], set[str]] = defaultdict(set)
    for service in federation.services:
        if not service.annotated:
            violations.append(
                Finding(
                    f"service {service.namespace}/{service.name} in " + RegionRef(service.region),
                    "the annotation service.cilium.io/global, as in other clusters",
                    "the Service is not global",
                    "this cluster uses only its own backends, and no other cluster uses them",
                )
            )
            continue
        if service.shared:
            own = (
                name for name, n in service.backends if n and name in regions and regions[name].name == service.region
            )
            exporters[service.namespace, service.name].update(own)
        clusters = sorted(cluster or UNKNOWN_CLUSTER for cluster, backends in service.backends if backends)
        views[service.namespace, service.name][service.region] = clusters
        if (service.region, service.namespace) in database_namespaces:
            violations.append(
                Finding(
                    f"service {service.namespace}/{service.name} in " + RegionRef(service.region),
                    "only cluster-local Services in the database namespace",
                    "the Service is global",
                    "connections to a regional name can reach database nodes of other regions",
                )
            )
    for (namespace, name), by_region in sorted(views.items()):
        violations += [
            Finding(
                f"service {namespace}/{name} in " + RegionRef(region),
                "backends in more than one cluster",
                f"backends in {format_list(named)} only" if named else "no backends",
                "the remote clusters lack the Service, do not share it, or are disconnected",
            )
            for region, clusters in sorted(by_region.items())
            if len(named := [cluster for cluster in clusters if cluster != UNKNOWN_CLUSTER]) < 2
        ]
        violations += [
            Finding(
                f"service {namespace}/{name} in " + RegionRef(region),
                "the backends of every cluster that shares the Service",
                f"no backends in {format_list(sorted(missing))}",
                "the cluster is disconnected, or does not export the namespace",
            )
            for region, clusters in sorted(by_region.items())
            if len(clusters) > 1 and (missing := exporters[namespace, name].difference(clusters))
        ]
        violations += [
            Finding(
                f"service {namespace}/{name} in " + RegionRef(region),
                "backends in planned clusters only",
                f"backends in {format_list(unknown)}",
            )
            for region, clusters in sorted(by_region.items())
            if (unknown := [cluster for cluster in clusters if cluster not in regions])
        ]
    return conclude(
        expected=expected,
        examined=len(federation.services),
        what="per-cluster views of global Services",
        measured=format_groups((item.name, name) for item in federation.services for name, n in item.backends if n),
        violations=violations,
        gaps=gaps,
        warnings=[
            f"{pluralize(len(without_ttl), 'cluster')} will keep sending connections to a failed region: "
            f"clustermesh-cache-ttl is not set in {format_list(without_ttl)}"
        ]
        if (without_ttl := sorted({service.region for service in federation.services if service.keeps_stale_backends}))
        else (),
    )


@requirement("MESH-CP-018", tested_if="the clusters run Cilium, or Calico's federated Services controller")
def test_connections_reach_all_clusters(plan: Plan, federation: Federation) -> Verdict:
    """Verify that connections to a global Service reach backends in every connected cluster (MESH-CP-018)."""
    expected = "connections to a global Service reach backends in every connected cluster"
    if not supports_global_services(federation):
        return not_tested(expected, NEEDS_CONTROLLER)
    violations: list[Finding] = []
    examined = 0
    for trial in federation.balance:
        connected = ready_remotes(federation.remotes, trial.region, trial.node)
        targets = [
            region
            for region in plan.regions
            if region.name in trial.direct and (region.name == trial.region or mesh_name(region) in connected)
        ]
        examined += len(targets) > 1
        reached = {name for name, _ in trial.served_by}
        violations += [
            _unreached_region(trial, region.name, known=mesh_name(region) in trial.known)
            for region in targets
            if region.name not in reached
        ]
    return conclude(
        expected=expected,
        examined=examined,
        what="clients of the global test Service",
        measured=format_groups(((t.region, name) for t in federation.balance for name, _ in t.served_by), "served by"),
        violations=violations,
        gaps=gap_findings(federation.gaps, "balance", "remotes")
        + missing_region_gaps(plan, (trial.region for trial in federation.balance), "connections to a global Service"),
    )


def _unreached_region(trial: LoadBalancingTrial, region: str, *, known: bool) -> Finding:
    total = sum(number for _, number in trial.served_by) + trial.failed
    served = [f"{number} reached {name}" for name, number in trial.served_by]
    failed = [f"{trial.failed} failed ({trial.detail})"] if trial.failed else []
    return Finding(
        "global Service from " + NodeRef(trial.region, trial.node),
        f"some connections to reach {region}, whose pods are directly reachable",
        f"of {pluralize(total, 'connection')}, {format_list([*served, *failed], limit=6)}",
        "the node has these backends, but forwarded packets are dropped or, with Cilium, kube-proxy handles the "
        "ClusterIP and selects local backends only"
        if known
        else f"the node lacks these backends: {region} does not share the Service or its namespace",
    )


@requirement("MESH-CP-018")
def test_deleted_backend_is_withdrawn(
    plan: Plan, federation: Federation, churn: PodChurn, global_service: GlobalServiceScenario, evidence: Evidence
) -> Verdict:
    region, budget = plan.regions[-1].name, plan.budgets.convergence
    expected = (
        f"within {budget.total_seconds():g} s of deleting a global Service's last backend in {region}, remote "
        "clusters have removed it, and connections that succeeded before succeed again"
    )
    if not supports_global_services(federation):
        return not_tested(expected, NEEDS_CONTROLLER)
    observers = connected_observers(federation, plan.regions[-1], churn.remote_observers(outside=region))
    pod = churn.start(region, churn.probe_pods(on_host=False, inside=region)[-1].node)
    if global_service.create(region):
        delete_backend(churn, global_service, pod, observers, budget)

    churn.save_evidence(evidence)
    return check_convergence(expected, churn.history)


def delete_backend(
    churn: PodChurn, service: GlobalServiceScenario, pod: ProbePod, observers: Sequence[ProbePod], budget: timedelta
) -> None:
    """Delete a region's only backend, then wait until remote nodes remove it and connections stop failing."""
    subject = f"backend {pod.address} of the global test Service in {pod.region}"
    has_backend, fails = service.has_backend(pod), service.loses_connections(pod)
    if not churn.check_baseline(pod.region, observers, has_backend, what=subject, within=budget):
        return
    failed_before = poll(lambda: churn.holds_anywhere(observers, fails), until=lambda fail: not fail, within=budget)
    churn.stop(pod)
    deleted_at = time.monotonic()
    cause = f"{pod.region} did not withdraw the backend, or remote clusters missed the update"
    if not churn.await_convergence(
        subject, observers, has_backend, appears=False, budget=budget, cause=cause, since=deleted_at
    ):
        return
    if failed_before:
        churn.remark("connections to the Service already failed before the deletion, so they were not verified")
        return
    subject, cause = "failing connections to the global test Service", "the datapath still uses the deleted backend"
    churn.await_convergence(subject, observers, fails, appears=False, budget=budget, cause=cause, since=deleted_at)


def connected_observers(federation: Federation, region: RegionPlan, observers: Sequence[ProbePod]) -> list[ProbePod]:
    """Return the observers that are connected to the region. MESH-CP-002 reports the others."""
    return [
        observer
        for observer in observers
        if mesh_name(region) in ready_remotes(federation.remotes, observer.region, observer.node)
    ]
