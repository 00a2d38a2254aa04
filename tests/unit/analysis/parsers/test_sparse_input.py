"""What the parsers make of omitted fields, limits and unusual spellings."""

import json
from dataclasses import astuple
from datetime import datetime
from ipaddress import IPv4Address

import pytest

from meshproof.analysis.dns import coredns, forwarding
from meshproof.analysis.parsers import bird, cilium, cockroach, corefile, kvstoremesh


def load(text):
    return coredns.load_corefile([("Corefile", text.replace(";", "\n"))])


def block(lines):
    return load(f". {{;{lines};}}")


@pytest.mark.parametrize(
    ("since", "age"),
    [("11:59:00", 60), ("12:01:00", 0), ("12:01:01", 86_339), ("2026-01-01 11:00:00", 90_000), ("2026-01-01", None)],
)
def test_age_of_a_bird_protocol(since, age):
    assert bird.DaemonClock(datetime(2026, 1, 2, 12), datetime(2026, 1, 1)).age(since) == age


def test_first_next_hop_of_a_bird_route():
    lines = [
        "10.0.0.0/8 unicast [peer 12:00:00] *",
        "via 10.1.0.1 on a",
        "via 10.1.0.2 on b",
        "BGP.next_hop: 10.2.0.1 fe80::1",
    ]
    route = bird.parse_routes("BIRD 2 ready.\n" + "\n\t".join(lines))[0].rib_route("r", "n")
    assert (
        f"{route.kind} {route.device} {route.gateway} {route.learned_from} {route.next_hop}"
        == "multipath a 10.1.0.1 10.1.0.1 10.2.0.1"
    )
    assert bird.parse_clock("Current server time is 2026-01-01 12:00:00") is None


def test_cilium_omits_zero_values():
    status = cilium.parse_status(
        '{"cilium": {}, "controllers": [{"name": "a", "status": {"consecutive-failure-count": 1}}]}'
    )
    assert astuple(status) == ("", "", "", "", "", None, None, None, None, (), (), ("a: failing",), 16)
    (remote,) = cilium.parse_remotes('[{"name": "a", "config": {"retrieved": true}}]')
    assert astuple(remote) == ("a", False, False, False, 0, 0, 0, 0, 0, "", False)
    assert cilium.parse_map_pressure('[{"name": "cilium_bpf_map_pressure", "labels": {"map_name": "a"}}]') == {"a": 0}
    assert astuple(*cilium.parse_services("[{}]")) == ("", "", ())
    assert astuple(*cilium.parse_identities('[{"id": 1}]')) == (1, None, "")


@pytest.mark.parametrize(
    ("lowest", "highest", "found"),
    [(256, 65535, (0, 16)), (0, 65535, (None, 16)), (98304, 131071, (3, 15)), (7, 9, (None, 16))],
)
def test_cluster_id_from_the_identity_range(lowest, highest, found):
    status = cilium.parse_status(
        json.dumps({"cilium": {}, "identity-range": {"min-identity": lowest, "max-identity": highest}})
    )
    assert (status.cluster_id, status.identity_bits) == found


@pytest.mark.parametrize(("client", "endpoints", "connected"), [(True, 1, True), (True, 0, False), (False, 1, False)])
def test_connection_needs_a_client_and_an_endpoint(client, endpoints, connected):
    remote = {"name": "west", "connected": client, "status": f"etcd: {endpoints}/1 connected"}
    status = cilium.parse_status(json.dumps({"cilium": {}, "cluster-mesh": {"clusters": [remote]}}))
    assert status.remotes[0].connected is connected


def test_cilium_durations():
    assert cilium.parse_health('{"nodes": [], "probeInterval": "1h2m3s"}').interval.total_seconds() == 3723
    assert cilium.parse_duration_setting("8000000000000").total_seconds() == 8000


@pytest.mark.parametrize("target", ["host", "health-endpoint", "endpoint"])
def test_failed_probe_of_a_secondary_address(target):
    node = {"name": "a/b", target: {"secondary-addresses": [{"icmp": {"status": "timeout"}}]}}
    assert cilium.parse_health(json.dumps({"nodes": [node]})).nodes[0].reachable is False


@pytest.mark.parametrize(
    ("line", "owners"),
    [
        ('state/ip/v1/default/a => {"ID": 255}', []),
        ('state/ip/v1/default/a => {"ID": 256}', [("ip", None, 0, False, 1)]),
        ("state/ip/v1/default/a => x => y", []),
        ("state/identities/v1/id/131072 => a=b", [("identities", None, 2, False, 1)]),
        ("synced/a/cilium/cache/nodes => x", [("synced", "a", None, True, 1)]),
    ],
)
def test_owner_of_a_kvstore_entry(line, owners):
    assert list(map(astuple, cilium.count_kvstore_entries(f"cilium/{line}"))) == owners


@pytest.mark.parametrize("head", ["Found 1 cluster configurations", "Found 3 cluster configurations, filtered subset"])
def test_truncated_troubleshoot_output(head):
    section = '\nCluster "a":\nSerial number: 01:ff\nTCP connection successfully established to 10.0.0.1:2379'
    (report,) = kvstoremesh.parse_troubleshoot(head + section)
    assert (report.ca_serials, report.reached) == ({511}, IPv4Address("10.0.0.1"))
    with pytest.raises(cilium.CiliumParseError):
        kvstoremesh.parse_troubleshoot(head)


