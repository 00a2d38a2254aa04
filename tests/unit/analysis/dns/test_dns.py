"""What the judges of DNS say of made-up facts, on both meshes: met when all is as planned, and what when it is not."""

from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from analysis.core.plan import Budgets
from analysis.core.verdict import Outcome
from analysis.dns import config as told
from analysis.dns import resolution
from analysis.facts import Dns, DnsEntrance, Gap, ProbeOutcome, ProbeProtocol, Purpose, Underlay
from lab.topology import aws_calico, azure_cilium
from tests.unit.analysis.dns.dns_world import change, corefile, operator_gets_in, perfect_dns, rewrite, targets_of

MET, VIOLATED, INCONCLUSIVE = Outcome.MET, Outcome.VIOLATED, Outcome.INCONCLUSIVE
JUDGES = {
    "NET-DNS-001": told.judge_zones,
    "NET-DNS-002": told.judge_own_zone,
    "NET-DNS-003": told.judge_spelling,
    "NET-DNS-004": told.judge_servers,
    "NET-DNS-005": told.judge_targets,
    "NET-DNS-006": resolution.judge_members,
    "NET-DNS-007": resolution.judge_short_names,
    "NET-DNS-008": resolution.judge_lists,
    "NET-DNS-009": resolution.judge_before_ready,
    "NET-DNS-010": resolution.judge_absent,
    "NET-DNS-011": told.judge_caches,
    "NET-DNS-012": resolution.judge_usual_names,
    "NET-DNS-013": resolution.judge_tcp,
    "NET-DNS-014": told.judge_spare_upstreams,
    "NET-DNS-016": told.judge_lasting,
    "NET-DNS-018": resolution.judge_private,
    "NET-DNS-019": resolution.judge_full_names,
}


@pytest.fixture(params=[aws_calico, azure_cilium], ids=["calico", "cilium"])
def lab(request):
    return request.param("demo")


@pytest.fixture
def plan(lab):
    """The lab's, with the time that the published Corefiles ask for."""
    return replace(lab.plan, budgets=Budgets())


@pytest.fixture
def dns(lab):
    return perfect_dns(lab)


def findings(verdict):
    return [f"{finding.subject}: {finding.observed}" for finding in verdict.findings]


@pytest.mark.parametrize("requirement", JUDGES)
def test_dns_as_planned_keeps_every_promise(plan, dns, requirement):
    verdict = JUDGES[requirement](plan, dns)
    assert (verdict.outcome, findings(verdict)) == (MET, [])


@pytest.mark.parametrize("requirement", JUDGES)
def test_without_facts_nothing_is_met_nor_violated(plan, requirement):
    gaps = tuple(Gap(region.name, "DNS", "the API did not answer") for region in plan.regions)
    assert JUDGES[requirement](plan, Dns(gaps=gaps)).outcome is INCONCLUSIVE


# --- what servers are told ----------------------------------------------------------------------------------------


def regions(lab):
    return [region.name for region in lab.regions]


def test_a_missing_zone_is_told_with_who_answers_instead(lab, plan, dns):
    a, _, c = regions(lab)
    broken = rewrite(dns, a, lambda text: text[: text.index(f"{c}.svc")])
    verdict = told.judge_zones(plan, broken)
    assert verdict.outcome is VIOLATED
    assert findings(verdict) == [f"cluster {a}: zone {c}.svc.cluster.local: no server block has it"]
    assert "kubernetes answers it as its own" in verdict.cause


def test_a_zone_that_leaks_to_the_outside_is_told_with_the_line(lab, plan, dns):
    a, _, c = regions(lab)
    broken = rewrite(
        dns, a, lambda text: text[: text.index(f"{c}.svc")].replace("fallthrough in-addr.arpa", "fallthrough")
    )
    assert "it leaks to /etc/resolv.conf" in told.judge_zones(plan, broken).cause
    assert "coredns/Corefile:7" in told.judge_zones(plan, broken).cause


