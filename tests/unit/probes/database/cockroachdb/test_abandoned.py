"""`meshproof heal FILE` drops the temporary database of a killed run, and no other."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from meshproof.cli.commands import heal as command
from meshproof.cli.main import main
from meshproof.gathering import abandoned, on_demand
from meshproof.kube.errors import ApiUnreachable
from meshproof.kube.labels import OWNED, ROLE, RUN
from meshproof.model.fleet import Capability, ClusterHandle, Fleet
from meshproof.probes.database import temporary
from meshproof.probes.runtime.probe_pods import ProbeSet
from tests.unit.probes.database.cockroachdb.cluster_double import REGIONS, RELEASES, ClusterDouble

LEFT = temporary.unique_name()
USERS = {"meshproof", "meshproof_tmp_orders", f"{LEFT}_copy"}


@pytest.fixture
def cluster(tmp_path):
    cluster = ClusterDouble(RELEASES[-1], tmp_path / "rows.sqlite")
    cluster.databases |= dict.fromkeys((LEFT, *USERS), (None, (), None))
    return cluster


def probe_pod(run, phase="Running", **metadata):
    return {"metadata": {"labels": {OWNED: "true", ROLE: "pod", RUN: run}, **metadata}, "status": {"phase": phase}}


@pytest.fixture
def heal(monkeypatch, capsys, plan, database, certificates):
    """Run the command on clusters without an outage. `pods` lists the other runs' probe pods in the last one."""

    def run(*options, pods=list):
        def clusters(fleet, run_id):
            def api(region):
                return Mock(items=lambda *_, **__: [probe_pod(run_id), *(pods() if region == REGIONS[-1] else ())])

            return SimpleNamespace(fleet=fleet, regions=REGIONS, run_id=run_id, cluster=api, close=Mock())

        handles = tuple(ClusterHandle(region, "kubeconfig", region) for region in REGIONS)
        fleet = Fleet(plan, "attach", handles, frozenset({Capability.DATABASE}), database=certificates[1])
        deploy = Mock(wait_ready=lambda *_: ProbeSet("run", "meshproof", "", ()))
        monkeypatch.setattr(command, "_fleet_of", lambda _file: fleet)
        monkeypatch.setattr(command, "_recover", lambda *_, **__: SimpleNamespace(errors=[], healed=[]))
        monkeypatch.setattr(command, "open_outages", list)
        monkeypatch.setattr(on_demand, "deploy", deploy)
        monkeypatch.setattr(on_demand, "journal_probes", Mock())
        monkeypatch.setattr(abandoned, "Clusters", clusters)
        monkeypatch.setattr(abandoned, "open_database", lambda *_: database)
        code = main(["heal", "prod.yaml", *options])
        assert deploy.create_probe_pods.call_count == deploy.remove.call_count == ("--dry-run" not in options)
        return code, "".join(capsys.readouterr())

    return run


@pytest.mark.parametrize("pods", [[], [probe_pod("killed", deletionTimestamp="now")], [probe_pod("killed", "Failed")]])
def test_drops_only_the_database_of_a_run_that_is_over(cluster, heal, pods):
    before = set(cluster.databases)
    code, text = heal(pods=lambda: pods)
    assert (code, before - set(cluster.databases)) == (0, {LEFT})
    assert f"SQL database {LEFT} dropped" in text


def test_keeps_it_while_a_run_has_a_probe_pod_in_any_cluster(cluster, heal):
    code, text = heal(pods=lambda: [probe_pod("nightly")])
    assert (code, LEFT in cluster.databases) == (0, True)
    assert "the probe pods of run nightly still exist" in text


def test_keeps_it_if_a_cluster_cannot_be_asked(cluster, heal):
    _, text = heal(pods=Mock(side_effect=ApiUnreachable(REGIONS[-1], "/api/v1/pods", 0, "connection refused")))
    assert LEFT in cluster.databases
    assert "warning: could not look for temporary SQL databases" in text


def test_a_dry_run_sends_no_statement(cluster, heal):
    assert (heal("--dry-run")[0], cluster.executed) == (0, [])


def test_a_database_that_stays_is_an_error(cluster, heal):
    cluster.errors["DROP"] = ("42501", "user does not have DROP privilege")
    code, text = heal()
    assert (code, LEFT in text, "DROP privilege" in text) == (4, True, True)
