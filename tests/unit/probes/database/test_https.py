"""Test HTTPS requests through a forwarded port, and their failure modes."""

import http.server
import socket
import ssl
import threading
from datetime import timedelta

import pytest

from meshproof.probes.database.https import https_get

NAME = "cockroachdb-0.cockroachdb.us-east-1.svc.cluster.local"
TIMEOUT = timedelta(seconds=10)


class Loopback:
    """A dialer that forwards everything to one local port."""

    def __init__(self, port, problem=""):
        self.port = port
        self.problem = problem

    def forward(self, region, host, port):
        return "127.0.0.1", self.port

    def last_error(self, region, host, port):
        return self.problem


class Console(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.path == "/liveness" else 503)
        self.end_headers()
        self.wfile.write(self.headers["Host"].encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def console(certificates):
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Console)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificates / "node.crt", certificates / "node.key")
    server.socket = context.wrap_socket(server.socket, server_side=True)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True)
    thread.start()
    yield server.server_address[1]
    server.shutdown()
    server.server_close()
    thread.join(10)


def get(dialer, ca_file, path="/liveness", name=NAME, within=TIMEOUT):
    return https_get(dialer, "us-east-1", name, 8080, path, str(ca_file), within=within)


def test_returns_status_and_body(console, certificates):
    reply = get(Loopback(console), certificates / "ca.crt")
    assert (reply.status, reply.body, reply.detail) == (200, f"{NAME}:8080".encode(), "")
    assert get(Loopback(console), certificates / "ca.crt", "/readiness").status == 503


def test_rejects_hostname_mismatch(console, certificates):
    reply = get(Loopback(console), certificates / "ca.crt", name="cockroachdb-0.elsewhere")
    assert reply.status is None
    assert "Hostname mismatch" in reply.detail


def test_rejects_untrusted_ca(console, certificates):
    reply = get(Loopback(console), certificates / "root.crt")
    assert reply.status is None
    assert "unable to get" in reply.detail


def test_reports_remote_tunnel_error(certificates):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    assert get(Loopback(port, "Connection refused in the region"), certificates / "ca.crt").detail == (
        "Connection refused in the region"
    )


def test_times_out(certificates):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        reply = get(Loopback(listener.getsockname()[1]), certificates / "ca.crt", within=timedelta(seconds=0.3))
    assert (reply.status, reply.detail) == (None, "no response within 0.3 s")


def test_only_an_unverified_request_is_repeated_without_tls(certificates):
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve():
            for _ in range(3):
                with listener.accept()[0] as client:
                    client.sendall(b"HTTP/1.0 %d\r\n\r\n" % (200 if client.recv(65536).startswith(b"GET") else 400))

        threading.Thread(target=serve, daemon=True).start()
        dialer = Loopback(listener.getsockname()[1])
        assert get(dialer, certificates / "ca.crt").status is None
        assert https_get(dialer, "us-east-1", NAME, 8080, "/health", None, within=TIMEOUT).status == 200