@pytest.mark.parametrize(
    ("arguments", "commands"),
    [
        (["-c"], []),
        (["--norc", "-e", "-c", "a b 2>&1; >log; c 'd>e'"], [["a", "b"], ["c", "d>e"]]),
        (["-c", r"a \` b\ c"], [["a", "`", "b c"]]),
        (["-c", "`` `a b` $(c $(d e) f) ${g h} i"], [["``", "`a b`", "$(c $(d e) f)", "${g h}", "i"]]),
    ],
)
def test_shell_words(arguments, commands):
    assert cockroach.split_commands(["sh", *arguments]) == commands


@pytest.mark.parametrize("script", ["cockroach start `a", "cockroach start $(a", "cockroach"])
def test_incomplete_start_command(script):
    assert cockroach.try_parse_start(["sh", "-c", script]) is None


@pytest.mark.parametrize(
    ("address", "port"),
    [
        ("tls://.", 853),
        ("quic://.", 853),
        ("https://.", 443),
        ("https3://.", 443),
        ("grpc://.", 443),
        (".:1", 1),
        (".:65535", 65535),
    ],
)
def test_port_of_a_server_block(address, port):
    found = load(f"{address} {{;}}")
    assert (found.blocks[0].addresses[0].port, found.problems) == (port, ())


@pytest.mark.parametrize(
    ("text", "line"),
    [
        (".:0 {;}", 1),
        (".:65536 {;}", 1),
        ("a,;b,;c, {;}", 3),
        ("a b c{;}", 1),
        (". {;log;forward . 10.0.0.1{;};}", 3),
        (". {;log;errors;cache }", 4),
        ("(a) {;log", 1),
        (". {;forward . /etc/resolv.conf 10.0.0;}", 2),
        ("a {;bind lo;};b {;};b {;}", 6),
        (". {;kubernetes {;ttl 3600;};}", None),
        pytest.param("(a) {;};" + "import a;" * 1000, None, id="1000 imports"),
        pytest.param("(a) {;};" + "import a;" * 1002, 1003, id="1002 imports"),
    ],
)
def test_line_of_a_corefile_problem(text, line):
    assert [problem.position.line for problem in load(text).problems] == ([line] if line else [])


@pytest.mark.parametrize(
    ("cidr", "zones"),
    [("10.0.0.0/7", ["10.in-addr.arpa", "11.in-addr.arpa"]), ("fd00::/8", ["d.f.ip6.arpa"]), ("a/b", ["a/b"])],
)
def test_reverse_zones(cidr, zones):
    assert corefile.expand_zones(cidr) == zones


@pytest.mark.parametrize("rule", ["name regex ( b", "name other a b", "name a", "ttl a b", "type A AAAA", ""])
def test_rewrite_rule_that_is_not_modelled(rule):
    assert len(block(f"rewrite {rule}").unread) == 1


@pytest.mark.parametrize(
    ("cache", "ttl", "seconds", "kept"),
    [
        ("", 9999, (3600, 1800), 0),
        ("", 0, (5, 5), 0),
        ("{;success 100 20 10;denial 100 3;}", 0, (10, 3), 0),
        ("{;serve_stale;keepttl;}", 30, (3630, 3630), 30),
        ("{;serve_stale 1h1m1s2000ms;}", 30, (3693, 3693), 0),
        ("{;disable denial other a;}", 30, (30, 0), 0),
        ("10 other", 30, (0, 0), 0),
    ],
)
def test_cache_lifetime(cache, ttl, seconds, kept):
    (found,) = block(f"cache {cache}").blocks
    assert tuple(coredns.max_cache_seconds(found, ttl, "a", kind) for kind in ("success", "denial")) == seconds
    assert coredns.kept_ttl(found, seconds[0]) == kept


@pytest.mark.parametrize(("line", "seconds"), [("log", 45), ("reload", 45), ("reload 10s 2s", 12)])
def test_reload_interval(line, seconds):
    assert coredns.reload_interval(block(line)) == seconds


@pytest.mark.parametrize(
    ("lines", "served"),
    [
        ("template IN A a", True),
        ("template IN MX a", False),
        ("template IN A b", False),
        ("template IN A {;match (;}", True),
        ("hosts a b", False),
    ],
)
def test_authoritative_plugin(lines, served):
    assert bool(coredns.trace_query(block(lines), "a").authority) is served


@pytest.mark.parametrize(
    ("text", "problems", "blocks"),
    [('{\n"a": ["10.0.0.1"]\n\n}', [], [1, 2]), ('{"a": 1}', [1], [1]), ("[]", [1], [1]), ("{\n]", [2], [1])],
)
def test_stub_domains(text, problems, blocks):
    found = forwarding.with_stub_domains(forwarding.kube_dns_corefile("local"), [("kube-dns/stubDomains", text)])
    assert [[element.position.line for element in part] for part in (found.problems, found.blocks)] == [
        problems,
        blocks,
    ]
    assert coredns.kubernetes_ttl(found, "a.local") == 30
