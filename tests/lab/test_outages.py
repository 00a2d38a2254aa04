"""Every lab outage mode takes effect, and is healed even if the injecting process dies."""

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import pytest
import yaml
from tenacity import retry, retry_if_result, stop_after_delay, wait_fixed

from analysis.core.fleet import OutageMode
from lab import outages as lab_outages
from lab.access import LabAccess, environment
from lab.faults.control import LabControl
from provision.environment.file import load_environment
from provision.outages import OutageError, OutageRequest
from provision.outages import journal as journal_module
from provision.outages.journal import journal_of
from provision.progress import NoProgress
from provision.provider import allow_disruption, provider_for

LOST, OTHER = "us-east-1", "us-east-2"
POD = f"{LOST}.{LOST}.cockroachdb-0"
LIST_LEFTOVERS = """
for name in $(ls /run/netns | grep -v '[.]'); do nsenter --net=/run/netns/$name nft list tables; done | grep outage
nft list tables | grep outage
for router in /run/netns/vpc-*; do nsenter --net=$router ip -br link show; done | grep DOWN
grep -l '^State:.T' /proc/[0-9]*/status
grep -l 'outage-time[r]' /proc/[0-9]*/cmdline
ls /run/lab | grep outage
true
"""
"""Prints one line for each rule, link, process or file that an outage left behind."""

STATES = f"""
for pid in $(ip netns pids {POD}); do
    grep -q '^NSpid:.*[^0-9]1$' /proc/$pid/status || grep ^State: /proc/$pid/status
done
"""
"""Prints the states of a pod's processes, except PID 1."""


@pytest.fixture(scope="module")
def fleet(lab):
    env_file = load_environment(lab.folder.environment)
    return provider_for(env_file).up(env_file, folder=lab.folder.path, progress=NoProgress())


@pytest.fixture(scope="module")
def control(lab):
    return LabControl(lab.state.name)


@pytest.fixture
def outages(lab, fleet):
    """The outage injector. Teardown heals and asserts that nothing remains."""
    injector = provider_for(load_environment(lab.folder.environment)).outages(fleet)
    yield injector
    injector.heal()
    assert leftovers(lab) == ""
    assert not journal_of(fleet).path.exists()


def leftovers(lab):
    argv = LabAccess(lab).management_command(["sh", "-c", LIST_LEFTOVERS])
    return subprocess.run(argv, capture_output=True, text=True, env=environment(), check=True).stdout


@retry(retry=retry_if_result(lambda value: not value), wait=wait_fixed(0.05), stop=stop_after_delay(60))
def wait_until(condition):
    return condition()


def address(control, region, number=1):
    """Return a node's InternalIP."""
    nodes = sorted(control.get(region, "/api/v1/nodes")["items"], key=lambda node: node["metadata"]["name"])
    return next(each["address"] for each in nodes[number - 1]["status"]["addresses"] if each["type"] == "InternalIP")


def pings(at, location, target):
    return at(location, "ping", "-q", "-c", "1", "-W", "1", target).returncode == 0


def test_all_modes_are_supported(outages, fleet):
    assert outages.modes == fleet.outage_modes == frozenset(OutageMode)


def test_isolation_keeps_intra_region_traffic(outages, at, control):
    outages.begin(OutageRequest(OutageMode.ISOLATION, (LOST,)))
    assert not pings(at, f"{LOST}/node-1", address(control, OTHER))
    assert not pings(at, f"{OTHER}/node-1", address(control, LOST))
    assert pings(at, f"{LOST}/node-1", address(control, LOST, 2))
    outages.heal()
    wait_until(lambda: pings(at, f"{LOST}/node-1", address(control, OTHER)))


def test_restores_one_of_two_regions(outages, at, control):
    def healthy(region):
        return pings(at, f"{region}/node-1", address(control, region, 2))

    outages.begin(OutageRequest(OutageMode.POWER, (LOST, OTHER)))
    outages.restore_region(LOST)
    wait_until(lambda: healthy(LOST))
    assert not healthy(OTHER)
    outages.heal()
    wait_until(lambda: healthy(OTHER))
    control.wait_healthy(timedelta(seconds=60))


def test_one_way_drops_only_outbound(outages, at, control):
    def echoes():
        """Echo requests that the lost region's first node has received."""
        icmp = [line.split() for line in at(f"{LOST}/node-1", "cat", "/proc/net/snmp").stdout.splitlines()]
        names, values = [line for line in icmp if line[0] == "Icmp:"]
        return int(values[names.index("InEchos")])

    outages.begin(OutageRequest(OutageMode.ONE_WAY, (LOST,)))
    before = echoes()
    assert not pings(at, f"{OTHER}/node-1", address(control, LOST))
    assert echoes() > before
    outages.heal()
    wait_until(lambda: pings(at, f"{OTHER}/node-1", address(control, LOST)))


