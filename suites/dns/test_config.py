"""Verify the DNS configuration that forwards zones between clusters (NET-DNS)."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from graphlib import CycleError, TopologicalSorter
from ipaddress import IPv4Address
from posixpath import dirname

from meshproof import (
    ClusterRef,
    Finding,
    Plan,
    PodRef,
    RegionRef,
    Subject,
    Verdict,
    conclude,
    gap_findings,
    requirement,
)
from meshproof.analysis.availability import down_finding
from meshproof.analysis.dns.coredns import (
    Forward,
    QueryHandling,
    ZoneForward,
    kept_ttl,
    kubernetes_ttl,
    max_cache_seconds,
    trace_query,
    unmodeled_source,
    zone_forwards,
)
from meshproof.analysis.dns.corrections import (
    check_node_port,
    clients_of_current_upstreams,
    forwarding_advice,
    upstreams_of,
)
from meshproof.analysis.dns.forwarding import (
    RemoteForward,
    all_corefiles,
    planned_forwards,
    remote_forward,
    remote_zone,
    server_corefiles,
    stays_in_cluster,
    trace_from_pod,
    untested_without_zones,
)
from meshproof.analysis.dns.services import service_faults, service_setting
from meshproof.analysis.dns.zones import (
    DEFINITIVE_RCODES,
    cluster_domain_of,
    describe_dns_response,
    domain_owner,
    namespace_of,
    query_ref,
    zone_namespace,
    zone_of,
    zone_ref,
)
from meshproof.analysis.formation.members import database_of
from meshproof.analysis.parsers.corefile import Corefile
from meshproof.analysis.policy.cluster_dns import DNS_PORT
from meshproof.analysis.reachability.localization import check_samples, regions_with_faulty_server
from meshproof.model.advice import Kubectl, NextCheck
from meshproof.model.facts import (
    Dns,
    DnsFrontend,
    DnsResponse,
    DnsServer,
    ProbeOutcome,
    ProbeProtocol,
    SampleKind,
)
from meshproof.model.formatting import format_list, grouped, pluralize, qualify_name
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_counts, format_groups
from meshproof.model.setup import Correction, SetupStep
from meshproof.model.suggestions import did_you_mean
from meshproof.model.verdict import Findings, Unplanned
from meshproof.suites import skips

MIN_DNS_NODES = 2

_NO_SERVERS = skips.not_applicable_if(
    lambda plan: all(region.uses_cloud_dns for region in plan.regions),
    "pods query Cloud DNS (regions[].node_local_dns)",
)
_NO_FORWARDING = skips.not_applicable_if(
    lambda plan: plan.uses_clusterset, "remote names come from the Multi-Cluster Services API (regions[].clusterset_id)"
)
_RESOLUTION = ("NET-DNS-006",)
"""The requirement that is the control for a gap in our reading of the configuration, such as a VPC resolver."""


@requirement("NET-DNS-001", skip_if=[_NO_SERVERS, _NO_FORWARDING])
def test_remote_zones_are_forwarded(plan: Plan, dns: Dns) -> Verdict:
    """Verify that every cluster forwards exactly the zones of the other regions, which exist (NET-DNS-001)."""
    if untested := untested_without_zones(plan, dns):
        return untested
    corefiles = server_corefiles(dns)
    found = Findings(gaps=_config_gaps(plan, dns, "namespaces"))
    for region, other in plan.ordered_pairs():
        if region.name in corefiles and not remote_forward(plan, dns, region.name, other.name):
            missing = _RemoteZone(plan, dns, region.name, other.name).explain_missing_forward()
            found.violations += (_with_correction(plan, dns, region.name, finding) for finding in missing.violations)
            found.gaps += missing.gaps
    for client, rule in _cluster_zone_forwards(plan, dns):
        found.add(_check_forward_is_planned(plan, dns, client, rule))
    return conclude(
        expected="every cluster forwards the zones of exactly the other regions",
        examined=len(corefiles),
        what="Corefiles",
        measured=format_groups((region.name, rule.zone) for region, _, rule in planned_forwards(plan, dns)),
        violations=dict.fromkeys(found.violations),
        gaps=found.gaps + _unread_imports(dns),
        remarks=found.remarks,
    )


def _with_correction(plan: Plan, dns: Dns, client: str, finding: Finding) -> Finding:
    owners = [
        other.name for other in plan.others(client) if _RemoteZone(plan, dns, client, other.name).is_forwarded_wrongly()
    ]
    advice = forwarding_advice(plan, dns, client, owners)
    return replace(finding, advice=advice, correction=Correction(SetupStep.DNS_FORWARDING))


def _is_cluster_address(dns: Dns, address: IPv4Address) -> bool:
    """Return whether an address belongs to a DNS Service or DNS pod of any cluster.

    Any other address may be that of an external resolver, even if it does not answer.
    """
    return address in {frontend.address for frontend in dns.frontends} | {server.address for server in dns.servers}


def _check_forward_is_planned(plan: Plan, dns: Dns, client: str, rule: ZoneForward) -> Findings:
    namespaces = dict(dns.namespaces)
    subject = zone_ref(plan, client, rule.zone)
    owner, name = _owner_and_namespace(plan, dns, client, rule.zone)
    found = Findings()
    if owner is None and _is_only_remote(name, client, namespaces):
        found.remarks.append(f"{subject} is forwarded too, at {rule.forward.position}; it hides no local name")
    elif owner is None or (owner == client and rule.zone != zone_of(plan, client)):
        found.violations.append(_unplanned_forward(plan, dns, client, rule, name))
    elif owner not in namespaces:
        found.gaps.append(Finding(subject, f"the namespaces of {owner} to be observed", "nothing was observed"))
    elif name and name not in namespaces[owner]:
        found.violations.append(_missing_namespace(plan, subject, owner, name))
    return found


def _owner_and_namespace(plan: Plan, dns: Dns, client: str, zone: str) -> tuple[str | None, str]:
    """Return (owning region or None, Kubernetes namespace or "") of a DNS zone that the region `client` forwards.

    The namespace is the one in the zone's name or, if there is none, that of the owner's database.
    """
    name = zone_namespace(plan, zone)
    # A region that has a cluster domain to itself may share all of it.
    owner = domain_owner(plan, zone) or _namespace_owners(plan, dns, client, zone).get(name)
    if owner and plan.database:
        name = name or plan.database.namespace(owner)
    return owner, name


def _namespace_owners(plan: Plan, dns: Dns, client: str, zone: str) -> dict[str, str]:
    """Return the region of each planned namespace in the cluster domain of `zone`."""
    domain = cluster_domain_of(plan, zone)
    zones = _remote_zones(plan, dns, client)
    return {
        zone_namespace(plan, zones.get(region.name) or zone_of(plan, client)): region.name
        for region in plan.regions
        if region.cluster_domain == domain
    }


def _remote_zones(plan: Plan, dns: Dns, client: str) -> dict[str, str]:
    return {other.name: remote_zone(plan, dns, client, other.name) for other in plan.others(client)}


def _unplanned_forward(plan: Plan, dns: Dns, client: str, rule: ZoneForward, namespace: str) -> Finding:
    planned = sorted(_remote_zones(plan, dns, client).values())
    suggestion = did_you_mean(namespace, _namespace_owners(plan, dns, client, rule.zone))
    is_local_domain = cluster_domain_of(plan, rule.zone) == plan.region(client).cluster_domain
    # These namespaces always have a Service, whose name now resolves to that of another cluster.
    hides_service = namespace in ("default", "kube-system") and is_local_domain
    return Finding(
        zone_ref(plan, client, rule.zone),
        f"only the zones {format_list(planned)} to be forwarded",
        f"unplanned forward at {rule.forward.position}{suggestion}",
        controls=() if hides_service else None,
        unplanned=None if hides_service else Unplanned(),
    )


def _missing_namespace(plan: Plan, subject: str, owner: str, name: str) -> Finding:
    finding = Finding(subject, "to match an existing namespace", f"{owner} has no namespace {name!r}")
    if plan.database:  # the zone is that of the file
        advice = NextCheck(f"Compare `database.namespaces` in the environment file with the namespaces of {owner}.")
        return replace(finding, advice=advice)
    advice = NextCheck(f"Compare the name of the zone with the namespaces of {owner}.")
    return replace(finding, advice=advice, correction=Correction(SetupStep.DNS_FORWARDING))


def _is_only_remote(namespace: str, client: str, namespaces: Mapping[str, Collection[str]]) -> bool:
    """Return whether the namespace is known to exist in another cluster, and not in the client's."""
    holders = [region for region, names in namespaces.items() if namespace in names]
    return client in namespaces and bool(holders) and client not in holders


