"""`meshproof doctor` changes nothing, and predicts what a run tests."""

import json
from contextlib import contextmanager

import pytest
import yaml

from meshproof.cli.main import main
from meshproof.kube.cluster import Cluster
from meshproof.lab.faults.control import LabControl

EAST = "us-east-1"


@pytest.fixture
def attached(lab, tmp_path):
    """Write a file that attaches to the shared lab, without its database."""

    def write(**probes):
        document = yaml.safe_load(lab.folder.environment.read_text()) | {"probes": probes, "bulk_bytes": 1_000_000}
        del document["provider"], document["database"]
        (tmp_path / "env.yaml").write_text(yaml.safe_dump(document))
        return str(tmp_path / "env.yaml")

    return write


@contextmanager
def revoked(lab, name):
    control, path = (
        LabControl(lab.state.name),
        f"/apis/rbac.authorization.k8s.io/v1/clusterroles/meshproof-{name}",
    )
    role = control.get(EAST, path)
    control.replace(EAST, path, role | {"rules": []})
    try:
        yield
    finally:
        control.replace(EAST, path, role)


def test_prediction_agrees_with_a_run(lab, attached, meshproof, tmp_path, capsys):
    file = attached(labels={"team": "network"}, pull_secret="registry")
    main(["doctor", file, "--json"])
    meshproof("run", file, "-n", "0", "--port-scan", "none", "--reports", str(tmp_path))
    predicted = {row["id"]: row for row in json.loads(capsys.readouterr().out)["requirements"]}
    assert "--allow-disruption" in predicted["NET-POL-022"]["reason"]
    expected, actual = {}, {}
    for row in json.loads((tmp_path / "latest/compliance.json").read_text())["requirements"]:
        if (prediction := predicted[row["id"]])["prediction"] != "conditional":
            skipped = row["verdict"].startswith("not-")
            expected[row["id"]] = prediction["prediction"], prediction["reason"].partition(": ")[0]
            actual[row["id"]] = (row["verdict"], row["reason"].partition(": ")[0]) if skipped else ("tested", "")
    assert expected == actual
    assert len(predicted) - len(expected) <= 4


@pytest.mark.parametrize(("host_network", "exit_code"), [(True, 0), (False, 11)])
def test_changes_nothing(attached, monkeypatch, capsys, host_network, exit_code):
    send = Cluster._send

    def read_only(self, method, path, query, body, **options):
        assert method == "GET" or path.endswith("reviews") or query == {"dryRun": "All"}
        return send(self, method, path, query, body, **options)

    monkeypatch.setattr(Cluster, "_send", read_only)
    assert main(["doctor", attached(host_network=host_network)]) == exit_code
    assert ("needs probes.host_network (fails the gate)" in capsys.readouterr().out) is not host_network


def test_names_missing_permissions(lab, capsys):
    with revoked(lab, "observe-policies"):
        assert main(["doctor", str(lab.folder.environment)]) == 4
    assert f"meshproof rbac {lab.folder.environment} --region {EAST}" in capsys.readouterr().out
