"""Count the requests to agents that wait for each other in a healthy mesh, and print them by step as JSON.

python -m tests.unit.probes.serial_requests NODES_PER_REGION

The real observers run against a double of the agents. It holds all requests until the runner has nothing else to do,
and then answers them together. Waiting for a rate limit is no request, and takes no time here.
"""

import json
import sys
import threading
import time
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace
from datetime import timedelta
from functools import partial
from ipaddress import IPv4Address
from unittest.mock import Mock, patch

from meshproof.kube.exec import ExecResult
from meshproof.kube.retries import RequestPolicy
from meshproof.model.facts import SampleKind, ServiceSample
from meshproof.model.fleet import ClusterHandle, Fleet
from meshproof.probes.observers.mtu import path_mtu
from meshproof.probes.observers.observer import observe
from meshproof.probes.observers.reachability.idle import open_idle_connections
from meshproof.probes.observers.service_samples import ServicePath, sample_services
from meshproof.probes.runtime import deploy
from meshproof.probes.runtime.agent_bundle import agent_program
from meshproof.probes.runtime.agent_client import RESULT_MARK
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbeSet
from tests.unit.analysis.large_world import LargeMesh

QUIET_S = 0.02
RTT_S = 0.06


def batch_result(batch):
    count = len(batch["targets"])
    values = dict.fromkeys(("peer", "ttl", "syn_lost", "answer", "detail")) | {"outcome": "open", "sends": 1}
    columns = {name: {"values": [value], "index": None} for name, value in values.items()}
    return {"kind": batch["kind"], "count": count, "rtt_us": [round(RTT_S * 1e6)] * count, "columns": columns}


def transfer_round(size, bandwidth=1e8):
    """Return the result of a transfer in slow start, whose bottleneck has `bandwidth` bytes per second."""
    seconds = RTT_S * (size // 14480 + 1).bit_length() + size / bandwidth
    rates = {"rate": size / seconds, "steady": bandwidth, "ceiling": bandwidth}
    rates["sustained"] = min(bandwidth, size / 2.7 / RTT_S)  # the last round trip, as with Linux 7.3 and CUBIC
    return {
        "bytes": size,
        "changed": 0,
        "seconds": seconds,
        "retransmits": 0,
        "stall": 0,
        "rtt": RTT_S,
        "mss": 1448,
    } | rates


def healthy_result(operation):
    match operation["op"]:
        case "listen":
            return {"ports": {kind: operation[kind] for kind in ("tcp", "udp", "sink")}}
        case "probe":
            return {"batches": list(map(batch_result, operation["batches"]))}
        case "transfer":
            return {"rounds": [transfer_round(operation["bytes"])]}
        case "flow_loss":
            counts = dict.fromkeys(("flows", "delivered", "sent"), operation["flows"])
            result = counts | {"delayed": 0, "lost": 0, "stuck": [], "failing_ports": [], "held": True}
        case "mtu":
            sizes = dict.fromkeys(("interface_mtu", "route_mtu", "largest", "cached"), 1500)
            result = sizes | {"segment": 1448, "tcp_options": 12}
        case _:
            return {"age": 0.0}
    return {"targets": [result] * len(operation["targets"])}


class AgentDouble:
    """A cluster whose pods are running, and whose agents send what `mesh.respond` returns."""

    def __init__(self, mesh, region):
        self.mesh, self.region, self.policy = mesh, region, RequestPolicy()

    def watch(self, _path, **_options):
        for pod in self.mesh.probe_set.pods:
            status = {"phase": "Running", "podIP": str(pod.address), "containerStatuses": [{"ready": True}]}
            if pod.region == self.region:
                yield "ADDED", {"metadata": {"name": pod.name}, "status": status}

    def exec(self, _namespace, pod, _command, *, stdin, **_options):
        operations = json.loads(stdin[len(agent_program()) :].partition(b"\n")[2])["operations"]
        body = json.dumps({"control_failure": "", "operations": self.mesh.respond(pod, operations)}).encode()
        return ExecResult(0, b"%b%d %b" % (RESULT_MARK, len(body), body), b"")


class HealthyMesh(Clusters):
    """Three regions with a probe pod on every node. Its limits of traffic only record their calls."""

    def __init__(self, nodes):
        world = LargeMesh("aws-calico", nodes, 0)
        handles = tuple(ClusterHandle(region.name, "unused", region.name) for region in world.plan.regions)
        super().__init__(Fleet(world.plan, "double", handles, frozenset()), "run")
        pods = tuple(replace(pod, tcp_port=1, udp_port=2, sink_port=3) for pod in world.pods)
        self.probe_rate, self.transfer_rate = Mock(), Mock()
        self.probe_set = ProbeSet("run", "meshproof", "", pods)

    def cluster(self, region):
        return AgentDouble(self, region)

    def respond(self, _pod, operations):
        results = []
        for operation in operations:
            if operation["op"] == "check":
                idle = {"idle": 60.0, "survived": True, "reset": False, "control": True}
                beats = {"sent": 1, "answered": 1, "blackouts": []}
                count = len(operations[0]["targets"]) if results else len(self.regions) - 1
                results.append({"targets": [idle | beats] * count})
            else:
                results.append(healthy_result(operation))
        return results


class SteppedMesh(HealthyMesh):
    """Counts the requests, and the `serial` rounds in which it answers them."""

    def __init__(self, nodes):
        super().__init__(nodes)
        self.serial, self.requests = Counter(), 0
        self._held = []

    def respond(self, pod, operations):
        self._held.append(answered := threading.Event())
        answered.wait()
        return super().respond(pod, operations)

    @contextmanager
    def counting(self, step):
        done = threading.Event()
        thread = threading.Thread(target=self._answer_rounds, args=(step, done))
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()

    def _answer_rounds(self, step, done):
        while True:
            busy, count = time.process_time(), len(self._held)
            if done.wait(QUIET_S):
                return
            if count and count == len(self._held) and time.process_time() - busy < QUIET_S / 10:
                held, self._held = self._held, []
                self.serial[step] += 1
                self.requests += len(held)
                for answered in held:
                    answered.set()


def start_agents(mesh):
    start = partial(deploy._start_listeners, ttl=timedelta(hours=1))

    def in_region(cluster):
        pods = [pod for pod in mesh.probe_set.pods if pod.region == cluster.region]
        return deploy.start_when_ready(cluster, pods, "run", timedelta(seconds=90), start)

    mesh.each_region(in_region)


def sample_resolvers(mesh):
    pods = mesh.probe_set.pods
    samples = (ServiceSample(pod.node_key, SampleKind.RESOLVER, "kube-dns") for pod in pods)
    sample_services(mesh, pods, [ServicePath(sample, "dns-udp", IPv4Address("10.96.0.10"), 53) for sample in samples])


def count(nodes):
    """Run the steps that need a request from every node and follow each other in a run."""
    mesh = SteppedMesh(nodes)
    families = ("reachability", "loss", "mtu", "performance", "idle")
    steps = {
        "listen": partial(start_agents, mesh),
        "hold idle": partial(open_idle_connections, mesh, mesh.probe_set),
        "dns": partial(sample_resolvers, mesh),
        **{family: partial(observe, family, mesh, mesh.probe_set) for family in families},
    }
    with patch("time.sleep"), patch.object(path_mtu, "observe_database_pods", return_value=((), ())):
        for step, run in steps.items():
            with mesh.counting(step):
                assert not getattr(run(), "gaps", ()), step
    return {"serial": mesh.serial, "all": mesh.requests}


if __name__ == "__main__":
    json.dump(count(int(sys.argv[1])), sys.stdout)