def _has_unread_imports(dns: Dns, region: str) -> bool:
    return any(corefile.unread for name, corefile in all_corefiles(dns) if name == region)


def _resolves(dns: Dns, region: str, owner: str) -> bool:
    return any(
        response.addresses for response in dns.responses if (response.source.region, response.region) == (region, owner)
    )


def _resolved_without_forwards(plan: Plan, dns: Dns) -> list[Finding]:
    """Return an inconclusive finding if all remote DNS zones resolve for an unknown reason; otherwise [].

    The reason is unknown if no Corefile forwards a remote zone, and no ClusterSet is planned.
    """
    resolved = all(_resolves(dns, client.name, owner.name) for client, owner in plan.ordered_pairs())
    if not resolved:
        return []
    if plan.uses_clusterset or any(planned_forwards(plan, dns)):
        return []
    subject = Subject("the remote zones", *(ClusterRef(region.name) for region in plan.regions))
    return [Finding(subject, "to be forwarded", "they resolve without a forward", controls=_RESOLUTION)]


def _describe_resolver(forward: Forward) -> str:
    return f"resolved through {_format_upstreams(forward)}, whose configuration cannot be read"


def _intermediary_gap(subject: str, owner: str, forward: Forward) -> Finding:
    return Finding(subject, f"DNS addresses of {owner}", _describe_resolver(forward), controls=_RESOLUTION)


@requirement("NET-DNS-002", skip_if=[_NO_SERVERS])
def test_no_cluster_forwards_its_own_zone(plan: Plan, dns: Dns) -> Verdict:
    """Verify that no cluster forwards its own zone and that there is no forwarding loop (NET-DNS-002)."""
    corefiles = server_corefiles(dns)
    found = Findings()
    for region in plan.regions:
        found.add(_check_own_zone(plan, dns, region.name, corefiles))
    found.violations += _find_loops(plan, dns, corefiles)
    return conclude(
        expected="no cluster forwards queries for existing names of its own zone, and there is no forwarding loop",
        examined=len(corefiles),
        what="Corefiles",
        measured=format_groups(
            ((region.name, rule.zone) for region, _, rule in planned_forwards(plan, dns)), "forwards"
        ),
        violations=found.violations,
        gaps=_config_gaps(plan, dns, "frontends") + _unread_imports(dns),
        remarks=found.remarks,
    )


def _check_own_zone(plan: Plan, dns: Dns, region: str, corefiles: Mapping[str, Corefile]) -> Findings:
    zone = zone_of(plan, region)
    hops = trace_from_pod(dns, region, f"name.{zone}")
    match = hops[-1] if hops else None
    if not match or not match.forward:
        return Findings()
    if match.authority and match.authority.name == "kubernetes":
        remark = (
            f"cluster {region}: queries for nonexistent names in its own zone are forwarded to "
            f"{_format_upstreams(match.forward)}, because `fallthrough` "
            f"of the kubernetes plugin ({match.authority.position}) "
            "is not limited to specific zones"
        )
        return Findings(remarks=[remark])
    if corefiles[region].unread and match.zone == ".":
        return Findings()
    violation = Finding(
        ClusterRef(region) + f": its own zone {zone}",
        "to be served by the kubernetes plugin",
        f"forwarded to {_format_upstreams(match.forward)} ({match.forward.position})",
        cause="local pod names do not resolve, or depend on another DNS server",
    )
    return Findings(violations=[violation])


