"""Port forwarding from the host's loopback through a probe pod, and its cleanup."""

import socket
import ssl
from datetime import timedelta

import pytest
from tenacity import retry, stop_after_delay, wait_fixed

from meshproof.probes.database.tunnel import Tunnels
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.clusters import Clusters

EAST, WEST = "us-east-1", "us-east-2"
API = "kubernetes.default.svc.cluster.local"
RELAYS = "import glob;print(sum(open(p).read().endswith('\\x00300\\x00') for p in glob.glob('/proc/[0-9]*/cmdline')))"
"""Counts a pod's relay processes, whose last argument is the idle timeout."""


@pytest.fixture(scope="module")
def mesh(fleet):
    mesh = Clusters(fleet, "tunnels")
    yield mesh
    mesh.close()


@pytest.fixture(scope="module")
def probes(mesh):
    probe_set = deploy.deploy(mesh)
    yield probe_set
    deploy.remove(mesh, probe_set)


@pytest.fixture
def tunnels(mesh, probes):
    tunnels = Tunnels(mesh, probes)
    yield tunnels
    tunnels.close()


def test_forwards_to_service_in_selected_region(mesh, tunnels):
    for region in (EAST, WEST):
        context = ssl.create_default_context(cadata=mesh.cluster(region).ca_bundle)
        with (
            socket.create_connection(tunnels.forward(region, API, 443), 20) as connection,
            context.wrap_socket(connection, server_hostname=API) as tls,
        ):
            assert tls.getpeercert()
        assert tunnels.last_error(region, API, 443) == ""


def test_forwards_across_regions(probes, tunnels):
    remote = next(pod for pod in probes.on_pods() if pod.region == WEST)
    endpoint = tunnels.forward(EAST, str(remote.address), remote.sink_port)
    with socket.create_connection(endpoint, 20) as connection:
        connection.sendall(b"some bytes")
        connection.shutdown(socket.SHUT_WR)
        connection.settimeout(20)
        while connection.recv(1000):
            pass
    assert tunnels.last_error(EAST, str(remote.address), remote.sink_port) == ""


def test_reports_connection_refused(probes, tunnels):
    local = next(pod for pod in probes.on_pods() if pod.region == EAST)
    with socket.create_connection(tunnels.forward(EAST, str(local.address), 1), 20) as connection:
        assert connection.recv(1) == b""
    assert tunnels.last_error(EAST, str(local.address), 1) == "Connection refused"


def test_relay_exits_on_close(mesh, probes):
    pods = [pod for pod in probes.on_pods() if pod.region == EAST]

    @retry(stop=stop_after_delay(20), wait=wait_fixed(0.2), reraise=True)
    def expect(relays):
        assert sum(count_relays(mesh, pod) for pod in pods) == relays

    tunnels = Tunnels(mesh, probes)
    with socket.create_connection(tunnels.forward(EAST, API, 443), 20):
        expect(1)
    tunnels.close()
    expect(0)


def count_relays(mesh, pod):
    command = ["python3", "-c", RELAYS]
    result = mesh.cluster(pod.region).exec(pod.namespace, pod.name, command, within=timedelta(seconds=20))
    return int(result.stdout)
