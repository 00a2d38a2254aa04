"""Stand in for the kubelets and kube-proxy of all nodes: give a run's pods an address, and run their execs."""

import asyncio
import json
import os
import signal
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import UTC, datetime
from itertools import count
from pathlib import Path

import aiohttp
from aiohttp import web

from meshproof.kube.exec import STATUS, STDERR, STDOUT
from meshproof.kube.labels import OWNED
from meshproof.kube.objects import KubeObject
from meshproof.probes.runtime.deploy import UNPRIVILEGED_USER
from tests.trials.large_mesh import network
from tests.trials.large_mesh.objects import HOST, NODE_NUMBER, Region, running_status

FIRST_HOST = 2
"""The last byte of the first probe pod's address on a node."""

EXEC_LOG = "execs.log"
"""Gets a line with the pod's name for each exec."""


class Kubelet:
    """A simulated kubelet and kube-proxy for all nodes of one region. `api` has the administrator's token."""

    def __init__(self, region: Region, api: aiohttp.ClientSession) -> None:
        self._region, self._api = region, api
        self._url = f"https://{HOST}:{region.api_port}/api/v1"
        self._addresses: dict[tuple[str, str], str] = {}

    async def listen(self, tls: ssl.SSLContext) -> None:
        """Serve exec and logs, which the API server has authorized."""
        application = web.Application()
        application.router.add_route("*", "/exec/{namespace}/{pod}/{container}", self._exec)
        application.router.add_get("/containerLogs/{rest:.*}", _coredns_log)
        runner = web.AppRunner(application)
        await runner.setup()
        await web.TCPSite(runner, "0.0.0.0", self._region.kubelet_port, ssl_context=tls).start()

    async def run(self) -> None:
        """Watch the pods and Services that meshproof runs create, and set up their networking; never returns."""
        await asyncio.gather(self._follow("pods", self._on_pod), self._follow("services", self._on_service))

    async def _follow(self, kind: str, handle: Callable[[str, KubeObject], Awaitable[None]]) -> None:
        # Without a version, the server first needs progress notifications from etcd, which 3.4 does not send.
        query = {"watch": "true", "resourceVersion": "0", "timeoutSeconds": "86400", "labelSelector": OWNED}
        async with self._api.get(f"{self._url}/{kind}", params=query) as response:
            async for line in response.content:
                event = json.loads(line)
                await handle(event["type"], event["object"])

    async def _request(self, method: str, path: str, patch: KubeObject | None = None) -> KubeObject:
        headers = {"Content-Type": "application/merge-patch+json"} if patch else {}
        async with self._api.request(method, f"{self._url}/{path}", json=patch, headers=headers) as response:
            return await response.json()

    async def _on_service(self, event: str, service: KubeObject) -> None:
        if event == "ADDED" and service["spec"]["clusterIP"] != "None":
            backends = [address for address in self._addresses.values() if address.endswith(f".{FIRST_HOST}")]
            network.add_service(service["spec"]["clusterIP"], backends)

    async def _on_pod(self, event: str, pod: KubeObject) -> None:
        key = pod["metadata"]["namespace"], pod["metadata"]["name"]
        path = "namespaces/{}/pods/{}".format(*key)
        if event == "ADDED":
            await self._request("PATCH", f"{path}/status", {"status": await self._start(key, pod["spec"])})
        elif event == "DELETED":
            self._stop(key)
        elif pod["metadata"].get("deletionTimestamp"):
            await self._request("DELETE", f"{path}?gracePeriodSeconds=0")

    async def _start(self, key: tuple[str, str], spec: KubeObject) -> KubeObject:
        node = int((await self._request("GET", f"nodes/{spec['nodeName']}"))["metadata"]["labels"][NODE_NUMBER])
        candidates = (self._region.pod_address(node, host) for host in count(FIRST_HOST))
        self._addresses[key] = address = next(
            address for address in candidates if address not in self._addresses.values()
        )
        network.add_pod(address)
        return running_status(spec, address, self._region.node_address(node), f"{datetime.now(UTC):%FT%TZ}")

    def _stop(self, key: tuple[str, str]) -> None:
        address = self._addresses.pop(key)
        namespace = network.namespace_of(address).stat().st_ino
        for pid in filter(str.isdigit, os.listdir("/proc")):  # noqa: PTH208 - only the names are needed
            with suppress(OSError):
                if os.readlink(f"/proc/{pid}/ns/net") == f"net:[{namespace}]":  # noqa: PTH115 - not a path
                    os.kill(int(pid), signal.SIGKILL)
        if not address.endswith(f".{FIRST_HOST}"):  # the next run needs that one again
            network.delete_pod(address)

    async def _exec(self, request: web.Request) -> web.WebSocketResponse:
        address = self._addresses.get((request.match_info["namespace"], request.match_info["pod"]))
        if address is None:
            raise web.HTTPNotFound(text="no such pod")
        stream = web.WebSocketResponse(protocols=["v4.channel.k8s.io"])
        await stream.prepare(request)
        with Path(EXEC_LOG).open("a") as log:
            log.write(f"{request.match_info['pod']}\n")
        process = await _start_command(address, request.query.getall("command"))
        output = asyncio.create_task(_send_output(process, stream))
        async for message in stream:
            if message.type is aiohttp.WSMsgType.BINARY:
                process.stdin.write(message.data[1:])
        process.stdin.close()
        await output
        return stream


async def _coredns_log(_request: web.Request) -> web.Response:
    return web.Response(text="2026-01-01T00:00:00.000000000Z CoreDNS-1.8.4\n")


async def _start_command(address: str, command: list[str]) -> asyncio.subprocess.Process:
    user = f"--setuid={UNPRIVILEGED_USER}", f"--setgid={UNPRIVILEGED_USER}"
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), asyncio.subprocess.PIPE)
    argv = "nsenter", f"--net={network.namespace_of(address)}", *user, *command
    return await asyncio.create_subprocess_exec(*argv, cwd="/", env={"PATH": "/usr/bin"}, **pipes)


async def _send_output(process: asyncio.subprocess.Process, stream: web.WebSocketResponse) -> None:
    async def copy(channel: int, pipe: asyncio.StreamReader) -> None:
        while data := await pipe.read(1 << 15):
            await stream.send_bytes(bytes([channel]) + data)

    with suppress(ConnectionError):
        *_, code = await asyncio.gather(copy(STDOUT, process.stdout), copy(STDERR, process.stderr), process.wait())
        await stream.send_bytes(bytes([STATUS]) + json.dumps(_exit_status(code)).encode())
        await stream.close()


def _exit_status(code: int) -> KubeObject:
    if code == 0:
        return {"status": "Success"}
    cause = {"reason": "ExitCode", "message": str(code if code > 0 else 128 - code)}
    return {"reason": "NonZeroExitCode", "details": {"causes": [cause]}}
