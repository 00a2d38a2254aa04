"""Verify that pods reach ClusterIP Services across clusters, and the internet through SNAT (NET-POD-008, 009)."""

from collections.abc import Iterator, Mapping, Sequence
from ipaddress import IPv4Address

from meshproof import Finding, PathRef, Plan, RegionRef, Verdict, conclude, gap_findings, not_tested, requirement
from meshproof.analysis.availability import down_finding
from meshproof.analysis.policy.cluster_dns import DNS_PORT
from meshproof.analysis.reachability.propagation import describe_propagation, stale_followers, undecided_followers
from meshproof.analysis.routing.settings import pool_without_snat
from meshproof.model.advice import NextCheck
from meshproof.model.cidr import covers, find_overlaps
from meshproof.model.cni import Cni
from meshproof.model.facts import Addressing, EgressProbe, Inventory, Paths, ProbeOutcome, ServiceProbe
from meshproof.model.facts.findings import OUTCOME_TEXT, describe_endpoint
from meshproof.model.formatting import NodeKey, format_list, group_by_location, missing_region_gaps
from meshproof.model.measurements import format_groups, format_values
from meshproof.model.subjects import NodeRef, Traffic, extend_location
from meshproof.model.verdict import Outcome, Setting
from meshproof.suites import skips

_NO_EGRESS = skips.not_tested_if(lambda plan: plan.egress is None, "needs the egress section")

_SERVICE_ROUTES = "NET-ROUTE-011"
"""The requirement for service routes, which can explain a response from the wrong cluster, but no lost query."""

_NODE_NETWORK = "NET-UNDR-006"
"""The requirement of which a kube-proxy that is down can be a symptom. kube-proxy does not use the pod network."""

_PARTLY_ANSWERED = "another query to that address was answered, so one DNS pod fails, or a filter drops a protocol"
_CHECK_DNS_PODS = NextCheck("Query each DNS pod behind that address, and check the packet filters on the way.")


@requirement("NET-POD-008")
def test_cluster_ips_respond(plan: Plan, paths: Paths) -> Verdict:
    """Verify that nodes learn a new ClusterIP, and that those of kube-dns are routed as planned (NET-POD-008)."""
    if plan.services_routed:
        return _check_routed_services(plan, paths)
    verdict = _check_unrouted_services(plan, paths)
    if verdict.outcome is Outcome.INCONCLUSIVE and _is_unattributable(plan, paths):
        reason = "kube-dns with overlapping service CIDRs is not supported: no record identifies the cluster"
        return not_tested(verdict.expected, reason, opt_in=True)
    return verdict


def _check_routed_services(plan: Plan, paths: Paths) -> Verdict:
    """Check that each cluster reaches the kube-dns ClusterIP of every other one."""
    conclusive = [probe for probe in paths.services if probe.outcome is not ProbeOutcome.INCONCLUSIVE]
    failing = [probe for probe in conclusive if probe.outcome is not ProbeOutcome.OPEN]
    return conclude(
        expected="pods reach the kube-dns ClusterIP of every other cluster, over TCP and UDP",
        examined=len(conclusive),
        what="queries to kube-dns ClusterIPs",
        measured=format_groups((probe.address, f"{probe.protocol.value} {probe.outcome.value}") for probe in conclusive)
        + describe_propagation(paths.propagation, "nodes"),
        violations=[
            *_stale_nodes(plan, paths),
            *(_untranslated_reply(probe) for probe in failing if probe.other_sender),
            *_unanswered_queries(conclusive),
            *_answers_from_wrong_cluster(conclusive),
        ],
        gaps=[
            *gap_findings(paths.gaps, "services", "propagation"),
            *undecided_followers(paths.propagation),
            *_inconclusive_queries(paths.services),
            *_unqueried_clusters(plan, paths.services),
        ],
    )


