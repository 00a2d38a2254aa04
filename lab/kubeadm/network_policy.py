"""Enforce Kubernetes NetworkPolicy with nftables, which the reference CNI plugins do not.

Neither Debian nor conda-forge packages an enforcer, so this reuses the translation of the Calico lab. It also names the
pods' network namespaces as the CNIs' stand-ins do, for `exec` and for outages. Pods of another CNI are not policed.

A NetworkPolicy selects only local pods by label, and a remote pod CIDR would admit every pod in it (NET-POL-011).
The database's policy therefore has an `ipBlock` for each allowed pod of the other clusters.
"""

import asyncio
import json
import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path

from meshproof.analysis.formation.members import database_of
from meshproof.lab.calico.policy.compiler import PolicyCompiler, WorkloadEndpoint
from meshproof.lab.calico.policy.endpoints import pod_endpoints
from meshproof.lab.calico.policy.objects import NETWORK_POLICIES, builtin_tiers, read_network_policy
from meshproof.lab.calico.resources import read_all
from meshproof.lab.kube.client import NAMESPACES, PODS, ApiClient, ApiError, Reflector, synced
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.kubeadm.power import node_roots
from meshproof.lab.policy.table import PodRules, policy_table
from meshproof.lab.runtime import kernel, netns
from meshproof.lab.topology import LabRegion, LabTopology, policy_in
from meshproof.model.plan import Plan, PolicyRole, RegionPlan
from meshproof.provision.addons.policy import kubernetes_policy

log = logging.getLogger(__name__)

POLICY_TABLE, GUARD_TABLE = "ip network-policy", "ip pod-guard"
POLL_S = 0.1

SYNCED = "meshproof/sync-remote-pods"
"""The annotation of the policies whose spec is kept up to date. Remove it to edit one by hand."""


@dataclass(frozen=True)
class CniSandbox:
    """A pod's network. `pod` is "NAMESPACE.NAME", `device` the node's end of the veth pair."""

    uid: str
    pod: str
    address: IPv4Address
    device: str
    netns: Path

    @classmethod
    def parse(cls, cached: str, node_root: Path) -> CniSandbox:
        """Parse a pod's entry in libcni's result cache, which has its IP well before the pod's status does."""
        entry = json.loads(cached)
        arguments, interfaces = dict(entry["cniArgs"]), entry["result"]["interfaces"]
        return cls(
            uid=arguments["K8S_POD_UID"],
            pod=f"{arguments['K8S_POD_NAMESPACE']}.{arguments['K8S_POD_NAME']}",
            address=IPv4Interface(entry["result"]["ips"][0]["address"]).ip,
            device=interfaces[0]["name"],
            netns=node_root / "run/netns" / Path(interfaces[-1].get("sandbox") or entry["netns"]).name,
        )


class Sandboxes:
    """Tracks the pod sandboxes of a cluster, and names their network namespaces "REGION.NAMESPACE.POD"."""

    def __init__(self, region: str) -> None:
        self._region = region
        self.by_file: dict[Path, CniSandbox] = {}

    def refresh(self, roots: dict[str, Path]) -> bool:
        """Reread the pod sandboxes, update the names of their network namespaces, and return whether any changed.

        `roots` has the root directory of each node.
        """
        current = {}
        for root in roots.values():
            with suppress(OSError):
                for file in (root / "var/lib/cni/results").glob("*-eth0"):
                    with suppress(OSError, ValueError, LookupError):  # partially written, or another CNI's
                        sandbox = self.by_file.get(file) or CniSandbox.parse(file.read_text(), root)
                        if file in self.by_file or sandbox.netns.exists():  # else from before a reboot
                            current[file] = sandbox
        previous, self.by_file = self.by_file, current
        for file in previous.keys() - current.keys():
            netns.unlink(f"{self._region}.{previous[file].pod}", previous[file].netns)
        for file in current.keys() - previous.keys():
            netns.link(f"{self._region}.{current[file].pod}", current[file].netns)
        return previous.keys() != current.keys()


async def name_pod_namespaces(topology: LabTopology) -> None:
    """Keep giving the pods' network namespaces names of the form "REGION.NAMESPACE.POD", until cancelled.

    This is for a lab with a real CNI, which enforces network policy itself.
    """
    clusters = [(Sandboxes(region.name), region.nodes) for region in topology.regions]
    while True:
        for sandboxes, nodes in clusters:
            sandboxes.refresh(node_roots(nodes))
        await asyncio.sleep(POLL_S)


