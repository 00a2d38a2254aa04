"""MESH-CP-018: services that several clusters answer for."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from analysis.core.formatting import count, listed, unseen_regions
from analysis.core.plan import Plan, mesh_name, regions_by_mesh_name
from analysis.core.verdict import Finding, Verdict, conclude, not_tested
from analysis.facts import BalanceTrial, Federation, RemoteCluster
from analysis.facts.findings import gap_findings

NOBODY = "no cluster that is known"
"""Where backends are that no cluster has, such as pods that are gone."""

UNSERVED = "needs the federated services controller: no cluster fills in the backends of the test Service"


def judge_global_services(plan: Plan, federation: Federation) -> Verdict:
    """MESH-CP-018: a service that spans clusters has backends of more than one in each, and none is the database's."""
    expected = "services that span clusters have backends in several of them, and none belongs to the database"
    gaps = gap_findings(federation.gaps, "services")
    if not federation.services and not gaps:
        return not_tested(expected, "needs a global or federated Service", opt_in=True)
    regions = regions_by_mesh_name(plan)
    database = {(each.name, plan.database.namespace(each.name)) for each in plan.regions} if plan.database else set()
    views: defaultdict[tuple[str, str], dict[str, list[str]]] = defaultdict(dict)
    violations: list[Finding] = []
    for service in federation.services:
        clusters = sorted(cluster or NOBODY for cluster, backends in service.backends if backends)
        views[service.namespace, service.name][service.region] = clusters
        if (service.region, service.namespace) in database:
            violations.append(
                Finding(
                    f"service {service.namespace}/{service.name} in {service.region}",
                    "the database's services to stay inside their cluster",
                    "it spans clusters",
                    "a member would be sent to members of other regions under its own region's name",
                )
            )
    for (namespace, name), seen in sorted(views.items()):
        violations += [
            Finding(
                f"service {namespace}/{name}, as {region} sees it",
                "backends in more than one cluster",
                f"backends in {listed(named)} only" if named else "none there",
                "the other clusters have no such service, or do not share it, or were not heard of",
            )
            for region, clusters in sorted(seen.items())
            if len(named := [cluster for cluster in clusters if cluster != NOBODY]) < 2
        ]
        violations += [
            Finding(
                f"service {namespace}/{name}, as {region} sees it",
                "backends in clusters of the plan",
                f"backends in {listed(unknown)}",
            )
            for region, clusters in sorted(seen.items())
            if (unknown := [cluster for cluster in clusters if cluster not in regions])
        ]
    return conclude(
        expected=expected,
        examined=len(federation.services),
        what="services as a cluster sees them",
        violations=violations,
        gaps=gaps,
        warnings=[
            f"{count(len(keeping), 'cluster')} will go on sending connections to a region that is lost: "
            f"clustermesh-cache-ttl is not set in {listed(keeping)}"
        ]
        if (keeping := sorted({service.region for service in federation.services if service.keeps_lost}))
        else (),
    )


def judge_balance(plan: Plan, federation: Federation) -> Verdict:
    """MESH-CP-018: connections to a service that spans clusters reach backends of each of them.

    A cluster counts whose pods answer without the service, and whose store the agent beside the source follows: where
    one of the two is not so, other requirements say it.
    """
    expected = "connections to a service that spans clusters reach backends of each of them"
    if not are_served(federation):
        return not_tested(expected, UNSERVED)
    violations: list[Finding] = []
    examined = 0
    for trial in federation.balance:
        linked = followed_clusters(federation.remotes, trial.region, trial.node)
        wanted = [
            region
            for region in plan.regions
            if region.name in trial.direct and (region.name == trial.region or mesh_name(region) in linked)
        ]
        examined += len(wanted) > 1
        answered = {name for name, _ in trial.answers}
        violations += [
            _left_out(trial, region.name, known=mesh_name(region) in trial.known)
            for region in wanted
            if region.name not in answered
        ]
    return conclude(
        expected=expected,
        examined=examined,
        what="clusters that opened connections to a global service",
        violations=violations,
        gaps=gap_findings(federation.gaps, "balance", "remotes")
        + unseen_regions(plan, (trial.region for trial in federation.balance), "connections to such a service"),
    )


def followed_clusters(remotes: Iterable[RemoteCluster], region: str, node: str) -> frozenset[str]:
    """The clusters whose stores are followed where a node is: by its agent, or by its cluster if agents follow none."""
    links = [link for link in remotes if link.region == region]
    by_agents = any(link.node for link in links)
    return frozenset(link.remote for link in links if link.ready and link.node == (node if by_agents else None))


def are_served(federation: Federation) -> bool:
    """Whether any cluster fills in services that span them: Calico Enterprise need not be told to."""
    return any(trial.known for trial in federation.balance) or not federation.balance


def _left_out(trial: BalanceTrial, region: str, *, known: bool) -> Finding:
    """That a cluster whose pods can be reached got none of the connections."""
    made = sum(number for _, number in trial.answers) + trial.unanswered
    answers = [f"{number} by {name}" for name, number in trial.answers]
    lost = [f"{trial.unanswered} by nobody ({trial.detail})"] if trial.unanswered else []
    return Finding(
        f"a service that spans clusters, from {trial.region}/{trial.node}",
        f"some connections to be answered by {region}, whose pods answer when they are asked themselves",
        f"of {count(made, 'connection')}, {listed([*answers, *lost], limit=6)}",
        "these backends are known there, and connections do not get to them: what is sent on is dropped, or on Cilium "
        "something else serves the address, such as kube-proxy, which knows its own cluster only"
        if known
        else f"these backends are not known there: {region} does not share services, or not this namespace",
    )
