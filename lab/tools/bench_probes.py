"""Measure the TCP probe rate of a running lab, and that of a bare epoll loop between the same pods. Prints JSON.

python -m meshproof.lab.tools.bench_probes ENVIRONMENT_FILE
"""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import TypeVar

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.probes.runtime.agent_client import column, run_operation
from meshproof.probes.runtime.deploy import deploy
from meshproof.probes.runtime.mesh import Mesh
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.provision.environment.file import load_environment
from meshproof.provision.progress import NoProgress
from meshproof.provision.providers.lab import LabProvider

T = TypeVar("T")

PROBES = 4400
"""Probes per agent, as in the baseline's benchmark."""

TIMEOUT = timedelta(minutes=2)
BARE_START_S, BARE_DURATION_S = 2.0, 5.0

BARE_LOOP = """
import itertools, select, struct, sys, time
from _socket import *
start, end, targets = float(sys.argv[1]), float(sys.argv[2]), itertools.cycle([(a, 20301) for a in sys.argv[3:]])
server = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK)
server.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)
server.bind(("", 20301))
server.listen(4096)
poll, clients, reset, done = select.epoll(), {}, struct.pack("ii", 1, 0), 0
poll.register(server, select.EPOLLIN)
time.sleep(start - time.time())
while time.time() < end:
    while len(clients) < 256:
        client = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK)
        client.connect_ex(next(targets))
        clients[client.fileno()] = client
        poll.register(client, select.EPOLLIN)
    for fd, mask in poll.poll(0.1):
        try:
            while fd not in clients:
                peer = socket(AF_INET, SOCK_STREAM, 0, server._accept()[0])
                peer.send(b"greeting", MSG_MORE)
                peer.close()
            client = clients.pop(fd)
            done += bool(client.recv(64))
            client.setsockopt(SOL_SOCKET, SO_LINGER, reset)
            client.close()
        except OSError:
            pass
print(done)
"""
"""Client and server in one loop: the packets of a probe, without timeouts, verification, results or exec overhead."""


def peers_of(pod: ProbePod, pods: Sequence[ProbePod]) -> list[ProbePod]:
    """Return the other pods, rotated so that the agents do not all start with the same listener."""
    index = pods.index(pod)
    return [*pods[index + 1 :], *pods[:index]]


def in_all_pods(mesh: Mesh, pods: Sequence[ProbePod], task: Callable[[Cluster, ProbePod], T]) -> list[T]:
    """Run a task for all pods concurrently, and raise the first `ProbeError`."""
    results = []
    for _pod, result in mesh.each(pods, lambda pod: pod.region, task):
        if isinstance(result, ProbeError):
            raise result
        results.append(result)
    return results


def agent_rate(mesh: Mesh, pods: Sequence[ProbePod]) -> float:
    """Return the probes per second of all agents together. Raises `ProbeError` unless every probe succeeds."""

    def probe(cluster: Cluster, pod: ProbePod) -> None:
        peers = [(str(peer.address), peer.tcp_port, peer.identity) for peer in peers_of(pod, pods)]
        batch = {"kind": "tcp", "targets": (peers * (PROBES // len(peers) + 1))[:PROBES], "timeout": 3.0}
        result = run_operation(cluster, pod, {"op": "probe", "batches": [batch]}, within=TIMEOUT)
        if failed := PROBES - column(result["batches"][0], "outcome").count("open"):
            raise ProbeError(f"{failed} of {PROBES} probes from {pod.identity} did not connect")

    started = time.perf_counter()
    in_all_pods(mesh, pods, probe)
    return PROBES * len(pods) / (time.perf_counter() - started)


def bare_rate(mesh: Mesh, pods: Sequence[ProbePod]) -> float:
    """Return the connections per second of `BARE_LOOP` in all pods together. A lab's pods share this host's clock."""
    start = time.time() + BARE_START_S

    def connect(cluster: Cluster, pod: ProbePod) -> int:
        arguments = [start, start + BARE_DURATION_S, *(peer.address for peer in peers_of(pod, pods))]
        command = ["python3", "-I", "-S", "-c", BARE_LOOP, *map(str, arguments)]
        result = cluster.exec(pod.namespace, pod.name, command, within=TIMEOUT)
        if result.exit_code:
            raise ProbeError(f"the epoll loop in {pod.identity}: {result.stderr.decode()}")
        return int(result.stdout)

    return sum(in_all_pods(mesh, pods, connect)) / BARE_DURATION_S


def measure(environment: Path) -> dict[str, float]:
    """Deploy one probe pod per node and return both rates. The pods remain until the lab is stopped."""
    fleet = LabProvider().up(load_environment(environment), folder=environment.parent, progress=NoProgress())
    with closing(Mesh(fleet, f"bench-{os.getpid()}")) as mesh:
        probes = deploy(mesh, 1)
        if probes.gaps:
            raise ProbeError(f"a probe pod did not start: {probes.gaps[0].error}")
        pods = probes.on_pods()
        return {"probes_per_s": agent_rate(mesh, pods), "epoll_per_s": bare_rate(mesh, pods)}


if __name__ == "__main__":
    print(json.dumps(measure(Path(sys.argv[1]))))
