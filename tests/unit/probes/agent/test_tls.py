"""The agent's TCP connect probes, and TLS handshakes with and without a client certificate."""

import base64
import socket
import ssl
import threading
from contextlib import closing

import pytest

from meshproof.probes.agent import tls
from meshproof.probes.observers.tls.certificates import self_signed_credential

pytestmark = pytest.mark.slow

REQUEST = b"hello"


@pytest.fixture(scope="module")
def server():
    """The server's credential and that of the only client it trusts."""
    return self_signed_credential("store"), self_signed_credential("remote")


@pytest.fixture(params=["TLSv1_2", "TLSv1_3"])
def port(server, tmp_path, request):
    credential, client = server
    (tmp_path / "server.pem").write_text(credential.certificate + credential.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.maximum_version = ssl.TLSVersion[request.param]
    context.load_cert_chain(tmp_path / "server.pem")
    context.load_verify_locations(cadata=client.certificate)
    context.verify_mode = ssl.CERT_REQUIRED
    with closing(socket.create_server(("127.0.0.1", 0))) as listener:
        thread = threading.Thread(target=serve, args=(listener, context), daemon=True)
        thread.start()
        yield listener.getsockname()[1]
        listener.shutdown(socket.SHUT_RDWR)
        thread.join(5)


def serve(listener, context):
    while True:
        try:
            connection, _ = listener.accept()
        except OSError:
            return
        try:
            with context.wrap_socket(connection, server_side=True) as secured:
                if secured.recv(100) == REQUEST:
                    secured.sendall(b"welcome")
        except OSError:
            connection.close()


def handshake(pod, port, credential=None, **options):
    request = base64.b64encode(REQUEST).decode()
    target = {"address": "127.0.0.1", "port": port, "name": "store", "protocols": ["h2"], "request": request}
    if credential:
        target |= {"certificate": credential.certificate, "key": credential.key}
    operation = {"op": "tls", "timeout": 5.0, "alert_timeout": 0.3, "targets": [{**target, **options}]}
    return pod.run(operation).operations[0]["targets"][0]


def test_trusted_client_gets_response(pod, port, server):
    credential, client = server
    result = handshake(pod, port, client)
    assert base64.b64decode(result["response"]) == b"welcome"
    assert base64.b64decode(result["certificate"]) == ssl.PEM_cert_to_DER_cert(credential.certificate)


def test_client_certificate_needs_no_memfd(port, server, monkeypatch):
    monkeypatch.delattr("os.memfd_create", raising=False)
    _, client = server
    target = {"name": "store", "protocols": ["h2"], "certificate": client.certificate, "key": client.key}
    with tls.start_tls(socket.create_connection(("127.0.0.1", port)), target, []) as secured:
        secured.sendall(REQUEST)
        assert secured.recv(100) == b"welcome"


def test_missing_certificate_gets_alert(pod, port):
    result = handshake(pod, port)
    assert "ALERT" in result["alert"]
    assert not result.get("response")


def test_rejected_client_records_server_certificate(pod, port, server):
    result = handshake(pod, port)
    assert base64.b64decode(result["certificate"]) == ssl.PEM_cert_to_DER_cert(server[0].certificate)


def test_untrusted_certificate_gets_alert(pod, port):
    result = handshake(pod, port, self_signed_credential("remote"))
    assert "ALERT" in result["alert"]


def test_plaintext_is_not_served(pod, port):
    result = handshake(pod, port, plain=True)
    assert b"welcome" not in base64.b64decode(result.get("response", ""))
    assert "secured" not in result


def test_connect_to_open_port(pod, port):
    (row,) = pod.probe("connect", ["127.0.0.1", port, ""])
    assert row["outcome"] == "open"
    assert row["rtt_us"] >= 0


def test_connect_to_closed_port(pod):
    with closing(socket.create_server(("127.0.0.1", 0))) as listener:
        closed = listener.getsockname()[1]
    (row,) = pod.probe("connect", ["127.0.0.1", closed, ""])
    assert row["outcome"] == "refused"
    assert handshake(pod, closed)["outcome"] == "refused"


def test_payload_exchange_counts_a_rejection_as_an_answer(pod, port):
    server = {"address": "127.0.0.1", "port": port, "tls": True, "size": 4000, "request": REQUEST.hex()}
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        targets = [server, server | {"port": closed.getsockname()[1]}]
        results = pod.run({"op": "payloads", "targets": targets, "timeout": 5.0}).operations[0]["targets"]
    assert [attempt["outcome"] for (attempt,) in results] == ["answered", "refused"]
