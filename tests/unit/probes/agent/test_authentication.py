"""The agent's "authenticate" operation: certificate verification and PostgreSQL logins."""

import base64
import socket
import ssl

import pytest

from meshproof.model.facts import LoginKind
from meshproof.probes.observers.tls.authentication import classify_sql_login
from meshproof.probes.observers.tls.certificates import forged_credential
from tests.unit.probes.certificate_authority import CertificateAuthority
from tests.unit.probes.pgwire_server import PgServer, server_context

pytestmark = pytest.mark.slow

CA = CertificateAuthority()
NODE, ROOT = CA.issue("node", names=("db.east",)), CA.issue("root")
FORGED = forged_credential(CA.certificate, "root")


def authenticate(pod, port, **options):
    target = {"address": "127.0.0.1", "port": port, "name": "db.east", "upgrade": True, "protocols": [], **options}
    run = pod.run({"op": "authenticate", "timeout": 5.0, "targets": [target]})
    return run.operations[0]["targets"][0]


def log_in(pod, port, credential=None, user="root", **options):
    key_pair = {"certificate": credential.certificate, "key": credential.key} if credential else {}
    return authenticate(pod, port, startup={"user": user, "database": "postgres"}, **key_pair, **options)


def leaf_certificate(result):
    """Return the server's leaf certificate as PEM."""
    return ssl.DER_cert_to_PEM_cert(base64.b64decode(result["chain"][0]))


def accepted(result, attempt=LoginKind.WITHOUT_CREDENTIALS):
    return classify_sql_login(result, plain=attempt is LoginKind.PLAINTEXT)[0]


@pytest.fixture
def serve():
    servers = []

    def start(*args, **options):
        servers.append(PgServer(*args, **options))
        return servers[-1]

    yield start
    for server in servers:
        server.close()


@pytest.fixture
def secure(serve):
    """A server that requires mTLS."""
    return serve(server_context(NODE, CA.pem), "cert")


def test_verifies_server_certificate(pod, secure):
    result = authenticate(pod, secure.port, ca=CA.pem)
    assert result["secured"]
    assert leaf_certificate(result) == NODE.certificate
    assert result["protocol"].startswith("TLSv1.")


@pytest.mark.parametrize("override", [{"name": "db.west"}, {"ca": CertificateAuthority("other").pem}])
def test_records_untrusted_certificate(pod, secure, override):
    result = authenticate(pod, secure.port, **{"ca": CA.pem, **override})
    assert result["verify_error"]
    assert leaf_certificate(result) == NODE.certificate
    assert not result.get("secured")


def test_records_full_chain(pod, serve):
    server = serve(server_context(forged_credential(CA.certificate, "db.east")))
    assert len(authenticate(pod, server.port)["chain"]) == 2


def test_accepts_authorized_client(pod, secure):
    result = log_in(pod, secure.port, ROOT)
    assert result["ready"]
    assert accepted(result) is True
    assert secure.startups == [{"user": "root", "database": "postgres"}]


def test_rejects_client_without_certificate(pod, secure):
    result = log_in(pod, secure.port)
    assert result["code"] == "28P01"
    assert accepted(result) is False


def test_rejects_forged_ca_with_same_name(pod, secure):
    result = log_in(pod, secure.port, FORGED)
    assert accepted(result) is False
    assert secure.startups == []


@pytest.mark.parametrize("method", ["password", "md5", "scram"])
@pytest.mark.parametrize(("password", "expected"), [("cockroach", True), ("guess", False), ("", False)])
def test_password_methods(pod, serve, method, password, expected):
    server = serve(server_context(NODE), method, password="cockroach")
    result = log_in(pod, server.port, user="craig", password=password)
    assert accepted(result) is expected
    assert result["auth_methods"] == ["SCRAM-SHA-256" if method == "scram" else method]


def test_withholds_password_from_untrusted_server(pod, serve):
    server = serve(server_context(CA.issue("node", names=("elsewhere",))), "password")
    result = log_in(pod, server.port, password="secret", ca=CA.pem)
    assert result["verify_error"]
    assert accepted(result) is None
    assert server.startups == []


def test_plaintext_rejected(pod, secure):
    result = log_in(pod, secure.port, plain=True, upgrade=False)
    assert accepted(result, LoginKind.PLAINTEXT) is False
    assert "no encryption" in result["message"]


@pytest.mark.parametrize("method", ["trust", "password", "scram"])
def test_plaintext_password_request_counts_as_accepted(pod, serve, method):
    server = serve(None, method, plain=True)
    assert accepted(log_in(pod, server.port, plain=True, upgrade=False), LoginKind.PLAINTEXT) is True


def test_server_declines_tls(pod, serve):
    result = log_in(pod, serve().port)
    assert result["declined"] == "N"
    assert accepted(result) is None


@pytest.mark.parametrize(("code", "expected"), [("3D000", True), ("28000", False), ("53300", None), ("57P03", None)])
def test_error_after_authentication(pod, serve, code, expected):
    server = serve(server_context(NODE))
    server.error_after_auth = (code, "no")
    assert accepted(log_in(pod, server.port)) is expected


def test_non_postgres_server(pod, listeners):
    result = authenticate(pod, listeners["tcp"])
    assert not result.get("secured")
    assert accepted(result) is not True


def test_closed_port_is_refused(pod):
    result = authenticate(pod, 1)
    assert result["outcome"] == "refused"


def test_results_keep_target_order(pod, secure):
    startup = {"user": "root"}
    target = {"address": "127.0.0.1", "port": secure.port, "name": "db.east", "upgrade": True, "protocols": []}
    key_pair = {"certificate": ROOT.certificate, "key": ROOT.key}
    targets = [target | {"startup": startup}, target | {"startup": startup} | key_pair] * 3
    results = pod.run({"op": "authenticate", "timeout": 5.0, "targets": targets}).operations[0]["targets"]
    assert [accepted(result) for result in results] == [False, True] * 3


def test_sends_request_after_handshake(pod, serve):
    request = base64.b64encode(b"\0\0\0\x08\0\x03\0\0").decode()
    result = authenticate(pod, serve(server_context(NODE)).port, request=request)
    assert base64.b64decode(result["response"]).startswith(b"R")


def test_skips_port_after_timeout(pod, secure):
    with socket.create_server(("127.0.0.1", 0), backlog=0) as saturated:
        port = saturated.getsockname()[1]
        with socket.create_connection(("127.0.0.1", port)):  # fills the accept queue, so further SYNs are dropped
            target = {"address": "127.0.0.1", "name": "db.east", "upgrade": True, "protocols": []}
            targets = [target | {"port": number} for number in (port, secure.port, port, secure.port)]
            results = pod.run({"op": "authenticate", "timeout": 0.3, "targets": targets}).operations[0]["targets"]
    assert [result["outcome"] for result in results] == ["dropped", "open", "dropped", "open"]
    assert [results[index]["detail"] for index in (0, 2)] == [
        "no answer within 0.3 s",
        "skipped: an earlier attempt timed out",
    ]
