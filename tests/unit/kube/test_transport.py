"""Requests and streams honour a kubeconfig as kubectl does, or name the unsupported setting."""

import json
import os
import subprocess
import sys
import traceback
from pathlib import Path
from string import Template

import pytest
import yaml
from urllib3.exceptions import SSLError
from websocket import WebSocketException

from meshproof.kube.config import default_kubeconfig, kubeconfig_flag
from meshproof.kube.errors import KubeconfigError
from meshproof.kube.proxy import checked_url, proxy_for
from meshproof.kube.transport import Transport

pytestmark = pytest.mark.slow

CASES = yaml.safe_load((Path(__file__).parents[2] / "cases/access/kubeconfigs.yaml").read_bytes())
PLUGIN = CASES["exec plugin"]["user"]
TIMEOUT = 30


@pytest.fixture(autouse=True)
def no_proxy_variables(monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


@pytest.fixture
def plugin_prints(tmp_path):
    def write(**status):
        credential = {"apiVersion": PLUGIN["exec"]["apiVersion"], "kind": "ExecCredential", "status": status}
        (tmp_path / "plugin").write_text(f"#!/bin/sh\nprintf %s '{json.dumps(credential)}'\n")
        (tmp_path / "plugin").chmod(0o700)

    return write


@pytest.fixture
def kubeconfig(tmp_path, monkeypatch, addresses, ca, key_pairs, plugin_prints):
    (tmp_path / "ca.crt").write_text(ca.pem)
    (tmp_path / "token.txt").write_text("canary-file-token\n")
    for name, pair in key_pairs.items():
        (tmp_path / f"{name}.pem").write_text(pair.certificate + pair.key)
    plugin_prints(token="canary-plugin-token")

    def write(cluster=(), user=None, env=(), **_):
        cluster = {"server": "https://127.0.0.1:$PORT", "certificate-authority": "ca.crt", **dict(cluster)}
        config = {
            "clusters": [{"name": "c", "cluster": cluster}],
            "users": [{"name": "u", "user": user or {"token": "t"}}],
            "contexts": [{"name": "east", "context": {"cluster": "c", "user": "u"}}],
        }
        (tmp_path / "config").write_text(Template(json.dumps(config)).substitute(addresses))
        for name, value in dict(env).items():
            monkeypatch.setenv(name, Template(value).substitute(addresses))
        return str(tmp_path / "config")

    return write


def by_request(client):
    return client.request("GET", "/", timeout=TIMEOUT).json()


def by_stream(client):
    stream = client.open_stream("/exec", [], timeout=TIMEOUT)
    try:
        return json.loads(stream.recv())
    finally:
        stream.shutdown()


def by_kubectl(path, *flags):
    command = [Path(sys.executable).with_name("kubectl"), *flags, "--context", "east", "get", "--raw", "/"]
    return json.loads(subprocess.check_output(command, env=os.environ | {"KUBECONFIG": path}))


@pytest.mark.parametrize("name", [name for name, case in CASES.items() if "seen" in case])
def test_credentials_match_kubectl(kubeconfig, name):
    path = kubeconfig(**CASES[name])
    with Transport(path, "east") as client:
        assert [by_request(client), by_stream(client), by_kubectl(path)] == [CASES[name]["seen"]] * 3


@pytest.mark.parametrize("name", [name for name, case in CASES.items() if "refused" in case])
def test_error_names_setting_without_secret(kubeconfig, name, capfd):
    with pytest.raises(KubeconfigError, match=CASES[name]["refused"]) as caught:
        Transport(kubeconfig(**CASES[name]), "east")
    assert "canary" not in "".join([*traceback.format_exception(caught.value), *capfd.readouterr()])


def test_syntax_error_does_not_quote_line(tmp_path):
    (tmp_path / "config").write_text("users:\n- user: {token: canary: [}\n")
    with pytest.raises(KubeconfigError, match="line 2") as caught:
        Transport(str(tmp_path / "config"), "east")
    assert "canary" not in "".join(traceback.format_exception(caught.value))


def test_merges_kubeconfig_files(kubeconfig, tmp_path, monkeypatch):
    (first := tmp_path / "first").mkdir()
    (first / "config").write_text("users: [{name: u, user: {tokenFile: token.txt}}]")
    (first / "token.txt").write_text("first")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KUBECONFIG", listed := f"gone:first/config::{kubeconfig()}")
    with Transport(default_kubeconfig(), "east") as client:
        assert (
            by_request(client)
            == by_kubectl(listed, kubeconfig_flag(default_kubeconfig()))
            == {"authorization": ["Bearer first"]}
        )
    monkeypatch.delenv("KUBECONFIG")
    assert default_kubeconfig() == str(Path.home() / ".kube/config")


def test_run_sends_and_redacts_file_token(kubeconfig, tmp_path, pytestconfig):
    """Discovery case 2, against a server that echoes the Authorization header."""
    (tmp_path / "more").write_text(
        "contexts: [{name: us-east-1, context: {cluster: c, user: u}}, {name: us-east-2, context: {cluster: c}}]"
    )
    variables = {"KUBECONFIG": f"{tmp_path / 'more'}:{kubeconfig(user={'tokenFile': 'token.txt'})}"}
    options = [
        "suites/addressing",
        "--env=examples/environments/minimal.yaml",
        "--showlocals",
        f"--reports={tmp_path / 'out'}",
    ]
    run = subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=pytestconfig.rootpath,
        env=os.environ | variables,
        capture_output=True,
    )
    assert run.returncode == pytest.ExitCode.USAGE_ERROR
    assert b"Bearer REDACTED" in run.stderr
    written = [path.read_bytes() for path in (tmp_path / "out").rglob("*") if path.is_file()]
    assert b"canary-file-token" not in b"".join([run.stdout, run.stderr, *written])


