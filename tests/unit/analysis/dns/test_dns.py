"""Test the NET-DNS checks on synthetic facts for Calico and Cilium."""

from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from meshproof.model.catalogue import load_catalogue
from meshproof.model.facts import Dns, DnsFrontend, Gap, ProbeOutcome, ProbeProtocol, QueryPurpose, Underlay
from meshproof.model.facts.gap import Confirmation
from meshproof.model.fleet import Capability
from meshproof.model.plan import Budgets, DnsPlan
from meshproof.model.verdict import Outcome
from meshproof.suites.dns import test_config, test_resolution
from tests.checks import by_requirement, checks_on
from tests.topologies import aws_calico, azure_cilium
from tests.unit.analysis.dns.dns_world import admin_ssh_control, change, corefile, perfect_dns, rewrite, targets_of

MET, VIOLATED, INCONCLUSIVE = Outcome.MET, Outcome.VIOLATED, Outcome.INCONCLUSIVE
JUDGES = by_requirement(checks_on("dns"), lambda plan, dns: {"plan": plan, "dns": dns})


@pytest.fixture(params=[aws_calico, azure_cilium], ids=["calico", "cilium"])
def lab(request):
    return request.param("demo")


@pytest.fixture
def plan(lab):
    """The lab's plan with the default budgets, which suit the TTLs in these Corefiles."""
    return replace(lab.plan, budgets=Budgets())


@pytest.fixture
def dns(lab):
    return perfect_dns(lab)


def findings(verdict):
    return [f"{finding.subject}: {finding.observed}" for finding in verdict.findings]


@pytest.mark.parametrize("requirement", JUDGES)
def test_healthy_dns_is_met(plan, dns, requirement):
    verdict = JUDGES[requirement](plan, dns)
    assert (verdict.outcome, findings(verdict)) == (MET, [])


@pytest.mark.parametrize("requirement", JUDGES)
def test_missing_facts_are_inconclusive(plan, requirement):
    gaps = tuple(Gap(region.name, "DNS", "API timeout") for region in plan.regions)
    assert JUDGES[requirement](plan, Dns(gaps=gaps)).outcome is INCONCLUSIVE


# Configuration


def regions(lab):
    return [region.name for region in lab.regions]


def test_missing_zone(lab, plan, dns):
    a, _, c = regions(lab)
    broken = rewrite(dns, a, lambda text: text[: text.index(f"{c}.svc")])
    verdict = test_config.test_remote_zones_are_forwarded(plan, broken)
    assert verdict.outcome is VIOLATED
    assert findings(verdict) == [f"cluster {a}: zone {c}.svc.cluster.local: no server block"]
    assert "kubernetes plugin of server block '.' serves the zone locally" in verdict.cause


@pytest.mark.parametrize(("directive", "controls"), [("", ()), ("reload", None)])
def test_names_that_still_resolve_do_not_overrule_a_corefile_without_reload(lab, plan, dns, directive, controls):
    a, _, c = regions(lab)
    broken = rewrite(dns, a, lambda text: text[: text.index(f"{c}.svc")].replace("{", "{\n" + directive, 1))
    assert [finding.controls for finding in test_config.test_remote_zones_are_forwarded(plan, broken).findings] == [
        controls
    ]


@pytest.mark.parametrize(
    ("errors", "outcome"), [((), "inconclusive"), (("Unknown directive 'acme_zones'",), "violated")]
)
def test_an_unknown_plugin_is_a_fault_only_if_a_server_rejects_it(lab, plan, dns, errors, outcome):
    custom = rewrite(dns, regions(lab)[0], lambda text: text.replace("{", "{\nacme_zones", 1))
    custom = replace(custom, servers=(replace(custom.servers[0], errors=errors), *custom.servers[1:]))
    verdict = test_config.test_servers_accept_corefile(plan, custom)
    assert (verdict.outcome.value, "'acme_zones'" in findings(verdict)[0]) == (outcome, True)


def test_leaked_zone_reports_line(lab, plan, dns):
    a, _, c = regions(lab)
    broken = rewrite(
        dns, a, lambda text: text[: text.index(f"{c}.svc")].replace("fallthrough in-addr.arpa", "fallthrough")
    )
    assert "queries leak to /etc/resolv.conf" in test_config.test_remote_zones_are_forwarded(plan, broken).cause
    assert "coredns/Corefile:7" in test_config.test_remote_zones_are_forwarded(plan, broken).cause


