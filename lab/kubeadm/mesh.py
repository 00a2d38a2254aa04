"""Run the simulated Calico or Cilium on the nodes.

Their DaemonSet installs a CNI plugin, which containerd calls as it would any other. BIRD, etcd and Cilium's
command-line tools run in the pods. The agents run in one process outside the nodes.
"""

import asyncio
import json
import logging
import shlex
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from meshproof.lab.calico import seed as calico
from meshproof.lab.calico.cni import CalicoPodNetwork
from meshproof.lab.calico.mesh import CalicoMesh
from meshproof.lab.calico.policy.addon import sync_network_sets
from meshproof.lab.cilium import seed as cilium
from meshproof.lab.cilium.cni import CiliumPodNetwork
from meshproof.lab.cilium.mesh import CiliumMesh
from meshproof.lab.cluster.manifests import host_path
from meshproof.lab.kube.client import PODS, ApiClient, KubeObject
from meshproof.lab.kubeadm import cni_plugin
from meshproof.lab.kubeadm.images import CNI_PLUGIN
from meshproof.lab.kubeadm.power import node_roots
from meshproof.lab.runtime import netns
from meshproof.lab.runtime.identities import ADMIN, ApiIdentity
from meshproof.lab.runtime.paths import host_tree
from meshproof.lab.topology import LabNode, LabRegion, LabTopology
from meshproof.model.cni import Cni
from meshproof.provision.lab_options import PolicyPeers

log = logging.getLogger(__name__)

_SOCKET = Path(cni_plugin.SOCKET).relative_to("/")
SHARED_DIRECTORIES = {
    Cni.CALICO_BGP: (_SOCKET.parent, "var/run/calico", "var/log/calico"),
    Cni.CILIUM_CLUSTERMESH: (_SOCKET.parent, "var/run/cilium", "var/lib/cilium"),
}
"""The directories of a node that the agents use; machine.sh mounts them from `host_tree`."""

_PLUGINS = {Cni.CALICO_BGP: ("10-calico", "calico"), Cni.CILIUM_CLUSTERMESH: ("05-cilium", "cilium-cni")}
"""The names of the configuration file and of the plugin."""

_BOOT_POLL_S = 0.25


def objects(topology: LabTopology, region: LabRegion) -> list[KubeObject]:
    """Return the Kubernetes objects of a region's simulated Calico or Cilium, in creation order."""
    build = calico.objects if topology.cni is Cni.CALICO_BGP else cilium.objects
    return [_with_plugin(manifest, topology.cni) for manifest in build(topology, region)]


def _with_plugin(workload: KubeObject, cni: Cni) -> KubeObject:
    """Shorten a workload's readiness period, and add to a DaemonSet the init container that installs the CNI plugin."""
    if workload["kind"] not in ("DaemonSet", "Deployment"):
        return workload
    pod = workload["spec"]["template"]["spec"]
    pod["containers"][0].get("readinessProbe", {}).update(periodSeconds=1, timeoutSeconds=5)
    if workload["kind"] == "DaemonSet":
        file, plugin = _PLUGINS[cni]
        config = json.dumps({"cniVersion": cni_plugin.VERSION, "name": plugin, "plugins": [{"type": plugin}]})
        script = f"install {CNI_PLUGIN} /cni-bin/{plugin}; echo {shlex.quote(config)} > /cni-conf/{file}.conflist"
        pod["volumes"] += [host_path("cni-bin", "/opt/cni/bin"), host_path("cni-conf", "/etc/cni/net.d")]
        pod["initContainers"] = [
            {
                "name": "install-cni",
                "image": pod["containers"][0]["image"],
                "command": ["sh", "-ec", script],
                "volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in ("cni-bin", "cni-conf")],
            }
        ]
    return workload