def test_a_zone_may_stand_in_an_import_that_nobody_has_read(lab, plan, dns):
    a, _, c = regions(lab)
    broken = rewrite(dns, a, lambda text: text[: text.index(f"{c}.svc")] + "import /etc/coredns/conf.d/*.server\n")
    assert told.judge_zones(plan, broken).outcome is INCONCLUSIVE


def test_zones_in_a_config_map_that_k3s_writes_anew_are_told_before_they_are_lost(lab, plan, dns):
    a, b, c = regions(lab)
    kept = change(dns, "configurations", lambda each: each.region == a, reconciler="k3s")
    verdict = told.judge_lasting(plan, kept)
    assert verdict.outcome is VIOLATED
    assert [finding.subject.partition(" (")[0] for finding in verdict.findings] == [
        f"cluster {a}: zone {other}.svc.cluster.local" for other in (b, c)
    ]
    servers = told.judge_servers(plan, kept)
    assert servers.outcome is MET
    assert "k3s overwrites its ConfigMap" in servers.warnings[0]


def test_zones_in_the_config_map_for_additions_outlive_k3s(lab, plan, dns):
    (region, *_), text = regions(lab), corefile(lab, lab.regions[0])
    at = text.index(f"{lab.regions[1].name}.svc")
    files = (("coredns/Corefile", text[:at] + "import custom/*.server\n"), ("coredns-custom/a.server", text[at:]))
    kept = change(dns, "configurations", lambda each: each.region == region, reconciler="k3s", files=files)
    assert told.judge_lasting(plan, kept).outcome is MET
    assert not told.judge_servers(plan, kept).warnings


def test_a_zone_that_nobody_planned_is_told(lab, plan, dns):
    a, b, _ = regions(lab)
    block = "kube-system.svc.cluster.local {\n forward . 10.0.0.1\n}\n"
    broken = rewrite(dns, a, lambda text: text + block)
    assert told.judge_zones(plan, broken).outcome is VIOLATED
    assert told.judge_zones(plan, rewrite(dns, b, lambda text: text + "# a remark\n")).outcome is MET


def test_an_own_zone_that_is_forwarded_is_told_and_so_is_the_circle(lab, plan, dns):
    a, b, _ = lab.regions
    targets = " ".join(f"{address}:{port}" for address, port in targets_of(lab, b))
    block = f"{a.name}.svc.cluster.local {{\n    forward . {targets}\n}}\n"
    verdict = told.judge_own_zone(plan, rewrite(dns, a.name, lambda text: text + block))
    assert verdict.outcome is VIOLATED
    assert any("its own zone" in line for line in findings(verdict))
    assert any(f"goes round: {a.name} -> {b.name} -> {a.name}" in line for line in findings(verdict)) or any(
        f"goes round: {b.name} -> {a.name} -> {b.name}" in line for line in findings(verdict)
    )


def test_own_names_that_nobody_has_may_leave_the_cluster_with_a_remark(lab, plan, dns):
    loose = rewrite(dns, lab.regions[0].name, lambda text: text.replace("fallthrough in-addr.arpa", "fallthrough"))
    verdict = told.judge_own_zone(plan, loose)
    assert verdict.outcome is MET
    assert "are asked of /etc/resolv.conf" in verdict.warnings[0]


def test_two_clusters_that_ask_each_other_are_a_circle(lab, plan, dns):
    a, b, c = lab.regions

    def forwards(owner):
        return f"forward . {' '.join(f'{address}:{port}' for address, port in targets_of(lab, owner))}"

    broken = rewrite(dns, a.name, lambda text: text.replace(forwards(c), forwards(b)))
    broken = rewrite(broken, b.name, lambda text: text.replace(forwards(c), forwards(a)))
    verdict = told.judge_own_zone(plan, broken)
    assert verdict.outcome is VIOLATED
    assert c.name in verdict.findings[0].subject
    assert told.judge_targets(plan, broken).outcome is VIOLATED


def test_a_forward_to_the_own_dns_is_a_circle_too(lab, plan, dns):
    a, _, c = lab.regions
    own = f"forward . {a.plan.dns_address}"
    targets = " ".join(f"{address}:{port}" for address, port in targets_of(lab, c))
    broken = rewrite(dns, a.name, lambda text: text.replace(f"forward . {targets}", own))
    assert told.judge_own_zone(plan, broken).outcome is VIOLATED