@requirement("NET-DNS-016", skip_if=[_NO_SERVERS, _NO_FORWARDING])
def test_forwarding_config_is_persistent(plan: Plan, dns: Dns) -> Verdict:
    """Verify that no controller reverts the ConfigMap that forwards remote zones (NET-DNS-016)."""
    reconciled = {(region, rule.zone): reconciler for region, rule, reconciler in _reconciled_forwards(plan, dns)}
    forwards = [(region.name, rule) for region, _, rule in planned_forwards(plan, dns)]
    return conclude(
        expected="remote zones are forwarded in a ConfigMap that neither k3s nor the add-on manager overwrites",
        examined=len(forwards),
        what="forwarded zones",
        measured=format_groups((region, str(rule.forward.position)) for region, rule in forwards),
        violations=[
            Finding(
                zone_ref(plan, region, rule.zone) + f" ({rule.forward.position})",
                "a persistent server block",
                f"defined in a ConfigMap that {reconciled[region, rule.zone]} overwrites",
                cause="the next restart, upgrade or reconciliation removes the server block",
            )
            for region, rule in forwards
            if (region, rule.zone) in reconciled
        ],
        gaps=_config_gaps(plan, dns) + _unread_imports(dns) + _resolved_without_forwards(plan, dns),
    )


@requirement("NET-DNS-004", skip_if=[_NO_SERVERS])
def test_servers_accept_corefile(plan: Plan, dns: Dns) -> Verdict:
    """Verify that the DNS servers are Ready, accept the Corefile, and are behind their Services (NET-DNS-004)."""
    found = _check_corefile_syntax(dns)
    found.remarks += _overwritten_zones(plan, dns)
    invalid = {region for region, corefile in all_corefiles(dns) if any(problem.fatal for problem in corefile.problems)}
    found.violations += _missing_config_maps(dns)
    found.violations += _clusters_without_servers(plan, dns)
    for region in plan.regions:
        found.violations += () if region.uses_cloud_dns else service_faults(plan, dns, region.name)
    found.violations += filter(None, (_server_finding(dns, server, invalid) for server in dns.servers))
    return conclude(
        expected="every Corefile is valid, and the DNS servers are Ready and log no rejection of it",
        examined=len(dns.servers),
        what="DNS servers",
        measured=format_counts((f"{server.region} {server.version}".strip() for server in dns.servers), "Ready in"),
        violations=found.violations,
        gaps=found.gaps + _config_gaps(plan, dns, "servers") + _unread_imports(dns),
        remarks=found.remarks,
    )


def _check_corefile_syntax(dns: Dns) -> Findings:
    found = Findings()
    rejecting = {server.region for server in dns.servers if server.errors or not server.ready}
    for region, corefile in all_corefiles(dns):
        for problem in corefile.problems:
            subject, expected = ClusterRef(region) + f": {problem.position}", "a configuration that the server accepts"
            if problem.may_be_plugin and region not in rejecting:
                observed = f"{problem.text}; the servers log no rejection, so their build may have that plugin"
                found.gaps.append(Finding(subject, expected, observed))
            elif problem.fatal:
                cause = "the server cannot load this configuration"
                found.violations.append(Finding(subject, expected, problem.text, cause=cause))
            else:
                found.remarks.append(f"cluster {region}: {problem}")
    return found


def _overwritten_zones(plan: Plan, dns: Dns) -> list[str]:
    zones_at_risk: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
    for region, rule, reconciler in _reconciled_forwards(plan, dns):
        zones_at_risk[region, reconciler].append(rule.zone)
    return [
        f"cluster {region}: {reconciler} overwrites its ConfigMap, and then {format_list(zones)} "
        f"{'is' if len(zones) == 1 else 'are'} no longer forwarded (see NET-DNS-016)"
        for (region, reconciler), zones in zones_at_risk.items()
    ]


def _missing_config_maps(dns: Dns) -> Iterator[Finding]:
    for region, name in dns.missing_config_maps:
        namespace = name.partition("/")[0]
        yield Finding(
            ClusterRef(region) + f": ConfigMap {name}",
            "the ConfigMap that the DNS pods mount",
            "not found",
            cause="running DNS pods keep their last configuration, but a new one cannot start",
            effects=("NET-DNS-001", "NET-DNS-002", "NET-DNS-005", "NET-DNS-011", "NET-DNS-014", "NET-DNS-016"),
            advice=NextCheck(
                "Find out what deleted it, and where its source is. Until it is back, no restart of a DNS pod is safe.",
                Kubectl(region, ("get", "configmaps"), namespace),
            ),
        )


def _clusters_without_servers(plan: Plan, dns: Dns) -> Iterator[Finding]:
    accounted_for = {server.region for server in dns.servers} | {gap.region for gap in dns.gaps_in("servers")}
    for region in (region.name for region in plan.regions if region.name not in accounted_for):
        if down := [replica for replica in dns.down if replica.region == region]:
            yield from (down_finding(ClusterRef(region), replica) for replica in down)
            continue
        yield Finding(
            ClusterRef(region),
            "pods behind the DNS Service",
            "the DNS Service selects no pod",
            layer=Layer.AVAILABILITY,
            advice=NextCheck(
                f"Check that the Deployment {plan.dns.deployment} has pods, and that the DNS Service selects them.",
                Kubectl(region, ("get", "deployments,services,endpointslices", "-o", "wide"), plan.dns.namespace),
            ),
        )


