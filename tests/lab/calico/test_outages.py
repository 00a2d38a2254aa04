"""The outages that need Kubernetes take effect, and the lab recovers. See also bare/test_outages.py."""

import pytest
import yaml

from meshproof.model.fleet import OutageMode
from meshproof.provision.environment.file import load_environment
from meshproof.provision.outages import OutageRequest
from meshproof.provision.progress import NoProgress
from meshproof.provision.provider import allow_disruption, provider_for
from tests.guards import local_guard
from tests.lab.outages import LOST, OTHER, address, pings, wait_until
from tests.shared_lab import RECOVERY_TIMEOUT

pytestmark = pytest.mark.changes_lab

SURVIVOR = "us-west-1"
POD = f"{LOST}.{LOST}.cockroachdb-0"
STATES = f"""
for pid in $(ip netns pids {POD}); do
    grep -qx catatonit /proc/$pid/comm || grep ^State: /proc/$pid/status
done
"""
"""Prints the states of a pod's processes, except its pause process."""


def test_all_modes_are_supported(outages, fleet):
    assert outages.modes == fleet.outage_modes == frozenset(OutageMode)


def test_hang_stops_and_resumes_processes(outages, at):
    def states():
        lines = at(f"{LOST}/vpc", "sh", "-c", STATES).stdout.splitlines()
        return {line.split()[1] for line in lines}

    wait_until(states)
    outages.begin(OutageRequest(OutageMode.HANG, (LOST,)))
    assert states() == {"T"}
    outages.heal()
    wait_until(lambda: "T" not in states())


def test_control_plane_outage_spares_verifier(outages, at, admin):
    server = address(LOST)

    def api_reachable():
        return at(f"{LOST}/node-2", "timeout", "2", "bash", "-c", f": < /dev/tcp/{server}/6443").returncode == 0

    assert api_reachable()
    outages.begin(OutageRequest(OutageMode.CONTROL_PLANE, (LOST,)))
    assert not api_reachable()
    assert admin.get(LOST, "/api/v1/nodes")["items"]
    assert pings(at, f"{LOST}/node-2", address(OTHER))
    outages.heal()
    wait_until(api_reachable)


def test_routing_outage_restarts_reflector(outages, admin):
    def agents():
        pods = admin.get(LOST, "/api/v1/namespaces/calico-system/pods")["items"]
        return {pod["metadata"]["uid"] for pod in pods if pod["metadata"]["labels"].get("k8s-app") == "calico-node"}

    before = agents()
    outages.begin(OutageRequest(OutageMode.ROUTING, (LOST,)))
    assert len(before - agents()) == 1
    outages.heal()


def test_pods_outage_scales_down_and_up(outages, admin):
    path = f"/apis/apps/v1/namespaces/{LOST}/statefulsets/cockroachdb"
    pod = f"/api/v1/namespaces/{LOST}/pods/cockroachdb-0"
    wait_until(lambda: (admin.get(LOST, pod) or {}).get("status", {}).get("phase") == "Running")
    replicas = admin.get(LOST, path)["spec"]["replicas"]
    outages.begin(OutageRequest(OutageMode.PODS, (LOST,)))
    assert admin.get(LOST, pod) is None
    outages.heal()
    assert admin.get(LOST, path)["spec"]["replicas"] == replicas
    wait_until(lambda: (admin.get(LOST, pod) or {}).get("status", {}).get("phase") == "Running")


def test_pod_each_and_shutdown(outages, admin):
    def running(region):
        pod = admin.get(region, f"/api/v1/namespaces/{region}/pods/cockroachdb-0") or {"metadata": {}}
        return pod.get("status", {}).get("phase") == "Running" and pod["metadata"]["uid"]

    before = {region: wait_until(lambda region=region: running(region)) for region in (LOST, OTHER)}
    assert outages.begin(OutageRequest(OutageMode.POD_EACH, (LOST, OTHER))) == ()
    after = {region: wait_until(lambda region=region: running(region)) for region in (LOST, OTHER)}
    assert not set(before.values()) & set(after.values())

    (end,) = outages.begin(OutageRequest(OutageMode.SHUTDOWN, (LOST,)))
    assert end.exit_code is not None
    assert end.seconds is not None
    wait_until(lambda: running(LOST))


def test_attached_modes_require_disruption_opt_in(lab, admin, tmp_path):
    env_file = yaml.safe_load(lab.folder.environment.read_text())
    del env_file["provider"]
    env_file["outages"] = {"timer": False}  # tests/clouds/test_attached_clusters.py covers the timer
    attached = tmp_path / "attached.yaml"
    attached.write_text(yaml.safe_dump(env_file))
    environment_file = load_environment(attached)
    provider = provider_for(environment_file)
    fleet = provider.up(environment_file, folder=tmp_path, progress=NoProgress())
    assert provider.outages(local_guard(fleet)).modes == frozenset()

    outages = provider.outages(local_guard(allow_disruption(fleet, lab.state.name)))
    assert outages.modes == {OutageMode.PODS, OutageMode.POD_EACH, OutageMode.SHUTDOWN}
    path = f"/apis/apps/v1/namespaces/{LOST}/statefulsets/cockroachdb"
    replicas = admin.get(LOST, path)["spec"]["replicas"]
    outages.begin(OutageRequest(OutageMode.PODS, (LOST,)))
    assert admin.get(LOST, path)["spec"]["replicas"] == 0
    outages.heal()
    assert admin.get(LOST, path)["spec"]["replicas"] == replicas


def test_power_takes_down_two_regions_and_restores_each(outages, at, admin):
    def restarts():
        status = admin.get(LOST, f"/api/v1/namespaces/{LOST}/pods/cockroachdb-0")["status"]
        return sum(container["restartCount"] for container in status.get("containerStatuses", ()))

    def reachable(region, target):
        """Ping from the node's network namespace, which also exists while the node is off."""
        return admin.run(f"{region}/node-1", ["ping", "-q", "-c1", "-W1", target], check=False).code == 0

    before = restarts()

    outages.begin(OutageRequest(OutageMode.POWER, (LOST, OTHER)))

    assert "powered off" in at(f"{LOST}/node-1", "true").stderr
    assert not reachable(LOST, address(LOST, 2))
    assert not reachable(LOST, address(SURVIVOR))
    outages.restore_region(LOST)
    wait_until(lambda: reachable(LOST, address(LOST, 2)))
    assert not reachable(OTHER, address(OTHER, 2))
    outages.heal()
    wait_until(lambda: reachable(OTHER, address(OTHER, 2)))
    admin.wait_healthy(RECOVERY_TIMEOUT)
    assert restarts() > before