def _unanswered_queries(conclusive: Sequence[ServiceProbe]) -> Iterator[Finding]:
    failing = [probe for probe in conclusive if probe.outcome is not ProbeOutcome.OPEN]
    answered = {(describe_endpoint(probe.source), _target(probe)) for probe in conclusive if probe not in failing}
    failed = {
        (
            describe_endpoint(probe.source),
            (
                _target(probe),
                probe.outcome,
                probe.protocol.name,
            ),
        ): probe.detail
        for probe in failing
        if not probe.other_sender
    }
    for sources, failures in group_by_location(failed):
        for target, outcome, protocol in failures:
            path = PathRef(format_list(sorted(sources)), "kube-dns of " + target)
            cause = "no route to the remote service CIDR, or no remote node performs DNAT for the ClusterIP"
            if all((source, target) in answered for source in sources):
                cause = _PARTLY_ANSWERED
            yield Finding(
                extend_location(path, Traffic(protocol, DNS_PORT)),
                "a DNS response",
                f"{OUTCOME_TEXT[outcome]} over {protocol}",
                cause=cause,
                advice=_CHECK_DNS_PODS if cause == _PARTLY_ANSWERED else None,
            )


def _target(probe: ServiceProbe) -> str:
    return RegionRef(probe.target_region) + f" ({probe.address}:53)"


def _answers_from_wrong_cluster(conclusive: Sequence[ServiceProbe]) -> Iterator[Finding]:
    for probe in conclusive:
        if probe.answered_by not in ("", probe.target_region):
            target = "kube-dns of " + RegionRef(probe.target_region) + f" ({probe.address}:53)"
            yield Finding(
                PathRef(describe_endpoint(probe.source), target),
                f"a response from {probe.target_region}",
                f"answered by the DNS of {probe.answered_by}",
                cause="the ClusterIP is routed or translated to another cluster",
                symptom_of=_SERVICE_ROUTES,
            )


def _inconclusive_queries(probes: Sequence[ServiceProbe]) -> Iterator[Finding]:
    for probe in probes:
        if probe.outcome is ProbeOutcome.INCONCLUSIVE:
            path = PathRef(describe_endpoint(probe.source), "kube-dns of " + RegionRef(probe.target_region))
            yield Finding(path, "a conclusive query", probe.detail)


def _unqueried_clusters(plan: Plan, probes: Sequence[ServiceProbe]) -> Iterator[Finding]:
    probed = {(probe.source.region, probe.target_region) for probe in probes}
    for client, owner in plan.ordered_pairs():
        if (client.name, owner.name) not in probed:
            path = PathRef(RegionRef(client.name), "kube-dns of " + RegionRef(owner.name))
            yield Finding(path, "a query", "not queried")


def _stale_nodes(plan: Plan, paths: Paths) -> list[Finding]:
    """Return findings for the nodes that do not learn a new Service, preceded by any kube-proxy that is down there.

    A kube-proxy that is down is reported only for such nodes, because a cluster that has replaced kube-proxy often
    keeps its DaemonSet without any pods.
    """
    stale = [trial for trial in paths.propagation if trial.failure and not trial.control_failure]
    findings = []
    for down in paths.down:
        if any(trial.region == down.region and down.node in ("", trial.node) for trial in stale):
            subject = NodeRef(down.region, down.node) if down.node else RegionRef(down.region)
            findings.append(down_finding(subject, down, symptom_of=_NODE_NETWORK))
    return [*findings, *stale_followers(plan, paths.propagation)]


def _untranslated_reply(probe: ServiceProbe) -> Finding:
    return Finding(
        PathRef(
            describe_endpoint(probe.source), "kube-dns of " + RegionRef(probe.target_region) + f" ({probe.address}:53)"
        ),
        "a DNS response",
        f"the reply came from {probe.other_sender}, so the client discards it",
        cause="the reply bypasses the node that translated the ClusterIP, because the backend is on another node",
        advice=NextCheck(
            f"Check which nodes of {probe.target_region} advertise its service CIDR, and which run its DNS pods."
        ),
    )


def _is_unattributable(plan: Plan, paths: Paths) -> bool:
    """Return whether every cluster's DNS responded, but the responses cannot show which cluster sent them.

    That is the case with kube-dns and overlapping service CIDRs.
    """
    local = [probe for probe in paths.services if probe.source.region == probe.target_region]
    return (
        plan.dns.deployment == "kube-dns"
        and bool(find_overlaps((region.service_cidr, region) for region in plan.regions))
        and len({probe.target_region for probe in local}) == len(plan.regions)
        and all(probe.outcome is ProbeOutcome.OPEN for probe in local)
    )


