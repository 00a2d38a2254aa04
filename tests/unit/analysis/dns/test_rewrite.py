"""Test the model of `rewrite` and `force_tcp`, and compare it with CoreDNS on loopback if that is installed."""

import os
import shutil
import socket
import subprocess
from contextlib import contextmanager
from ipaddress import IPv4Address
from types import SimpleNamespace

import dns.message
import dns.query
import dns.rrset
import pytest

from meshproof.analysis.dns.coredns import load_corefile, trace_query
from meshproof.model.facts import QueryPurpose
from meshproof.probes.agent.dns_messages import build_dns_query, parse_dns_response
from meshproof.probes.observers.dns.resolution import DnsQuery, read_dns_response

NAME, LOCAL, HOST = "db.sql.east.mesh", "db.sql.cluster.local", "127.0.0.1"
SUFFIX = "rewrite name suffix east.mesh cluster.local"
RULES = {
    SUFFIX: LOCAL,
    "rewrite name suffix .EAST.mesh. .cluster.local. answer auto": LOCAL,
    "rewrite name suffix st.mesh x": "db.sql.eax",
    "rewrite name suffix west.mesh x": NAME,
    f"rewrite name {NAME} a.b": "a.b",
    "rewrite name exact east.mesh a.b": NAME,
    "rewrite name prefix db web": "web.sql.east.mesh",
    "rewrite name prefix d w": NAME,
    "rewrite name substring east west": "db.sql.west.mesh",
    "rewrite name substring ea we": NAME,
    "rewrite name regex (sql)[.]east {1}.x": "sql.x",
    "rewrite name regex (.*)[.]mesh$ {1}.x": NAME,
    "rewrite stop {\n name regex (.*)[.]east[.]mesh {1}.cluster.local\n"
    " answer name (.*)[.]cluster[.]local {1}.east.mesh\n}": LOCAL,
    f"{SUFFIX}\nrewrite name suffix local x": LOCAL,
    "rewrite continue name suffix mesh local\nrewrite name suffix east.local x": "db.sql.x",
    f"rewrite ttl regex .* 60\n{SUFFIX}": NAME,
    f"rewrite continue ttl regex .* 60\n{SUFFIX}": LOCAL,
    f"rewrite edns0 local set 0xffee x\n{SUFFIX}": NAME,
    f"rewrite type ANY HINFO\n{SUFFIX}": LOCAL,
}


def corefile(rules, upstream=53, option="force_tcp"):
    """The second block would get the query if a rewritten name selected the server block."""
    return (
        f"mesh {{\nbind {HOST}\n{rules}\nforward . {HOST}:{upstream} {{\n{option}\n}}\n}}\nlocal {{\nbind {HOST}\n}}\n"
    )


def predict(rules, **options):
    parsed = load_corefile([("coredns/Corefile", corefile(rules, **options))])
    assert not parsed.problems
    assert not parsed.unread
    return trace_query(parsed, NAME)


@pytest.mark.parametrize("rules", RULES)
def test_rewritten_name(rules):
    handling = predict(rules)
    assert (handling.zone, handling.name) == ("mesh", RULES[rules])


def observe(response):
    query = DnsQuery(IPv4Address(HOST), 53, "", False, QueryPurpose.LOCAL, NAME, "")
    return read_dns_response(
        SimpleNamespace(endpoint=None), query, response | {"outcome": "open", "seconds": 0, "detail": ""}
    )


def test_record_of_another_name_counts_only_behind_a_cname():
    record = [LOCAL, "A", 5, "192.0.2.1"]
    assert not observe({"answers": [record]}).addresses
    assert observe({"answers": [[NAME, "CNAME", 5, LOCAL], record]}).addresses


@contextmanager
def coredns(path):
    """Yield a UDP socket that is connected to CoreDNS."""
    if not (program := shutil.which(os.environ.get("MESHPROOF_COREDNS", "coredns"))):
        pytest.skip("needs coredns on PATH or in MESHPROOF_COREDNS")
    with socket.create_server((HOST, 0)) as free:
        port = free.getsockname()[1]
    command = [program, "-conf", path, "-dns.port", str(port)]
    with (
        subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server,
        socket.socket(type=socket.SOCK_DGRAM) as client,
    ):
        try:
            assert any(line.startswith("CoreDNS-") for line in server.stdout)
            client.settimeout(10)
            client.connect((HOST, port))
            yield client
        finally:
            server.kill()


def relay(folder, rules, option="force_tcp"):
    """Query over UDP. Return the name that a TCP-only upstream receives, and the observed response."""
    with socket.create_server((HOST, 0)) as upstream:
        upstream.settimeout(10)
        (folder / "Corefile").write_text(corefile(rules, upstream.getsockname()[1], option))
        with coredns(folder / "Corefile") as client:
            client.send(build_dns_query(1, NAME, "A"))
            with upstream.accept()[0] as connection:
                query, _ = dns.query.receive_tcp(connection)
                name, response = query.question[0].name, dns.message.make_response(query)
                response.answer.append(dns.rrset.from_text(name, 5, "IN", "A", "192.0.2.1"))
                dns.query.send_tcp(connection, response)
                return name.to_text(omit_final_dot=True), observe(parse_dns_response(client.recv(512), 1))


@pytest.mark.parametrize("rules", RULES)
def test_coredns_forwards_the_predicted_name(tmp_path, rules):
    name, response = relay(tmp_path, rules)
    assert name == predict(rules).name
    assert response.ttl in (None, predict(rules).ttl or 5)


@pytest.mark.parametrize("answer", ["", "answer auto"])
def test_coredns_needs_an_answer_rule(tmp_path, answer):
    assert bool(relay(tmp_path, f"{SUFFIX} {answer}")[1].addresses) is bool(answer)


def test_force_tcp_overrides_prefer_udp(tmp_path):
    option = "force_tcp\nprefer_udp"
    assert predict("", option=option).forward.force_tcp
    assert relay(tmp_path, "", option)[1].addresses


def test_coredns_keeps_udp_without_force_tcp(tmp_path):
    assert not predict("", option="").forward.force_tcp
    with socket.socket(type=socket.SOCK_DGRAM) as upstream:
        upstream.settimeout(10)
        upstream.bind((HOST, 0))
        (tmp_path / "Corefile").write_text(corefile("", upstream.getsockname()[1], ""))
        with coredns(tmp_path / "Corefile") as client:
            client.send(build_dns_query(1, NAME, "A"))
            assert str(dns.message.from_wire(upstream.recv(512)).question[0].name) == f"{NAME}."
