"""Test port forwarding over exec streams with the v4 and v5 subprotocols."""

import asyncio
import signal
import socket
import sys
from concurrent.futures import CancelledError
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

import pytest
from aiohttp import WSMsgType

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import PodGone
from meshproof.model.fleet import Capability, DatabaseAccess, Fleet
from meshproof.model.plan import DatabasePlan
from meshproof.probes.database.tunnel import Tunnels
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from tests.topologies import aws_calico

pytestmark = pytest.mark.slow

EAST = "us-east-1"
V4_ONLY = ("v4.channel.k8s.io",)


@pytest.fixture(params=[("v5.channel.k8s.io", *V4_ONLY), V4_ONLY], ids=["v5", "v4"])
def api(request, make_api):
    with make_api(request.param) as double:
        double.behave = local_exec(double)
        double.objects["/api/v1/namespaces/meshproof/pods/alpha"] = {"metadata": {}, "status": {"phase": "Running"}}
        yield double
        for process in double.running:
            asyncio.run_coroutine_threadsafe(process.wait(), double.loop).result(10)


def local_exec(api):
    """Return an exec handler that runs the command as a local subprocess."""

    async def behave(socket):
        command = api.execs[-1][1]
        process = await asyncio.create_subprocess_exec(
            sys.executable, *command[1:], stdin=-1, stdout=-1, stderr=-1, close_fds=True
        )

        api.running.append(process)

        async def copy_output(channel, stream):
            while data := await stream.read(1000):
                await socket.send_bytes(bytes([channel]) + data)

        async def copy_input():
            async for message in socket:
                assert message.type is WSMsgType.BINARY
                process.stdin.write(message.data[1:])
                await process.stdin.drain()
            process.stdin.close()

        input_task = asyncio.ensure_future(copy_input())
        await asyncio.gather(copy_output(1, process.stdout), copy_output(2, process.stderr))
        code = await process.wait()
        input_task.cancel()
        if not socket.closed:
            await api.finish(code)(socket)

    api.running = []
    return behave


@pytest.fixture
def tunnels(api, tmp_path):
    resources = []

    def make(addresses=(), pods=("alpha",)):
        plan = replace(aws_calico("unit", regions=2).plan, database=DatabasePlan())
        access = DatabaseAccess("root", "ca.crt", addresses=addresses)
        handles = (api.handle(tmp_path, EAST),)
        fleet = Fleet(plan, "test", handles, frozenset(Capability), database=access)
        probes = tuple(ProbePod(EAST, "node", "meshproof", name, on_host=False) for name in pods)
        resources.append(Tunnels(mesh := Clusters(fleet, "run"), ProbeSet("run", "meshproof", "", probes)))
        resources.append(SimpleNamespace(close=mesh.close))
        return resources[-2]

    yield make
    for resource in resources:
        resource.close()


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(10)
        yield listener


def port_of(listener):
    return listener.getsockname()[1]


def connect(tunnels, port):
    client = socket.create_connection(tunnels.forward(EAST, "localhost", port), 10)
    client.settimeout(10)
    return client


def test_forwards_both_directions(tunnels, listener):
    dialer = tunnels()
    with connect(dialer, port_of(listener)) as client:
        client.sendall(b"request")
        connection, _ = listener.accept()
        with connection:
            assert connection.recv(100) == b"request"
            connection.sendall(b"response")
            assert client.recv(100) == b"response"
    assert dialer.last_error(EAST, "localhost", port_of(listener)) == ""


def test_reuses_listener(tunnels):
    dialer = tunnels()
    assert dialer.forward(EAST, "a", 1) == dialer.forward(EAST, "a", 1) != dialer.forward(EAST, "a", 2)


def test_transfers_large_payload(tunnels, listener):
    data = bytes(range(256)) * 8000
    with connect(tunnels(), port_of(listener)) as client:
        connection, _ = listener.accept()
        with connection:
            connection.sendall(data)
            client.sendall(data[::-1])
            assert read_exactly(client, len(data)) == data
            assert read_exactly(connection, len(data)) == data[::-1]


def read_exactly(sock, size):
    data = b""
    while len(data) < size:
        data += sock.recv(size - len(data)) or pytest.fail("unexpected EOF")
    return data


def test_multiplexes_connections(tunnels, listener):
    dialer = tunnels(pods=("alpha", "beta"))
    clients = [connect(dialer, port_of(listener)) for _ in range(10)]
    for number, client in enumerate(clients):
        client.sendall(b"%d" % number)
    accepted = [listener.accept()[0] for _ in clients]
    for connection in accepted:
        connection.sendall(connection.recv(10) * 2)
    assert [client.recv(10) for client in clients] == [b"%d%d" % (number, number) for number in range(10)]
    for sock in (*clients, *accepted):
        sock.close()