def test_the_typo_of_the_guides_is_told_with_what_was_meant_and_its_line(lab, plan, dns):
    a, _, c = regions(lab)
    typo = c.replace("ope", "poe") if "ope" in c else c.replace("west", "wset")
    broken = rewrite(dns, a, lambda text: text.replace(f"{c}.svc", f"{typo}.svc"))
    verdict = told.judge_spelling(plan, broken)
    line = corefile(lab, lab.regions[0]).splitlines().index(f"{c}.svc.cluster.local:53 {{") + 1
    assert findings(verdict) == [
        f"cluster {a}: zone {typo}.svc.cluster.local (coredns/Corefile:{line}): "
        f"no region shares a namespace {typo!r}, did you mean {c!r}?"
    ]


def test_a_namespace_that_is_not_there_is_told(lab, plan, dns):
    broken = replace(dns, namespaces=tuple((region, ()) for region, _ in dns.namespaces))
    assert told.judge_spelling(plan, broken).outcome is VIOLATED
    assert told.judge_spelling(plan, replace(dns, namespaces=())).outcome is INCONCLUSIVE


def test_the_extra_brace_of_the_guides_is_told_with_its_line(lab, plan, dns):
    a, _, c = regions(lab)
    broken = rewrite(dns, a, lambda text: text.replace(f"{c}.svc", f"}}\n{c}.svc"))
    verdict = told.judge_servers(plan, broken)
    assert verdict.outcome is VIOLATED
    assert "a closing brace too many" in verdict.findings[0].observed
    assert "coredns/Corefile:" in verdict.findings[0].subject
    assert told.judge_zones(plan, broken).outcome is MET


def test_servers_that_are_not_ready_or_refused_their_configuration_are_told(lab, plan, dns):
    refused = "[ERROR] plugin/reload: Corefile changed but reload failed: Corefile:12"
    one = dns.servers[0].pod
    for values in ({"errors": (refused,)}, {"ready": False, "restarts": 3}):
        broken = change(dns, "servers", lambda server: server.pod == one, **values)
        assert told.judge_servers(plan, broken).outcome is VIOLATED
    assert told.judge_servers(plan, replace(dns, servers=dns.servers[2:])).outcome is VIOLATED


def test_a_stale_target_is_told_with_the_present_ones(lab, plan, dns):
    a, _, c = lab.regions
    address, port = targets_of(lab, c)[0]
    broken = rewrite(dns, a.name, lambda text: text.replace(f"{address}:{port}", f"{address}:{port + 7}"))
    verdict = told.judge_targets(plan, broken)
    assert (
        f"DNS is at port {port} there, not {port + 7}" in findings(verdict)[0]
        or "no cluster's DNS" in findings(verdict)[0]
    )
    assert str(port) in verdict.findings[0].expected


def test_a_cluster_ip_is_no_target_where_services_are_not_routed(dns):
    lab = azure_cilium("demo")
    a, _, c = lab.regions
    targets = " ".join(f"{address}:{port}" for address, port in targets_of(lab, c))
    broken = rewrite(perfect_dns(lab), a.name, lambda text: text.replace(targets, "10.43.0.10"))
    assert told.judge_targets(lab.plan, broken).outcome is VIOLATED


BALANCER = IPv4Address("10.9.0.53")


@pytest.fixture
def balanced(lab, dns):
    """One cluster asks another at the address of a load balancer, of which nothing else is known."""
    a, _, c = lab.regions
    targets = " ".join(f"{address}:{port}" for address, port in targets_of(lab, c))
    there = rewrite(dns, a.name, lambda text: text.replace(f"forward . {targets}", f"forward . {BALANCER}"))
    asked = (answer.direct and (answer.source.region, answer.region) == (a.name, c.name) for answer in dns.responses)
    return replace(
        there,
        responses=tuple(
            replace(answer, server=BALANCER, port=53) if direct else answer
            for answer, direct in zip(dns.responses, asked, strict=True)
        ),
    )