def _check_unrouted_services(plan: Plan, paths: Paths) -> Verdict:
    """Check that each cluster serves the ClusterIPs of its own service CIDR."""
    local, remote = _split_by_service_cidr(plan, paths.services)
    probes = [*local, *remote]
    probed = {probe.source.region for probe in probes}
    conclusive = [probe for probe in local if probe.outcome is not ProbeOutcome.INCONCLUSIVE]
    return conclude(
        expected="ClusterIPs in the local service CIDR are served by the local cluster",
        examined=len(conclusive) or len(probes),
        what="queries to kube-dns ClusterIPs",
        measured=format_groups(((probe.source.region, probe.answered_by) for probe in conclusive), "answered by")
        + describe_propagation(paths.propagation, "nodes"),
        violations=[*_stale_nodes(plan, paths), *_local_query_failures(conclusive)],
        gaps=[
            *gap_findings(paths.gaps, "services", "propagation"),
            *undecided_followers(paths.propagation),
            *_attribution_gaps(local),
            *missing_region_gaps(plan, probed, "a DNS response"),
        ],
        remarks=_remote_service_remarks(remote),
    )


def _split_by_service_cidr(plan: Plan, probes: Sequence[ServiceProbe]) -> tuple[list[ServiceProbe], list[ServiceProbe]]:
    """Split the DNS queries into (those to the client's own service CIDR, those to other addresses)."""
    cidrs = {region.name: region.service_cidr for region in plan.regions}
    planned = [probe for probe in probes if probe.source.region in cidrs]
    local = [probe for probe in planned if probe.address in cidrs[probe.source.region]]
    remote = [probe for probe in planned if probe.address not in cidrs[probe.source.region]]
    return local, remote


def _local_query_failures(conclusive: Sequence[ServiceProbe]) -> Iterator[Finding]:
    """Report queries to a local ClusterIP that failed, or that another cluster answered."""
    failed: list[tuple[str, tuple[str, str, str, str]]] = []
    answered = {(probe.source, probe.address) for probe in conclusive if probe.outcome is ProbeOutcome.OPEN}
    for probe in conclusive:
        if probe.outcome is not ProbeOutcome.OPEN:
            observed = OUTCOME_TEXT[probe.outcome]
            cause = "the node performs no DNAT for the ClusterIP, or cluster DNS is down"
            if (probe.source, probe.address) in answered:
                cause = _PARTLY_ANSWERED
            symptom_of = ""
        elif probe.answered_by not in ("", probe.source.region):
            observed = f"answered by the DNS of {probe.answered_by}"
            cause = "the ClusterIP is routed to another cluster"
            symptom_of = _SERVICE_ROUTES
        else:
            continue
        target = f"{probe.address}:53 over {probe.protocol.value.upper()}"
        failed.append((describe_endpoint(probe.source), (target, observed, cause, symptom_of)))
    for sources, failures in group_by_location(failed):
        for target, observed, cause, symptom_of in failures:
            subject = PathRef(format_list(sorted(sources)), target)
            yield Finding(subject, "a response from the local DNS", observed, cause=cause, symptom_of=symptom_of)


def _attribution_gaps(local: Sequence[ServiceProbe]) -> Iterator[Finding]:
    """Yield a gap for each region in which a query to the local DNS ClusterIP does not show which cluster answered."""
    reasons: set[tuple[str, str]] = set()
    for probe in local:
        unattributed = probe.outcome is ProbeOutcome.OPEN and not probe.answered_by
        if probe.outcome is ProbeOutcome.INCONCLUSIVE or (unattributed and probe.target_region == probe.source.region):
            reasons.add((probe.source.region, probe.detail or "the responding cluster is unknown"))
    for region, reason in sorted(reasons):
        yield Finding("pods of " + RegionRef(region), "an attributable response", reason)


def _remote_service_remarks(remote: Sequence[ServiceProbe]) -> list[str]:
    remarks = {
        f"{probe.source.region} reaches ClusterIP {probe.address} of {probe.target_region}, "
        "although cni.services_routed is false"
        for probe in remote
        if probe.outcome is ProbeOutcome.OPEN and probe.target_region != probe.source.region
    }
    return sorted(remarks)


