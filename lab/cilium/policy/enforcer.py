"""Keep a node's nftables policy table in sync with its cluster's policies while the Cilium agent runs.

The table stays in force when the agent stops. A restarted agent replaces it only after the remote clusters have synced
or the wait has timed out, because it would otherwise deny remote pods that it has not learned yet.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address

from lab.cilium.cni import device_name
from lab.cilium.etcd import Backoff
from lab.cilium.policy.known import known_addresses, named_ports
from lab.cilium.policy.kubernetes import read_network_policy
from lab.cilium.policy.model import Dialect, PolicyError, PolicySpec
from lab.cilium.policy.reading import read_policy
from lab.cilium.policy.translation import LocalPod, Mode, Settings, translate
from lab.cilium.remote import RemoteCluster
from lab.cilium.state import EndpointEntry, Labels, NodeEntry, PolicyEntry
from lab.cilium.watch import ClusterWatch
from lab.kube.client import KubeObject
from lab.policy.rules import PolicedPod
from lab.policy.table import policy_table
from lab.runtime import kernel

log = logging.getLogger(__name__)

TABLE = "ip cilium-policy"
SYNC_S = 60.0
"""How long a restarted agent waits for the remote clusters (`clustermesh-sync-timeout`)."""

ADMITTED_WITHIN_S = 5.0
"""How long a new pod waits for its rules before it is connected without them."""

_SETTLE_S = 0.02
_RETRY_FIRST_S, _RETRY_MOST_S = 0.1, 2.0


@dataclass(frozen=True)
class View:
    """An agent's current local endpoints, known nodes and remote clusters."""

    endpoints: Collection[EndpointEntry]
    nodes: Iterable[NodeEntry]
    remotes: Collection[RemoteCluster]