def judged_by_targets(plan, dns):
    judges = (told.judge_own_zone, told.judge_targets, told.judge_spare_upstreams)
    return {judge(plan, dns).outcome for judge in judges}


def test_a_load_balancer_is_a_target_and_stands_for_all_servers(lab, plan, balanced):
    found = DnsEntrance(lab.regions[2].name, "kube-dns-lb", BALANCER, 53, ProbeProtocol.UDP, False, balancer=True)
    assert judged_by_targets(plan, replace(balanced, frontends=(*balanced.frontends, found))) == {MET}


def test_a_load_balancer_that_is_known_by_name_only_leaves_its_address_open(lab, plan, dns, balanced):
    assert told.judge_targets(plan, balanced).outcome is VIOLATED
    gap = Gap(lab.regions[2].name, "address of load balancer dns.elb.example", "not resolved", ("frontends",))
    assert judged_by_targets(plan, replace(balanced, gaps=(gap,))) == {INCONCLUSIVE}


def test_the_address_of_another_cluster_is_wrong_whatever_is_not_resolved(lab, plan, dns):
    a, b, c = lab.regions
    (address, port), *_ = targets_of(lab, c)
    wrong = rewrite(dns, a.name, lambda text: text.replace(f"{address}:{port}", "{}:{}".format(*targets_of(lab, b)[0])))
    gap = Gap(c.name, "address of load balancer dns.elb.example", "not resolved", ("frontends",))
    assert told.judge_targets(plan, replace(wrong, gaps=(gap,))).outcome is VIOLATED


@pytest.mark.parametrize("values", [{"outcome": ProbeOutcome.DROPPED, "code": ""}, {"code": "SERVFAIL"}])
def test_a_target_that_does_not_answer_is_told(lab, plan, dns, values):
    a, _, c = lab.regions
    target = targets_of(lab, c)[-1]
    broken = change(
        dns,
        "responses",
        lambda answer: (
            answer.direct
            and answer.protocol is ProbeProtocol.UDP
            and answer.source.region == a.name
            and (answer.server, answer.port) == target
        ),
        **values,
    )
    verdict = told.judge_targets(plan, broken)
    assert verdict.outcome is VIOLATED
    assert len(verdict.findings) == 1
    assert f"{target[0]}:{target[1]}" in verdict.findings[0].subject


def test_a_single_node_is_not_enough_where_nodes_are_asked():
    lab = azure_cilium("demo")
    a, _, c = lab.regions
    first, *rest = targets_of(lab, c)
    gone = "".join(f" {address}:{port}" for address, port in rest)
    broken = rewrite(perfect_dns(lab), a.name, lambda text: text.replace(gone, ""))
    verdict = told.judge_spare_upstreams(lab.plan, broken)
    assert verdict.outcome is VIOLATED
    assert str(first[0]) in verdict.findings[0].observed


def test_a_single_server_is_not_enough_anywhere(lab, plan, dns):
    c = lab.regions[2].name
    broken = change(dns, "servers", lambda server: server.region == c, node=lab.regions[2].nodes[0].name)
    verdict = told.judge_spare_upstreams(plan, broken)
    assert findings(verdict) == [f"cluster {c}: on {lab.regions[2].nodes[0].name} only"]


def test_a_gap_about_something_else_hides_no_single_server(lab, plan, dns):
    c = lab.regions[2]
    broken = change(dns, "servers", lambda server: server.region == c.name, node=c.nodes[0].name)
    broken = replace(broken, gaps=(Gap(c.name, "a database pod", "the exec broke", ("members",)),))
    assert told.judge_spare_upstreams(plan, broken).outcome is Outcome.VIOLATED


def test_answers_that_are_kept_for_too_long_are_told(lab, plan, dns):
    a, _, c = regions(lab)
    broken = rewrite(dns, a, lambda text: text.replace("ttl 30", "ttl 3600").replace("    cache 30\n", ""))
    broken = rewrite(broken, c, lambda text: text.replace("cache 10", "cache 3600"))
    verdict = told.judge_caches(plan, broken)
    assert any(f"{a} may keep them for 0 s, {c} for further 3600 s" in line for line in findings(verdict))


