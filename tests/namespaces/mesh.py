"""The Calico lab's network without Kubernetes, for real observers and fault steps. Each region has one pod."""

import subprocess
from contextlib import ExitStack, contextmanager
from copy import copy
from dataclasses import replace
from datetime import timedelta

from meshproof.kube.exec import ExecResult
from meshproof.kube.retries import RequestPolicy
from meshproof.lab.admin import CommandOutput, node_location, wait_for
from meshproof.lab.calico.resources import IPIP_ADDRESS_ANNOTATION
from meshproof.lab.topology import aws_calico
from meshproof.model.fleet import Capability, Fleet
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import _start_listeners
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from tests.trials.faults.steps.cloud import router_location

LAB = aws_calico("mesh")
BUILD = """
import signal, sys, threading
from meshproof.lab.kubeadm import ipip
from meshproof.lab.network import fabric
from meshproof.lab.topology import aws_calico

lab = aws_calico("mesh")
fabric.build(lab)
for region in lab.regions:
    netns.create(f"pod-{region.name}")
threading.Thread(target=ipip.main, args=[[node.netns for node in lab.nodes]], daemon=True).start()
signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # as process 1, it inherits the daemons
print("built", flush=True)
sys.stdin.read()
"""
"""Holds the namespaces until stdin closes. `tunl0` is the kernel's device or the relay, as in a lab."""

_NAMESPACES = {node_location(node): node.netns for node in LAB.nodes}
_NAMESPACES |= {router_location(region): region.router for region in LAB.regions}


class _Pod(ProbePod):
    @property
    def listener_name(self):
        """A listener is bound to one address, so `Mesh.readdress` needs another."""
        return f"{self.name}-{self.address}"


class Mesh:
    """The `LabAdmin` of fault steps and the agent's `CommandExecutor`. A pod is named after its network namespace."""

    def __init__(self, pid):
        """Connect the pods, in the namespaces of the `unshare` process that runs `BUILD`."""
        self._process = f"/proc/{pid}"
        self.policy = RequestPolicy()
        for node in LAB.nodes:
            self._add_routes(node)
        self.pods = {region.name: self._add_pod(region.nodes[-1]) for region in LAB.regions}
        self._hosts = {region.name: self._add_host_pod(region.nodes[-1]) for region in LAB.regions}

    def run(self, location, argv, *, text=None, check=True):
        command = [*self._enter(_NAMESPACES.get(location, location)), *argv]
        result = subprocess.run(command, input=text or "", capture_output=True, text=True)
        assert not (check and result.returncode), result
        return CommandOutput(result.returncode, result.stdout, result.stderr)

    def exec(self, _namespace, pod, command, *, within, stdin):
        result = subprocess.run([*self._enter(pod), *command], input=stdin, capture_output=True)
        return ExecResult(result.returncode, result.stdout, result.stderr)

    def items(self, path):
        """Return the Nodes of `self.region`, which `_in_region` sets."""
        assert path == "/api/v1/nodes"
        return [
            {
                "metadata": {"name": node.name, "annotations": {IPIP_ADDRESS_ANNOTATION: str(node.tunnel_address)}},
                "status": {"addresses": [{"type": "InternalIP", "address": str(node.address)}]},
            }
            for node in LAB.region(self.region).nodes
        ]

    def ip(self, location, *commands):
        return self.run(location, ["ip", "-batch", "-"], text="\n".join(commands)).out

    @contextmanager
    def applied(self, *steps):
        """Apply fault steps for the duration of the block."""
        with ExitStack() as stack:
            for step in steps:
                stack.callback(step.heal, self, step.apply(self))
            yield

    def observe(self, observer, plan, capabilities=(Capability.PACKET_CAPTURE, Capability.NODE_PROBES)):
        """Return the facts of an observer, between the regions of the plan."""
        fleet = Fleet(plan=plan, provider="lab", clusters=(), capabilities=frozenset(capabilities))
        clusters = Clusters(fleet, "run")
        clusters.cluster = self._in_region
        clusters.each_region = lambda task: [
            (region.name, task(self._in_region(region.name))) for region in plan.regions
        ]
        pods = tuple(group[region.name] for group in (self.pods, self._hosts) for region in plan.regions)
        return observer(clusters, ProbeSet(run="run", namespace="", expires="", pods=pods))

    def readdress(self, node, address):
        """Give the pod on a node another address, and return the pod."""
        pod = self.pods[node.region]
        self.ip(node.netns, f"route replace {address} dev cali0")
        self.ip(pod.name, f"address add {address} dev eth0", f"address del {pod.address}/32 dev eth0")
        self.pods[node.region] = self._listen(replace(pod, address=address))
        return self.pods[node.region]

    def _in_region(self, region):
        cluster = copy(self)
        cluster.region = region
        return cluster

    def _enter(self, namespace):
        mount, pid = f"{self._process}/ns/mnt", f"{self._process}/ns/pid_for_children"
        return "nsenter", f"--mount={mount}", f"--pid={pid}", f"--net={self._process}/root/run/netns/{namespace}"

    def _add_routes(self, node):
        wait_for(lambda: "link/ipip" in self.ip(node.netns, "link show"), timedelta(minutes=1), "tunl0")
        self.ip(
            node.netns,
            "link set tunl0 up mtu 1480",
            f"address add {node.tunnel_address} dev tunl0",
            *(f"route add {other.block} via {other.address} dev tunl0 onlink" for other in LAB.nodes if other != node),
        )

    def _add_pod(self, node):
        name, address = f"pod-{node.region}", node.block[9]
        self.ip(
            node.netns, f"link add cali0 up type veth peer name eth0 netns {name}", f"route add {address} dev cali0"
        )
        self.ip(
            name,
            "link set eth0 up mtu 1480",
            f"address add {address} dev eth0",
            f"route add default via {node.address} dev eth0 onlink",
        )
        return self._listen(_Pod(node.region, node.name, "", name, on_host=False, address=address))

    def _add_host_pod(self, node):
        return self._listen(ProbePod(node.region, node.name, "", node.netns, on_host=True, address=node.address))

    def _listen(self, pod):
        return _start_listeners(self, pod, ttl=timedelta(hours=1))
