"""Watch a cluster's network policies and endpoints, and program each node's nftables policy table.

A node is updated only while its calico-node container runs. As with Felix, the last table stays in force when it stops.
"""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Address

from meshproof.lab.calico.cni import device_name
from meshproof.lab.calico.control_plane import CALICO_NODE, NAMESPACE
from meshproof.lab.calico.policy.compiler import PolicyCompiler, Selectable, WorkloadEndpoint, selectable_set
from meshproof.lab.calico.policy.endpoints import (
    RemoteEndpointCache,
    inherited_labels,
    is_endpoint,
    pod_endpoints,
    policy_fields,
)
from meshproof.lab.calico.policy.objects import (
    GLOBAL_POLICIES,
    GLOBAL_SETS,
    NAMESPACE_LABEL,
    NAMESPACE_PREFIX,
    NETWORK_POLICIES,
    POLICIES,
    SETS,
    TIERS,
    FelixNetworkSet,
    FelixPolicy,
    builtin_tiers,
    read_network_policy,
    read_network_set,
    read_policy,
    read_tier,
)
from meshproof.lab.calico.resources import FELIX_CONFIGURATIONS, read_all
from meshproof.lab.kube.client import (
    NAMESPACES,
    PODS,
    SERVICE_ACCOUNTS,
    ApiClient,
    Change,
    ChangeKind,
    KubeObject,
    Reflector,
    synced,
)
from meshproof.lab.policy.table import FilterAction, PodRules, policy_table
from meshproof.lab.runtime import kernel
from meshproof.lab.topology import LabRegion

log = logging.getLogger(__name__)

TABLE = "ip calico-policy"
DEBOUNCE_S = 0.1
"""The minimum seconds between two computations. Pods start in bursts, and each changes the rules of the others."""

THROTTLE_FACTOR = 4
"""Wait this multiple of the last computation time before the next, so that a large lab does not starve other tasks."""

RETRY_S = 0.5
POLICY_SETUP_TIMEOUT_S = 5.0
"""How long a new pod waits for its rules before it is connected without them (`policy_setup_timeout_seconds`)."""

_EMPTY_TABLE = policy_table(TABLE, ())