def test_an_answer_that_was_kept_over_there_has_less_time_left(lab, plan, dns):
    dns = rewrite(dns, regions(lab)[0], lambda text: text.replace("cache 10", "cache 30"))
    assert told.judge_caches(plan, dns).outcome is MET
    stale = rewrite(dns, regions(lab)[1], lambda text: text.replace("cache 10", "cache 10 {\n serve_stale\n }"))
    assert "for further 3605 s" in findings(told.judge_caches(plan, stale))[0]


# --- what names lead to -------------------------------------------------------------------------------------------


def pod_answer(lab):
    a, _, c = regions(lab)
    return lambda answer: answer.purpose is Purpose.DATABASE_POD and answer.source.region == a and answer.region == c


def test_an_old_address_of_a_pod_is_told(lab, plan, dns):
    a, _, c = regions(lab)
    broken = change(dns, "responses", pod_answer(lab), addresses=(IPv4Address("10.99.99.99"),))
    verdict = resolution.judge_members(plan, broken)
    assert verdict.outcome is VIOLATED
    assert findings(verdict) == [f"names of database pods of {c}, asked in {a}: NOERROR 10.99.99.99"]


def test_a_name_that_is_not_there_and_silence_are_told_apart(lab, plan, dns):
    absent = change(dns, "responses", pod_answer(lab), addresses=(), code="NXDOMAIN")
    assert "NXDOMAIN" in resolution.judge_members(plan, absent).observed
    silent = change(dns, "responses", pod_answer(lab), addresses=(), code="", outcome=ProbeOutcome.DROPPED)
    assert "no answer" in resolution.judge_members(plan, silent).observed


def test_what_the_instrument_could_not_ask_is_no_violation(lab, plan, dns):
    unsure = change(dns, "responses", pod_answer(lab), outcome=ProbeOutcome.INCONCLUSIVE, code="", addresses=())
    assert resolution.judge_members(plan, unsure).outcome is INCONCLUSIVE


def test_a_list_without_a_member_and_one_with_a_stranger_are_told(lab, plan, dns):
    def lists(answer):
        return answer.purpose is Purpose.DATABASE_MEMBERS

    few = replace(dns, responses=tuple(replace(a, addresses=a.addresses[1:]) if lists(a) else a for a in dns.responses))
    many = replace(
        dns,
        responses=tuple(
            replace(a, addresses=(*a.addresses, IPv4Address("10.9.9.9"))) if lists(a) else a for a in dns.responses
        ),
    )
    assert resolution.judge_lists(plan, few).outcome is VIOLATED
    assert resolution.judge_lists(plan, many).outcome is VIOLATED


@pytest.mark.parametrize(
    "values",
    [
        {"targets": ()},
        {"targets": tuple((f"stranger-{n}.cockroachdb.svc.cluster.local", 26257) for n in range(3))},
        {"addresses": (IPv4Address("10.99.99.99"),)},
    ],
    ids=["none", "others", "elsewhere"],
)
def test_services_without_their_hosts_are_told(lab, plan, dns, values):
    broken = change(dns, "responses", lambda answer: answer.kind == "SRV", **values)
    assert resolution.judge_lists(plan, broken).outcome is VIOLATED


def frontend(answer):
    return answer.purpose is Purpose.DATABASE_PUBLIC


def test_the_name_that_clients_use_leads_to_its_service(lab, plan, dns):
    c = regions(lab)[2]
    broken = change(dns, "responses", lambda a: frontend(a) and a.region == c, addresses=(), code="NXDOMAIN")
    verdict = resolution.judge_lists(plan, broken)
    assert verdict.outcome is VIOLATED
    assert "cockroachdb-public" in verdict.findings[0].expected


def test_a_service_for_clients_that_is_not_there_is_a_violation(lab, plan, dns):
    c = regions(lab)[2]
    services = tuple(each for each in dns.services if (each.region, each.headless) != (c, False))
    without = change(dns, "responses", lambda a: frontend(a) and a.region == c, addresses=(), code="NXDOMAIN")
    verdict = resolution.judge_lists(plan, replace(without, services=services))
    assert verdict.outcome is VIOLATED
    assert f"cluster {c}: there is no Service cockroachdb-public" in verdict.observed