def test_missing_zone_with_unread_import_is_inconclusive(lab, plan, dns):
    a, _, c = regions(lab)
    broken = rewrite(dns, a, lambda text: text[: text.index(f"{c}.svc")] + "import /etc/coredns/conf.d/*.server\n")
    assert test_config.test_remote_zones_are_forwarded(plan, broken).outcome is INCONCLUSIVE


def test_k3s_config_map_is_not_persistent(lab, plan, dns):
    a, b, c = regions(lab)
    managed = change(dns, "configurations", lambda config: config.region == a, reconciler="k3s")
    verdict = test_config.test_forwarding_config_is_persistent(plan, managed)
    assert verdict.outcome is VIOLATED
    assert [finding.subject.partition(" (")[0] for finding in verdict.findings] == [
        f"cluster {a}: zone {other}.svc.cluster.local" for other in (b, c)
    ]
    servers = test_config.test_servers_accept_corefile(plan, managed)
    assert servers.outcome is MET
    assert "k3s overwrites its ConfigMap" in servers.remarks[0]


def test_custom_config_map_is_persistent(lab, plan, dns):
    (region, *_), text = regions(lab), corefile(lab, lab.regions[0])
    at = text.index(f"{lab.regions[1].name}.svc")
    files = (("coredns/Corefile", text[:at] + "import custom/*.server\n"), ("coredns-custom/a.server", text[at:]))
    managed = change(dns, "configurations", lambda config: config.region == region, reconciler="k3s", files=files)
    assert test_config.test_forwarding_config_is_persistent(plan, managed).outcome is MET
    assert not test_config.test_servers_accept_corefile(plan, managed).remarks


def test_unplanned_zone(lab, plan, dns):
    a, b, _ = regions(lab)
    block = "kube-system.svc.cluster.local {\n forward . 10.0.0.1\n}\n"
    broken = rewrite(dns, a, lambda text: text + block)
    assert test_config.test_remote_zones_are_forwarded(plan, broken).outcome is VIOLATED
    assert (
        test_config.test_remote_zones_are_forwarded(plan, rewrite(dns, b, lambda text: text + "# a remark\n")).outcome
        is MET
    )


def test_forwarded_own_zone_reports_loop(lab, plan, dns):
    a, b, _ = lab.regions
    targets = " ".join(f"{address}:{port}" for address, port in targets_of(lab, b))
    block = f"{a.name}.svc.cluster.local {{\n    forward . {targets}\n}}\n"
    verdict = test_config.test_no_cluster_forwards_its_own_zone(plan, rewrite(dns, a.name, lambda text: text + block))
    assert verdict.outcome is VIOLATED
    assert any("its own zone" in line for line in findings(verdict))
    assert any(f"forwarding loop: {a.name} -> {b.name} -> {a.name}" in line for line in findings(verdict)) or any(
        f"forwarding loop: {b.name} -> {a.name} -> {b.name}" in line for line in findings(verdict)
    )


def test_unrestricted_fallthrough_warns(lab, plan, dns):
    fallthrough = rewrite(
        dns, lab.regions[0].name, lambda text: text.replace("fallthrough in-addr.arpa", "fallthrough")
    )
    verdict = test_config.test_no_cluster_forwards_its_own_zone(plan, fallthrough)
    assert verdict.outcome is MET
    assert "are forwarded to /etc/resolv.conf" in verdict.remarks[0]


def test_loop_between_clusters(lab, plan, dns):
    a, b, c = lab.regions

    def forwards(owner):
        return f"forward . {' '.join(f'{address}:{port}' for address, port in targets_of(lab, owner))}"

    broken = rewrite(dns, a.name, lambda text: text.replace(forwards(c), forwards(b)))
    broken = rewrite(broken, b.name, lambda text: text.replace(forwards(c), forwards(a)))
    verdict = test_config.test_no_cluster_forwards_its_own_zone(plan, broken)
    assert verdict.outcome is VIOLATED
    assert c.name in verdict.findings[0].subject
    assert test_config.test_upstreams_respond(plan, broken).outcome is VIOLATED