class Enforcer:
    """Syncs the nftables rules of one cluster's nodes with its pods and NetworkPolicies.

    Attributes:
        pods: the pods that have a network sandbox.
        policies: the cluster's NetworkPolicies.
        generation: incremented whenever the pods or the policies may have changed.
    """

    def __init__(self, region: LabRegion, client: ApiClient) -> None:
        self._region = region
        self._watched = [Reflector(client, kind) for kind in (PODS, NAMESPACES, NETWORK_POLICIES)]
        self.pods: list[WorkloadEndpoint] = []
        self.policies = self._watched[-1]
        self.generation = 0
        self._sandboxes = Sandboxes(region.name)
        self._loaded: dict[str, tuple[Path, dict[str, str]]] = {}

    async def run(self) -> None:
        """Keep the nodes' nftables rules in sync with the cluster's pods and NetworkPolicies until cancelled."""
        changed = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for reflector in self._watched:
                reflector.add_handler(lambda _change: changed.set())
                tasks.create_task(reflector.run())
            await synced(*self._watched)
            loaded_roots: dict[str, Path] = {}
            while True:
                roots = node_roots(self._region.nodes)
                if self._sandboxes.refresh(roots) or changed.is_set() or roots != loaded_roots:
                    changed.clear()
                    await self._load(loaded_roots := roots)
                await asyncio.sleep(POLL_S)

    async def _load(self, roots: dict[str, Path]) -> None:
        pods, namespaces, policies = self._watched
        sandboxes = {
            sandbox.uid: sandbox for sandbox in self._sandboxes.by_file.values() if sandbox.device.startswith("veth")
        }
        connected = [
            pod | {"status": {"podIP": str(sandbox.address)}}
            for pod in pods
            if (sandbox := sandboxes.get(pod["metadata"]["uid"]))
        ]
        local = [
            WorkloadEndpoint(pod["spec"]["nodeName"], sandbox.device, sandbox.address, endpoint)
            for pod, endpoint in pod_endpoints(connected, namespaces, ())
            for sandbox in (sandboxes[pod["metadata"]["uid"]],)
        ]
        self.pods, self.generation = local, self.generation + 1
        rules = read_all(read_network_policy, policies, log.warning)
        translation = PolicyCompiler(builtin_tiers(), rules, [pod.selectable for pod in local])
        for node, root in roots.items():
            policed = [translation.compile_pod(pod) for pod in local if pod.node == node]
            tables = {POLICY_TABLE: policy_table(POLICY_TABLE, policed), GUARD_TABLE: _guard_table(policed)}
            if self._loaded.get(node) != (root, tables):
                await asyncio.to_thread(kernel.load_tables, node, tables)
                self._loaded[node] = root, tables


def _guard_table(pods: list[PodRules]) -> str:
    """Render the nftables table that drops spoofed source IPs, and a pod's traffic until its rules are loaded."""
    elements = ", ".join(sorted(f'"{pod.device}" . {pod.address}' for pod in pods))
    return f"""\
table {GUARD_TABLE} {{
    set pods {{
        type ifname . ipv4_addr
        {f"elements = {{ {elements} }}" if elements else ""}
    }}
    chain from-pods {{
        type filter hook prerouting priority raw
        iifname "veth*" iifname . ip saddr != @pods counter drop
    }}
    chain to-pods {{
        type filter hook forward priority filter
        oifname "veth*" oifname . ip daddr != @pods counter drop
    }}
}}
"""


def database_policies(plan: Plan, region: RegionPlan) -> list[KubeObject]:
    """Return the database's initial NetworkPolicy twice: for the database's namespace and for the probe namespace.

    It does not yet list the IPs of pods in other regions, which `sync_remote_pods` adds.
    """
    namespaces = _namespaces(plan, region)
    policy = kubernetes_policy(plan, policy_in(*namespaces), region, lambda _role, _region: ())
    return [
        policy | {"metadata": policy["metadata"] | {"namespace": namespace, "annotations": {SYNCED: "true"}}}
        for namespace in namespaces
    ]


def _namespaces(plan: Plan, region: RegionPlan) -> tuple[str, str]:
    return database_of(plan).namespace(region.name), "meshproof"


async def sync_remote_pods(
    plan: Plan, region: RegionPlan, client: ApiClient, enforcers: Mapping[str, Enforcer]
) -> None:
    """Keep the remote pod IPs in the region's database NetworkPolicies up to date until cancelled."""

    def cidrs(role: PolicyRole, remote: RegionPlan) -> list[str]:
        pods = enforcers[remote.name].pods
        return sorted(f"{pod.address}/32" for pod in pods if pod.selectable.labels.get(role.key) == role.value)

    applied = None
    while True:
        await asyncio.sleep(POLL_S)
        if (current := [enforcer.generation for enforcer in enforcers.values()]) == applied:
            continue
        spec = kubernetes_policy(plan, policy_in(*_namespaces(plan, region)), region, cidrs)["spec"]
        try:
            for metadata in [
                policy["metadata"] for policy in enforcers[region.name].policies if policy["spec"] != spec
            ]:
                if SYNCED in metadata.get("annotations", {}):
                    await client.patch(NETWORK_POLICIES, metadata["name"], {"spec": spec}, metadata["namespace"])
            applied = current
        except ApiError as error:
            log.warning("%s: %s", region.name, error)
            await asyncio.sleep(1)
