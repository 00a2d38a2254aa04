"""`meshproof doctor` changes nothing, and names what a run lacks."""

from contextlib import contextmanager

import pytest
import yaml

from meshproof.cli.main import main
from meshproof.kube.cluster import Cluster
from meshproof.lab.admin import RunningLabAdmin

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
    admin, path = (
        RunningLabAdmin(lab.state.name),
        f"/apis/rbac.authorization.k8s.io/v1/clusterroles/meshproof-{name}",
    )
    role = admin.get(EAST, path)
    admin.replace(EAST, path, role | {"rules": []})
    try:
        yield
    finally:
        admin.replace(EAST, path, role)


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