def test_loop_to_own_dns(lab, plan, dns):
    a, _, c = lab.regions
    own = f"forward . {a.plan.dns_address}"
    targets = " ".join(f"{address}:{port}" for address, port in targets_of(lab, c))
    broken = rewrite(dns, a.name, lambda text: text.replace(f"forward . {targets}", own))
    assert test_config.test_no_cluster_forwards_its_own_zone(plan, broken).outcome is VIOLATED


def test_misspelled_zone_gets_suggestion(lab, plan, dns):
    a, _, c = regions(lab)
    typo = c.replace("ope", "poe") if "ope" in c else c.replace("west", "wset")
    broken = rewrite(dns, a, lambda text: text.replace(f"{c}.svc", f"{typo}.svc"))
    verdict = test_config.test_remote_zones_are_forwarded(plan, broken)
    line = corefile(lab, lab.regions[0]).splitlines().index(f"{c}.svc.cluster.local:53 {{") + 3
    assert findings(verdict) == [
        f"cluster {a}: zone {c}.svc.cluster.local: no server block",
        f"cluster {a}: zone {typo}.svc.cluster.local: "
        f"unplanned forward at coredns/Corefile:{line}, did you mean {c!r}?",
    ]


@pytest.mark.parametrize(("also_local", "outcome"), [(False, MET), (True, VIOLATED)])
def test_further_zone_is_a_remark_unless_it_hides_local_names(lab, plan, dns, also_local, outcome):
    a, _, c = regions(lab)
    wider = rewrite(dns, a, lambda text: text + "\nshop.svc.cluster.local:53 {\n forward . 172.22.0.10\n}\n")
    holders = (a, c) if also_local else (c,)
    namespaces = tuple((region, (*names, "shop") if region in holders else names) for region, names in dns.namespaces)
    verdict = test_config.test_remote_zones_are_forwarded(plan, replace(wider, namespaces=namespaces))
    assert (verdict.outcome, bool(verdict.remarks)) == (outcome, not also_local)


def test_missing_namespace(lab, plan, dns):
    broken = replace(dns, namespaces=tuple((region, ()) for region, _ in dns.namespaces))
    assert test_config.test_remote_zones_are_forwarded(plan, broken).outcome is VIOLATED
    assert test_config.test_remote_zones_are_forwarded(plan, replace(dns, namespaces=())).outcome is INCONCLUSIVE


def test_extra_brace_reports_line(lab, plan, dns):
    a, _, c = regions(lab)
    broken = rewrite(dns, a, lambda text: text.replace(f"{c}.svc", f"}}\n{c}.svc"))
    verdict = test_config.test_servers_accept_corefile(plan, broken)
    assert verdict.outcome is VIOLATED
    assert "unmatched closing brace" in verdict.findings[0].observed
    assert "coredns/Corefile:" in verdict.findings[0].subject
    assert test_config.test_remote_zones_are_forwarded(plan, broken).outcome is MET


def test_unhealthy_servers(lab, plan, dns):
    refused = "[ERROR] plugin/reload: Corefile changed but reload failed: Corefile:12"
    pod = dns.servers[0].pod
    for values in ({"errors": (refused,)}, {"ready": False, "restarts": 3}):
        broken = change(dns, "servers", lambda server: server.pod == pod, **values)
        assert test_config.test_servers_accept_corefile(plan, broken).outcome is VIOLATED
    assert test_config.test_servers_accept_corefile(plan, replace(dns, servers=dns.servers[2:])).outcome is VIOLATED


@pytest.mark.parametrize(("with_service", "outcome"), [(True, MET), (False, VIOLATED)])
def test_dns_pod_as_upstream(lab, plan, dns, with_service, outcome):
    a, _, c = lab.regions
    pod = next(server.address for server in dns.servers if server.region == c.name)
    stable = " ".join(f"{address}:{port}" for address, port in targets_of(lab, c))
    dns = rewrite(dns, a.name, lambda text: text.replace(stable, f"{pod} {stable if with_service else ''}"))
    answers = (replace(response, server=pod, port=53) for response in dns.responses if response.direct)
    verdict = test_config.test_upstreams_respond(plan, replace(dns, responses=(*dns.responses, *answers)))
    assert verdict.outcome is outcome
    assert "changes when the pod is replaced" in " ".join([verdict.observed, *verdict.remarks])


