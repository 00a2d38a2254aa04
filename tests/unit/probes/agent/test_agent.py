"""The agent's probes and listeners, on loopback and in network namespaces."""

import ast
import errno
import os
import secrets
import socket
import struct
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import pytest

from meshproof.probes.agent.batch import EventLoop
from meshproof.probes.agent.probing import make_batch
from meshproof.probes.agent.routes import route_rows
from meshproof.probes.observers.routing.kernel import parse_route_rows
from meshproof.probes.runtime.agent_bundle import AGENT, BOOT, RELAY, agent_modules

pytestmark = pytest.mark.slow

LISTEN = "0A"  # as /proc/net/tcp writes the state


def test_tcp_reports_peer_and_rtt(pod, listeners):
    (row,) = pod.probe("tcp", ["127.0.0.1", listeners["tcp"], "east/alpha"])
    assert (row["outcome"], row["peer"], row["sends"]) == ("open", "127.0.0.1", 1)
    assert row["rtt_us"] > 0


def test_udp_reports_peer(pod, listeners):
    (row,) = pod.probe("udp", ["127.0.0.1", listeners["udp"], "east/alpha"], tries=3)
    assert (row["outcome"], row["peer"]) == ("open", "127.0.0.1")


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_wrong_identity_is_dropped(pod, listeners, kind):
    (row,) = pod.probe(kind, ["127.0.0.1", listeners[kind], "west/beta"], timeout=0.2)
    assert row["outcome"] == "dropped"
    assert "east/alpha answered instead" in row["detail"]


@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_closed_port_is_refused(pod, kind):
    (row,) = pod.probe(kind, ["127.0.0.1", free_port(kind), "unused"], tries=2)
    assert row["outcome"] == "refused"


def test_silent_udp_port_is_dropped(pod):
    with bound(socket.SOCK_DGRAM) as port:
        (row,) = pod.probe("udp", ["127.0.0.1", port, "unused"], tries=3, timeout=0.3)
    assert row["outcome"] == "dropped"
    assert "3 tries" in row["detail"]


def test_any_reply_answers_a_datagram(pod):
    def serve(server):
        server.sendto(b"?", server.recvfrom(512)[1])

    with serving(socket.SOCK_DGRAM, serve) as port, bound(socket.SOCK_DGRAM) as silent:
        ports = (silent, port, free_port("udp"))
        found = pod.probe("datagram", *(["127.0.0.1", port, ""] for port in ports), timeout=0.5)
    assert [row["outcome"] for row in found] == ["dropped", "open", "refused"]


def test_silent_connection_is_inconclusive(pod):
    with bound(socket.SOCK_STREAM) as port:
        (row,) = pod.probe("tcp", ["127.0.0.1", port, "unused"], timeout=0.2)
    assert row["outcome"] == "inconclusive"
    assert "received no data" in row["detail"]


def test_concurrent_probes(pod, listeners):
    result = pod.probe("tcp", *[["127.0.0.1", listeners["tcp"], "east/alpha"]] * 1000, window=300)
    assert {row["outcome"] for row in result} == {"open"}


def test_probes_leave_no_connections_behind(pod, listeners):
    pod.probe("tcp", *[["127.0.0.1", listeners["tcp"], "east/alpha"]] * 50)
    sockets = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    assert {state for _, local, _, state, *_ in sockets if local.endswith(f":{listeners['tcp']:04X}")} == {LISTEN}


def test_deadline_makes_probes_inconclusive(pod):
    with bound(socket.SOCK_DGRAM) as port:
        (row,) = pod.probe("udp", ["127.0.0.1", port, "x"], timeout=60, within=timedelta(seconds=0.2))
    assert row["outcome"] == "inconclusive"
    assert "deadline" in row["detail"]


def test_max_failures_aborts_batch(pod):
    with bound(socket.SOCK_DGRAM) as port:
        result = pod.probe("udp", *[["127.0.0.1", port, "x"]] * 5, timeout=0.05, window=1, max_failures=2)
    assert [row["outcome"] for row in result] == ["dropped"] * 2 + ["inconclusive"] * 3