@requirement("NET-POD-009", skip_if=[_NO_EGRESS])
def test_pods_reach_the_internet(plan: Plan, inventory: Inventory, paths: Paths, addressing: Addressing) -> Verdict:
    """Verify that pods reach the egress target with SNAT (NET-POD-009)."""
    assert plan.egress is not None
    conclusive = [probe for probe in paths.egress if probe.outcome is not ProbeOutcome.INCONCLUSIVE]
    return conclude(
        expected=f"pods reach {plan.egress.address}:{plan.egress.port} with SNAT",
        examined=len(conclusive),
        what="egress connections",
        measured=format_values((probe.seen_source for probe in conclusive), "source addresses"),
        violations=_egress_failures(plan, inventory, addressing, conclusive),
        gaps=[
            *gap_findings([*inventory.gaps, *paths.gaps_in("services", "egress")]),
            *_egress_gaps(plan, paths.egress),
        ],
    )


def _egress_failures(
    plan: Plan, inventory: Inventory, addressing: Addressing, conclusive: Sequence[EgressProbe]
) -> Iterator[Finding]:
    """Report egress connections that failed, left without SNAT (with the pod IP), or had another node's address."""
    nodes = {(node.region, node.name): node.internal_ip for node in inventory.nodes}
    translated = {probe.source.region for probe in conclusive if probe.seen_source and not _is_pod_address(plan, probe)}
    for probe in conclusive:
        # Where the VPC routes pod addresses, a NAT gateway can translate them instead of the node.
        needs_pool_snat = plan.cni is Cni.CALICO_BGP and probe.source.region not in translated
        setting = pool_without_snat(addressing, probe.source) if needs_pool_snat else None
        yield from _egress_failure(plan, probe, nodes, setting)


def _egress_failure(
    plan: Plan, probe: EgressProbe, nodes: Mapping[NodeKey, IPv4Address | None], setting: Setting | None
) -> Iterator[Finding]:
    subject = PathRef(describe_endpoint(probe.source), f"{probe.address}:{probe.port}")
    node_ip = nodes.get((probe.source.region, probe.source.node))
    if probe.outcome is not ProbeOutcome.OPEN:
        detail = f" ({probe.detail})" if probe.detail else ""
        yield Finding(subject, "a connection", OUTCOME_TEXT[probe.outcome] + detail, setting=setting)
    elif _is_pod_address(plan, probe):
        yield Finding(
            subject,
            "SNAT to the node IP",
            f"no SNAT: the source address is the pod IP {probe.seen_source}",
            cause="masquerading (natOutgoing, enable-ipv4-masquerade) is disabled or excludes this destination",
            setting=setting,
        )
    elif node_ip and probe.seen_source in set(nodes.values()) - {node_ip, None}:
        yield Finding(subject, f"SNAT to the node IP {node_ip}", f"SNAT to {probe.seen_source}")


def _egress_gaps(plan: Plan, probes: Sequence[EgressProbe]) -> Iterator[Finding]:
    for probe in probes:
        if probe.outcome is ProbeOutcome.INCONCLUSIVE:
            yield Finding(describe_endpoint(probe.source), "a conclusive egress probe", probe.detail)
    for probe in probes:
        if probe.outcome is ProbeOutcome.OPEN and probe.seen_source is None:
            path = PathRef(describe_endpoint(probe.source), probe.address)
            yield Finding(path, "a source address", "the target reported none")
    probed = {probe.source.region for probe in probes}
    for region in plan.regions:
        if region.name not in probed:
            yield Finding("pods of " + RegionRef(region.name), "an egress probe", "not probed")


def _is_pod_address(plan: Plan, probe: EgressProbe) -> bool:
    """Return whether the egress target saw a pod IP as the source address.

    In a pod CIDR that the VPC allocates, only the sender's own IP counts, because a NAT gateway can be in it too.
    """
    exclusive = (cidr for region in plan.regions if not region.allocates_per_pod for cidr in region.pod_cidrs)
    return probe.seen_source == probe.source.address or covers(exclusive, probe.seen_source)