def test_a_reverted_config_map_is_found_without_disruption():
    assert Capability.DISRUPTION not in load_catalogue().get("NET-DNS-016").needs


def test_stale_upstream(lab, plan, dns):
    a, _, c = lab.regions
    address, port = targets_of(lab, c)[0]
    broken = rewrite(dns, a.name, lambda text: text.replace(f"{address}:{port}", f"{address}:{port + 7}"))
    verdict = test_config.test_upstreams_respond(plan, broken)
    assert (
        f"DNS is served on port {port}, not {port + 7}" in findings(verdict)[0]
        or "not a DNS address" in findings(verdict)[0]
    )
    assert str(port) in verdict.findings[0].expected


def test_unrouted_cluster_ip_is_invalid_upstream(dns):
    lab = azure_cilium("demo")
    a, _, c = lab.regions
    targets = " ".join(f"{address}:{port}" for address, port in targets_of(lab, c))
    broken = rewrite(perfect_dns(lab), a.name, lambda text: text.replace(targets, "10.43.0.10"))
    assert test_config.test_upstreams_respond(lab.plan, broken).outcome is VIOLATED


BALANCER = IPv4Address("10.9.0.53")


@pytest.fixture
def balanced(lab, dns):
    """Facts in which one zone is forwarded to a load balancer that is not among the frontends."""
    a, _, c = lab.regions
    targets = " ".join(f"{address}:{port}" for address, port in targets_of(lab, c))
    rewritten = rewrite(dns, a.name, lambda text: text.replace(f"forward . {targets}", f"forward . {BALANCER}"))
    affected = (
        response.direct and (response.source.region, response.region) == (a.name, c.name) for response in dns.responses
    )
    return replace(
        rewritten,
        responses=tuple(
            replace(response, server=BALANCER, port=53) if direct else response
            for response, direct in zip(dns.responses, affected, strict=True)
        ),
    )


def upstream_outcomes(plan, dns):
    judges = (
        test_config.test_no_cluster_forwards_its_own_zone,
        test_config.test_upstreams_respond,
        test_config.test_servers_and_upstreams_are_redundant,
    )
    return {judge(plan, dns).outcome for judge in judges}


def test_load_balancer_is_redundant_upstream(lab, plan, balanced):
    balancer = DnsFrontend(lab.regions[2].name, "kube-dns-lb", BALANCER, 53, ProbeProtocol.UDP, False, balancer=True)
    assert upstream_outcomes(plan, replace(balanced, frontends=(*balanced.frontends, balancer))) == {MET}


def test_unresolved_load_balancer_is_inconclusive(lab, plan, dns, balanced):
    assert (
        test_config.test_upstreams_respond(plan, balanced).outcome is INCONCLUSIVE
    )  # it works, but no Service describes it
    balanced = replace(balanced, responses=tuple(replace(response, addresses=()) for response in balanced.responses))
    assert test_config.test_upstreams_respond(plan, balanced).outcome is VIOLATED
    gap = Gap(lab.regions[2].name, "address of load balancer dns.elb.example", "not resolved", ("frontends",))
    assert upstream_outcomes(plan, replace(balanced, gaps=(gap,))) == {INCONCLUSIVE}


def test_wrong_cluster_violates_despite_unresolved_load_balancer(lab, plan, dns):
    a, b, c = lab.regions
    (address, port), *_ = targets_of(lab, c)
    broken = rewrite(
        dns, a.name, lambda text: text.replace(f"{address}:{port}", "{}:{}".format(*targets_of(lab, b)[0]))
    )
    gap = Gap(c.name, "address of load balancer dns.elb.example", "not resolved", ("frontends",))
    assert test_config.test_upstreams_respond(plan, replace(broken, gaps=(gap,))).outcome is VIOLATED


@pytest.mark.parametrize("values", [{"outcome": ProbeOutcome.DROPPED, "code": ""}, {"code": "SERVFAIL"}])
def test_failing_upstream(lab, plan, dns, values):
    a, _, c = lab.regions
    target = targets_of(lab, c)[-1]
    broken = change(
        dns,
        "responses",
        lambda response: (
            response.direct
            and response.protocol is ProbeProtocol.UDP
            and response.source.region == a.name
            and (response.server, response.port) == target
        ),
        **values,
    )
    verdict = test_config.test_upstreams_respond(plan, broken)
    assert verdict.outcome is VIOLATED
    assert len(verdict.findings) == 1
    assert f"{target[0]}:{target[1]}" in verdict.findings[0].subject