def test_power_takes_down_links_and_processes(outages, at, control):
    path = f"/api/v1/namespaces/{LOST}/pods/cockroachdb-0"

    def restarts():
        return sum(each["restartCount"] for each in control.get(LOST, path)["status"].get("containerStatuses", ()))

    wait_until(lambda: control.get(LOST, path)["status"]["phase"] == "Running")
    before = restarts()
    outages.begin(OutageRequest(OutageMode.POWER, (LOST,)))
    assert not pings(at, f"{LOST}/node-1", address(control, LOST, 2))
    assert not pings(at, f"{LOST}/node-1", address(control, OTHER))
    wait_until(lambda: restarts() > before)  # the API stays reachable from the host
    outages.heal()
    wait_until(lambda: pings(at, f"{LOST}/node-1", address(control, LOST, 2)))
    control.wait_healthy(timedelta(seconds=60))


def test_hang_stops_and_resumes_processes(outages, at):
    def states():
        lines = at(f"{LOST}/vpc", "sh", "-c", STATES).stdout.splitlines()
        return {line.split()[1] for line in lines}

    wait_until(states)
    outages.begin(OutageRequest(OutageMode.HANG, (LOST,)))
    assert states() == {"T"}
    outages.heal()
    wait_until(lambda: "T" not in states())


def test_control_plane_outage_spares_verifier(outages, at, control):
    server = address(control, LOST)

    def api_reachable():
        return at(f"{LOST}/node-2", "timeout", "2", "bash", "-c", f": < /dev/tcp/{server}/6443").returncode == 0

    assert api_reachable()
    outages.begin(OutageRequest(OutageMode.CONTROL_PLANE, (LOST,)))
    assert not api_reachable()
    assert control.get(LOST, "/api/v1/nodes")["items"]
    assert pings(at, f"{LOST}/node-2", address(control, OTHER))
    outages.heal()
    wait_until(api_reachable)
    control.wait_healthy(timedelta(seconds=60))


def test_routing_outage_restarts_reflector(outages, control):
    def agents():
        pods = control.get(LOST, "/api/v1/namespaces/calico-system/pods")["items"]
        return {pod["metadata"]["uid"] for pod in pods if pod["metadata"]["labels"].get("k8s-app") == "calico-node"}

    before = agents()
    outages.begin(OutageRequest(OutageMode.ROUTING, (LOST,)))
    assert len(before - agents()) == 1
    outages.heal()
    control.wait_healthy(timedelta(seconds=60))


def test_pods_outage_scales_down_and_up(outages, control):
    path = f"/apis/apps/v1/namespaces/{LOST}/statefulsets/cockroachdb"
    pod = f"/api/v1/namespaces/{LOST}/pods/cockroachdb-0"
    wait_until(lambda: (control.get(LOST, pod) or {}).get("status", {}).get("phase") == "Running")
    replicas = control.get(LOST, path)["spec"]["replicas"]
    outages.begin(OutageRequest(OutageMode.PODS, (LOST,)))
    assert control.get(LOST, pod) is None
    outages.heal()
    assert control.get(LOST, path)["spec"]["replicas"] == replicas
    wait_until(lambda: (control.get(LOST, pod) or {}).get("status", {}).get("phase") == "Running")


def test_pod_each_and_shutdown(outages, control):
    def running(region):
        pod = control.get(region, f"/api/v1/namespaces/{region}/pods/cockroachdb-0") or {"metadata": {}}
        return pod.get("status", {}).get("phase") == "Running" and pod["metadata"]["uid"]

    before = {region: wait_until(lambda region=region: running(region)) for region in (LOST, OTHER)}
    assert outages.begin(OutageRequest(OutageMode.POD_EACH, (LOST, OTHER))) == ()
    after = {region: wait_until(lambda region=region: running(region)) for region in (LOST, OTHER)}
    assert not set(before.values()) & set(after.values())

    (end,) = outages.begin(OutageRequest(OutageMode.SHUTDOWN, (LOST,)))
    assert end.exit_code is not None
    assert end.seconds is not None
    wait_until(lambda: running(LOST))


def test_attached_modes_require_disruption_opt_in(lab, control, tmp_path):
    env_file = yaml.safe_load(lab.folder.environment.read_text())
    del env_file["provider"]
    env_file["outages"] = {"timer": False}  # this lab has no Job controller
    attached = tmp_path / "attached.yaml"
    attached.write_text(yaml.safe_dump(env_file))
    environment_file = load_environment(attached)
    provider = provider_for(environment_file)
    fleet = provider.up(environment_file, folder=tmp_path, progress=NoProgress())
    assert provider.outages(fleet).modes == frozenset()

    outages = provider.outages(allow_disruption(fleet, lab.state.name))
    assert outages.modes == {OutageMode.PODS, OutageMode.POD_EACH, OutageMode.SHUTDOWN, OutageMode.ROUTING}
    path = f"/apis/apps/v1/namespaces/{LOST}/statefulsets/cockroachdb"
    replicas = control.get(LOST, path)["spec"]["replicas"]
    outages.begin(OutageRequest(OutageMode.PODS, (LOST,)))
    assert control.get(LOST, path)["spec"]["replicas"] == 0
    outages.heal()
    assert control.get(LOST, path)["spec"]["replicas"] == replicas