def test_icmp_reports_ttl(pod):
    (row,) = pod.probe("icmp", ["127.0.0.1", 0, ""], tries=2)
    if row.get("detail") == f"icmp socket: {os.strerror(errno.EPERM)}":
        pytest.skip("needs CAP_NET_RAW, or a group in net.ipv4.ping_group_range")
    assert (row["outcome"], row["ttl"]) == ("open", 64)


def test_control_probe_passes(pod, listeners):
    run = pod.run(control=("127.0.0.1", listeners["tcp"], "east/alpha"))
    assert run.control_failure == ""


def test_control_probe_fails_without_listener(pod):
    run = pod.run(control=("127.0.0.1", free_port("tcp"), "east/alpha"))
    assert "local listener: refused" in run.control_failure


def test_listeners_count_clients(pod, listeners):
    pod.probe("tcp", *[["127.0.0.1", listeners["tcp"], "east/alpha"]] * 3)
    seen = pod.run({"op": "counters", "name": listeners["name"]}).operations[0]["seen"]
    assert seen["tcp"] == {"127.0.0.1": 3}
    assert seen["udp"] == {}


def test_listen_is_idempotent(pod, listeners):
    state = pod.run(listeners["operation"]).operations[0]
    assert state["started"] is False
    assert state["ports"]["tcp"] == [listeners["tcp"]]


def test_port_in_use_is_replaced(pod, listeners):
    operation = {**listeners["operation"], "name": listeners["name"] + "-2", "tcp": [listeners["tcp"]]}
    try:
        state = pod.run(operation).operations[0]
        assert state["ports"]["tcp"][0] not in (0, listeners["tcp"])
    finally:
        pod.run({"op": "stop", "name": operation["name"]})


def test_listen_rejects_nonlocal_address(pod):
    operation = {
        "op": "listen",
        "name": secrets.token_hex(4),
        "identity": "x",
        "address": "192.0.2.200",
        "tcp": [0],
        "lifetime": 5,
    }
    assert "listen:" in pod.run(operation).operations[0]["error"]


def test_stop_closes_listeners(pod, listeners):
    operation = {**listeners["operation"], "name": listeners["name"] + "-2"}
    port = pod.run(operation).operations[0]["ports"]["tcp"][0]
    pod.run({"op": "stop", "name": operation["name"]})
    wait_until_refused(port)


def test_listeners_expire(pod):
    operation = {
        "op": "listen",
        "name": secrets.token_hex(4),
        "identity": "x",
        "address": "127.0.0.1",
        "tcp": [0],
        "lifetime": 0.3,
    }
    wait_until_refused(pod.run(operation).operations[0]["ports"]["tcp"][0])


def test_failed_operation_does_not_stop_others(pod):
    run = pod.run({"op": "stop", "name": "not-there"}, {"op": "kernel"})
    assert "stop:" in run.operations[0]["error"]
    assert run.operations[1]["links"]


def test_transfer_reports_received_bytes(pod, listeners):
    target = ["127.0.0.1", listeners["sink"], "east/alpha"]
    operation = {"op": "transfer", "target": target, "bytes": 1 << 20, "seconds": 5, "rounds": 4}
    rounds = pod.run(operation).operations[0]["rounds"]
    assert 2 <= len(rounds) <= 4
    assert {result["bytes"] for result in rounds} == {1 << 20}
    assert all(result["seconds"] > 0 for result in rounds)


def test_line_probe(pod):
    def serve(server):
        connection, peer = server.accept()
        connection.sendall(peer[0].encode() + b"\n")
        connection.close()

    with serving(socket.SOCK_STREAM, serve) as port:
        (row,) = pod.probe("line", ["127.0.0.1", port, ""])
    assert (row["outcome"], row["answer"]) == ("open", "127.0.0.1")


def dns_reply(query, code=0, address="172.20.0.1"):
    header = query[:2] + struct.pack("!HHHHH", 0x8180 | code, 1, 0 if code else 1, 0, 0)
    answer = b"\xc0\x0c" + struct.pack("!HHIH", 1, 1, 5, 4) + socket.inet_aton(address)
    return header + query[12:] + (b"" if code else answer)


@pytest.mark.parametrize(("code", "expected"), [(0, "NOERROR 172.20.0.1"), (3, "NXDOMAIN"), (2, "SERVFAIL")])
def test_dns_over_udp(pod, code, expected):
    def serve(server):
        query, peer = server.recvfrom(512)
        server.sendto(dns_reply(query, code), peer)

    with serving(socket.SOCK_DGRAM, serve) as port:
        (row,) = pod.probe("dns-udp", ["127.0.0.1", port, "kubernetes.default.svc.cluster.local"])
    assert (row["outcome"], row["answer"]) == ("open", expected)


