"""Probes of a database's ports, against loopback servers that are too busy for their first connections."""

import socket
import struct
import threading
from contextlib import closing, suppress
from datetime import timedelta
from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest

from meshproof.model.facts import DatabasePorts
from meshproof.model.fleet import DatabaseAccess
from meshproof.model.plan import DatabasePlan
from meshproof.model.verdict import Outcome
from meshproof.probes.agent import dial, repeats
from meshproof.probes.database.https import https_get
from meshproof.probes.observers.reachability import database
from meshproof.probes.observers.tls.control_logins import ControlClient
from meshproof.suites.reachability import test_gray_failures as checks
from tests.topologies import aws_calico
from tests.unit.probes.certificate_authority import CertificateAuthority
from tests.unit.probes.pgwire_server import PgServer, read_exactly, server_context

pytestmark = pytest.mark.slow

CA = CertificateAuthority()
NODE = CA.issue("node", names=("db.east",))
LOOPBACK = IPv4Address("127.0.0.1")
PLAN = aws_calico("lab").plan


def close(connection):
    """End the connection after its first bytes, as Patroni did in a run on a busy host."""
    connection.recv(4)
    connection.shutdown(socket.SHUT_RDWR)


def reset(connection):
    connection.recv(4)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def stall(connection):
    while connection.recv(1 << 16):
        pass


def too_many_clients(connection):
    """Fail as PostgreSQL does if it cannot start a process for the connection."""
    read_exactly(connection, 8)
    connection.sendall(b"Ecould not fork new process for connection\0")


class BusyServer(PgServer):
    """Applies `faults` to its first connections, one each. With `https`, the others begin with TLS."""

    def __init__(self, *faults, https=False, method="trust"):
        self.faults, self.https, self.connections = list(faults), https, 0
        super().__init__(server_context(NODE), method)

    def handle_startup(self, connection):
        self.connections += 1
        if self.faults:
            self.faults.pop(0)(connection)
        elif self.https:
            with self.context.wrap_socket(connection, server_side=True) as secured:
                secured.recv(1000)
                secured.sendall(b"HTTP/1.0 200 OK\r\n\r\n")
        else:
            super().handle_startup(connection)


def judge_exchange(pod, server, monkeypatch):
    """Run NET-POD-022 on the observer's exchange with the server, as the console port of a database pod."""
    monkeypatch.setattr(database, "run_operation", lambda _cluster, _pod, op, **_: pod.run(op).operations[0])
    source = Mock(region="us-west-1", node="n1")
    member = Mock(region="us-east-1", node="n2", address=LOOPBACK)
    member.name = "db-0"
    # The loopback device would agree to segments that are larger than the request.
    server.listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1440)
    exchanges = database.exchange_payloads(Mock(), source, DatabasePlan(), [(member, server.port)])
    return checks.test_database_ports_carry_full_size_segments(PLAN, DatabasePorts(exchanges))


@pytest.mark.parametrize(
    "faults", [(), (close,), (reset,), (close, reset)], ids=lambda f: "-".join(x.__name__ for x in f)
)
def test_exchange_that_was_cut_short_is_repeated(pod, monkeypatch, faults):
    with closing(BusyServer(*faults, https=True)) as server:
        verdict = judge_exchange(pod, server, monkeypatch)
    assert verdict.outcome is Outcome.MET
    assert server.connections == len(faults) + 1


def test_exchange_is_repeated_if_its_control_stalls_too(pod, monkeypatch):
    monkeypatch.setattr(database, "TIMEOUT_S", 1.0)
    with closing(BusyServer(stall, stall, https=True)) as server:
        assert judge_exchange(pod, server, monkeypatch).outcome is Outcome.MET


def test_port_that_always_closes_stays_inconclusive(pod, monkeypatch):
    def close_at_once(connection):
        connection.shutdown(socket.SHUT_RDWR)

    with closing(BusyServer(*[close_at_once] * 9)) as server:
        verdict = judge_exchange(pod, server, monkeypatch)
    assert verdict.outcome is not Outcome.MET
    assert "closed before a full-size segment was acknowledged" in verdict.observed
    assert server.connections > 1