def _server_finding(dns: Dns, server: DnsServer, invalid: Collection[str]) -> Finding | None:
    """Return a finding if a DNS pod is not Ready or logs an error. `invalid` has the regions with a broken Corefile.

    In those regions, the fault is the Corefile and not the crash of the pod.
    """
    subject, error = "DNS server " + PodRef(server.region, server.pod), next(iter(server.errors), None)
    if server.ready and error:
        return Finding(subject, "to load the Corefile", error, cause="CoreDNS still uses the previous Corefile")
    if server.ready:
        return None
    if not error and server.region not in invalid and (finding := _down_server(dns, server)):
        return finding
    restarts = f", restarted {pluralize(server.restarts, 'time')}" if server.restarts else ""
    return Finding(subject, "to be Ready", f"not Ready{restarts}", cause=error)


def _down_server(dns: Dns, server: DnsServer) -> Finding | None:
    down = next(
        (replica for replica in dns.down if (replica.region, replica.name) == (server.region, server.pod)), None
    )
    if down is None:
        return None
    # The Service sends no query to a pod that is not Ready. Only another cluster can have its address.
    has_spare = any(other.ready for other in dns.servers if other.region == server.region)
    finding = down_finding(ClusterRef(server.region), down, symptom_of="NET-POD-006")
    return replace(finding, effects=("NET-DNS-005", "NET-DNS-014")) if has_spare and not down.during_run else finding


@requirement("NET-DNS-005", skip_if=[_NO_SERVERS, _NO_FORWARDING])
def test_upstreams_respond(plan: Plan, dns: Dns) -> Verdict:
    """Verify that every upstream is a current DNS address of the remote cluster and responds (NET-DNS-005)."""
    if untested := untested_without_zones(plan, dns):
        return untested
    found = _check_upstream_samples(plan, dns)
    for region, other, rule in planned_forwards(plan, dns):
        found.add(_RemoteZone(plan, dns, region.name, other.name).check_upstreams(rule))
    found.gaps += _resolved_without_forwards(plan, dns)
    return conclude(
        expected="every upstream is a current DNS address of the remote cluster and responds",
        examined=found.examined,
        what="upstreams",
        measured=_describe_upstreams(plan, dns),
        violations=found.violations,
        gaps=[*found.gaps, *_config_gaps(plan, dns, "responses", "frontends", "samples"), *_unread_imports(dns)],
        remarks=[*found.remarks, *_public_load_balancers(dns)],
    )


def _check_upstream_samples(plan: Plan, dns: Dns) -> Findings:
    """Check the repeated queries to each DNS zone's upstreams for failures.

    If the zone's region has a faulty DNS pod, failures are marked as its symptom (NET-DNS-012), even if only one client
    saw them, because samples are small. The exception is a client that got no response at all, which points to a
    separate fault.
    """
    faulty = regions_with_faulty_server(plan, dns.samples)
    by_zone = grouped((sample.zone, sample) for sample in dns.samples if sample.kind is SampleKind.UPSTREAM)
    found = Findings()
    for zone, samples in by_zone.items():
        violations, remarks = check_samples(plan, samples)
        found.remarks += remarks
        unanswered = {qualify_name(sample.source) for sample in samples}
        unanswered -= {qualify_name(sample.source) for sample in samples if sample.failures < sample.trials}
        for finding in violations:
            if zone in faulty and finding.subject not in unanswered:
                subject = Subject(finding.subject, RegionRef(zone))
                found.violations.append(replace(finding, subject=subject, symptom_of="NET-DNS-012"))
            else:
                found.violations.append(finding)
    return found


def _is_silent(dns: Dns, target: tuple[IPv4Address, int]) -> bool:
    """Return whether an upstream was queried directly, and answered no cluster."""
    direct = _direct_responses(dns)
    responses = [response for (_, upstream), sent in direct.items() if upstream == target for response in sent]
    return bool(responses) and not any(response.code for response in responses)


def _public_load_balancers(dns: Dns) -> Iterator[str]:
    balancers = [frontend for frontend in dns.frontends if frontend.balancer]
    regions = sorted({frontend.region for frontend in balancers if frontend.address.is_global})
    if regions:
        yield f"the DNS load balancer of {format_list(regions)} has a public address; see NET-DNS-017"


def _check_direct_query(subject: str, forward: Forward, responses: Sequence[DnsResponse]) -> Findings:
    """Check that an upstream answers over the protocol that CoreDNS uses for it."""
    protocol = ProbeProtocol.TCP if forward.force_tcp else ProbeProtocol.UDP
    relevant = [response for response in responses if response.protocol is protocol]
    if not relevant:
        return Findings(gaps=[Finding(subject, "a direct query", "not queried")])
    if any(response.code in DEFINITIVE_RCODES for response in relevant):
        return Findings()
    observed = describe_dns_response(relevant[0])
    return Findings(violations=[Finding(subject, "NOERROR or NXDOMAIN for a direct query", observed)])


@requirement("NET-DNS-014", skip_if=[_NO_SERVERS], optional_facts=["disruption"])
def test_servers_and_upstreams_are_redundant(plan: Plan, dns: Dns) -> Verdict:
    """Verify that neither the upstreams nor the DNS servers depend on a single node (NET-DNS-014)."""
    found = Findings(gaps=_config_gaps(plan, dns, "frontends", "servers") + _unread_imports(dns))
    for region, other, rule in planned_forwards(plan, dns):
        found.examined += 1
        found.add(_RemoteZone(plan, dns, region.name, other.name).check_redundancy(rule))
    found.violations += _servers_on_too_few_nodes(plan, dns)
    found.gaps += _resolved_without_forwards(plan, dns)
    return conclude(
        expected=f"the upstreams of every zone and every cluster's DNS servers span at least {MIN_DNS_NODES} nodes",
        examined=len(dns.servers) if plan.uses_clusterset else found.examined,
        what="DNS servers" if plan.uses_clusterset else "forwarded zones",
        measured=_describe_upstreams(plan, dns),
        violations=found.violations,
        gaps=found.gaps,
    )