def test_dns_over_tcp_reassembles_response(pod):
    def serve(server):
        connection, _ = server.accept()
        query = connection.recv(512)[2:]
        reply = dns_reply(query)
        for piece in (struct.pack("!H", len(reply)), reply[:9], reply[9:]):
            connection.sendall(piece)
            time.sleep(0.01)
        connection.close()

    with serving(socket.SOCK_STREAM, serve) as port:
        (row,) = pod.probe("dns-tcp", ["127.0.0.1", port, "kubernetes.default.svc.cluster.local"])
    assert (row["outcome"], row["answer"]) == ("open", "NOERROR 172.20.0.1")


# --- network namespaces ---

NAMESPACE = ["unshare", "-Urn"]


@pytest.fixture
def in_namespace(make_pod):
    """Return a factory for pods in a new network namespace, given setup commands."""
    if subprocess.run([*NAMESPACE, "true"], capture_output=True).returncode:
        pytest.skip("unprivileged network namespaces are unavailable")
    return lambda *setup: make_pod(*NAMESPACE, "sh", "-ec", "; ".join(["ip link set lo up", *setup, 'exec "$@"']), "sh")


@pytest.mark.parametrize(
    ("rule", "outcome", "detail"),
    [
        ("drop", "dropped", "no answer"),
        ("reject with icmpx admin-prohibited", "prohibited", "administratively prohibited from 127.0.0.1"),
        ("reject with icmpx host-unreachable", "prohibited", "host unreachable from 127.0.0.1"),
    ],
)
@pytest.mark.parametrize("kind", ["tcp", "udp"])
def test_classifies_filter_action(in_namespace, kind, rule, outcome, detail):
    ruleset = f"table inet t {{ chain i {{ type filter hook input priority 0; {kind} dport 9 {rule}; }}; }}"
    pod = in_namespace(f"echo '{ruleset}' | nft -f -")
    (row,) = pod.probe(kind, ["127.0.0.1", 9, "x"], timeout=0.3)
    assert row["outcome"] == outcome
    assert detail in row["detail"]


def test_attributes_concurrent_icmp_errors(in_namespace):
    rule = "udp dport 1-200 reject with icmpx admin-prohibited"
    ruleset = f"table inet t {{ chain i {{ type filter hook input priority 0; {rule}; }}; }}"
    targets = [["127.0.0.1", port, "x"] for port in range(1, 401)]
    result = in_namespace(f"echo '{ruleset}' | nft -f -").probe("udp", *targets, timeout=0.5, tries=2)
    assert [row["outcome"] for row in result] == ["prohibited"] * 200 + ["refused"] * 200


@pytest.mark.parametrize("kind", ["tcp", "udp", "icmp"])
@pytest.mark.parametrize("route", ["prohibit", "unreachable"])
def test_reject_route_is_prohibited(in_namespace, kind, route):
    pod = in_namespace(f"ip route add {route} 198.51.100.0/24")
    (row,) = pod.probe(kind, ["198.51.100.9", 9 if kind != "icmp" else 0, "x"], timeout=0.5)
    assert row["outcome"] == "prohibited"
    assert "local kernel" in row["detail"]


def test_missing_route_is_prohibited(in_namespace):
    (row,) = in_namespace().probe("tcp", ["198.51.100.9", 80, "x"], timeout=0.5)
    assert (row["outcome"], "Network is unreachable" in row["detail"]) == ("prohibited", True)


def test_filter_reset_is_refused(in_namespace):
    rule = "tcp dport 9 reject with tcp reset"
    ruleset = f"table inet t {{ chain i {{ type filter hook input priority 0; {rule}; }}; }}"
    (row,) = in_namespace(f"echo '{ruleset}' | nft -f -").probe("tcp", ["127.0.0.1", 9, "x"])
    assert row["outcome"] == "refused"


