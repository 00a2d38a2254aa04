"""Test doubles: a pod that runs the real agent locally, an API server on loopback, and an in-memory cluster."""

import asyncio
import json
import os
import secrets
import subprocess
import sys
import threading
import zlib
from datetime import timedelta

import pytest
from aiohttp import WSMsgType, web
from tenacity import wait_none

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError
from meshproof.kube.exec import ExecResult
from meshproof.kube.retries import RequestPolicy
from meshproof.model.fleet import Capability, ClusterHandle, Fleet
from meshproof.probes.runtime.agent_bundle import COMMAND, agent_program
from meshproof.probes.runtime.agent_client import run_agent
from meshproof.probes.runtime.clusters import Clusters
from tests.topologies import aws_calico
from tests.unit.probes.forking_agent import run_request

WITHIN = timedelta(seconds=10)


class LocalPod:
    """Runs commands as local processes, behind `prefix`."""

    def __init__(self, *prefix: str) -> None:
        self.prefix = prefix
        self.execs = 0
        self.policy = RequestPolicy()

    def exec(self, namespace, pod, command, *, within=timedelta(0), stdin=b"", container=None):
        self.execs += 1
        argv = [*self.prefix, sys.executable if command[0] == "python3" else command[0], *command[1:]]
        result = subprocess.run(argv, input=stdin, capture_output=True, timeout=(within + WITHIN).total_seconds())
        return ExecResult(result.returncode, result.stdout, result.stderr)

    def run(self, *operations, within=WITHIN, control=None):
        return run_agent(self, "meshproof", "pod", list(operations), within=within, control=control)

    def probe(self, kind, *targets, within=WITHIN, **options):
        """Run one batch and return its rows as dictionaries."""
        options = {"timeout": 2.0, **options}
        run = self.run({"op": "probe", "batches": [{"kind": kind, "targets": list(targets), **options}]}, within=within)
        return rows(run.operations[0]["batches"][0])


class ForkingPod(LocalPod):
    """Forks the agent instead of starting it for each request. The tests of the agent itself use `LocalPod`."""

    def exec(self, namespace, pod, command, *, stdin=b"", **options):
        if command != COMMAND or not stdin.startswith(agent_program()):
            return super().exec(namespace, pod, command, stdin=stdin, **options)
        self.execs += 1
        return run_request(self.prefix, stdin.removeprefix(agent_program()))


@pytest.fixture(autouse=True)
def no_system_certificates(monkeypatch):
    """Each client of an API server without TLS would parse them all."""
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)


@pytest.fixture
def no_backoff(monkeypatch):
    """Repeat failed requests at once."""
    monkeypatch.setattr("meshproof.kube.retries.BACKOFF", wait_none())


def rows(batch):
    columns = {
        name: column["values"] * batch["count"]
        if column["index"] is None
        else [column["values"][index] for index in column["index"]]
        for name, column in batch["columns"].items()
    }
    columns["rtt_us"] = batch["rtt_us"]
    return [dict(zip(columns, values, strict=True)) for values in zip(*columns.values(), strict=True)]


@pytest.fixture
def pod():
    return LocalPod()


@pytest.fixture
def make_pod():
    return LocalPod


@pytest.fixture
def listeners(pod):
    """The agent's listeners on free loopback ports."""
    name = f"test-{secrets.token_hex(6)}"
    operation = {
        "op": "listen",
        "name": name,
        "identity": "east/alpha",
        "address": "127.0.0.1",
        "tcp": [0],
        "udp": [0],
        "sink": [0],
        "lifetime": 30,
    }
    state = pod.run(operation).operations[0]
    yield {"name": name, "operation": operation, **{kind: ports[0] for kind, ports in state["ports"].items()}}
    pod.run({"op": "stop", "name": name})


