"""Test the CoreDNS model: query handling, caching and validation of `forward`."""

from ipaddress import IPv4Address
from pathlib import Path

import pytest

from meshproof.analysis.dns.coredns import kubernetes_ttl, load_corefile, max_cache_seconds, trace_query, zone_forwards

COREFILE = """
.:53 {
    kubernetes cluster.local in-addr.arpa {
        fallthrough in-addr.arpa
    }
    forward . /etc/resolv.conf
    cache 30
}
westus.svc.cluster.local:53, "eu.svc.cluster.local." {
    cache 10
    forward . 10.2.1.4:31941 dns://10.2.1.5 tls://10.2.1.6 [fd00::1]:53
}
(snippet) {
    errors
}
Example.org {
    forward sub.example.org 10.0.0.1
}
"""


STOCK = Path(__file__).parent / "corefiles"
"""The default Corefiles of Kubernetes distributions."""


def read(text):
    return load_corefile([("coredns/Corefile", text)])


def test_lists_ipv4_upstreams_by_zone():
    west = ((IPv4Address("10.2.1.4"), 31941), (IPv4Address("10.2.1.5"), 53), (IPv4Address("10.2.1.6"), 853))
    assert [(result.zone, result.forward.targets) for result in zone_forwards(read(COREFILE))] == [
        (".", ()),
        ("westus.svc.cluster.local", west),
        ("eu.svc.cluster.local", west),
        ("sub.example.org", ((IPv4Address("10.0.0.1"), 53),)),
    ]


def test_corefile_without_forwards():
    assert not list(zone_forwards(read("")))
    assert not list(zone_forwards(read(".:53 {\n    whoami\n}\n")))


@pytest.mark.parametrize(
    ("name", "zone", "authority", "forwarded"),
    [
        ("cockroachdb-0.cockroachdb.westus.svc.cluster.local", "westus.svc.cluster.local", None, True),
        ("COCKROACHDB.WestUS.svc.cluster.local.", "westus.svc.cluster.local", None, True),
        ("kube-dns.kube-system.svc.cluster.local", ".", "kubernetes", False),
        ("notwestus.svc.cluster.local", ".", "kubernetes", False),
        ("4.1.2.10.in-addr.arpa", ".", "kubernetes", True),
        ("www.example.net", ".", None, True),
        ("www.example.org", "example.org", None, False),
        ("www.sub.example.org", "example.org", None, True),
    ],
)
def test_longest_zone_matches(name, zone, authority, forwarded):
    result = trace_query(read(COREFILE), name)
    assert (result.zone, result.authority and result.authority.name, result.forward is not None) == (
        zone,
        authority,
        forwarded,
    )


def test_unmatched_name_is_refused():
    assert trace_query(read("example.org {\n    whoami\n}\n"), "example.net").zone is None


def test_hosts_shadows_forward():
    hosts = "west.org {\n    forward . 10.0.0.1\n    hosts /etc/coredns/NodeHosts {\n        ttl 60\n    }\n}\n"
    assert trace_query(read(hosts), "a.west.org").forward is None
    assert trace_query(read(hosts.replace("ttl 60", "fallthrough")), "a.west.org").forward is not None


def test_template_serves_matching_names():
    text = '. {\n    template IN A internal.cloud {\n        match "^private[.]"\n    }\n    forward . 10.0.0.1\n}\n'
    assert trace_query(read(text), "private.internal.cloud").forward is None
    assert trace_query(read(text), "other.internal.cloud").forward is not None
    assert trace_query(read(text), "private.elsewhere").forward is not None


def test_except_is_not_forwarded():
    text = ". {\n    forward . 10.0.0.1 {\n        except cluster.local\n    }\n}\n"
    assert trace_query(read(text), "a.cluster.local").forward is None
    assert trace_query(read(text), "example.net").forward is not None


@pytest.mark.parametrize(
    ("lines", "ttl", "expected"),
    [
        ("", 30, 0),
        ("cache", 30, 30),
        ("cache 10", 30, 10),
        ("cache 3600", 30, 30),
        ("cache 3600", 1, 5),
        ("cache 2", 30, 2),
        ("cache {\n success 9984 20\n}", 30, 20),
        ("cache {\n success 9984 600 600\n}", 30, 600),
        ("cache 30 west.org", 60, 30),
        ("cache 30 east.org", 60, 0),
        ("cache 30 {\n disable denial\n disable success org\n}", 60, 0),
        ("cache 10 {\n serve_stale\n}", 30, 3610),
        ("cache 10 {\n serve_stale 1m30s immediate\n}", 30, 100),
        ("cache 10 {\n serve_stale 1h verify\n}", 30, 10),
    ],
)
def test_cache_lifetime(lines, ttl, expected):
    assert max_cache_seconds(read(f". {{\n    {lines}\n}}\n").blocks[0], ttl, "a.west.org") == expected


@pytest.mark.parametrize(("distribution", "ttl"), [("k3s", 5), ("kubeadm", 30), ("aks", 30), ("eks", 5)])
def test_stock_corefile_forwards_only_external_names(distribution, ttl):
    corefile = read((STOCK / distribution).read_text(encoding="utf-8"))
    local = trace_query(corefile, "cockroachdb-0.cockroachdb.eastus.svc.cluster.local")
    assert (local.authority.name, local.forward) == ("kubernetes", None)
    assert kubernetes_ttl(corefile, "a.b.svc.cluster.local") == ttl
    assert trace_query(corefile, "www.example.net").forward
    assert not any(problem.fatal for problem in corefile.problems)


def test_aaaa_template_ignores_a_queries():
    text = ". {\n    template IN AAAA {\n        rcode NOERROR\n    }\n    forward . 10.0.0.1\n}\n"
    assert trace_query(read(text), "a.west.org").forward
    assert not trace_query(read(text.replace("AAAA", "ANY")), "a.west.org").forward


def test_kubernetes_ttl():
    assert kubernetes_ttl(read(COREFILE), "a.b.svc.cluster.local") == 5
    assert kubernetes_ttl(read(COREFILE.replace("fallthrough", "ttl 30\n fallthrough")), "a.b.svc.cluster.local") == 30


@pytest.mark.parametrize(
    ("line", "message", "fatal"),
    [
        ("forward .", "needs a zone and at least one upstream", True),
        ("forward . " + " ".join(f"10.0.0.{n}" for n in range(16)), "16 upstreams; the maximum is 15", True),
        ("forward . 10.2.1.4.31941", "'10.2.1.4.31941' is not a valid address", True),
        ("forward . dns.example.net", "is a hostname", False),
        ("forward . 10.0.0.1\n    forward a.org 10.0.0.2", "forward a.org is shadowed", False),
    ],
)
def test_reports_invalid_forward(line, message, fatal):
    (problem,) = read(f". {{\n    {line}\n}}\n").problems
    assert message in problem.text
    assert problem.fatal is fatal


def test_accepts_addresses_files_and_variables():
    assert not read(". {\n    forward . /etc/resolv.conf 10.0.0.1:53 tls://10.0.0.2%name fd00::1 {$DNS}\n}\n").problems
