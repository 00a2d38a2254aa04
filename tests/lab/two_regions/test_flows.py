"""Declared flows and `meshproof probe`, with a fault in each layer."""

from contextlib import ExitStack

import pytest
import yaml

from meshproof.cli.main import main
from meshproof.lab.access import LabAccess
from tests.trials.faults import flows
from tests.trials.faults.model import Create
from tests.trials.faults.steps.node import drop_on_node, ip_add

EAST, OTHER = "us-east-1", "us-east-2"
SOURCE, TARGET = f"database@{EAST}", f"database@{OTHER}:26257"
DENY = {
    "apiVersion": "crd.projectcalico.org/v1",
    "kind": "GlobalNetworkPolicy",
    "metadata": {"name": "no-demo"},
    "spec": {"order": 1, "selector": 'app == "demo"', "types": ["Ingress"], "ingress": [{"action": "Deny"}]},
}


@pytest.fixture(scope="module")
def faults(lab):
    return {fault.name: fault for fault in flows.faults(LabAccess(lab).topology)}


def test_faults_are_detected(assert_detected):
    report = assert_detected("open-flow-rejected").report
    assert {tuple(trace["loss"]["hops"]) for trace in report["traces"]} == {("network", "target-pod")}, report[
        "untraced"
    ]
    assert_detected("closed-flow-accepted")


@pytest.fixture
def probe(lab, admin, capsys):
    """Return the exit code and output of the command while some steps apply, and verify that it leaves no pod."""

    def run(*arguments, steps=(), file=lab.folder.environment):
        with ExitStack() as heal:
            for step in steps:
                heal.callback(step.heal, admin, step.apply(admin))
            code = main(["probe", str(file), *arguments])
        for region in (EAST, OTHER):
            pods = admin.get(region, "/api/v1/pods?labelSelector=meshproof/owned")["items"]
            assert all("deletionTimestamp" in pod["metadata"] for pod in pods)
        return code, "".join(capsys.readouterr())

    return run


def test_open(probe):
    code, output = probe(SOURCE, TARGET)
    assert (code, "real pod cockroachdb-0" in output) == (0, True), output


def test_dns(probe):
    assert "not connected: DNS: 172.20.0.10 returns no address" in probe(SOURCE, "missing.us-east-2:80")[1]


def test_listener(probe):
    assert "not connected: listener: nothing listens" in probe(EAST, f"service/kube-system/kube-dns@{OTHER}:9153")[1]


@pytest.mark.changes_lab
@pytest.mark.parametrize("route", ["blackhole {}", "{} via 10.0.1.1"])
def test_route(probe, admin, route):
    address = admin.get(OTHER, f"/api/v1/namespaces/{OTHER}/pods/cockroachdb-0")["status"]["podIP"]
    code, output = probe(SOURCE, TARGET, steps=[ip_add(f"{EAST}/node-2", "route", route.format(address))])
    assert (code, "not connected: route: " in output) == (1, True), output


@pytest.mark.changes_lab
def test_tunnel(probe, lab):
    source, target = (LabAccess(lab).topology.region(name).nodes[1] for name in (EAST, OTHER))
    step = drop_on_node(target, f"ip saddr {source.address} ip protocol 4", "prerouting")
    output = probe(SOURCE, TARGET, steps=[step])[1]
    assert "not connected: tunnel: " in output
    assert f"dropped on node {target.name}" in output


def test_policy_rule_from_a_test_pod(probe, lab, admin, tmp_path):
    document = yaml.safe_load(lab.folder.environment.read_text())
    document = {key: value for key, value in document.items() if key not in ("provider", "database", "flows")}
    document["policy"] = {"roles": {"store": "app=database-store", "demo": "app=demo"}}
    (file := tmp_path / "env.yaml").write_text(yaml.safe_dump(document))
    step = Create(OTHER, "/apis/crd.projectcalico.org/v1/globalnetworkpolicies", DENY)
    output = probe(f"store@{EAST}", f"demo@{OTHER}:80", steps=[step], file=file)[1]
    assert "not connected: policy rule: policy denies it (ingress: rule gnp/no-demo/ingress/0" in output
    assert "test pod" in output