def _virtual_ips(frontends: Sequence[DnsFrontend]) -> set[IPv4Address]:
    return {frontend.address for frontend in frontends if frontend.internal or frontend.balancer}


def _has_virtual_ip(dns: Dns, owner: str, upstreams: set[IPv4Address], frontends: Sequence[DnsFrontend]) -> bool:
    """Return whether any upstream is, or may be, a ClusterIP or a load balancer of the region `owner`."""
    if upstreams & _virtual_ips(frontends):
        return True
    return any(_may_be_load_balancer(dns, owner, address) for address in upstreams)


def _servers_on_too_few_nodes(plan: Plan, dns: Dns) -> Iterator[Finding]:
    unobserved = {gap.region for gap in dns.gaps_in("servers")}
    for region in plan.regions:
        hosts = {server.node for server in dns.servers if server.region == region.name and server.ready}
        if len(hosts) < MIN_DNS_NODES and region.name not in unobserved:
            yield Finding(
                ClusterRef(region.name),
                f"Ready DNS servers on at least {MIN_DNS_NODES} nodes",
                f"Ready DNS servers only on {format_list(sorted(hosts))}" if hosts else "no Ready DNS server",
                cause="a single node failure stops resolution until a DNS pod is rescheduled",
                advisory=True,
            )


@requirement("NET-DNS-011", skip_if=[_NO_SERVERS, _NO_FORWARDING], optional_facts=["disruption"])
def test_caches_expire_within_budget(plan: Plan, dns: Dns) -> Verdict:
    """Verify that cached records expire within the DNS change budget (NET-DNS-011)."""
    corefiles, limit = server_corefiles(dns), plan.budgets.dns_change.total_seconds()
    violations: list[Finding] = []
    totals: list[int] = []
    for region, other, rule in planned_forwards(plan, dns):
        if other.name not in corefiles:
            continue
        name = rule.hops[-1].name
        ttl = kubernetes_ttl(corefiles[other.name], name)
        hops = (trace_query(corefiles[other.name], name), *reversed(rule.hops))
        # While a pod is replaced its name is denied, with the same TTL in the SOA record.
        remote_s, *local = max((list(_cache_lifetimes(hops, ttl, kind)) for kind in ("success", "denial")), key=sum)
        local_s = sum(local)
        totals.append(remote_s + local_s)
        if remote_s + local_s > limit:
            rejoins_in_time = remote_s + local_s <= plan.budgets.rejoin.total_seconds()
            violations.append(
                Finding(
                    zone_ref(plan, region.name, rule.zone),
                    f"records cached for at most {limit:g} s",
                    f"cached for up to {remote_s} s in {other.name} plus {local_s} s in {region.name}",
                    cause=f"the record TTL ({ttl} s) and the cache settings allow stale records beyond the budget",
                    advisory=rejoins_in_time and not plan.budgets.declares("dns_change"),
                )
            )
    return conclude(
        expected=f"cached records of remote zones expire within {limit:g} s",
        examined=len(totals),
        measured=f"cached for at most {max(totals, default=0)} s, budget {limit:g} s",
        what="forwarded zones",
        violations=violations,
        gaps=_config_gaps(plan, dns) + _unread_imports(dns) + _resolved_without_forwards(plan, dns),
    )


def _cache_lifetimes(hops: Sequence[QueryHandling], ttl: int, kind: str) -> Iterator[int]:
    """Yield the seconds that each server adds to a record's lifetime, from the authoritative one to the client."""
    for hop in hops:
        ttl = ttl if hop.ttl is None else hop.ttl
        seconds = max_cache_seconds(hop.block, ttl, hop.query, kind) if hop.block else 0
        yield seconds
        # A cached record is usually served with its remaining TTL, so the next cache adds only its minimum TTL.
        ttl = kept_ttl(hop.block, seconds) if hop.block and seconds else ttl


def _config_gaps(plan: Plan, dns: Dns, *parts: str) -> list[Finding]:
    """Return a finding for each DNS configuration that could not be read.

    `parts` names other fields of `dns` whose read errors are reported too.
    """
    known = {config.region for config in dns.configurations}
    gaps = gap_findings(dns.gaps, "configurations", *parts)
    reported = {gap.region for gap in dns.gaps_in("configurations", *parts)}
    return gaps + [
        Finding(ClusterRef(region.name), "its DNS configuration to be observed", "nothing was observed")
        for region in plan.regions
        if region.name not in known | reported
    ]


def _unread_imports(dns: Dns) -> list[Finding]:
    return [
        Finding(
            ClusterRef(region) + f": {position}",
            "to be evaluated",
            "import outside the known ConfigMaps, or unsupported rewrite rule",
        )
        for region, corefile in all_corefiles(dns)
        for position in corefile.unread
    ]


def _cluster_zone_forwards(plan: Plan, dns: Dns) -> list[tuple[str, ZoneForward]]:
    """Return (region, forward rule) for each zone under a cluster domain that a region's DNS servers or caches forward.

    Only the first rule for each region and zone is returned.
    """
    forwards: dict[tuple[str, str], ZoneForward] = {}
    for region, corefile in all_corefiles(dns):
        is_cache = corefile is not server_corefiles(dns).get(region)
        for rule in zone_forwards(corefile):
            if cluster_domain_of(plan, rule.zone) and not (is_cache and stays_in_cluster(dns, region, rule.forward)):
                forwards.setdefault((region, rule.zone), rule)
    return [(region, rule) for (region, _), rule in forwards.items()]


