"""The lab as attached clusters: the plan against a run's changes, and the Lease and `heal` across machines."""

import os
import re
import sys
from contextlib import suppress
from datetime import timedelta

import psutil
import pytest
import yaml

from meshproof.kube.labels import OWNED
from meshproof.model.fleet import ClusterHandle
from meshproof.polling import poll
from meshproof.provision.connection import connected
from meshproof.provision.outages import lease
from tests.lab.outages import LOST, await_uptime
from tests.paths import ROOT

pytestmark = pytest.mark.changes_lab


@pytest.fixture
def attached(lab, fleet, tmp_path):
    """Return a function that writes the lab's file without its provider, and with this `outages` section."""

    def write(**outages):
        data = yaml.safe_load(lab.folder.environment.read_text())
        del data["provider"]
        data["database"]["access"] = {
            key: getattr(fleet.database, key) for key in ("user", "ca_file", "certificate", "key")
        }
        path = tmp_path / "attached.yaml"
        path.write_text(yaml.safe_dump(data | {"outages": outages}))
        return str(path)

    return write


def machine(folder):
    folder.mkdir(exist_ok=True)
    return os.environ | {"MESHPROOF_HOME": str(folder), "XDG_RUNTIME_DIR": str(folder)}


def was_cordoned(lab, region, since):
    """Return whether any node was unschedulable after a NodeList, by the API server's own events."""
    with connected(ClusterHandle(region, str(lab.folder.admin_kubeconfig), region)) as api:
        events = api.watch("/api/v1/nodes", since=since["metadata"]["resourceVersion"], within=timedelta(seconds=1))
        return any(node["spec"].get("unschedulable") for _, node in events)


def workload_pods(admin):
    """Return REGION/WORKLOAD by the UID of each pod that is not meshproof's."""
    found = {}
    for region in admin.plan.regions:
        for pod in admin.get(region.name, "/api/v1/pods")["items"]:
            metadata = pod["metadata"]
            labels = metadata.get("labels", {})
            owner = metadata.get("ownerReferences", [metadata])[0]["name"]
            if OWNED not in labels and "deletionTimestamp" not in metadata:
                found[metadata["uid"]] = (
                    f"{region.name}/{owner.removesuffix('-' + labels.get('pod-template-hash', ''))}"
                )
    return found


def test_a_run_changes_exactly_what_the_plan_lists(lab, admin, meshproof, attached, tmp_path):
    file = attached(shared=["dns", "nodes"])
    options = [
        f"--requirement={requirement}" for requirement in ("NET-DNS-011", "NET-DNS-015", "NET-ROUTE-017", "MESH-CP-010")
    ]
    await_uptime(admin)
    before = workload_pods(admin)
    nodes = {region.name: admin.get(region.name, "/api/v1/nodes") for region in admin.plan.regions}

    plan = meshproof("outage", "plan", file, *options, env=machine(tmp_path))
    assert plan.returncode == 0, plan
    options += [f"--allow-disruption={lab.state.name}", "-n0", f"--reports={tmp_path}"]
    run = meshproof("run", file, *options, env=machine(tmp_path))

    changed = {before[uid] for uid in before.keys() - workload_pods(admin).keys()}
    changed |= {f"{region}/node" for region, listed in nodes.items() if was_cordoned(lab, region, since=listed)}
    planned = set(", ".join(re.findall(r"Targets: +(.*)", plan.stdout)).split(", ")) - {f"{LOST}/probe"}
    assert changed == planned == {f"{LOST}/cockroachdb", f"{LOST}/node", "us-west-1/coredns"}, run
    assert not any(admin.get(region, lease.PATH) for region in nodes)


def test_another_machine_is_refused_and_heals_after_a_kill(lab, admin, meshproof, attached, tmp_path):
    def replicas():
        return admin.get(LOST, f"/apis/apps/v1/namespaces/{LOST}/statefulsets/cockroachdb")["spec"]["replicas"]

    file = attached(hold="10m")
    run = ["run", file, f"--allow-disruption={lab.state.name}", f"--outage=pods-{LOST}", "--requirement=DB-SURV-001"]
    run += ["-n0", f"--reports={tmp_path}"]
    other = machine(tmp_path / "second")
    await_uptime(admin, lost=LOST)
    before = replicas()
    with psutil.Popen([sys.executable, "-m", "meshproof", *run], cwd=ROOT, env=machine(tmp_path / "first")) as first:
        try:
            poll(lambda: replicas() == 0 or first.poll() is not None, within=timedelta(minutes=3))
            second = meshproof(*run, env=other)
        finally:
            with suppress(psutil.NoSuchProcess):
                for process in (first, *first.children(recursive=True)):
                    process.kill()
    during = replicas()
    healed = meshproof("heal", file, env=other)

    assert second.returncode != 0
    assert "another disruptive run is active" in second.stdout + second.stderr
    assert (during, healed.returncode, replicas()) == (0, 0, before), healed
    assert admin.get(LOST, "/apis/batch/v1/jobs")["items"] == []
    for region in admin.plan.regions:
        assert admin.get(region.name, lease.PATH) is None
        pods = admin.get(region.name, f"/api/v1/pods?labelSelector={OWNED}=true")["items"]
        assert all("deletionTimestamp" in pod["metadata"] for pod in pods)