class PolicyEnforcer:
    """Enforces policy on one node for one agent instance.

    Args:
        node: the node name, for logging.
        netns: the node's network namespace.
        watch: the cluster's resources.
        semantics: the agent's version-dependent behavior.
        settings: the data of cilium-config.
        view: returns the agent's current state.
        changed: set whenever an input of policy changes.
    """

    def __init__(
        self,
        node: str,
        netns: str,
        watch: ClusterWatch,
        semantics: Dialect,
        settings: dict[str, str],
        view: Callable[[], View],
        changed: asyncio.Event,
    ) -> None:
        self._node = node
        self._netns = netns
        self._watch = watch
        self._dialect = semantics
        self._config = settings
        self._view = view
        self._said: set[str] = set()
        self._loaded: tuple[PolicedPod, ...] | None = None
        self._refused = ""
        self._read: tuple[tuple[PolicySpec, ...], tuple[PolicyEntry, ...]] = ((), ())
        self._revision = 1
        self._changed = changed
        self._admitted: dict[str, LocalPod] = {}  # pods without a CiliumEndpoint yet, by device
        self._waiting: list[asyncio.Future[None]] = []

    @property
    def enforced(self) -> dict[IPv4Address, tuple[bool, bool]]:
        """The (ingress, egress) enforcement flags by pod IP, for pods that have rules."""
        return {pod.address: (pod.ingress is not None, pod.egress is not None) for pod in self._loaded or ()}

    @property
    def failure(self) -> str:
        """The error of the last attempt to load the rules, or "" if it succeeded."""
        return self._refused

    async def admit(self, pod: KubeObject, labels: Labels, address: IPv4Address) -> None:
        """Wait until a new pod's rules are loaded, so that it is not connected unprotected.

        Return immediately if the agent has not loaded its first table yet.
        """
        if self._loaded is None:
            return
        device = device_name(pod)
        self._admitted[device] = LocalPod(address, labels, device, named_ports(pod))
        loaded = asyncio.get_running_loop().create_future()
        self._waiting.append(loaded)
        self._changed.set()
        with suppress(TimeoutError):
            await asyncio.wait_for(loaded, ADMITTED_WITHIN_S)

    async def run(self, remotes_synced: asyncio.Event) -> None:
        """Enforce policy until cancelled. `remotes_synced` is set once all remote clusters have synced.

        Raises:
            ValueError: the `enable-policy` setting is invalid.
        """
        settings = Settings.of(self._dialect.cluster, self._config)
        if settings.mode is Mode.NEVER:
            log.info("%s: policies are not enforced", self._node)
        if await asyncio.to_thread(kernel.has_table, self._netns, TABLE):
            try:
                await asyncio.wait_for(remotes_synced.wait(), SYNC_S)
            except TimeoutError:
                log.warning("%s: enforcing policy before all remote clusters have synced", self._node)
        backoff = Backoff(_RETRY_FIRST_S, _RETRY_MOST_S)
        while True:
            self._changed.clear()
            waiting, self._waiting = self._waiting, []
            desired = self._translate(settings)
            if desired != self._loaded:
                try:
                    await asyncio.to_thread(kernel.load_rules, self._netns, TABLE, policy_table(TABLE, desired))
                except kernel.KernelError as error:
                    self._waiting += waiting
                    self._refused = str(error)
                    log.warning("%s: %s", self._node, error)
                    await backoff.wait()
                    continue
                self._loaded, self._refused = desired, ""
                backoff.reset()
            for future in waiting:
                if not future.done():
                    future.set_result(None)
            await self._changed.wait()
            await asyncio.sleep(_SETTLE_S)

    @property
    def policies(self) -> tuple[PolicyEntry, ...]:
        """The imported policies."""
        return self._read[1]

    @property
    def revision(self) -> int:
        """The policy revision, incremented whenever the imported policies change."""
        return self._revision

    def _read_policies(self) -> tuple[PolicySpec, ...]:
        """Parse the cluster's policies. Invalid ones are logged once and skipped."""
        specs: list[PolicySpec] = []
        entries: list[PolicyEntry] = []
        for kind, objects in (
            ("cnp", self._watch.policies),
            ("ccnp", self._watch.cluster_policies),
            ("knp", self._watch.network_policies),
        ):
            for obj in objects:
                try:
                    parsed = _read(kind, obj, self._dialect)
                except PolicyError as error:
                    self._say(str(error))
                    continue
                specs += parsed
                entries.append(_entry(kind, obj))
                for warning in (warning for spec in parsed for warning in spec.notes):
                    self._say(warning)
        imported = tuple(sorted(specs, key=lambda spec: spec.name)), tuple(entries)
        if imported != self._read:
            self._read = imported
            self._revision += 1
        return imported[0]

    def _translate(self, settings: Settings) -> tuple[PolicedPod, ...]:
        view, policies = self._view(), self._read_policies()
        pods = [
            LocalPod(entry.address, entry.labels, entry.device, self._named_ports(entry)) for entry in view.endpoints
        ]
        for pod in pods:
            self._admitted.pop(pod.device, None)
        pods += self._admitted.values()
        if not policies and settings.mode is not Mode.ALWAYS:
            return ()
        return translate(pods, policies, known_addresses(self._watch, view.nodes, view.remotes), settings)

    def _named_ports(self, entry: EndpointEntry) -> dict[tuple[str, str], int]:
        pod = self._watch.pods.get(entry.pod, entry.namespace)
        return named_ports(pod) if pod else {}

    def _say(self, text: str) -> None:
        if text not in self._said:
            self._said.add(text)
            log.warning("%s: %s", self._node, text)


def _read(kind: str, obj: KubeObject, semantics: Dialect) -> tuple[PolicySpec, ...]:
    return (read_network_policy(obj, semantics),) if kind == "knp" else read_policy(obj, semantics)


def _entry(kind: str, obj: KubeObject) -> PolicyEntry:
    meta = obj["metadata"]
    specs = (*([obj["spec"]] if obj.get("spec") else []), *(obj.get("specs") or ()))
    return PolicyEntry(kind, str(meta.get("namespace") or ""), meta["name"], str(meta.get("uid") or ""), specs)
