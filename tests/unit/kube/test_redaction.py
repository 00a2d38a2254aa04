"""Credentials are masked, and nothing else changes."""

import json
import shlex

import pytest

from meshproof.kube.redaction import redact, redact_log, register
from meshproof.storage.files import read_bytes


@pytest.mark.parametrize(
    "text",
    [
        "postgresql://root:canary@db:26257/x",
        "dial root:a/canary@db.example:26257",
        "dial app:canary@10.0.0.1 failed",
        "host = db password = canary",
        "Server=db;Uid=app;Pwd=canary;",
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
        "Set-Cookie: session=canary; Path=/; HttpOnly",
        "Cookie: tenant=system; session=canary",
        "curl -b session=CIGAcanary0123456789== https://db:8080",
        "Authorization: Splunk canary",
        "curl -H 'DD-API-KEY: canary' https://example.net",
        "{'X-Api-Key': 'canary'}",
        "cockroach start --log='sinks: {http-servers: {a: {headers: {X-Team: canary, B: \"a, canary\"}}}}' --join=a",
        'cockroach start --log="{headers: {A: ${A}, X-Team: \\"canary\\"}}" --join=a',
        '--log={"sinks":{"http-servers":{"a":{"headers":{"X-Team":"canary"}}}}}',
        "--log=sinks:\n  a:\n    headers:\n      X-Team: canary\n      B: 'canary'\n    channels: all",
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
        "nginx.ingress.kubernetes.io/session-cookie: route",
        "PGPASSWORD=$(cat /p) cockroach start --password-file=/p --ca-key=/ca.key",
        'password authentication failed for user "root"',
        '{"secret": "cockroachdb.node", "password": "/path", "matchLabels": {"token": "a"}}',
    ],
)
def test_preserves_labels_names_and_references(text):
    register("cockroach")
    assert redact(text) == text


@pytest.mark.slow
def test_preserves_recorded_facts(pytestconfig):
    files = list(pytestconfig.rootpath.glob("tests/recordings/*/facts/*"))
    assert files
    assert [file for file in files if redact(text := read_bytes(file).decode()) != text] == []


@pytest.mark.parametrize(
    "text",
    [
        '{"user": "app", "password": "canary"}',
        '{"db": {"apiKey":"canary", "access_token" : "canary", "Cookie": "a=canary"}}',
        '{"env": [{"name": "PGPASSWORD", "value": "canary"}]}',
        '[{"value":"canary","name":"db_password"}]',
        "rejected {'name': 'DD_API_KEY', 'value': 'canary'}",
        "- name: PGPASSWORD\n  value: canary",
        json.dumps({"last-applied-configuration": json.dumps({"password": "canary"})}),
    ],
)
def test_the_log_also_masks_fields_by_name(text):
    assert "canary" not in redact_log(text)


@pytest.mark.parametrize("header", ["Authorization: Splunk canary", 'X-Api-Key: \\"canary\\"', "Cookie: 'a=canary'"])
def test_a_masked_start_command_keeps_its_other_arguments(header):
    masked = redact(f'cockroach start --log="{{headers: {{{header}}}}}" --join=a')
    assert "canary" not in masked
    assert shlex.split(masked)[3:] == ["--join=a"]