def test_single_node_port_is_not_redundant():
    lab = azure_cilium("demo")
    a, _, c = lab.regions
    first, *rest = targets_of(lab, c)
    removed = "".join(f" {address}:{port}" for address, port in rest)
    broken = rewrite(perfect_dns(lab), a.name, lambda text: text.replace(removed, ""))
    verdict = test_config.test_servers_and_upstreams_are_redundant(lab.plan, broken)
    assert verdict.outcome is VIOLATED
    assert str(first[0]) in verdict.findings[0].observed
    assert verdict.findings[0].advisory


def test_servers_on_one_node_are_not_redundant(lab, plan, dns):
    c = lab.regions[2].name
    broken = change(dns, "servers", lambda server: server.region == c, node=lab.regions[2].nodes[0].name)
    verdict = test_config.test_servers_and_upstreams_are_redundant(plan, broken)
    assert findings(verdict) == [f"cluster {c}: Ready DNS servers only on {lab.regions[2].nodes[0].name}"]
    assert verdict.findings[0].advisory


def test_unrelated_gap_does_not_hide_missing_redundancy(lab, plan, dns):
    c = lab.regions[2]
    broken = change(dns, "servers", lambda server: server.region == c.name, node=c.nodes[0].name)
    broken = replace(broken, gaps=(Gap(c.name, "a database pod", "exec failed", ("members",)),))
    assert test_config.test_servers_and_upstreams_are_redundant(plan, broken).outcome is Outcome.VIOLATED


def test_cache_lifetime_over_budget(lab, plan, dns):
    a, _, c = regions(lab)
    broken = rewrite(dns, a, lambda text: text.replace("ttl 30", "ttl 3600").replace("    cache 30\n", ""))
    broken = rewrite(broken, c, lambda text: text.replace("cache 10", "cache 3600"))
    verdict = test_config.test_caches_expire_within_budget(plan, broken)
    assert any(f"up to 0 s in {a} plus 3600 s in {c}" in line for line in findings(verdict))


def test_chained_caches_use_remaining_ttl(lab, plan, dns):
    dns = rewrite(dns, regions(lab)[0], lambda text: text.replace("cache 10", "cache 30"))
    verdict = test_config.test_caches_expire_within_budget(plan, dns)
    assert verdict.outcome is MET
    assert "cached for at most 35 s, budget 40 s" in verdict.observed
    stale = rewrite(dns, regions(lab)[1], lambda text: text.replace("cache 10", "cache 10 {\n serve_stale\n }"))
    assert "plus 3605 s" in findings(test_config.test_caches_expire_within_budget(plan, stale))[0]


# Resolution


def is_remote_pod_query(lab):
    a, _, c = regions(lab)
    return lambda response: (
        response.purpose is QueryPurpose.DATABASE_POD and response.source.region == a and response.region == c
    )


def test_stale_pod_record(lab, plan, dns):
    a, _, c = regions(lab)
    broken = change(dns, "responses", is_remote_pod_query(lab), addresses=(IPv4Address("10.99.99.99"),))
    verdict = test_resolution.test_database_names_resolve(plan, broken)
    assert verdict.outcome is VIOLATED
    assert findings(verdict) == [f"database names of {c}, queried from {a}: NOERROR 10.99.99.99"]


def test_distinguishes_nxdomain_from_timeout(lab, plan, dns):
    absent = change(dns, "responses", is_remote_pod_query(lab), addresses=(), code="NXDOMAIN")
    assert "NXDOMAIN" in test_resolution.test_database_names_resolve(plan, absent).observed
    dropped = change(dns, "responses", is_remote_pod_query(lab), addresses=(), code="", outcome=ProbeOutcome.DROPPED)
    assert "no response" in test_resolution.test_database_names_resolve(plan, dropped).observed


def test_probe_error_is_inconclusive(lab, plan, dns):
    failed = change(
        dns, "responses", is_remote_pod_query(lab), outcome=ProbeOutcome.INCONCLUSIVE, code="", addresses=()
    )
    assert test_resolution.test_database_names_resolve(plan, failed).outcome is INCONCLUSIVE