def test_dial_is_repeated_after_the_accept_queue_overflowed(monkeypatch):
    def serve():
        listener.accept()[0].close()
        with suppress(OSError), server_context(NODE).wrap_socket(listener.accept()[0], server_side=True) as secured:
            secured.recv(1)

    server = threading.Thread(target=serve, daemon=True)
    monkeypatch.setattr(repeats, "time", Mock(monotonic=lambda: 0, sleep=lambda _seconds: server.start()))
    with socket.create_server(("127.0.0.1", 0), backlog=0) as listener:
        address, port = listener.getsockname()
        with socket.create_connection((address, port)):  # fills the queue, so further SYNs are dropped
            target = {"address": address, "port": port, "name": "db.east", "preamble": ""}
            (attempts,) = dial.dial({"targets": [target], "timeout": 3.0}, 60)["targets"]
    assert attempts[-1]["outcome"] == "completed"


def authenticate(pod, server, count=1, **options):
    target = {"address": "127.0.0.1", "port": server.port, "name": "db.east", "upgrade": True, "protocols": []}
    operation = {"op": "authenticate", "timeout": 2.0, "targets": [target | options] * count}
    return pod.run(operation).operations[0]["targets"]


@pytest.mark.parametrize("fault", [close, reset, stall, too_many_clients])
def test_handshake_that_was_cut_short_is_repeated(pod, fault):
    with closing(BusyServer(fault)) as server:
        (result,) = authenticate(pod, server, ca=CA.pem)
    assert result["secured"]


def test_handshake_with_another_server_is_repeated(pod):
    with closing(BusyServer(reset, https=True)) as server:
        target = {"address": "127.0.0.1", "port": server.port, "name": "db.east", "protocols": ["h2"]}
        run = pod.run({"op": "tls", "timeout": 5.0, "alert_timeout": 0.1, "targets": [target]})
    assert run.operations[0]["targets"][0]["secured"]


def test_repeats_at_a_port_end_once_they_have_not_helped(pod):
    with closing(BusyServer(*[reset] * 9)) as server:
        results = authenticate(pod, server, count=3)
    assert not any(result.get("secured") for result in results)
    assert 4 <= server.connections <= 5


@pytest.mark.parametrize(
    "options",
    [{"startup": {"user": "root"}}, {"ca": CertificateAuthority("other").pem}, {"plain": True, "upgrade": False}],
    ids=["wrong password", "untrusted server", "without TLS"],
)
def test_decision_is_not_repeated(pod, options):
    with closing(BusyServer(method="password")) as server:
        authenticate(pod, server, **{"startup": {"user": "root"}} | options)
    assert server.connections == 1


@pytest.mark.parametrize(
    ("faults", "method", "accepted", "connections"),
    [((close,), "trust", True, 2), ((reset, too_many_clients), "trust", True, 3), ((), "password", False, 1)],
)
def test_control_login_is_repeated_unless_it_was_rejected(fake_clock, faults, method, accepted, connections):
    member = Mock(region="east", address=LOOPBACK, fqdn="db.east")
    with closing(BusyServer(*faults, method=method)) as server:
        dialer = Mock(forward=lambda *_: ("127.0.0.1", server.port), last_error=lambda *_: "")
        client = ControlClient(dialer, DatabasePlan(), DatabaseAccess("root", "ca.crt"))
        ((login,),) = client.log_in([("west", member)]).values()
    assert (login.accepted, server.connections) == (accepted, connections), login.detail


@pytest.mark.parametrize("fault", [close, reset])
def test_http_request_that_was_cut_short_is_repeated(fake_clock, fault):
    with closing(BusyServer(fault, https=True)) as server:
        dialer = Mock(forward=lambda *_: ("127.0.0.1", server.port), last_error=lambda *_: "")
        response = https_get(dialer, "east", "db.east", 8080, "/patroni", None, within=timedelta(seconds=30))
    assert (response.status, server.connections) == (200, 2)