def test_all_connections_of_a_region_share_one_exec(tunnels, api, listener):
    dialer = tunnels(pods=("alpha", "beta"))
    for _ in range(3):
        with connect(dialer, port_of(listener)):
            listener.accept()[0].close()
    assert [pod for pod, _ in api.execs] == ["alpha"]


def test_fails_over_to_next_probe_pod(tunnels, api, listener):
    dialer = tunnels(pods=("alpha", "beta"))
    with connect(dialer, port_of(listener)) as client, listener.accept()[0] as connection:
        api.running[0].kill()
        assert client.recv(1) == b""
        assert "the relay ended" in dialer.last_error(EAST, "localhost", port_of(listener))
    with connect(dialer, port_of(listener)) as client, listener.accept()[0] as connection:
        connection.sendall(b"again")
        assert client.recv(10) == b"again"
    assert [pod for pod, _ in api.execs] == ["alpha", "beta"]
    assert "the relay ended" in dialer.failure()


@pytest.mark.parametrize("error", [PodGone("it no longer exists"), CancelledError()], ids=["running", "stopping"])
def test_evicted_probe_pod_is_skipped(tunnels, api, monkeypatch, error):
    start = Cluster.start

    def start_unless_evicted(cluster, namespace, pod, command):
        if pod == "evicted":
            raise error
        return start(cluster, namespace, pod, command)

    monkeypatch.setattr(Cluster, "start", start_unless_evicted)
    dialer = tunnels(pods=("evicted", "alpha"))
    dialer.start()
    assert (dialer.failure(), [pod for pod, _ in api.execs]) == ("", ["alpha"])


def test_a_stalled_relay_is_a_failure_of_the_tunnel(tunnels, api, listener, monkeypatch):
    dialer = tunnels()
    with connect(dialer, port_of(listener)), listener.accept()[0], monkeypatch.context() as patch:
        patch.setattr("meshproof.probes.database.tunnel.TIMEOUT", timedelta(milliseconds=100))
        api.running[0].send_signal(signal.SIGSTOP)
        failure = dialer.failure()
        api.running[0].send_signal(signal.SIGCONT)
    assert "the relay does not respond" in failure


def test_propagates_close(tunnels, api, listener):
    dialer = tunnels()
    client = connect(dialer, port_of(listener))
    connection, _ = listener.accept()
    connection.settimeout(10)
    client.close()
    assert connection.recv(1) == b""
    connection.close()
    with connect(dialer, port_of(listener)) as client:
        listener.accept()[0].close()
        assert client.recv(1) == b""


def test_reports_connection_refused(tunnels, listener):
    dialer = tunnels()
    port = port_of(listener)
    listener.close()
    with connect(dialer, port) as client:
        assert client.recv(1) == b""
    assert dialer.last_error(EAST, "localhost", port) == "Connection refused"
    assert dialer.failure() == ""


@pytest.mark.usefixtures("no_backoff")
def test_reports_rejected_exec(tunnels, api):
    api.exec_status = 500
    dialer = tunnels()
    with connect(dialer, 1) as client:
        assert client.recv(1) == b""
    assert "exec is not possible" in dialer.last_error(EAST, "localhost", 1)
    assert "exec is not possible" in dialer.failure()


def test_declared_address_follows_host_region(tunnels):
    pod = "cockroachdb-0.cockroachdb.{}.svc.cluster.local"
    dialer = tunnels([(EAST, "127.0.0.1", 30257), ("us-east-2", "127.0.0.2", 30258)])
    assert dialer.forward(EAST, pod.format(EAST), 26257) == ("127.0.0.1", 30257)
    assert dialer.forward(EAST, pod.format("us-east-2"), 26257) == ("127.0.0.2", 30258)
    assert dialer.forward(EAST, pod.format(EAST), 8080) not in (("127.0.0.1", 30257), ("127.0.0.2", 30258))


def test_reports_missing_probe_pod(tunnels):
    dialer = tunnels(pods=())
    with connect(dialer, 1) as client:
        assert client.recv(1) == b""
    assert dialer.last_error(EAST, "localhost", 1) == f"no probe pod is ready in {EAST}"


def test_closing_ends_every_connection_and_every_relay(tunnels, api, listener):
    dialer = tunnels()
    with connect(dialer, port_of(listener)) as client, listener.accept()[0] as connection:
        connection.settimeout(10)
        dialer.close()
        assert client.recv(1) == b""
        assert connection.recv(1) == b""
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(client.getpeername(), 5)


@pytest.mark.parametrize(("pods", "responds"), [(("alpha",), True), ((), False)])
def test_only_a_relay_answers_the_control(tunnels, pods, responds):
    assert tunnels(pods=pods).responds(EAST) is responds
