"""Test the conversion of Secrets, mounted files and the agent's login results to TLS facts."""

import base64
import os
import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path
from unittest.mock import Mock

import pytest

from meshproof.lab.database import standin
from meshproof.model.facts import COCKROACHDB, DatabasePort, LoginKind
from meshproof.model.fleet import DatabaseAccess
from meshproof.model.plan import DatabasePlan
from meshproof.probes.database import session
from meshproof.probes.observers.database_pods import MemberPod, list_members
from meshproof.probes.observers.tls.authentication import (
    REPLICATOR,
    HandshakeProbe,
    LoginCredentials,
    LoginProbe,
    build_target,
    classify_http_response,
    parse_handshake,
    parse_login,
)
from meshproof.probes.observers.tls.certificates import (
    describe_certificates,
    forged_credential,
    key_fingerprint,
    load_certificates,
)
from meshproof.probes.observers.tls.control_logins import ControlClient
from meshproof.probes.observers.tls.observer import mark_ca_keys
from meshproof.probes.observers.tls.secrets import FILES_SCRIPT, parse_files, read_secrets
from tests.unit.probes.certificate_authority import CertificateAuthority

PLAN = DatabasePlan(engine="postgresql")
CA = CertificateAuthority()
NODE = CA.issue("node", names=("db.east", "*.db.east"))
MEMBER = MemberPod("east", "east", "cockroachdb-0", "cockroachdb-0.east", IPv4Address("192.168.0.5"), ("/certs",))
CREDENTIALS = LoginCredentials(
    "root",
    forged_credential(CA.certificate, "root"),
    forged_credential(CA.certificate, "node"),
    "",
)


def secret(name, **entries):
    data = {key.replace("_", "."): base64.b64encode(value.encode()).decode() for key, value in entries.items()}
    return {"metadata": {"name": name, "namespace": "east"}, "data": data}


def secrets_of(make_cluster, *secrets):
    cluster = make_cluster(
        "east", {"/api/v1/namespaces/east/secrets": list(secrets), "/api/v1/namespaces/east/pods": []}
    )
    return read_secrets(cluster, PLAN, [CA.certificate])


def test_describes_certificate_and_issuer():
    (fact,) = describe_certificates(load_certificates(NODE.certificate), [CA.certificate])
    assert (fact.subject, fact.issuer, fact.names) == ("node", "test-ca", ("db.east", "*.db.east"))
    assert fact.addresses == (IPv4Address("127.0.0.1"),)
    assert (fact.is_ca, fact.server, fact.client) == (False, True, True)
    assert fact.issuer_key == describe_certificates([CA.certificate])[0].key
    assert fact.key == key_fingerprint(NODE.key)


def test_forged_certificate_copies_issuer_name():
    forged = load_certificates(CREDENTIALS.forged_user.certificate)
    fact = describe_certificates(forged[:1], [CA.certificate])[0]
    assert fact.issuer == "test-ca"
    assert fact.issuer_key == ""


def test_secret_keys_are_fingerprinted(make_cluster):
    entries, gaps = secrets_of(make_cluster, secret("any", node_crt=NODE.certificate, node_key=NODE.key, note="hello"))
    by_name = {entry.entry: entry for entry in entries}
    assert by_name["node.key"].private_key == by_name["node.crt"].certificates[0].key
    assert by_name["note"].certificates == ()
    assert not gaps
    assert NODE.key.splitlines()[1] not in repr(entries)


@pytest.mark.parametrize(
    "text",
    [
        "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
        "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n",
        "-----BEGIN PRIVATE KEY-----\nAAAA\n",
    ],
)
def test_malformed_entry_is_a_gap_without_content(make_cluster, text):
    entries, gaps = secrets_of(make_cluster, secret("any", broken=text))
    assert not entries
    assert len(gaps) == 1
    assert "AAAA" not in repr(gaps)


def test_reads_file_mode_owner_and_key(tmp_path):
    for name, text, mode in (
        ("node.key", NODE.key, 0o400),
        ("ca.key", CA.key_pem, 0o644),
        ("x.crt", "x", 0o644),
    ):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(mode)
    (tmp_path / "..data").mkdir()
    (tmp_path / "..data" / "hidden").write_text("hidden")
    result = subprocess.run(["sh", "-c", FILES_SCRIPT, "sh", str(tmp_path)], capture_output=True, text=True, check=True)
    files, gaps = parse_files(MEMBER, result.stdout)
    by_name = {Path(file.path).name: (file.mode, file.owner, file.private_key) for file in files}
    owner = os.getuid()
    assert by_name == {"node.key": (0o400, owner, True), "ca.key": (0o644, owner, True), "x.crt": (0o644, owner, False)}
    assert not gaps
    marked = mark_ca_keys(files, describe_certificates([CA.certificate]), ())
    assert [Path(file.path).name for file in marked if file.is_ca_key] == ["ca.key"]


def test_missing_directory_has_no_files(tmp_path):
    argv = ["sh", "-c", FILES_SCRIPT, "sh", str(tmp_path / "nowhere")]
    result = subprocess.run(argv, capture_output=True, text=True, check=True)
    assert parse_files(MEMBER, result.stdout) == ([], [])


def test_unreadable_key_is_a_gap():
    _files, gaps = parse_files(MEMBER, "\x1e600 0 /certs/node.key\n?")
    assert [gap.subject for gap in gaps] == ["cockroachdb-0: /certs/node.key"]