class ApiDouble:
    """Serves `objects` by path. Each exec calls the coroutine `behave` with its WebSocket."""

    def __init__(self, protocols=("v5.channel.k8s.io", "v4.channel.k8s.io")):
        self.protocols = protocols
        self.objects = {}
        self.responses = {}  # path -> queued (status, body), served before `objects`
        self.requests = []
        self.execs = []
        self.exec_status = 101
        self.headers = {}  # of queued responses and refused execs
        self.containers = ["main"]
        self.behave = finish(0)
        self.offered = None

    async def rest(self, request):
        self.requests.append((request.method, request.path))
        if self.responses.get(request.path):
            status, body = self.responses[request.path].pop(0)
            return web.json_response(body, status=status, headers=self.headers)
        found = self.objects.get(request.path)
        if found is None:
            return web.json_response({"kind": "Status", "message": f"{request.path} not found"}, status=404)
        return web.json_response(found(await request.json()) if callable(found) else found)

    async def exec(self, request):
        self.execs.append((request.match_info["pod"], request.query.getall("command")))
        self.offered = request.headers.get("Sec-WebSocket-Protocol")
        if len(self.containers) > 1 and "container" not in request.query:
            names = " ".join(("init", *self.containers))  # a real API server lists the init containers first
            spec = {"containers": [{"name": name} for name in self.containers]}
            self.objects[request.path.removesuffix("/exec")] = {"metadata": {"name": "probe"}, "spec": spec}
            message = f"a container name must be specified for pod probe, choose one of: [{names}]"
            return web.json_response({"kind": "Status", "message": message}, status=400)
        self.exec_container = request.query.get("container")
        if self.exec_status != 101:
            status = {"kind": "Status", "message": "exec is not possible"}
            return web.json_response(status, status=self.exec_status, headers=self.headers)
        socket = web.WebSocketResponse(protocols=self.protocols)
        await socket.prepare(request)
        await self.behave(socket)
        return socket

    def __enter__(self):
        self.loop = asyncio.new_event_loop()
        ready = threading.Event()

        async def start():
            app = web.Application()
            app.router.add_get("/api/v1/namespaces/{namespace}/pods/{pod}/exec", self.exec)
            app.router.add_route("*", "/{path:.*}", self.rest)
            self.runner = web.AppRunner(app, shutdown_timeout=0)
            await self.runner.setup()
            site = web.TCPSite(self.runner, "127.0.0.1", 0)
            await site.start()
            self.port = site._server.sockets[0].getsockname()[1]

        def serve():
            self.loop.run_until_complete(start())
            self.loop.call_soon(ready.set)  # a stop() that arrives before run_forever() would be lost
            self.loop.run_forever()
            self.loop.run_until_complete(self.runner.cleanup())
            self.loop.close()

        self.thread = threading.Thread(target=serve)
        self.thread.start()
        ready.wait(5)
        return self

    def __exit__(self, *_):
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()

    def handle(self, folder, region="us-east-1"):
        """Write a kubeconfig for this server and return its handle."""
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "c", "cluster": {"server": f"http://127.0.0.1:{self.port}"}}],
            "users": [{"name": "u", "user": {"token": "secret-token"}}],
            "contexts": [{"name": region, "context": {"cluster": "c", "user": "u"}}],
        }
        path = folder / "kubeconfig"
        path.write_text(json.dumps(config))
        return ClusterHandle(region, str(path), region)


async def read_stdin(socket, size):
    data = b""
    while len(data) < size:
        message = await socket.receive(timeout=5)
        assert message.type is WSMsgType.BINARY
        assert message.data[0] == 0
        data += message.data[1:]
    return data


def success():
    return {"metadata": {}, "status": "Success"}


def exit_status(code):
    causes = [{"reason": "ExitCode", "message": str(code)}]
    return {"status": "Failure", "reason": "NonZeroExitCode", "details": {"causes": causes}, "message": "exit code"}


def finish(code, stdout=b"", stderr=b"", frame=1 << 20):
    """Return an exec handler that writes this output and exits."""

    async def behave(socket):
        for channel, data in ((1, stdout), (2, stderr)):
            for start in range(0, len(data), frame):
                await socket.send_bytes(bytes([channel]) + data[start : start + frame])
        status = json.dumps(success() if code == 0 else exit_status(code)).encode()
        for start in range(0, len(status), frame):
            await socket.send_bytes(b"\x03" + status[start : start + frame])
        await socket.close()

    return behave


ApiDouble.finish = staticmethod(finish)
ApiDouble.read_stdin = staticmethod(read_stdin)


@pytest.fixture
def make_api():
    return ApiDouble