def test_missing_or_extra_headless_address(lab, plan, dns):
    def is_headless(response):
        return response.purpose is QueryPurpose.DATABASE_MEMBERS

    few = replace(
        dns, responses=tuple(replace(a, addresses=a.addresses[1:]) if is_headless(a) else a for a in dns.responses)
    )
    many = replace(
        dns,
        responses=tuple(
            replace(a, addresses=(*a.addresses, IPv4Address("10.9.9.9"))) if is_headless(a) else a
            for a in dns.responses
        ),
    )
    assert test_resolution.test_database_names_resolve(plan, few).outcome is VIOLATED
    assert test_resolution.test_database_names_resolve(plan, many).outcome is VIOLATED


@pytest.mark.parametrize(
    "values",
    [
        {"targets": ()},
        {"targets": tuple((f"unknown-{n}.cockroachdb.svc.cluster.local", 26257) for n in range(3))},
        {"addresses": (IPv4Address("10.99.99.99"),)},
    ],
    ids=["no-targets", "wrong-targets", "wrong-address"],
)
def test_wrong_srv_records(lab, plan, dns, values):
    broken = change(dns, "responses", lambda response: response.kind == "SRV", **values)
    assert test_resolution.test_database_names_resolve(plan, broken).outcome is VIOLATED


def is_public(response):
    return response.purpose is QueryPurpose.DATABASE_PUBLIC


def test_public_service_must_resolve(lab, plan, dns):
    c = regions(lab)[2]
    broken = change(dns, "responses", lambda a: is_public(a) and a.region == c, addresses=(), code="NXDOMAIN")
    verdict = test_resolution.test_database_names_resolve(plan, broken)
    assert verdict.outcome is VIOLATED
    assert "cockroachdb-public" in verdict.findings[0].expected


def test_missing_public_service(lab, plan, dns):
    c = regions(lab)[2]
    services = tuple(service for service in dns.services if (service.region, service.headless) != (c, False))
    without = change(dns, "responses", lambda a: is_public(a) and a.region == c, addresses=(), code="NXDOMAIN")
    verdict = test_resolution.test_database_names_resolve(plan, replace(without, services=services))
    assert verdict.outcome is VIOLATED
    assert f"cluster {c}: Service cockroachdb-public not found" in verdict.observed


def test_wrong_address_over_tcp_only(lab, plan, dns):
    chosen = is_remote_pod_query(lab)
    broken = change(
        dns,
        "responses",
        lambda response: chosen(response) and response.protocol is ProbeProtocol.TCP,
        addresses=(IPv4Address("10.99.99.99"),),
    )
    assert test_resolution.test_database_names_resolve(plan, broken).outcome is VIOLATED


def test_tcp_timeout_violates_only_tcp_requirement(lab, plan, dns):
    dropped = change(
        dns,
        "responses",
        lambda response: response.protocol is ProbeProtocol.TCP and response.purpose is not QueryPurpose.ABSENT,
        outcome=ProbeOutcome.DROPPED,
        code="",
        addresses=(),
        targets=(),
    )
    assert test_resolution.test_database_names_resolve(plan, dropped).outcome is MET
    assert test_resolution.test_remote_zones_resolve_over_tcp(plan, dropped).outcome is VIOLATED


def test_tcp_response_replaces_truncated_udp(lab, plan, dns):
    def is_udp_headless(response):
        return response.purpose is QueryPurpose.DATABASE_MEMBERS and response.protocol is ProbeProtocol.UDP

    assert (
        test_resolution.test_database_names_resolve(
            plan, change(dns, "responses", is_udp_headless, truncated=True, addresses=())
        ).outcome
        is MET
    )


def test_unresolved_short_names_report_search_list(lab, plan, dns):
    member = dns.members[0]
    unresolved = tuple((name, None) for name, _ in member.short_names)
    broken = change(dns, "members", lambda other: other == member, short_names=unresolved, search=("example.net",))
    verdict = test_resolution.test_short_names_resolve_inside_database_pods(plan, broken)
    assert verdict.outcome is VIOLATED
    assert verdict.cause == "its search list lacks svc.cluster.local"


