"""Runs of all suites on two clusters. Tests share those on the unchanged lab."""

import json
import re
import sys
from contextlib import ExitStack

import pytest
import yaml

from meshproof.cli.main import main
from meshproof.lab.in_use.events import random_events
from meshproof.lab.in_use.tenants import add_tenants, remove_tenants
from tests.lab.waivers import waive_region_survival
from tests.trials.faults.model import Patch

COREFILE = "/api/v1/namespaces/kube-system/configmaps/coredns"
NOT_DISRUPTIVE = ("-m", "not disruptive", "--port-scan=sample")
NEED_NO_DATABASE = ("suites/addressing", "control_plane/test_datastore.py", "control_plane/test_remote_clusters.py")


@pytest.fixture(scope="module")
def run(meshproof, tmp_path_factory):
    """Run the suites, verify that exactly `violated` fails, and return the report's rows."""

    def run_suites(file, *options, violated=()):
        reports = tmp_path_factory.mktemp("whole-run")
        result = meshproof("run", file, "-n0", f"--reports={reports}", *options, timeout=600)
        assert result.returncode == (1 if violated else 0), result.stdout[-5000:] + result.stderr
        rows = json.loads((reports / "latest/compliance.json").read_text())["requirements"]
        failed = verdicts(row for row in rows if row["verdict"] in ("violated", "inconclusive"))
        assert failed == dict.fromkeys(violated, "violated"), result.stdout[-5000:]
        return rows

    return run_suites


@pytest.fixture(scope="module")
def by_lab(lab, run):
    """With one voter in each of two regions, no majority survives the loss of a region, and the run must say so."""
    return run(lab.folder.environment, *NOT_DISRUPTIVE, violated=["DB-FORM-014"])


@pytest.fixture(scope="module")
def attached(lab, tmp_path_factory):
    """A file that attaches to the lab, without its database."""
    document = yaml.safe_load(lab.folder.environment.read_text())
    document |= {"probes": {"labels": {"team": "network"}, "pull_secret": "registry"}, "bulk_bytes": 1_000_000}
    del document["provider"], document["database"]
    (file := tmp_path_factory.mktemp("attached") / "env.yaml").write_text(yaml.safe_dump(document))
    return str(file)


@pytest.fixture(scope="module")
def by_attach(attached, run):
    return run(attached, "--port-scan=none")


def verdicts(rows):
    return {row["id"]: row["verdict"] for row in rows}


def met(rows):
    return {row["id"] for row in rows if row["verdict"] == "met"}


def test_with_a_database(by_lab):
    assert met(by_lab) >= {"NET-FLOW-001", "NET-FLOW-002", "DB-FORM-001", "NET-DNS-001"}


def test_attach_gives_the_same_verdicts(by_lab, by_attach):
    def comparable(rows):
        return [
            row for row in rows if any(path in test["nodeid"] for test in row["tests"] for path in NEED_NO_DATABASE)
        ]

    expected = verdicts(comparable(by_lab))
    assert verdicts(comparable(by_attach)).keys() == expected.keys()
    assert {expected[name] for name in ("NET-ADDR-005", "MESH-CP-002", "MESH-CP-004")} == {"met"}
    for row in comparable(by_attach):
        if row["reason"] != "needs underlay.cloud_facts":
            assert row["verdict"] == expected[row["id"]], row["id"]


def test_doctor_predicts_what_a_run_tests(attached, by_attach, capsys):
    main(["doctor", attached, "--json"])
    predicted = {row["id"]: row for row in json.loads(capsys.readouterr().out)["requirements"]}
    assert "--allow-disruption" in predicted["NET-POL-022"]["reason"]
    expected, actual = {}, {}
    for row in by_attach:
        if (prediction := predicted[row["id"]])["prediction"] != "conditional":
            skipped = row["verdict"].startswith("not-")
            expected[row["id"]] = prediction["prediction"], prediction["reason"].partition(": ")[0]
            actual[row["id"]] = (row["verdict"], row["reason"].partition(": ")[0]) if skipped else ("tested", "")
    assert expected == actual
    assert len(predicted) - len(expected) <= 4


@pytest.mark.changes_lab
def test_a_lab_in_use_meets_the_same_requirements(lab, admin, run, by_lab, tmp_path, request):
    """The lab is shared with other teams, denies by default and keeps changing."""
    request.addfinalizer(lambda: remove_tenants(admin))
    add_tenants(admin)

    with random_events(admin, seed="550") as events:  # it has those below within 20 s
        request.addfinalizer(lambda: sys.stdout.write("\n".join(events)))
        in_use = run(waive_region_survival(lab, tmp_path), *NOT_DISRUPTIVE, "--gate=all")

    assert met(in_use) == met(by_lab)
    for event in ("evicted pod meshproof/", "started a rollout", "restarted kube-apiserver", "created pod"):
        assert event in "\n".join(events)


@pytest.mark.changes_lab
def test_without_a_database(lab, admin, run, tmp_path):
    """Attach without workload access. No cluster forwards a zone."""
    document = yaml.safe_load(lab.folder.environment.read_text())
    del document["provider"], document["database"]
    document |= {"tier": "node-access", "probes": {}}
    document["policy"] = {"roles": {"demo": "app=demo", "dns": "k8s-app=kube-dns"}}
    document["flows"] = [
        {"name": "demo-to-dns", "from": "demo", "to": "dns", "port": 53, "latency": "25ms"},
        {"name": "demo-to-api", "from": "demo", "to": "kubernetes.default", "port": 443},
        {
            "name": "isolated",
            "from": "demo",
            "to": "service/us-east-1/cockroachdb@us-east-1",
            "port": 26257,
            "expect": "closed",
        },
    ]
    (file := tmp_path / "env.yaml").write_text(yaml.safe_dump(document))
    with ExitStack() as heal:
        for region in admin.plan.regions:
            root = re.match(r"(?s).*?\n}\n", admin.get(region.name, COREFILE)["data"]["Corefile"])[0]
            step = Patch(region.name, COREFILE, {"data": {"Corefile": root}})
            heal.callback(step.heal, admin, step.apply(admin))
        found = verdicts(run(file, *NOT_DISRUPTIVE))
    assert {found[requirement] for requirement in ("NET-FLOW-001", "NET-FLOW-002", "NET-POD-002", "NET-DNS-012")} == {
        "met"
    }
    assert {found[requirement] for requirement in ("DB-FORM-001", "NET-POL-005", "NET-DNS-001")} == {"not-tested"}