TWO_LINKS = (
    "ip link add d0 up type veth peer name d1",
    "ip link set d1 up",
    "ip address add 10.0.8.2/24 dev d0",
    "ip link add unplugged up type veth peer name other",
    "ip address add 10.0.9.2/24 dev unplugged",
    "echo 1 > /proc/sys/net/ipv4/conf/unplugged/ignore_routes_with_linkdown",
    "echo 0 > /proc/sys/net/ipv4/nexthop_compat_mode",
    "ip nexthop add id 1 via 10.0.8.1 dev d0",
    "ip nexthop add id 2 via fe80::1 dev d0",
    "ip nexthop add id 3 group 1/2",
)


@pytest.mark.parametrize(
    ("route", "expected"),
    [
        ("via inet6 fe80::1 dev d0", "via fe80::1 dev d0"),
        ("nexthop via inet6 fe80::1 dev d0 nexthop via 10.0.9.1", "via fe80::1 dev d0"),
        ("nhid 1", "via 10.0.8.1 dev d0"),
        ("nhid 3", "via 10.0.8.1 dev d0, via fe80::1 dev d0"),
        ("via 10.0.9.1", "unreachable"),
    ],
)
def test_dump_and_lookup_give_the_usable_next_hops(in_namespace, route, expected):
    pod = in_namespace(*TWO_LINKS, f"ip -4 route add default {route}")
    tables, lookup = pod.run({"op": "kernel"}, {"op": "route_get", "lookups": [[None, "10.1.0.1", 80]]}).operations
    routes = parse_route_rows("east", "node", "\n".join(route_rows(tables, None)))
    defaults = [route.gateways for route in routes if not route.prefix.prefixlen]
    dumped = [", ".join(f"via {gateway} dev {device}" for gateway, device in hops) for hops in defaults]
    assert (dumped or ["unreachable"]) == lookup["routes"] == [expected]


def test_kernel_dump_matches_configuration(in_namespace):
    pod = in_namespace(
        "ip link add vx type vxlan id 4096 dstport 4789 local 127.0.0.1 nolearning",
        "ip link set vx address 66:00:00:00:00:01 mtu 1450 up",
        "ip address add 192.168.0.64/32 dev vx",
        "ip neigh add 192.168.64.64 lladdr 66:00:00:01:00:01 dev vx nud permanent",
        "bridge fdb add 66:00:00:01:00:01 dev vx dst 10.1.1.10",
        "ip route add 192.168.64.64/26 via 192.168.64.64 dev vx onlink proto bird metric 32",
        "ip route add blackhole 192.168.0.64/26 proto bird",
        "ip route add 198.51.100.0/24 nexthop via 192.168.0.70 dev vx onlink nexthop via 192.168.0.71 dev vx onlink",
    )
    tables = pod.run({"op": "kernel"}).operations[0]
    routes = {(route["prefix"], route["kind"]): route for route in tables["routes"] if route["table"] == 254}
    (device,) = [link for link in tables["links"] if link["name"] == "vx"]
    assert (device["kind"], device["vni"], device["port"], device["mtu"]) == ("vxlan", 4096, 4789, 1450)
    remote = routes["192.168.64.64/26", "unicast"]
    assert remote["hops"] == [["192.168.64.64", device["index"], True]]
    assert (remote["protocol"], remote["metric"]) == (12, 32)
    assert ("192.168.0.64/26", "blackhole") in routes
    assert [hop[0] for hop in routes["198.51.100.0/24", "unicast"]["hops"]] == ["192.168.0.70", "192.168.0.71"]
    assert {"address": "192.168.64.64", "mac": "66:00:00:01:00:01"}.items() <= tables["neighbours"][0].items()
    assert any(
        entry["mac"] == "66:00:00:01:00:01" and entry["address"] == "10.1.1.10" for entry in tables["forwarding"]
    )
    assert {"index": device["index"], "address": "192.168.0.64", "length": 32} in tables["addresses"]