def test_a_wrong_address_is_told_that_comes_over_tcp_only(lab, plan, dns):
    chosen = pod_answer(lab)
    broken = change(
        dns,
        "responses",
        lambda answer: chosen(answer) and answer.protocol is ProbeProtocol.TCP,
        addresses=(IPv4Address("10.99.99.99"),),
    )
    assert resolution.judge_members(plan, broken).outcome is VIOLATED


def test_silence_over_tcp_is_held_against_one_requirement_only(lab, plan, dns):
    silent = change(
        dns,
        "responses",
        lambda answer: answer.protocol is ProbeProtocol.TCP and answer.purpose is not Purpose.ABSENT,
        outcome=ProbeOutcome.DROPPED,
        code="",
        addresses=(),
        targets=(),
    )
    outcomes = {judge(plan, silent).outcome for judge in (resolution.judge_members, resolution.judge_lists)}
    assert (outcomes, resolution.judge_tcp(plan, silent).outcome) == ({MET}, VIOLATED)


def test_a_list_that_is_too_long_for_udp_counts_as_it_comes_over_tcp(lab, plan, dns):
    def cut(answer):
        return answer.purpose is Purpose.DATABASE_MEMBERS and answer.protocol is ProbeProtocol.UDP

    assert resolution.judge_lists(plan, change(dns, "responses", cut, truncated=True, addresses=())).outcome is MET


def test_short_names_that_do_not_resolve_are_told_with_the_search_list(lab, plan, dns):
    member = dns.members[0]
    lost = tuple((name, None) for name, _ in member.short_names)
    broken = change(dns, "members", lambda each: each == member, short_names=lost, search=("example.net",))
    verdict = resolution.judge_short_names(plan, broken)
    assert verdict.outcome is VIOLATED
    assert verdict.cause == "its search list lacks svc.cluster.local"


def test_few_dots_are_remarked_on(lab, plan, dns):
    verdict = resolution.judge_short_names(plan, change(dns, "members", lambda each: True, ndots=2))
    assert verdict.outcome is MET
    assert "ndots:2" in verdict.warnings[0]


def test_pods_must_be_published_before_they_are_ready(lab, plan, dns):
    broken = change(dns, "services", lambda service: service.headless, publish_not_ready=False)
    assert resolution.judge_before_ready(plan, broken).outcome is VIOLATED
    broken = change(dns, "services", lambda service: service.headless, headless=False)
    assert resolution.judge_before_ready(plan, broken).outcome is VIOLATED


def test_an_unready_pod_without_a_name_is_told(lab, plan, dns):
    c = regions(lab)[2]
    unready = change(dns, "members", lambda member: member.region == c, ready=False)
    assert resolution.judge_before_ready(plan, unready).outcome is MET
    nameless = change(unready, "responses", pod_answer(lab), addresses=(), code="NXDOMAIN")
    assert resolution.judge_before_ready(plan, nameless).outcome is VIOLATED


@pytest.mark.parametrize(
    "values", [{"code": "SERVFAIL"}, {"seconds": 3.0}, {"outcome": ProbeOutcome.DROPPED, "code": ""}]
)
def test_absent_names_must_be_denied_at_once(lab, plan, dns, values):
    def absent(answer):
        return answer.purpose is Purpose.ABSENT and not answer.direct and answer.protocol is ProbeProtocol.UDP

    assert resolution.judge_absent(plan, change(dns, "responses", absent, **values)).outcome is VIOLATED


@pytest.mark.parametrize("purpose", [Purpose.LOCAL, Purpose.EXTERNAL])
def test_usual_names_that_are_lost_are_told(lab, plan, dns, purpose):
    broken = change(dns, "responses", lambda answer: answer.purpose is purpose, addresses=(), code="SERVFAIL")
    assert resolution.judge_usual_names(plan, broken).outcome is VIOLATED