def test_an_unlisted_cluster_hides_no_wrong_name_in_the_others(lab, plan, dns):
    lost, check = dns.members[0].region, test_resolution.test_short_names_resolve_inside_database_pods
    rest = replace(
        dns,
        members=tuple(member for member in dns.members if member.region != lost),
        configurations=tuple(configuration for configuration in dns.configurations if configuration.region != lost),
        gaps=(Gap(lost, "DNS", "unreachable"),),
    )
    assert check(plan, rest).outcome is INCONCLUSIVE
    assert check(plan, change(rest, "members", lambda _: True, full_name="cockroachdb-0")).outcome is VIOLATED


def test_low_ndots_warns(lab, plan, dns):
    verdict = test_resolution.test_short_names_resolve_inside_database_pods(
        plan, change(dns, "members", lambda _: True, ndots=2)
    )
    assert verdict.outcome is MET
    assert "ndots:2" in verdict.remarks[0]


def test_pods_must_be_published_before_they_are_ready(lab, plan, dns):
    broken = change(dns, "services", lambda service: service.headless, publish_not_ready=False)
    assert test_resolution.test_not_ready_pods_are_published(plan, broken).outcome is VIOLATED


def test_a_cluster_ip_on_the_governing_service_is_a_remark(plan, dns):
    address = IPv4Address("192.0.2.9")
    dns = change(dns, "services", lambda service: service.headless, headless=False, address=address)
    dns = change(
        dns, "responses", lambda response: response.purpose is QueryPurpose.DATABASE_MEMBERS, addresses=(address,)
    )
    verdict = test_resolution.test_not_ready_pods_are_published(plan, dns)
    assert (verdict.outcome, test_resolution.test_database_names_resolve(plan, dns).outcome) == (MET, MET)
    assert "is not headless" in verdict.remarks[0]


def test_unready_pod_must_resolve(lab, plan, dns):
    c = regions(lab)[2]
    unready = change(dns, "members", lambda member: member.region == c, ready=False)
    assert test_resolution.test_not_ready_pods_are_published(plan, unready).outcome is MET
    nameless = change(unready, "responses", is_remote_pod_query(lab), addresses=(), code="NXDOMAIN")
    assert test_resolution.test_not_ready_pods_are_published(plan, nameless).outcome is VIOLATED


@pytest.mark.parametrize(
    "values", [{"code": "SERVFAIL"}, {"seconds": 3.0}, {"outcome": ProbeOutcome.DROPPED, "code": ""}]
)
def test_requires_timely_nxdomain(lab, plan, dns, values):
    def absent(response):
        return (
            response.purpose is QueryPurpose.ABSENT and not response.direct and response.protocol is ProbeProtocol.UDP
        )

    assert (
        test_resolution.test_nonexistent_names_return_nxdomain(plan, change(dns, "responses", absent, **values)).outcome
        is VIOLATED
    )


@pytest.mark.parametrize(
    ("seconds", "control_failure", "outcome"), [(0.1, "", MET), (1.6, "", VIOLATED), (1.6, "slow", INCONCLUSIVE)]
)
def test_repeated_query_reports_both_attempts(plan, dns, seconds, control_failure, outcome):
    values = {"seconds": seconds, "repetition": Confirmation("no response", control_failure)}
    repeated = change(dns, "responses", lambda response: response.purpose is QueryPurpose.ABSENT, **values)
    verdict = test_resolution.test_nonexistent_names_return_nxdomain(plan, repeated)
    assert verdict.outcome is outcome
    assert "first attempt: no response" in (verdict.remarks[0] if outcome is MET else verdict.observed)


@pytest.mark.parametrize("purpose", [QueryPurpose.LOCAL, QueryPurpose.EXTERNAL])
def test_local_or_external_name_fails(lab, plan, dns, purpose):
    broken = change(dns, "responses", lambda response: response.purpose is purpose, addresses=(), code="SERVFAIL")
    assert test_resolution.test_local_and_external_names_resolve(plan, broken).outcome is VIOLATED


def test_unset_external_name_warns(plan, dns):
    verdict = test_resolution.test_local_and_external_names_resolve(replace(plan, dns=DnsPlan(external_name=None)), dns)
    assert verdict.outcome is MET
    assert "dns.external_name" in verdict.remarks[0]


