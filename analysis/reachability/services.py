"""Judge the reachability of ClusterIP Services across clusters (NET-POD-008)."""

from __future__ import annotations

from analysis.core.formatting import listed, together, unseen_regions
from analysis.core.plan import Plan
from analysis.core.verdict import Finding, Verdict, conclude
from analysis.facts import Paths, ProbeOutcome
from analysis.facts.findings import OUTCOME_WORDS, gap_findings, place


def judge_remote_services(plan: Plan, paths: Paths) -> Verdict:
    """NET-POD-008: where service ranges are routed, the DNS service of every other cluster answers at its ClusterIP.

    Where they are not, an address that the own service range holds too must lead to the own cluster, which is asked for
    what only it can know.
    """
    if not plan.services_routed:
        return _judge_services_stay_at_home(plan, paths)
    expected = "pods reach the kube-dns ClusterIP of every other cluster, over TCP and UDP"
    conclusive = [probe for probe in paths.services if probe.outcome is not ProbeOutcome.INCONCLUSIVE]
    tried = {(probe.source.region, probe.target_region) for probe in paths.services}
    failed = {
        (
            place(probe.source),
            (
                f"{probe.target_region} ({probe.address}:53)",
                f"{OUTCOME_WORDS[probe.outcome]} over {probe.protocol.value.upper()}",
            ),
        ): probe.detail
        for probe in conclusive
        if probe.outcome is not ProbeOutcome.OPEN
    }
    return conclude(
        expected=expected,
        examined=len(conclusive),
        what="queries to remote DNS services",
        violations=[
            Finding(
                f"{listed(sorted(sources))} -> kube-dns of {target}",
                "an answer",
                problem,
                "no route to the remote service range, or no node there translates the ClusterIP",
            )
            for sources, things in together(failed)
            for target, problem in things
        ],
        gaps=[
            *gap_findings(paths.gaps, "services"),
            *(
                Finding(
                    f"{place(probe.source)} -> kube-dns of {probe.target_region}", "a conclusive query", probe.detail
                )
                for probe in paths.services
                if probe.outcome is ProbeOutcome.INCONCLUSIVE
            ),
            *(
                Finding(f"{a.name} -> kube-dns of {b.name}", "a query", "none was made")
                for a, b in plan.ordered_pairs()
                if (a.name, b.name) not in tried
            ),
        ],
    )


def _judge_services_stay_at_home(plan: Plan, paths: Paths) -> Verdict:
    ranges = {region.name: region.service_cidr for region in plan.regions}
    probes = [probe for probe in paths.services if probe.source.region in ranges]
    tried = {probe.source.region for probe in probes}
    shared = [probe for probe in probes if probe.address in ranges[probe.source.region]]
    told = [probe for probe in shared if probe.outcome is not ProbeOutcome.INCONCLUSIVE]
    unclear = {
        (probe.source.region, probe.detail or "it could not be told which cluster answered")
        for probe in shared
        if probe.outcome is ProbeOutcome.INCONCLUSIVE
        or (probe.outcome is ProbeOutcome.OPEN and not probe.answered_by and probe.target_region == probe.source.region)
    }
    wrong: dict[tuple[str, tuple[str, str, str]], None] = {}
    for probe in told:
        where = f"{probe.address}:53 over {probe.protocol.value.upper()}"
        if probe.outcome is not ProbeOutcome.OPEN:
            cause = "no node there translates the ClusterIP, or the cluster's DNS is down"
            wrong[place(probe.source), (where, OUTCOME_WORDS[probe.outcome], cause)] = None
        elif probe.answered_by not in ("", probe.source.region):
            cause = "a route takes packets for a ClusterIP to another cluster"
            wrong[place(probe.source), (where, f"answered by the DNS of {probe.answered_by}", cause)] = None
    elsewhere = {
        f"{probe.source.region} reaches {probe.address}, a ClusterIP of {probe.target_region}, though none is routed"
        for probe in probes
        if probe.outcome is ProbeOutcome.OPEN
        and probe.address not in ranges[probe.source.region]
        and probe.target_region != probe.source.region
    }
    return conclude(
        expected="a ClusterIP, which is not routed between clusters, leads to the own cluster's service",
        examined=len(told) or len(probes),
        what="queries to DNS services",
        violations=[
            Finding(f"{listed(sorted(sources))} -> {where}", "an answer of the own cluster's DNS", observed, cause)
            for sources, things in together(wrong)
            for where, observed, cause in things
        ],
        gaps=[
            *gap_findings(paths.gaps, "services"),
            *(Finding(f"pods of {region}", "to learn whose DNS answers", why) for region, why in sorted(unclear)),
            *unseen_regions(plan, tried, "an answer of its DNS"),
        ],
        warnings=sorted(elsewhere),
    )
