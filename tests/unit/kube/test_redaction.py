"""Credentials are masked, and nothing else changes."""

import json

import pytest

from meshproof.kube.redaction import redact, register
from meshproof.storage.files import read_bytes


@pytest.mark.parametrize(
    "text",
    [
        "postgresql://root:canary@db:26257/x",
        "http://me:a@canary@proxy:3128",
        "s3://backups?AWS_SECRET_ACCESS_KEY=canary&AUTH=specified",
        "host=db password=canary user=root",
        'export PGPASSWORD="a canary"; exec cockroach start',
        "https://backups.example/a?sv=1&sig=canary",
        "https://backups.example/a?X-Amz-Signature=canary&X-Amz-Security-Token=canary",
        "AccountName=a;AccountKey=canary==",
        "aws_secret_access_key = canary",
        'said {"SecretAccessKey": "canary", "clientSecret":"canary"}',
        "SET CLUSTER SETTING enterprise.license = 'crl-0-canary'",
        "kubeadm join --certificate-key canary",
        "curl -sS -u admin:canary https://example.net",
        "user:\n  token: canary-0123456789\n  client-key-data: canary0123456789==",
        "authorization: bearer canary",
        "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,AB\n\ncanary",
        "k3s server --token canary",
        'protocol bgp Node_10 { password "canary"; }',
        "CREATE USER a WITH PASSWORD 'canary'",
        "{'Authorization': 'Bearer canary'}",
        "{'X-Amz-Security-Token': b'canary'}",
        'said {"token":"canary"}',
        '["server", "--agent-token", "canary"]',
        "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhIn0.canary",
        "-----BEGIN EC PRIVATE KEY-----\ncanary\n-----END EC PRIVATE KEY-----",
        "-----BEGIN PRIVATE KEY-----\ncanary",
        "etcd {\n    credentials root canary\n}",
    ],
)
def test_masks_credentials_in_text_and_nested_json(text):
    assert "canary" not in redact(text)
    assert redact(redact(text)) == redact(text)
    nested = json.dumps({"document": json.dumps([text])})
    assert json.loads(json.loads(redact(nested))["document"]) == [redact(text)]


@pytest.mark.parametrize(
    "text",
    [
        'password == "x" && secret=="y" && password=="z"',
        "k8s:token=abc",
        "PGPASSWORD=$(cat /p) cockroach start --password-file=/p --ca-key=/ca.key",
        'password authentication failed for user "root"',
        '{"secret": "cockroachdb.node", "password": "/path", "matchLabels": {"token": "a"}}',
    ],
)
def test_preserves_labels_names_and_references(text):
    register("cockroach")
    assert redact(text) == text


def test_preserves_recorded_facts(pytestconfig):
    files = list(pytestconfig.rootpath.glob("tests/recordings/*/facts/*"))
    assert files
    assert [file for file in files if redact(text := read_bytes(file).decode()) != text] == []