def _reconciled_forwards(plan: Plan, dns: Dns) -> Iterator[tuple[str, RemoteForward, str]]:
    """Yield (region, forward, controller) for each forward in a ConfigMap that a controller overwrites."""
    reconcilers = {
        (config.region, file): config.reconciler
        if dirname(file) == dirname(config.files[0][0])
        else config.custom_reconciler
        for config in (*dns.caches, *dns.configurations)
        for file, _ in config.files
    }
    for region, _, rule in planned_forwards(plan, dns):
        if reconciler := reconcilers.get((region.name, rule.forward.position.file)):
            yield region.name, rule, reconciler


def _describe_handling(match: QueryHandling) -> str:
    if match.forward:
        return (
            f"queries leak to {_format_upstreams(match.forward)} via "
            f"server block {match.zone!r} ({match.forward.position})"
        )
    if match.authority:
        return f"the {match.authority.name} plugin of server block {match.zone!r} serves the zone locally"
    return "queries are refused" if match.zone is None else f"no plugin of server block {match.zone!r} serves the zone"


def _unsupported_upstreams(subject: str, forward: Forward) -> list[Finding]:
    return [
        Finding(subject, "an IPv4 upstream", f"{upstream.text}: IPv6, hostnames and variables are not supported")
        for upstream in forward.upstreams
        if not (upstream.address or upstream.file)
    ]


def _format_upstreams(forward: Forward) -> str:
    return format_list(upstream.text for upstream in forward.upstreams)


def _frontends(plan: Plan, dns: Dns, region: str) -> list[DnsFrontend]:
    """Return the addresses at which a region's Services expose DNS, limited to those that other regions can use."""
    return [
        frontend
        for frontend in dns.frontends
        if frontend.region == region and (plan.services_routed or not frontend.internal)
    ]


def _may_be_load_balancer(dns: Dns, region: str, address: IPv4Address) -> bool:
    """Return whether the address may belong to a load balancer of the region whose hostname did not resolve."""
    return any(gap.region == region for gap in dns.gaps_naming("frontends")) and not any(
        frontend.address == address for frontend in dns.frontends
    )


def _direct_responses(dns: Dns) -> Mapping[tuple[str, tuple[IPv4Address, int]], Sequence[DnsResponse]]:
    """Return the conclusive responses to queries sent directly to upstreams, by client region and upstream."""
    direct: defaultdict[tuple[str, tuple[IPv4Address, int]], list[DnsResponse]] = defaultdict(list)
    for response in dns.responses:
        if response.direct and response.outcome is not ProbeOutcome.INCONCLUSIVE:
            direct[response.source.region, (response.server, response.port)].append(response)
    return direct


def _owners(dns: Dns, target: tuple[IPv4Address, int], client_region: str) -> set[str]:
    """Return the regions that serve DNS at the target. Where service CIDRs overlap, the client's region wins."""
    regions = {frontend.region for frontend in dns.frontends if (frontend.address, frontend.port) == target}
    return {client_region} if client_region in regions else regions


def _describe_wrong_upstream(dns: Dns, owner: str, target: tuple[IPv4Address, int]) -> str:
    address, port = target
    owners = sorted({frontend.region for frontend in dns.frontends if (frontend.address, frontend.port) == target})
    if owner in owners:  # only a ClusterIP of the right region is unusable
        return f"it is a ClusterIP of {owner}, which other clusters cannot reach (cni.services_routed is false)"
    if owners:
        return f"the address belongs to the DNS of {format_list(owners)}"
    ports = sorted({frontend.port for frontend in dns.frontends if frontend.address == address})
    if ports:
        return f"DNS is served on port {format_list(ports)}, not {port}"
    if any(server.address == address for server in dns.servers):
        return "the address of a DNS pod, which changes when the pod is replaced"
    return "not a DNS address of any cluster"


def _find_loops(plan: Plan, dns: Dns, corefiles: Mapping[str, Corefile]) -> Iterator[Finding]:
    """Yield one finding for each set of clusters that forward a zone in a loop."""
    shared = {zone_of(plan, region.name) for region in plan.regions}
    known: set[frozenset[str]] = set()
    for zone in sorted(shared | {rule.zone for corefile in corefiles.values() for rule in zone_forwards(corefile)}):
        try:
            TopologicalSorter(_forwarding_graph(dns, corefiles, zone)).prepare()
        except CycleError as error:
            loop = list(reversed(error.args[1]))  # graphlib lists the upstream before its client
            if frozenset(loop) not in known:
                known.add(frozenset(loop))
                observed = f"forwarding loop: {' -> '.join(loop)}"
                subject = Subject(f"zone {zone}", *map(ClusterRef, loop))
                yield Finding(subject, "no forwarding loop", observed, cause="no authoritative server is reached")


def _forwarding_graph(dns: Dns, corefiles: Mapping[str, Corefile], zone: str) -> dict[str, set[str]]:
    """Return the regions to which each region forwards a name of the zone."""
    name = zone if zone == "." else f"name.{zone}"
    graph: dict[str, set[str]] = {}
    for region, corefile in corefiles.items():
        forward = trace_query(corefile, name).forward
        targets = forward.targets if forward else ()
        graph[region] = {owner for target in targets for owner in _owners(dns, target, region)}
    return graph


def _format_target(target: tuple[IPv4Address, int]) -> str:
    return f"{target[0]}:{target[1]}"


def _describe_upstreams(plan: Plan, dns: Dns) -> str:
    forwards = planned_forwards(plan, dns)
    return format_groups(
        (rule.zone, _format_target(target)) for _, _, rule in forwards for target in rule.forward.targets
    )