def test_lists_members_with_non_persistent_mounts(make_cluster):
    mounts = [
        {"name": "certs", "mountPath": "/cockroach/cockroach-certs/"},
        {"name": "data", "mountPath": "/data"},
        {"name": "more", "mountPath": "/more"},
    ]
    spec = {
        "containers": [{"name": "db", "volumeMounts": mounts}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
    }
    pods = [
        {"metadata": {"name": name, "namespace": "east", **extra}, "spec": spec, "status": {"podIP": "192.168.0.5"}}
        for name, extra in (
            ("cockroachdb-0", {}),
            ("cockroachdb-1", {"deletionTimestamp": "now"}),
            ("cockroachdb-client", {}),
        )
    ]
    (fact,) = list_members(make_cluster("east", {"/api/v1/namespaces/east/pods": pods}), PLAN)
    assert fact.mount_paths == ("/cockroach/cockroach-certs", "/more")
    assert fact.fqdn == "cockroachdb-0.cockroachdb.east.svc.cluster.local"


def entry(attempt, port=DatabasePort.SQL, user="root"):
    return LoginProbe(MEMBER, port, attempt, user)


def test_password_requires_server_verification(monkeypatch, tmp_path):
    (tmp_path / "password").write_text("secret-of-the-control")
    monkeypatch.setattr(session, "open_connection", opened := Mock())
    access = DatabaseAccess("app", "ca.crt", password=str(tmp_path / "password"))
    ControlClient(Mock(), PLAN, access).log_in([("west", MEMBER)])
    parameters, host, *_ = opened.call_args.args
    assert (parameters["sslmode"], parameters["sslrootcert"], host) == ("verify-full", "ca.crt", MEMBER.fqdn)


def test_inter_node_protocol_follows_engine():
    stand_in = build_target(entry(LoginKind.FOREIGN_NODE), PLAN, CREDENTIALS)
    assert stand_in["startup"] == {"user": REPLICATOR, "replication": "true"}
    assert standin._REPLICATION == REPLICATOR
    real = build_target(entry(LoginKind.FOREIGN_NODE), DatabasePlan(engine=COCKROACHDB), CREDENTIALS)
    assert (real["upgrade"], real["protocols"]) == (False, ["h2"])


def http_result(text):
    return {"outcome": "open", "response": base64.b64encode(text).decode(), "closed": not text}


@pytest.mark.parametrize(
    ("response", "accepted"),
    [
        (b"HTTP/1.1 200 OK\r\n", True),
        (b"HTTP/1.1 307 Temporary Redirect\r\n", False),
        (b"HTTP/1.0 400 Bad Request\r\n", False),
        (b"\0\0\x12\x04\0\0\0\0\0", True),
        (b"", False),
        (b"\x15\x03\x01", False),
    ],
)
def test_classifies_http_response(response, accepted):
    assert classify_http_response(http_result(response))[0] is accepted


def test_refused_connection_is_undetermined():
    result = {"outcome": "refused", "detail": "Connection refused"}
    assert parse_login("west", entry(LoginKind.PLAINTEXT), result).accepted is None
    assert parse_handshake("west", HandshakeProbe(MEMBER, DatabasePort.SQL, "x"), result, []).verified is None


def test_a_handshake_that_times_out_does_not_show_that_tls_is_off():
    result = {"outcome": "open", "stalled": True, "detail": "timed out", "chain": []}
    assert parse_handshake("west", HandshakeProbe(MEMBER, DatabasePort.CONSOLE, "x"), result, []).verified is None


def test_server_without_tls_fails_verification():
    result = {"outcome": "open", "declined": "N", "chain": []}
    handshake = parse_handshake("west", HandshakeProbe(MEMBER, DatabasePort.SQL, "x"), result, [])
    assert handshake.verified is False
    assert "no TLS" in handshake.detail


def test_finds_hidden_large_and_single_file_keys(tmp_path):
    (folder := tmp_path / "certs").mkdir()
    for path, padding in ((folder / ".hidden", 0), (folder / "large", 70_000), (tmp_path / "single", 0)):
        path.write_text(NODE.key + "x" * padding)
    output = subprocess.check_output(["sh", "-c", FILES_SCRIPT, "sh", folder, tmp_path / "single"], text=True)
    files, [gap] = parse_files(MEMBER, output)
    assert {Path(file.path).name for file in files if file.key} == {".hidden", "single"}
    assert gap.subject.endswith("/large")


def test_inter_node_probe_uses_rpc_port():
    probe = entry(LoginKind.FOREIGN_NODE, DatabasePort.RPC)
    assert build_target(probe, DatabasePlan(ports=(1, 2, 3)), CREDENTIALS)["port"] == 3


@pytest.mark.parametrize(("issuer", "accepted"), [(CA, True), (CertificateAuthority(), False)])
def test_inter_node_control_presents_the_certificate_on_the_rpc_port(monkeypatch, tmp_path, issuer, accepted):
    for name, credential in (("node", NODE), ("root", issuer.issue("root"))):
        (tmp_path / name).write_text(credential.certificate + credential.key)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=CA.pem)
    context.verify_mode, context.verify_flags = ssl.CERT_REQUIRED, ssl.VERIFY_DEFAULT
    context.load_cert_chain(tmp_path / "node")

    def serve():
        connection, _ = listener.accept()
        listener.close()  # a rejection can arrive as a reset, and the repeat must not wait for an answer
        with suppress(OSError), context.wrap_socket(connection, server_side=True) as client:
            client.recv(64)
            client.sendall(bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]))

    monkeypatch.setattr(session, "open_connection", Mock())
    access = DatabaseAccess("root", "ca.crt", str(tmp_path / "root"), str(tmp_path / "root"))
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        pool.submit(serve)
        dialer = Mock(forward=Mock(return_value=listener.getsockname()), last_error=lambda *_: "")
        logins = ControlClient(dialer, DatabasePlan(ports=(1, 2, 3)), access).log_in([("west", MEMBER)])
    assert [login.accepted for login in logins["west", MEMBER]] == [True, accepted]
    dialer.forward.assert_called_with("west", "192.168.0.5", 3)
