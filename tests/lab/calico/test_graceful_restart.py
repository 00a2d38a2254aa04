"""BGP graceful restart: remote routes survive a restart of calico-node."""

import subprocess
from contextlib import contextmanager

import pytest

from meshproof.lab.access import LabAccess, environment
from tests.lab.polling import eventually

EAST, PODS = "us-east-1", "/api/v1/namespaces/calico-system/pods"
LOCAL_RR, REMOTE_RR = "us-east-1/node-1", "us-east-2/node-1"
LOCAL_WORKER, REMOTE_WORKER = "us-east-1/node-2", "us-east-2/node-2"
NO_OUTBOUND_BGP = (
    "add table ip passive; add chain ip passive output { type filter hook output priority 0; }; "
    "add rule ip passive output tcp dport 179 tcp flags == syn reject with tcp reset"
)
START_MARKER, END_MARKER = "203.0.113.0/25", "203.0.113.128/25"


@pytest.fixture
def show(at):
    return lambda location, subject: (
        at(location, "birdcl", "-r", "-s", "/var/run/calico/bird.ctl", "show", subject).stdout
    )


@pytest.fixture
def passive_reflector(admin):
    """Only the peers reconnect: BIRD treats the late half of a connection collision as another restart."""
    admin.run(LOCAL_RR, ["nft", NO_OUTBOUND_BGP])
    yield
    admin.run(LOCAL_RR, ["nft", "delete table ip passive"])


@pytest.fixture
def monitor_routes(lab, admin, tmp_path):
    """A context manager that collects the lines of `ip monitor route`, delimited by two marker routes."""

    def flap_route(location, prefix):
        for change in ("add", "del"):
            admin.run(location, ["ip", "route", change, "blackhole", prefix])

    @contextmanager
    def monitor(location):
        changes, file = [], tmp_path / location.replace("/", "-")
        command = LabAccess(lab).command(location, ["sh", "-c", "ip -o monitor route & cat; kill $!"])
        with file.open("w") as sink, subprocess.Popen(command, env=environment(), stdin=subprocess.PIPE, stdout=sink):
            assert eventually(lambda: flap_route(location, START_MARKER) or file.read_text())
            yield changes
            flap_route(location, END_MARKER)
            assert eventually(lambda: f"Deleted blackhole {END_MARKER}" in file.read_text())
            changes += file.read_text().splitlines()

    return monitor


def test_negotiated_timers_are_those_of_calico(show):
    output = show(REMOTE_RR, "protocols all")

    hold = output.partition("Hold timer:")[2].split()[0].partition("/")[2]
    restart = output.partition("Restart time:")[2].split()[0]
    assert (hold, restart) == ("240", "120")


@pytest.mark.changes_lab
@pytest.mark.usefixtures("passive_reflector")
def test_routes_survive_calico_node_restart(admin, at, show, monitor_routes):
    def agents():
        selectors = f"labelSelector=k8s-app=calico-node&fieldSelector=spec.nodeName={EAST}-node-1"
        return {pod["metadata"]["name"] for pod in admin.get(EAST, f"{PODS}?{selectors}")["items"]}

    def established(location):
        return {"Established" in line for line in show(location, "protocols").splitlines() if " BGP " in line} == {True}

    def restarted():
        return "Last reboot" in (status := show(LOCAL_RR, "status")) and boot not in status

    # Peers delete the routes of a speaker that restarts again before its End-of-RIB (RFC 4724, section 4.2).
    assert eventually(lambda: "Neighbor graceful restart active" not in show(REMOTE_RR, "protocols all"))
    (before,) = agents()
    (boot,) = (line for line in show(LOCAL_RR, "status").splitlines() if "Last reboot" in line)

    with monitor_routes(REMOTE_WORKER) as remote, monitor_routes(LOCAL_RR) as local:
        admin.delete(EAST, f"{PODS}/{before}")
        assert eventually(lambda: agents() - {before})
        assert eventually(restarted)
        assert eventually(lambda: established(LOCAL_RR) and established(REMOTE_RR))
        assert eventually(lambda: "recovery in progress" not in show(LOCAL_RR, "status"))

    assert not [line for line in (*remote, *local) if line.startswith("Deleted 192.168.")], (remote, local)
    assert before not in agents()
    assert "192.168.64.128/26" in at(LOCAL_WORKER, "ip", "route").stdout