class PolicyEngine:
    """Enforces policy on the nodes of one cluster. `client` authenticates as calico-node."""

    def __init__(self, region: LabRegion, client: ApiClient, remote: RemoteEndpointCache) -> None:
        self._nodes = [node.name for node in region.nodes]
        self._remote = remote
        self._pods = Reflector(client, PODS)
        self._namespaces = Reflector(client, NAMESPACES)
        self._accounts = Reflector(client, SERVICE_ACCOUNTS)
        self._tiers = Reflector(client, TIERS)
        self._policies = [Reflector(client, kind) for kind in (GLOBAL_POLICIES, POLICIES)]
        self._kubernetes = Reflector(client, NETWORK_POLICIES)
        self._sets = [Reflector(client, kind) for kind in (GLOBAL_SETS, SETS)]
        self._felix = Reflector(client, FELIX_CONFIGURATIONS)
        self._changed = asyncio.Event()
        self._applied: dict[str, str] = {}
        self._container_ids: dict[str, str] = {}
        self._compiler: PolicyCompiler | None = None
        self._admitted: dict[str, KubeObject] = {}
        self._waiting: list[asyncio.Future[None]] = []

    def has_applied(self, node: str) -> bool:
        """Return whether the node's nftables policy table has been programmed since `run` started."""
        return node in self._applied

    async def admit(self, pod: KubeObject, address: IPv4Address) -> None:
        """Wait until a new pod's rules are loaded, so that it is not connected unprotected.

        Return immediately if no policy selects the pod or Felix is not running on its node.
        """
        pending = pod | {"status": {**(pod.get("status") or {}), "podIP": str(address)}}
        if self._compiler is None or pod["spec"]["nodeName"] not in self._running_containers():
            return
        local = (_workload_endpoint(*pair) for pair in pod_endpoints([pending], self._namespaces, self._accounts))
        if not any(rules.ingress or rules.egress for rules in map(self._compiler.compile_pod, local)):
            return
        self._admitted[pod["metadata"]["uid"]] = pending
        loaded = asyncio.get_running_loop().create_future()
        self._waiting.append(loaded)
        self._changed.set()
        with suppress(TimeoutError):
            await asyncio.wait_for(loaded, POLICY_SETUP_TIMEOUT_S)

    async def run(self) -> None:
        """Keep each node's nftables policy table up to date until cancelled. The network namespaces must exist."""
        self._pods.add_handler(self._on_pod)
        self._remote.on_change(self._changed.set)
        others = (self._namespaces, self._accounts, self._tiers, self._kubernetes, self._felix)
        watched = (*others, *self._policies, *self._sets)
        for reflector in watched:
            reflector.add_handler(lambda _change: self._changed.set())
        async with asyncio.TaskGroup() as tasks:
            for reflector in (self._pods, *watched):
                tasks.create_task(reflector.run())
            await synced(self._pods, *watched)
            self._changed.set()
            now, elapsed = asyncio.get_running_loop().time, 0.0
            while True:
                await self._changed.wait()
                await asyncio.sleep(max(DEBOUNCE_S, THROTTLE_FACTOR * elapsed))
                self._changed.clear()
                waiting, self._waiting = self._waiting, []
                started = now()
                running = self._running_containers()
                for node in running.keys() & self._container_ids.keys():
                    if running[node] != self._container_ids[node]:
                        # A restarted Felix rewrites the whole table.
                        self._applied[node] = ""
                self._container_ids |= running
                tables = {node: table for node, table in self._render_tables().items() if node in running}
                elapsed = now() - started
                await asyncio.gather(*(self._apply(node, table) for node, table in tables.items()))
                for future in waiting:
                    if not future.done():
                        future.set_result(None)

    def _on_pod(self, change: Change) -> None:
        if change.kind is ChangeKind.DELETED or is_endpoint(change.object):
            self._admitted.pop(change.object["metadata"]["uid"], None)
        if change.previous is None or _change_key(change.previous) != _change_key(change.object):
            self._changed.set()

    async def _apply(self, node: str, table: str) -> None:
        if self._applied.get(node, _EMPTY_TABLE) == table:
            self._applied.setdefault(node, table)
            return
        try:
            await asyncio.to_thread(kernel.load_rules, node, TABLE, table)
        except kernel.KernelError as error:
            log.warning("%s: cannot load the policy table, retrying: %s", node, error)
            asyncio.get_running_loop().call_later(RETRY_S, self._changed.set)
            return
        self._applied[node] = table

    def _running_containers(self) -> dict[str, str]:
        """Return the ID of the running calico-node container, by node name."""
        return {
            pod["spec"]["nodeName"]: container
            for pod in self._pods
            if _is_calico_node(pod) and (container := _container_id(pod))
        }

    def _render_tables(self) -> dict[str, str]:
        cached = (pod for pod in self._pods if pod["metadata"]["uid"] not in self._admitted)
        local = list(pod_endpoints([*cached, *self._admitted.values()], self._namespaces, self._accounts))
        compiler = self._compiler = PolicyCompiler(
            tiers=builtin_tiers() | {tier.name: tier for tier in read_all(read_tier, self._tiers, log.warning)},
            policies=self._all_policies(),
            selectables=[*(endpoint for _, endpoint in local), *self._remote, *self._network_sets()],
        )
        pods: dict[str, list[PodRules]] = {node: [] for node in self._nodes}
        for pod, endpoint in local:
            pods.setdefault(pod["spec"]["nodeName"], []).append(compiler.compile_pod(_workload_endpoint(pod, endpoint)))
        to_host = self._endpoint_to_host_action()
        return {node: policy_table(TABLE, pods[node], to_host) for node in self._nodes}

    def _all_policies(self) -> Iterator[FelixPolicy]:
        for reflector in self._policies:
            yield from read_all(read_policy, reflector, log.warning)
        yield from read_all(read_network_policy, self._kubernetes, log.warning)

    def _network_sets(self) -> Iterator[Selectable]:
        namespaces = {obj["metadata"]["name"]: inherited_labels(NAMESPACE_PREFIX, obj) for obj in self._namespaces}
        for reflector in self._sets:
            for network_set in read_all(read_network_set, reflector, log.warning):
                yield selectable_set(network_set, _namespace_labels(network_set, namespaces))

    def _endpoint_to_host_action(self) -> FilterAction:
        configuration = self._felix.get("default") or {}
        action = (configuration.get("spec") or {}).get("defaultEndpointToHostAction", "Drop")
        return FilterAction.DROP if action == "Drop" else FilterAction.ACCEPT


def _workload_endpoint(pod: KubeObject, endpoint: Selectable) -> WorkloadEndpoint:
    return WorkloadEndpoint(pod["spec"]["nodeName"], device_name(pod), endpoint.nets[0].network_address, endpoint)


def _namespace_labels(network_set: FelixNetworkSet, namespaces: dict[str, dict[str, str]]) -> dict[str, str]:
    if not network_set.namespace:
        return {}
    return {**namespaces.get(network_set.namespace, {}), NAMESPACE_LABEL: network_set.namespace}


def _change_key(pod: KubeObject) -> object:
    return policy_fields(pod), _container_id(pod) if _is_calico_node(pod) else ""


def _is_calico_node(pod: KubeObject) -> bool:
    metadata = pod["metadata"]
    return metadata["namespace"] == NAMESPACE and (metadata.get("labels") or {}).get("k8s-app") == CALICO_NODE


def _container_id(pod: KubeObject) -> str:
    """Return the ID of the pod's running container, or ""."""
    statuses = (pod.get("status") or {}).get("containerStatuses") or ()
    return next((status.get("containerID", "") for status in statuses if "running" in (status.get("state") or {})), "")