def test_tcp_timeout_reports_udp_only_service(plan):
    lab = azure_cilium("demo")
    c = lab.regions[2].name
    dns = perfect_dns(lab)
    dns = replace(
        dns,
        frontends=tuple(
            frontend
            for frontend in dns.frontends
            if (frontend.region, frontend.service, frontend.protocol) != (c, "kube-dns-lb", ProbeProtocol.TCP)
        ),
    )
    dropped = change(
        dns,
        "responses",
        lambda a: a.protocol is ProbeProtocol.TCP and a.region == c,
        outcome=ProbeOutcome.DROPPED,
        code="",
    )
    verdict = test_resolution.test_remote_zones_resolve_over_tcp(lab.plan, dropped)
    assert verdict.outcome is VIOLATED
    assert verdict.cause == f"kube-dns-lb of {c} publishes UDP only"


def test_internet_exposure_needs_positive_control(lab, dns):
    assert test_resolution.test_dns_is_not_exposed_to_internet(dns, admin_ssh_control(lab)).outcome is MET
    assert test_resolution.test_dns_is_not_exposed_to_internet(dns, Underlay()).outcome is INCONCLUSIVE
    region, address, port, _ = dns.outside[0]
    exposed = replace(dns, outside=((region, address, port, ProbeOutcome.OPEN), *dns.outside[1:]))
    verdict = test_resolution.test_dns_is_not_exposed_to_internet(exposed, admin_ssh_control(lab))
    assert verdict.outcome is VIOLATED
    assert str(address) in verdict.findings[0].subject


def test_wrong_fqdn(lab, plan, dns):
    broken = change(dns, "members", lambda member: member == dns.members[0], full_name="cockroachdb-0")
    assert test_resolution.test_short_names_resolve_inside_database_pods(plan, broken).outcome is VIOLATED
    unread = change(dns, "members", lambda member: member == dns.members[0], full_name="")
    assert test_resolution.test_short_names_resolve_inside_database_pods(plan, unread).outcome is INCONCLUSIVE


@pytest.mark.parametrize("requirement", [f"NET-DNS-{number:03}" for number in (1, 2, 4, 5, 11, 14, 16)])
def test_unread_import_is_inconclusive(plan, dns, requirement):
    dns = rewrite(dns, plan.regions[0].name, lambda text: f"{text}\nimport /elsewhere/*.server\n")
    assert JUDGES[requirement](plan, dns).outcome is INCONCLUSIVE


def test_single_node_cluster_is_not_redundant(plan, dns):
    plan = replace(plan, regions=tuple(replace(region, node_count=1) for region in plan.regions))
    assert (
        test_config.test_servers_and_upstreams_are_redundant(plan, change(dns, "servers", bool, node="only")).outcome
        is VIOLATED
    )


def test_unknown_upstreams_are_not_redundant(plan, dns):
    assert (
        test_config.test_servers_and_upstreams_are_redundant(plan, replace(dns, frontends=())).outcome is INCONCLUSIVE
    )


@pytest.mark.parametrize(
    ("purpose", "requirement"),
    [(QueryPurpose.DATABASE_POD, "NET-DNS-006"), (QueryPurpose.DATABASE_PUBLIC, "NET-DNS-006")],
)
def test_a_single_failed_query_is_a_gap(plan, dns, purpose, requirement):
    first = next(response for response in dns.responses if response.purpose is purpose)
    dns = change(dns, "responses", first.__eq__, outcome=ProbeOutcome.INCONCLUSIVE)
    assert JUDGES[requirement](plan, dns).outcome is INCONCLUSIVE


def test_failed_tcp_probe_is_a_gap(plan, dns):
    first = next(response for response in dns.responses if response.direct and response.protocol is ProbeProtocol.TCP)
    dns = change(dns, "responses", first.__eq__, outcome=ProbeOutcome.INCONCLUSIVE)
    assert test_resolution.test_remote_zones_resolve_over_tcp(plan, dns).outcome is INCONCLUSIVE


@pytest.mark.parametrize(
    ("upstream", "outcome"), [("fd00::a", INCONCLUSIVE), ("{$DNS}", INCONCLUSIVE), ("/etc/resolv.conf", VIOLATED)]
)
def test_upstream_without_ipv4_address(plan, dns, upstream, outcome):
    dns = rewrite(dns, plan.regions[0].name, lambda text: text.replace("forward . 1", f"forward . {upstream} 1"))
    assert test_config.test_upstreams_respond(plan, dns).outcome is outcome