def test_key_does_not_stay_on_disk(kubeconfig, tmp_path, monkeypatch):
    (temporary := tmp_path / "temporary").mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(temporary))
    path = kubeconfig(**CASES["client certificate"])
    with Transport(path, "east") as first, Transport(path, "east") as second:
        assert list(temporary.iterdir()) == []
        assert by_request(first) == by_stream(second) == {"certificate": "first"}


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("# nothing yet", "has no contexts"),
        ("canary", "is not a kubeconfig"),
        ("users: [{user: {token: canary}}, {name: u}]", "is not a kubeconfig"),
        ("users: [{name: u, user: {token: canary}}, {name: u}]", "has two users named 'u'"),
    ],
)
def test_rejects_malformed_file(tmp_path, text, problem):
    (tmp_path / "config").write_text(text)
    with pytest.raises(KubeconfigError, match=problem) as caught:
        Transport(str(tmp_path / "config"), "east")
    assert "canary" not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize("arguments", ["meshproof --help", "pytest suites/addressing --collect-only"])
def test_client_is_imported_only_to_connect(arguments, pytestconfig):
    command = [sys.executable, "-X", "importtime", "-m", *arguments.split(), *["-s"] * ("pytest" in arguments)]
    imports = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, check=True).stderr
    assert b" kubernetes.client" not in imports


def test_redirects_are_not_followed(kubeconfig):
    with Transport(kubeconfig(), "east") as client:
        assert client.request("GET", "/moved", timeout=TIMEOUT).status == 302
        with pytest.raises(WebSocketException):
            client.open_stream("/moved", [], timeout=TIMEOUT)


@pytest.mark.parametrize("send", [by_request, by_stream])
class TestRequestsAndStreams:
    """Renewal is discovery case 5."""

    @pytest.mark.parametrize("proxy", ["", "http://$PROXY", "socks5://a:b@$PROXY"])
    @pytest.mark.parametrize("override", [{"tls-server-name": "other.invalid"}, {"certificate-authority": ""}])
    def test_verifies_server_certificate(self, send, kubeconfig, proxy, override):
        path = kubeconfig(
            {"server": "https://localhost:$PORT", "tls-server-name": "api.mesh.invalid", "proxy-url": proxy} | override
        )
        with Transport(path, "east") as client, pytest.raises((SSLError, OSError), match="CERTIFICATE_VERIFY_FAILED"):
            send(client)

    def test_rereads_rotated_token_file(self, send, kubeconfig, tmp_path):
        with Transport(kubeconfig(user={"tokenFile": "token.txt"}), "east") as client:
            for content in ("second\n", ""):
                (tmp_path / "token.txt").write_text(content)
                assert send(client) == {"authorization": ["Bearer second"]}

    def test_reruns_plugin_only_after_expiry(self, send, kubeconfig, key_pairs, plugin_prints):
        def issue(name, year):
            pair, expires = key_pairs[name], f"{year}-01-01T00:00:00Z"
            plugin_prints(clientCertificateData=pair.certificate, clientKeyData=pair.key, expirationTimestamp=expires)

        issue("first", 2000)
        with Transport(kubeconfig(user=PLUGIN), "east") as client:
            assert send(client) == {"certificate": "first"}
            for name in ("second", "first"):
                issue(name, 2999)
                assert send(client) == {"certificate": "second"}

    def test_reruns_plugin_after_401(self, send, kubeconfig, plugin_prints):
        plugin_prints(token="revoked")
        with Transport(kubeconfig(user=PLUGIN), "east") as client:
            plugin_prints(token="second")
            assert send(client) == {"authorization": ["Bearer second"]}


@pytest.mark.parametrize(
    ("host", "exempting", "not_exempting"),
    [
        (
            "api.mesh.invalid",
            "* MESH.invalid .mesh.invalid *.invalid x,api.mesh.invalid:443",
            "esh.invalid .api.mesh.invalid invalid:80 ,",
        ),
        ("192.0.2.7", "192.0.2.0/24 192.0.2.7 192.0.2.7:443", "192.0.2.8/29 2.7 192.0.2.7:80 ::/0"),
        ("[2001:db8::7]", "2001:db8::/32 2001:db8::7 [2001:db8::7]:443", "2001:db8::8 0.0.0.0/0"),
    ],
)
def test_no_proxy(monkeypatch, host, exempting, not_exempting):
    monkeypatch.setenv("HTTPS_PROXY", "proxy.invalid:3128")
    server = checked_url("server", f"https://{host}", ("https",))
    for entry in (*exempting.split(), *not_exempting.split()):
        monkeypatch.setenv("NO_PROXY", entry)
        assert (proxy_for(server, "") is None) == (entry in exempting.split()), entry