def test_routing_outage_restarts_clustermesh_apiserver(cilium_lab):
    env_file = load_environment(cilium_lab.folder.environment)
    provider = provider_for(env_file)
    fleet = provider.up(env_file, folder=cilium_lab.folder.path, progress=NoProgress())
    region, control = fleet.clusters[0].region, LabControl(cilium_lab.state.name)

    def apiserver_uids():
        pods = control.get(region, "/api/v1/namespaces/kube-system/pods")["items"]
        return {
            pod["metadata"]["uid"]
            for pod in pods
            if pod["metadata"].get("labels", {}).get("k8s-app") == "clustermesh-apiserver"
        }

    before = apiserver_uids()
    outages = provider.outages(fleet)
    outages.begin(OutageRequest(OutageMode.ROUTING, (region,)))
    outages.heal()
    assert before
    assert not before & apiserver_uids()
    control.wait_healthy(timedelta(seconds=60))


def crash_at(outages, outage, point):
    """Inject and heal an outage in a child that is SIGKILLed at crash point `point`; return whether it was reached.

    There is a crash point before and after every journal sync and every script.
    """
    child = os.fork()
    if child == 0:
        remaining = point

        def with_crash_points(function):
            def call(*arguments):
                nonlocal remaining
                for phase in ("before", "after"):
                    if remaining == 0:
                        os.kill(os.getpid(), signal.SIGKILL)
                    remaining -= 1
                    if phase == "before":
                        result = function(*arguments)
                return result

            return call

        with suppress(BaseException):
            lab_outages.run_script = with_crash_points(lab_outages.run_script)
            journal_module._fsync_directory = with_crash_points(journal_module._fsync_directory)
            outages.begin(outage)
            outages.heal()
        os._exit(0)
    _, status = os.waitpid(child, 0)
    return os.waitstatus_to_exitcode(status) == -signal.SIGKILL


@pytest.mark.parametrize("mode", [OutageMode.POWER, OutageMode.HANG])
def test_journal_heals_after_crash_at_any_point(lab, fleet, outages, mode):
    point = 0
    while crash_at(outages, OutageRequest(mode, (LOST,)), point):
        journal_of(fleet).heal()
        assert leftovers(lab) == "", f"killed at point {point}"
        assert not journal_of(fleet).path.exists()
        point += 1
    assert point >= 10


def test_cli_reports_and_heals_outage(lab, outages, meshproof):
    assert crash_at(outages, OutageRequest(OutageMode.ISOLATION, (LOST,)), 8)
    name = lab.state.name
    assert "isolation of us-east-1" in meshproof("lab", "list").stdout
    assert f"meshproof heal {name}" in meshproof("lab", "list").stdout
    assert "isolation of us-east-1" in json.loads(meshproof("lab", "status", name, "--json").stdout)["outage"]

    assert "isolation of us-east-1: over" in meshproof("heal", name).stdout
    assert leftovers(lab) == ""
    assert "no outage" in meshproof("heal", name).stdout
    assert "isolation" not in meshproof("lab", "list").stdout


@pytest.mark.parametrize("mode", [OutageMode.POWER, OutageMode.HANG])
def test_dead_man_timer_heals(lab, outages, mode):
    outage = OutageRequest(mode, (LOST,), ttl=timedelta(seconds=1))
    assert crash_at(outages, outage, 6)
    wait_until(lambda: leftovers(lab) == "")


def test_heal_refuses_outage_with_live_owner(outages, control, meshproof, lab):
    outages.begin(OutageRequest(OutageMode.ISOLATION, (LOST,)))
    result = meshproof("heal", lab.state.name)
    assert result.returncode == OutageError.exit_code
    assert f"process {os.getpid()}" in result.stderr
    assert "outage" in leftovers(lab)


INJECT_AND_WAIT = """
import signal, sys
from pathlib import Path
from analysis.core.fleet import OutageMode
from provision.environment.file import load_environment
from provision.outages import OutageRequest
from provision.provider import provider_for
from provision.progress import NoProgress
for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
env_file = load_environment(Path(sys.argv[1]))
provider = provider_for(env_file)
outages = provider.outages(provider.up(env_file, folder=Path(sys.argv[2]), progress=NoProgress()))
try:
    outages.begin(OutageRequest(OutageMode.ISOLATION, (sys.argv[3],)))
    print("begun", flush=True)
    signal.pause()
finally:
    outages.heal()
"""


# The script resets its signal handlers, because a background test run inherits ignored signals.
@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_termination_signal_heals_before_exit(lab, outages, tmp_path, signum):
    with subprocess.Popen(
        [sys.executable, "-c", INJECT_AND_WAIT, str(lab.folder.environment), str(tmp_path), LOST],
        cwd=Path(__file__).parents[2],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout.readline() == "begun\n"
        assert "outage" in leftovers(lab)
        process.send_signal(signum)
        _, stderr = process.communicate()
    assert "KeyboardInterrupt" in stderr
    assert leftovers(lab) == ""