def test_learnt_path_mtu_is_not_a_route(in_namespace):
    quoted = struct.pack("!BxH4xBB2x4B4B8x", 0x45, 1500, 64, socket.IPPROTO_ICMP, 198, 51, 100, 1, 198, 51, 100, 9)
    too_big = bytearray(struct.pack("!BB4xH", 3, 4, 1400) + quoted)  # ICMP Fragmentation Needed, for an echo reply
    too_big[2:4] = (-int.from_bytes(too_big, "big") % 0xFFFF).to_bytes(2, "big")
    send = f"import socket; socket.socket(2, 3, 1).sendto(bytes.fromhex('{too_big.hex()}'), ('198.51.100.1', 0))"
    pod = in_namespace(
        "ip link add near up type veth peer name far",
        "ip link set far up",
        "ip address add 198.51.100.1/24 dev near",
        f'{sys.executable} -c "{send}"',
        "ip route show cache | grep -q 198.51.100.9",
    )
    routes = pod.run({"op": "kernel"}).operations[0]["routes"]
    assert [route["prefix"] for route in routes if route["table"] == 254] == ["198.51.100.0/24"]


# --- portability ---

STANDARD_IN_3_8 = {
    "gc",
    "zlib",
    *("__future__", "errno", "os", "resource", "select", "struct", "sys", "time"),
    *("collections", "contextlib", "importlib", "json", "marshal", "queue", "re", "signal", "socket"),
    *("base64", "ssl", "tempfile", "threading"),  # for handshakes
    "traceback",  # for bugs
    "functools",  # for repeats; json loads it anyway
    "itertools",  # for port scans
    "ctypes",  # for setns
    *("bisect", "ipaddress"),  # for routing tables
    *("array", "binascii"),  # for captures
    *("hashlib", "hmac"),  # for logins with a password
}


@pytest.mark.parametrize(
    "sources",
    [*(agent_modules(program).values() for program in (AGENT, RELAY)), [BOOT]],
    ids=["agent", "relay", "boot"],
)
def test_pod_code_needs_only_python_3_8_stdlib(sources):
    trees = [ast.parse(source, feature_version=(3, 8)) for source in sources]
    imported = set()
    for node in (node for tree in trees for node in ast.walk(tree)):
        if isinstance(node, ast.Import):
            imported |= {name.name.partition(".")[0] for name in node.names}
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0
            imported.add((node.module or "").partition(".")[0])
    assert {name for name in imported if name.startswith("_")} <= {"__future__"}
    assert imported - {"meshproof"} <= STANDARD_IN_3_8


# --- helpers ---


@contextmanager
def bound(socket_type):
    """Yield a bound port that never replies."""
    with socket.socket(socket.AF_INET, socket_type) as sock:
        sock.bind(("127.0.0.1", 0))
        if socket_type == socket.SOCK_STREAM:
            sock.listen()
        yield sock.getsockname()[1]


@contextmanager
def serving(socket_type, serve):
    """Yield a port on which `serve` runs once."""
    with socket.socket(socket.AF_INET, socket_type) as sock:
        sock.settimeout(5)
        sock.bind(("127.0.0.1", 0))
        if socket_type == socket.SOCK_STREAM:
            sock.listen()
        thread = threading.Thread(target=serve, args=(sock,))
        thread.start()
        yield sock.getsockname()[1]
        thread.join()


def free_port(kind):
    with bound(socket.SOCK_STREAM if kind == "tcp" else socket.SOCK_DGRAM) as port:
        return port


def wait_until_refused(port):
    deadline = time.monotonic() + 5
    while time.monotonic() < deadline:
        try:
            socket.create_connection(("127.0.0.1", port), timeout=1).close()
        except ConnectionResetError:  # the listener closed with this connection in its backlog
            continue
        except ConnectionRefusedError:
            return
        time.sleep(0.02)
    pytest.fail(f"port {port} still answers")


def test_batch_waits_for_its_start(listeners):
    spec = {"kind": "connect", "targets": [("127.0.0.1", listeners["tcp"], "")]}
    late, early = make_batch(spec | {"start_after": 3600}), make_batch(spec)
    early.start_sample = lambda _index: late.abort("the test has ended")
    EventLoop().run([late, early], deadline=time.monotonic() + 60)
    assert (late.launched, early.launched) == (0, 1)


@pytest.mark.parametrize(("spacing", "launched"), [(0, [3, 3, 3]), (1, [1, 1, 2])])
def test_connections_keep_their_spacing(spacing, launched):
    batch = make_batch({"kind": "connect", "targets": [("127.0.0.1", 9, "")] * 3, "spacing": spacing})
    batch.launch = lambda _index: True
    for now, count in zip((10, 10.5, 11), launched, strict=True):
        batch.pump(now)
        assert batch.launched == count
