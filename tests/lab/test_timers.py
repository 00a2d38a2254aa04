"""BGP graceful restart: remote routes survive a calico-node restart and expire if it stays down."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import contextmanager
from ipaddress import ip_network
from pathlib import Path

import pytest
from kubernetes import client, config

from lab import state
from lab.launcher import await_stage, launch
from lab.runtime.stages import Stage
from lab.topology import aws_calico
from provision.lab_options import Timers
from provision.progress import NoProgress
from tests.lab.polling import eventually

PROJECT = Path(__file__).parents[2]
SYSTEM, REFLECTOR = "calico-system", "us-east-1-node-1"
LOCAL_RR, REMOTE_RR, OBSERVER = "us-east-1/node-1", "us-east-2/node-1", "us-east-2/node-2"
POD_CIDR = ip_network("192.168.0.0/18")
NO_OUTBOUND_BGP = (
    "add table ip passive; add chain ip passive output { type filter hook output priority 0; }; "
    "add rule ip passive output tcp dport 179 tcp flags == syn reject with tcp reset"
)
START_MARKER, END_MARKER = "203.0.113.0/25", "203.0.113.128/25"


class TimedLab:
    """A small lab with one BGP timer preset."""

    def __init__(self, lab, timers):
        self.timers = timers
        self._name = lab.state.name
        kubeconfig = str(lab.folder.admin_kubeconfig)
        api = config.new_client_from_config(kubeconfig, context="us-east-1")
        self._core, self._apps = client.CoreV1Api(api), client.AppsV1Api(api)

    def command(self, location, *command):
        return [sys.executable, "-m", "meshproof", "lab", "exec", self._name, location, "--", *command]

    def run(self, location, *command):
        result = subprocess.run(
            self.command(location, *command), cwd=PROJECT, capture_output=True, text=True, check=True
        )
        return result.stdout

    def show(self, location, subject):
        return self.run(location, "birdcl", "-r", "-s", "/var/run/calico/bird.ctl", "show", subject)

    def sessions(self):
        """Return the remote reflector's {session: established} and the raw birdcl output."""
        output = self.show(REMOTE_RR, "protocols all")
        protocols = [part for part in output.split("\n\n") if " BGP " in part.partition("\n")[0]]
        return {part.split()[0]: "Established" in part.partition("\n")[0] for part in protocols}, output

    def agents(self):
        """Return {name: UID} of the reflector's calico-node pods."""
        pods = self._core.list_namespaced_pod(SYSTEM, label_selector="k8s-app=calico-node").items
        return {pod.metadata.name: pod.metadata.uid for pod in pods if pod.spec.node_name == REFLECTOR}

    def restart_agent(self):
        """Delete the reflector's calico-node and wait for its replacement to complete graceful restart recovery.

        Peers delete the routes of a speaker that restarts again before its End-of-RIB (RFC 4724, section 4.2).
        """
        assert eventually(lambda: "Neighbor graceful restart active" not in self.sessions()[1])
        (before,) = self.agents()
        self._core.delete_namespaced_pod(before, SYSTEM, grace_period_seconds=1)
        assert eventually(lambda: self.agents().keys() - {before})
        assert eventually(lambda: all(self.sessions()[0].values()))
        assert eventually(lambda: "recovery in progress" not in self.show(LOCAL_RR, "status"))

    @contextmanager
    def without_agent(self):
        """Exclude the reflector from the calico-node DaemonSet temporarily."""
        self._choose_nodes({"kubernetes.io/hostname": "us-east-1-node-2"})
        yield
        self._choose_nodes({"kubernetes.io/hostname": None})

    def _choose_nodes(self, labels):
        change = {"spec": {"template": {"spec": {"nodeSelector": labels}}}}
        self._apps.patch_namespaced_daemon_set("calico-node", SYSTEM, change)

    def routes(self):
        """Return a remote node's routes into `POD_CIDR`."""
        prefixes = (line.split()[0] for line in self.run(OBSERVER, "ip", "route").splitlines())
        return [route for route in prefixes if "/" in route and ip_network(route).subnet_of(POD_CIDR)]

    def flap_route(self, location, prefix):
        for change in ("add", "del"):
            self.run(location, "ip", "route", change, "blackhole", prefix)

    @contextmanager
    def monitor_routes(self, location, file):
        """Collect `ip monitor route` lines during the block, delimited by two marker routes."""
        changes = []
        with file.open("w") as sink:
            monitor = subprocess.Popen(self.command(location, "ip", "-o", "monitor", "route"), cwd=PROJECT, stdout=sink)
        try:
            assert eventually(lambda: self.flap_route(location, START_MARKER) or file.read_text())
            yield changes
            self.flap_route(location, END_MARKER)
            assert eventually(lambda: f"Deleted blackhole {END_MARKER}" in file.read_text())
            changes += file.read_text().splitlines()
        finally:
            monitor.terminate()
            monitor.wait()


@pytest.fixture(scope="module", params=list(Timers), ids=lambda timers: timers.value)
def timed(request, home):
    topology = aws_calico(f"timed-{os.getpid()}", regions=2, nodes=2, timers=request.param)
    lab = launch(topology, state.claim(topology.name), progress=NoProgress())
    try:
        await_stage(lab, Stage.READY, progress=NoProgress())
        timed = TimedLab(lab, request.param)
        # Only the peers reconnect: BIRD treats the late half of a connection collision as another restart.
        timed.run(LOCAL_RR, "nft", NO_OUTBOUND_BGP)
        yield timed
    finally:
        state.remove(lab)


def test_negotiated_timers_match_preset(timed):
    _sessions, output = timed.sessions()
    hold = output.partition("Hold timer:")[2].split()[0].partition("/")[2]
    restart = output.partition("Restart time:")[2].split()[0]
    assert (hold, restart) == {Timers.CALICO: ("240", "120"), Timers.FAST: ("3", "5")}[timed.timers]


@pytest.mark.parametrize("location", [OBSERVER, LOCAL_RR])
def test_routes_survive_calico_node_restart(timed, location, tmp_path):
    with timed.monitor_routes(location, tmp_path / "routes") as changes:
        timed.restart_agent()
    assert not [line for line in changes if line.startswith("Deleted 192.168.")], changes


@pytest.mark.parametrize("timed", [Timers.FAST], indirect=True)
def test_routes_expire_when_calico_node_stays_down(timed):
    with timed.without_agent():
        assert eventually(lambda: not timed.routes())
    assert eventually(timed.routes)