@dataclass(frozen=True)
class _RemoteZone:
    """The zone of the region `owner`, as the DNS servers of the region `client` resolve it."""

    plan: Plan
    dns: Dns
    client: str
    owner: str

    def is_forwarded_wrongly(self) -> bool:
        """Return whether `client` provably does not forward the zone, or forwards it only to wrong DNS addresses."""
        rule = remote_forward(self.plan, self.dns, self.client, self.owner)
        if rule is None:
            return bool(self.explain_missing_forward().violations)
        if self._uses_intermediary(rule.forward) or not _frontends(self.plan, self.dns, self.owner):
            return False
        if self._follows_file(rule.forward) or not upstreams_of(self.plan, self.dns, self.owner):
            return False
        # With the owner's ClusterIP, what is missing may be the route to it.
        own = {(frontend.address, frontend.port) for frontend in self.dns.frontends if frontend.region == self.owner}
        targets = rule.forward.targets
        if any(target in own or _may_be_load_balancer(self.dns, self.owner, target[0]) for target in targets):
            return False
        return bool(targets) and all(_is_cluster_address(self.dns, address) for address, _ in targets)

    def _follows_file(self, forward: Forward) -> bool:
        """Return whether an upstream is the one that the environment file implies, whatever the Service has now."""
        return self.plan.services_routed and (self.plan.region(self.owner).dns_address, DNS_PORT) in forward.targets

    def explain_missing_forward(self) -> Findings:
        """Report that `client` does not forward the zone: as a violation, or as inconclusive if it may be no fault."""
        zone = remote_zone(self.plan, self.dns, self.client, self.owner)
        subject = zone_ref(self.plan, self.client, zone)
        expected = f"to be forwarded to {self.owner}"
        found = Findings()
        controls: tuple[str, ...] | None
        match = trace_from_pod(self.dns, self.client, f"name.{zone}")[-1]
        if reason := self._why_undecidable(match):
            controls = _RESOLUTION if _resolves(self.dns, self.client, self.owner) else None
            found.gaps.append(Finding(subject, expected, reason, controls=controls))
        elif match.zone == zone or domain_owner(self.plan, match.zone or ".") == self.owner:
            found.violations.append(Finding(subject, expected, _describe_handling(match)))
        else:
            controls = () if self._fails_after_restart(match) else None
            found.violations.append(
                Finding(subject, expected, "no server block", cause=_describe_handling(match), controls=controls)
            )
        return found

    def _why_undecidable(self, match: QueryHandling) -> str:
        """Return the reason why the zone may work without being forwarded; "" if the missing forward is a fault.

        `match` is how the client's CoreDNS handles a name in the zone.
        """
        zone = zone_of(self.plan, self.owner)
        if zone == zone_of(self.plan, self.client):
            return "both regions have this zone: set regions[].cluster_domain or clusterset_id"
        if match.zone != zone and _has_unread_imports(self.dns, self.client):
            return "no server block in the part of the configuration that was evaluated"
        if source := unmodeled_source(match):
            return f"resolving remote zones with the {source.name} plugin ({source.position}) is not supported"
        service = database_of(self.plan).service_in(self.owner)
        member = trace_from_pod(self.dns, self.client, f"pod.{service}.{zone}")[-1]
        if member.authority and member.name != member.query:
            plugin = member.authority
            return f"names are rewritten for the {plugin.name} plugin ({plugin.position}); see NET-DNS-006"
        if match.forward and domain_owner(self.plan, zone) and _resolves(self.dns, self.client, self.owner):
            return _describe_resolver(match.forward)
        return ""

    def _fails_after_restart(self, match: QueryHandling) -> bool:
        """Return whether CoreDNS's Corefile answers the zone locally and lacks `reload`, so a restart breaks it.

        Without `reload`, the running servers may still use an earlier Corefile that resolves the zone.
        """
        dns, client = self.dns, self.client
        is_coredns = not any(config.kube_dns_domain for config in dns.configurations if config.region == client)
        reloads = any(block.all("reload") for block in server_corefiles(dns)[client].blocks)
        is_local = match.authority is not None and match.authority.name == "kubernetes" and not match.forward
        is_denied = is_local and _is_only_remote(namespace_of(self.plan, self.owner), client, dict(dns.namespaces))
        return is_coredns and is_denied and not reloads

    def _uses_intermediary(self, forward: Forward) -> bool:
        """Return whether the zone resolves although no upstream belongs to a cluster.

        The upstreams are then a resolver or a load balancer that no Service describes. Each must answer a direct
        query; otherwise it is taken to be a stale address, and the result is False.
        """
        known = {frontend.address for frontend in self.dns.frontends} | {server.address for server in self.dns.servers}
        direct = _direct_responses(self.dns)
        return _resolves(self.dns, self.client, self.owner) and all(
            target[0] not in known
            and any(response.code in DEFINITIVE_RCODES for response in direct.get((self.client, target), ()))
            for target in forward.targets
        )

    def check_upstreams(self, rule: RemoteForward) -> Findings:
        """Check that `client` forwards the zone only to current DNS addresses of `owner`, and that each one answers."""
        subject = zone_ref(self.plan, self.client, rule.zone) + f" ({rule.forward.position})"
        found = Findings()
        if not _frontends(self.plan, self.dns, self.owner):
            found.gaps.append(Finding(subject, f"the DNS addresses of {self.owner} to be observed", "none was found"))
        if self._uses_intermediary(rule.forward):
            found.gaps.append(_intermediary_gap(subject, self.owner, rule.forward))
            return found
        direct = _direct_responses(self.dns)
        for target in rule.forward.targets:
            found.examined += 1
            path = subject + f" to {_format_target(target)}"
            address = self._check_upstream_address(path, rule.forward, target)
            found.remarks += address.remarks
            if address.violations:
                found.violations += (self._with_upstream_advice(wrong, target) for wrong in address.violations)
                continue
            sent = query_ref(path, self.client, self.owner)
            query = _check_direct_query(sent, rule.forward, direct.get((self.client, target), []))
            if self._is_closed_node_port(rule.forward):
                query.violations = [
                    replace(
                        finding,
                        cause="a firewall drops the node port: the upstreams are current, "
                        f"but no node of {self.owner} answers on it",
                        advice=NextCheck(check_node_port(self.plan, self.owner, target[1])),
                        correction=Correction(SetupStep.DNS_FORWARDING, is_inferred=True),
                    )
                    for finding in query.violations
                ]
            found.add(query)
        found.gaps += _unsupported_upstreams(subject, rule.forward)
        for upstream in rule.forward.upstreams:
            if upstream.file:
                observed = f"also forwarded to {upstream.file}"
                found.violations.append(Finding(subject, f"addresses of {self.owner}", observed))
        return found

    def _check_upstream_address(self, path: str, forward: Forward, target: tuple[IPv4Address, int]) -> Findings:
        """Check that the upstream `target` is a current DNS Service address of the region `owner`.

        The IP of one of that region's DNS pods is only a remark if `forward` also lists a current address.
        """
        usable = {(frontend.address, frontend.port) for frontend in _frontends(self.plan, self.dns, self.owner)}
        if not usable or target in usable or (self._follows_file(forward) and self._is_planned_service(target)):
            return Findings()
        pods = {server.address for server in self.dns.servers if server.region == self.owner}
        if target[0] in pods and not usable.isdisjoint(forward.targets):
            return Findings(remarks=[f"{path}: {_describe_wrong_upstream(self.dns, self.owner, target)}"])
        if _may_be_load_balancer(self.dns, self.owner, target[0]):
            return Findings()
        expected = f"a DNS address of {self.owner}: {format_list(map(_format_target, sorted(usable)))}"
        observed = _describe_wrong_upstream(self.dns, self.owner, target)
        if not _is_cluster_address(self.dns, target[0]) and _is_silent(self.dns, target):
            observed = "the upstream does not answer, and no Service describes it"
        return Findings(violations=[Finding(path, expected, observed)])

    def _is_planned_service(self, target: tuple[IPv4Address, int]) -> bool:
        """Return whether the target is port 53 of a Service at `dns_address`, whose ports NET-DNS-004 judges."""
        address = self.plan.region(self.owner).dns_address
        services = (service for service in self.dns.dns_services if service.region == self.owner)
        return target == (address, DNS_PORT) and any(service.address == address for service in services)

    def _is_closed_node_port(self, forward: Forward) -> bool:
        """Return whether all upstreams are NodePorts of the owner, and no direct query to any of them is answered."""
        frontends = (
            frontend
            for frontend in self.dns.frontends
            if frontend.region == self.owner and not (frontend.internal or frontend.balancer)
        )
        if not {(frontend.address, frontend.port) for frontend in frontends}.issuperset(forward.targets):
            return False
        direct = _direct_responses(self.dns)
        responses = (response for target in forward.targets for response in direct.get((self.client, target), []))
        return {response.outcome for response in responses} == {ProbeOutcome.DROPPED}

    def _with_upstream_advice(self, finding: Finding, target: tuple[IPv4Address, int]) -> Finding:
        if self.is_forwarded_wrongly():
            return _with_correction(self.plan, self.dns, self.client, finding)
        clients = clients_of_current_upstreams(self.plan, self.dns, self.owner)
        names = {
            frontend.service
            for frontend in _frontends(self.plan, self.dns, self.owner)
            if frontend.address == target[0]
        }
        services = [each for each in self.dns.dns_services if each.region == self.owner and each.name in names]
        if len(services) == 1 and not any(clients.values()) and not self.plan.services_routed:
            (service,) = services
            effect = f"lacks the port {target[1]}, to which {format_list(clients)} forward"
            advice = NextCheck(
                f"Compare the ports of the Service {service.name} in {self.owner} with that `forward`.",
                Kubectl(self.owner, ("get", "service", service.name, "-o", "yaml"), service.namespace),
            )
            setting = service_setting(service, "spec.ports", effect) if len(clients) > 1 else None
            return replace(finding, advice=advice, setting=setting)
        current = format_list(upstreams_of(self.plan, self.dns, self.owner))
        instead = f": the DNS of {self.owner} is at {current}" if current else ""
        text = f"Check whether that upstream is a resolver that is down, or a mistake{instead}."
        arguments = ("get", "configmap", *self.plan.dns.config_maps, "--ignore-not-found", "-o", "yaml")
        advice = NextCheck(text, Kubectl(self.client, arguments, self.plan.dns.namespace))
        return replace(finding, advice=advice, correction=Correction(SetupStep.DNS_FORWARDING, is_inferred=True))

    def check_redundancy(self, rule: RemoteForward) -> Findings:
        """Check that `client` forwards the zone of `owner` to a virtual IP or to several nodes."""
        frontends = _frontends(self.plan, self.dns, self.owner)
        if not frontends:
            gap = Finding(ClusterRef(self.owner), f"a DNS address for {self.client}", "none was found")
            return Findings(gaps=[gap])
        nodes = {frontend.address for frontend in frontends} - _virtual_ips(frontends)
        upstreams = {address for address, _ in rule.forward.targets}
        if len(upstreams & nodes) >= MIN_DNS_NODES or _has_virtual_ip(self.dns, self.owner, upstreams, frontends):
            return Findings()
        subject = zone_ref(self.plan, self.client, rule.zone)
        if unsupported := _unsupported_upstreams(subject, rule.forward):
            return Findings(gaps=unsupported)
        if self._uses_intermediary(rule.forward):
            return Findings(gaps=[_intermediary_gap(subject, self.owner, rule.forward)])
        violation = Finding(
            subject + f" ({rule.forward.position})",
            f"upstreams on at least {MIN_DNS_NODES} nodes of {self.owner} ({len(nodes)} available)",
            f"only {format_list(sorted(upstreams & nodes))}" if upstreams & nodes else "no upstream is a node address",
            cause="a single node failure stops resolution of the zone",
            advisory=True,
        )
        return Findings(violations=[violation])
