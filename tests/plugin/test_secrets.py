"""Every secret here contains one word, and nothing that a failing run prints or writes may contain it."""

import json

import pytest

from storage.files import read_bytes

pytest_plugins = ["pytester"]

CANARY = "c4nary"

CHECKS = """
import json, logging, sys, threading, warnings
from pathlib import Path
from analysis.core.fleet import ClusterHandle
from double import DoubleSource
from kube.cluster import Cluster
from probes.observers.inventory import read_node
from analysis.facts import Gap, Inventory

INPUT = Path(os.environ["INPUT"])

def secrets():
    for context in ("token", "file", "plugin"):
        Cluster(ClusterHandle("east", str(INPUT / "kubeconfig"), context))
    return (INPUT / "all").read_text()

def observe(self, family, run, fleet):
    if family != "inventory":
        raise OSError(secrets())
    node = read_node("east", json.loads((INPUT / "node").read_text()))
    return Inventory((node,), (), (), gaps=(Gap("east", "pods", secrets()),))

DoubleSource.observe = observe

def crash(argument):
    local = argument
    raise ValueError(secrets())

@pytest.fixture
def broken():
    crash((INPUT / "node").read_text())

@pytest.mark.requirement("NET-ADDR-001")
def test_violated(facts, evidence, require):
    evidence.text("log.txt", secrets())
    evidence.json("inventory.json", facts.inventory)
    require(conclude(expected="x", examined=1, violations=[Finding("a", "b", secrets())], warnings=[secrets()]))

@pytest.mark.requirement("NET-ADDR-002")
def test_crash(facts, require):
    print(secrets())
    logging.error(secrets())
    warnings.warn(secrets())
    thread = threading.Thread(target=crash, args=[None])
    thread.start()
    thread.join()
    crash((INPUT / "node").read_text())

@pytest.mark.requirement("NET-ADDR-003")
def test_fixture(broken, require): ...

@pytest.mark.requirement("NET-ROUTE-008")
def test_observer(facts, require):
    facts.routing

@pytest.mark.requirement("NET-POD-001")
def test_internal_error(pytestconfig, require):
    class Plugin:
        def pytest_runtest_logfinish(self):
            crash((INPUT / "node").read_text())
    pytestconfig.pluginmanager.register(Plugin())
    require(met())
"""


@pytest.fixture
def credentials(tmp_path, monkeypatch):
    token, file, issued, proxy, cloud = (f"{CANARY}-{name}" for name in ("<token&", "file", "plugin", "proxy", "cloud"))
    version = {"apiVersion": "client.authentication.k8s.io/v1"}
    printed = json.dumps(version | {"status": {"token": issued}})
    users = {
        "token": {"token": token},
        "file": {"tokenFile": "token"},
        "plugin": {"exec": version | {"command": "sh", "args": ["-xc", f"echo '{printed}'"]}},
    }
    cluster = {"server": "https://127.0.0.1:1", "proxy-url": f"http://me:{proxy}@127.0.0.1:1"}
    kubeconfig = {
        "clusters": [{"name": "c", "cluster": cluster}],
        "users": [{"name": name, "user": user} for name, user in users.items()],
        "contexts": [{"name": name, "context": {"cluster": "c", "user": name}} for name in users],
    }
    node = {
        "metadata": {"annotations": {"kube-router.io/peer.passwords": CANARY}, "name": "n"},
        "spec": {},
        "status": {},
    }
    (tmp_path / "kubeconfig").write_text(json.dumps(kubeconfig))
    (tmp_path / "node").write_text(json.dumps(node))
    (tmp_path / "token").write_text(f"{file}\n")
    (tmp_path / "all").write_text(
        f'{token} {file} {issued} {proxy} {cloud} PGPASSWORD={CANARY} password "{CANARY}"; postgres://u:{CANARY}@db '
        f"-----BEGIN PRIVATE KEY-----\n{CANARY}\n-----END PRIVATE KEY-----"
    )
    monkeypatch.setenv("INPUT", str(tmp_path))
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", cloud)


@pytest.mark.parametrize("options", ["--full-trace --tb=long", "-n1 --tb=no"])
def test_a_failing_run_writes_no_secret(project, credentials, options):
    project.suite(CHECKS)
    verbose = "--showlocals -vv -rA -o junit_logging=all --log-file=run.log --record=recording"
    project.run(*verbose.split(), *options.split(), apart=True)
    root = project.pytester.path
    written = {path: read_bytes(path).decode(errors="replace") for path in root.rglob("*") if path.is_file()}
    assert [str(path.relative_to(root)) for path, text in written.items() if CANARY in text] == []
    assert "INTERNALERROR" in written[root / "stdout"]
    redacted = [path for path, text in written.items() if "REDACTED" in text]
    for output in ("stdout", "junit.xml", "*-result.json", "compliance.md", "log.txt", "run.log", "recording/facts/*"):
        assert any(path.match(output) for path in redacted), f"no secret ever came near {output}"
