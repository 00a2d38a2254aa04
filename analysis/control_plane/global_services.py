"""Verify the backends and load balancing of global (Cilium) and federated (Calico) Services (MESH-CP-018)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from analysis.core.formatting import count, listed, unseen_regions
from analysis.core.plan import Plan, mesh_name, regions_by_mesh_name
from analysis.core.verdict import Finding, Verdict, conclude, not_tested
from analysis.facts import BalanceTrial, Federation, RemoteCluster
from analysis.facts.findings import gap_findings

NOBODY = "an unknown cluster"
"""The owner of backends that belong to no cluster, such as deleted pods."""

UNSERVED = "needs the federated services controller: no cluster populates the backends of the test Service"


def judge_global_services(plan: Plan, federation: Federation) -> Verdict:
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
    for service in federation.services:
        clusters = sorted(cluster or NOBODY for cluster, backends in service.backends if backends)
        views[service.namespace, service.name][service.region] = clusters
        if (service.region, service.namespace) in database_namespaces:
            violations.append(
                Finding(
                    f"service {service.namespace}/{service.name} in {service.region}",
                    "only cluster-local Services in the database namespace",
                    "the Service is global",
                    "connections to a regional name can reach database nodes of other regions",
                )
            )
    for (namespace, name), by_region in sorted(views.items()):
        violations += [
            Finding(
                f"service {namespace}/{name} in {region}",
                "backends in more than one cluster",
                f"backends in {listed(named)} only" if named else "no backends",
                "the remote clusters lack the Service, do not share it, or are disconnected",
            )
            for region, clusters in sorted(by_region.items())
            if len(named := [cluster for cluster in clusters if cluster != NOBODY]) < 2
        ]
        violations += [
            Finding(
                f"service {namespace}/{name} in {region}",
                "backends in planned clusters only",
                f"backends in {listed(unknown)}",
            )
            for region, clusters in sorted(by_region.items())
            if (unknown := [cluster for cluster in clusters if cluster not in regions])
        ]
    return conclude(
        expected=expected,
        examined=len(federation.services),
        what="per-cluster views of global Services",
        violations=violations,
        gaps=gaps,
        warnings=[
            f"{count(len(without_ttl), 'cluster')} will keep sending connections to a failed region: "
            f"clustermesh-cache-ttl is not set in {listed(without_ttl)}"
        ]
        if (without_ttl := sorted({service.region for service in federation.services if service.keeps_lost}))
        else (),
    )


def judge_balance(plan: Plan, federation: Federation) -> Verdict:
    """Verify that connections to a global Service reach backends in every connected cluster (MESH-CP-018)."""
    expected = "connections to a global Service reach backends in every connected cluster"
    if not are_served(federation):
        return not_tested(expected, UNSERVED)
    violations: list[Finding] = []
    examined = 0
    for trial in federation.balance:
        connected = followed_clusters(federation.remotes, trial.region, trial.node)
        targets = [
            region
            for region in plan.regions
            if region.name in trial.direct and (region.name == trial.region or mesh_name(region) in connected)
        ]
        examined += len(targets) > 1
        reached = {name for name, _ in trial.answers}
        violations += [
            _left_out(trial, region.name, known=mesh_name(region) in trial.known)
            for region in targets
            if region.name not in reached
        ]
    return conclude(
        expected=expected,
        examined=examined,
        what="clients of the global test Service",
        violations=violations,
        gaps=gap_findings(federation.gaps, "balance", "remotes")
        + unseen_regions(plan, (trial.region for trial in federation.balance), "connections to a global Service"),
    )


def followed_clusters(remotes: Iterable[RemoteCluster], region: str, node: str) -> frozenset[str]:
    """Return the remote clusters that are ready on the node's agent, or cluster-wide if agents report none."""
    links = [link for link in remotes if link.region == region]
    by_agents = any(link.node for link in links)
    return frozenset(link.remote for link in links if link.ready and link.node == (node if by_agents else None))


def are_served(federation: Federation) -> bool:
    """Return whether any cluster populates global Services; Calico Enterprise's controller is optional."""
    return any(trial.known for trial in federation.balance) or not federation.balance


def _left_out(trial: BalanceTrial, region: str, *, known: bool) -> Finding:
    total = sum(number for _, number in trial.answers) + trial.unanswered
    served = [f"{number} reached {name}" for name, number in trial.answers]
    failed = [f"{trial.unanswered} failed ({trial.detail})"] if trial.unanswered else []
    return Finding(
        f"global Service from {trial.region}/{trial.node}",
        f"some connections to reach {region}, whose pods are directly reachable",
        f"of {count(total, 'connection')}, {listed([*served, *failed], limit=6)}",
        "the node has these backends, but forwarded packets are dropped or, with Cilium, kube-proxy handles the "
        "ClusterIP and selects local backends only"
        if known
        else f"the node lacks these backends: {region} does not share the Service or its namespace",
    )