def test_without_an_external_name_the_rest_is_judged_with_a_remark(plan, dns):
    verdict = resolution.judge_usual_names(replace(plan, external_name=None), dns)
    assert verdict.outcome is MET
    assert "dns.external_name" in verdict.warnings[0]


def test_a_zone_that_is_silent_over_tcp_is_told_with_the_service(plan):
    lab = azure_cilium("demo")
    c = lab.regions[2].name
    dns = perfect_dns(lab)
    dns = replace(
        dns,
        frontends=tuple(
            e for e in dns.frontends if (e.region, e.service, e.protocol) != (c, "kube-dns-lb", ProbeProtocol.TCP)
        ),
    )
    silent = change(
        dns,
        "responses",
        lambda a: a.protocol is ProbeProtocol.TCP and a.region == c,
        outcome=ProbeOutcome.DROPPED,
        code="",
    )
    verdict = resolution.judge_tcp(lab.plan, silent)
    assert verdict.outcome is VIOLATED
    assert verdict.cause == f"kube-dns-lb of {c} publishes UDP only"


def test_the_internet_gets_no_answer_where_the_operator_gets_in(lab, dns):
    assert resolution.judge_closed(dns, operator_gets_in(lab)).outcome is MET
    assert resolution.judge_closed(dns, Underlay()).outcome is INCONCLUSIVE
    region, address, port, _ = dns.outside[0]
    leaky = replace(dns, outside=((region, address, port, ProbeOutcome.OPEN), *dns.outside[1:]))
    verdict = resolution.judge_closed(leaky, operator_gets_in(lab))
    assert verdict.outcome is VIOLATED
    assert str(address) in verdict.findings[0].subject


def test_private_names_that_resolve_are_told(lab, plan, dns):
    private = change(
        dns, "responses", lambda answer: answer.purpose is Purpose.PRIVATE, addresses=(IPv4Address("10.1.1.1"),)
    )
    assert resolution.judge_private(plan, private).outcome is VIOLATED
    broken = change(dns, "responses", lambda answer: answer.purpose is Purpose.PRIVATE, code="SERVFAIL")
    assert resolution.judge_private(plan, broken).outcome is INCONCLUSIVE


def test_a_pod_that_does_not_know_its_full_name_is_told(lab, plan, dns):
    broken = change(dns, "members", lambda member: member == dns.members[0], full_name="cockroachdb-0")
    assert resolution.judge_full_names(plan, broken).outcome is VIOLATED
    unread = change(dns, "members", lambda member: member == dns.members[0], full_name="")
    assert resolution.judge_full_names(plan, unread).outcome is INCONCLUSIVE


@pytest.mark.parametrize("requirement", ["NET-DNS-001", "NET-DNS-002", "NET-DNS-003", "NET-DNS-004"])
def test_an_unread_import_may_hold_anything(plan, dns, requirement):
    dns = rewrite(dns, plan.regions[0].name, lambda text: f"{text}\nimport /elsewhere/*.server\n")
    assert JUDGES[requirement](plan, dns).outcome is INCONCLUSIVE


def test_a_cluster_of_one_node_cannot_lose_it(plan, dns):
    plan = replace(plan, regions=tuple(replace(region, node_count=1) for region in plan.regions))
    assert told.judge_spare_upstreams(plan, change(dns, "servers", bool, node="only")).outcome is VIOLATED


def test_unknown_upstreams_are_not_redundant(plan, dns):
    assert told.judge_spare_upstreams(plan, replace(dns, frontends=())).outcome is INCONCLUSIVE


@pytest.mark.parametrize(
    ("purpose", "requirement"), [(Purpose.DATABASE_POD, "NET-DNS-006"), (Purpose.DATABASE_PUBLIC, "NET-DNS-008")]
)
def test_a_single_failed_query_is_a_gap(plan, dns, purpose, requirement):
    first = next(answer for answer in dns.responses if answer.purpose is purpose)
    dns = change(dns, "responses", first.__eq__, outcome=ProbeOutcome.INCONCLUSIVE)
    assert JUDGES[requirement](plan, dns).outcome is INCONCLUSIVE