async def run(topology: LabTopology, connect: Callable[[LabRegion, ApiIdentity], ApiClient]) -> None:
    """Run the CNI of all regions until cancelled. The nodes' network namespaces must exist."""
    kind: type[CalicoMesh | CiliumMesh] = CalicoMesh if topology.cni is Cni.CALICO_BGP else CiliumMesh
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        clients = {
            (region.name, identity): await stack.enter_async_context(connect(region, identity))
            for region in topology.regions
            for identity in (ADMIN, *kind.IDENTITIES)
        }
        mesh = kind(topology, clients)
        tasks.create_task(mesh.run())
        for region in topology.regions:
            client, network = clients[region.name, ADMIN], mesh.network(region.name)
            tasks.create_task(_on_reboot(region, mesh.node_booted))
            for node in region.nodes:
                tasks.create_task(CniServer(node, client, network).run())
            if topology.policy_peers is PolicyPeers.NETWORK_SETS:
                for remote in topology.neighbours(region.name):
                    source = clients[remote.name, ADMIN]
                    tasks.create_task(sync_network_sets(topology.plan, remote.plan, source=source, target=client))


async def _on_reboot(region: LabRegion, notify: Callable[[str], Awaitable[None]]) -> None:
    known: dict[str, Path] = {}
    while True:
        for node, root in node_roots(region.nodes).items():
            if known.setdefault(node, root) != root:
                known[node] = root
                await notify(node)
        await asyncio.sleep(_BOOT_POLL_S)


@dataclass(frozen=True)
class _Sandbox:
    """A connected pod. `netns` is the path of its network namespace, as the lab sees it."""

    container: str
    pod: KubeObject
    netns: Path


class CniServer:
    """Serves the calls of one node's CNI plugin, and names each pod's network namespace "REGION.NAMESPACE.POD"."""

    def __init__(self, node: LabNode, client: ApiClient, network: CalicoPodNetwork | CiliumPodNetwork) -> None:
        self._node = node
        self._client = client
        self._network = network
        self._sandboxes: dict[str, _Sandbox] = {}
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def run(self) -> None:
        """Answer the node's CNI plugin on its Unix socket until cancelled."""
        async with await asyncio.start_unix_server(self._reply, host_tree(self._node.name) / _SOCKET) as server:
            await server.serve_forever()

    async def call(self, variables: Mapping[str, str]) -> dict[str, Any]:
        """Handle a CNI command (ADD, DEL or VERSION) given by its CNI_* environment variables; return the result.

        A DEL for any container but the pod's current sandbox is ignored. The container runtime repeats DEL, and may do
        so after it has added a new sandbox for a pod of the same name.
        """
        if variables["CNI_COMMAND"] == "VERSION":
            return {"supportedVersions": [cni_plugin.VERSION]}
        arguments = dict(pair.partition("=")[::2] for pair in variables["CNI_ARGS"].split(";"))
        pod_namespace, pod_name = arguments["K8S_POD_NAMESPACE"], arguments["K8S_POD_NAME"]
        name, container = f"{self._node.region}.{pod_namespace}.{pod_name}", variables["CNI_CONTAINERID"]
        async with self._locks[name]:
            command, current = variables["CNI_COMMAND"], self._sandboxes.get(name)
            if current and (command == "ADD" or (command == "DEL" and current.container == container)):
                await self._detach(name)
            if command != "ADD":
                return {}
            pod = await self._client.get(PODS, pod_name, pod_namespace)
            path = node_roots([self._node])[self._node.name] / "run/netns" / Path(variables["CNI_NETNS"]).name
            self._sandboxes[name] = _Sandbox(container, pod, path)
            netns.link(name, path)
            address = await self._network.attach(pod, name)
        interface = {"name": variables["CNI_IFNAME"], "sandbox": variables["CNI_NETNS"]}
        return {"interfaces": [interface], "ips": [{"address": f"{address}/32", "interface": 0}]}

    async def _detach(self, name: str) -> None:
        sandbox = self._sandboxes.pop(name)
        await self._network.detach(sandbox.pod, name)
        netns.unlink(name, sandbox.netns)

    async def _reply(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            variables = (await reader.read()).decode().split("\0")
            result = await self.call(dict(pair.partition("=")[::2] for pair in variables))
        except Exception as error:  # the kubelet reports it in an event, and retries
            log.warning("%s: CNI call failed: %r", self._node.name, error)
            result = {"code": cni_plugin.TRY_AGAIN_LATER, "msg": str(error)}
        writer.write(json.dumps({"cniVersion": cni_plugin.VERSION, **result}).encode())
        writer.close()