class RecordedCluster:
    """Serves `collections` by path. An exec runs locally unless its pod has a canned text, function or exception."""

    def __init__(self, region, collections=None, exec_outputs=None, groups=("crd.projectcalico.org",)):
        self.region = region
        self.collections = collections or {}
        self.exec_outputs = exec_outputs or {}
        self.groups = groups
        self.created, self.deleted, self.reviews = [], [], []
        self.denied = set()
        self.denied_in = set()  # with the namespace
        self.policy = RequestPolicy()
        self.unreachable_kubelets = {}
        self.local = ForkingPod()

    def get(self, path, **query):
        if path == "/apis":
            return {"groups": [{"name": name} for name in self.groups]}
        found = self.collections.get(path)
        if found is None:
            raise ApiError(self.region, f"GET {path}", 404, "not found")
        if isinstance(found, ApiError):
            raise found
        return found

    has_namespace = Cluster.has_namespace

    def items(self, path, **query):
        found = self.get(path)
        terms = query.get("labelSelector", "").split(",")
        labels = dict((term[1:], None) if term.startswith("!") else term.split("=") for term in terms if term)
        node = query.get("fieldSelector", "").partition("spec.nodeName=")[2]
        return [
            item
            for item in found
            if all((item["metadata"].get("labels") or {}).get(key) == value for key, value in labels.items())
            and (not node or item["spec"].get("nodeName") == node)
        ]

    def create(self, path, body):
        if path.endswith("selfsubjectaccessreviews"):
            attributes = body["spec"]["resourceAttributes"]
            subresource = f"/{attributes['subresource']}" if "subresource" in attributes else ""
            permission = (attributes["verb"], attributes["resource"] + subresource)
            denied = permission in self.denied or (*permission, attributes.get("namespace")) in self.denied_in
            return {"status": {"allowed": not denied}}
        self.created.append((path, body))
        if path.endswith("/services"):
            ports = [{**port, "nodePort": 30000 + number} for number, port in enumerate(body["spec"]["ports"])]
            return {**body, "spec": {**body["spec"], "ports": ports}}
        body["metadata"].setdefault("uid", f"uid-{len(self.created)}")
        if path.endswith("/pods"):
            address = f"127.0.{zlib.crc32(self.region.encode()) % 200 + 1}.{len(self.created)}"
            self.collections.setdefault(path, []).append({**body, "status": running(address)})
        return body

    def delete(self, path, *, grace_seconds=0, uid=None):
        self.deleted.append(path)

    def watch(self, path, *, within, **query):
        for item in self.items(path, **query):
            yield "ADDED", item

    def exec(self, namespace, pod, command, *, within=timedelta(0), stdin=b"", container=None):
        output = self.exec_outputs.get(pod)
        if isinstance(output, Exception):
            raise output
        if output is not None:
            return ExecResult(0, (output(command) if callable(output) else output).encode(), b"")
        return self.local.exec(namespace, pod, command, within=within, stdin=stdin)

    def close(self):
        pass


def running(address):
    return {
        "phase": "Running",
        "podIP": address,
        "containerStatuses": [{"name": "probe", "ready": True, "state": {"running": {}}}],
    }


class RecordedMesh(Clusters):
    """A mesh of recorded clusters."""

    def __init__(self, fleet, *clusters):
        super().__init__(fleet, f"20261122T090000Z-test-{secrets.token_hex(3)}")
        self.recorded = {cluster.region: cluster for cluster in clusters}

    def cluster(self, region):
        return self.recorded[region]


@pytest.fixture
def make_cluster():
    return RecordedCluster


@pytest.fixture
def make_mesh():
    """A mesh of two regions of the lab's plan, made of recorded clusters."""
    meshes = []

    def make(*clusters, capabilities=(Capability.BGP, Capability.NODE_PROBES)):
        plan = aws_calico("unit", regions=2).plan
        handles = tuple(ClusterHandle(cluster.region, "unused", cluster.region) for cluster in clusters)
        mesh = RecordedMesh(Fleet(plan, "test", handles, frozenset(capabilities)), *clusters)
        meshes.append(mesh)
        return mesh

    yield make
    for mesh in meshes:
        mesh.close()
