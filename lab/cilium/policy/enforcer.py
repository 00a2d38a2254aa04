"""Keep a node's nftables policy table in sync with its cluster's policies while the Cilium agent runs.

The table stays in force when the agent stops. A restarted agent replaces it only after the remote clusters have synced
or the wait has timed out, because it would otherwise deny remote pods that it has not learned yet.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from ipaddress import IPv4Address

from meshproof.lab.cilium.cni import device_name
from meshproof.lab.cilium.etcd import Backoff
from meshproof.lab.cilium.policy.compiler import (
    EnforcedEndpoint,
    EnforcementMode,
    EnforcementSettings,
    build_policy_ipcache,
    named_ports,
    translate,
)
from meshproof.lab.cilium.policy.model import InvalidPolicyError, PolicySemantics, PolicySpec
from meshproof.lab.cilium.policy.parser import read_network_policy, read_policy
from meshproof.lab.cilium.remote import RemoteClusterSync
from meshproof.lab.cilium.state import EndpointEntry, Labels, NodeEntry
from meshproof.lab.cilium.watch import CiliumWatch
from meshproof.lab.kube.client import KubeObject
from meshproof.lab.policy.table import PodRules, policy_table
from meshproof.lab.runtime import kernel

log = logging.getLogger(__name__)

TABLE = "ip cilium-policy"
SYNC_TIMEOUT_S = 60.0
"""How long a restarted agent waits for the remote clusters (`clustermesh-sync-timeout`)."""

POLICY_SETUP_TIMEOUT_S = 5.0
"""How long a new pod waits for its rules before it is connected without them."""

_DEBOUNCE_S = 0.02
_RETRY_MIN_S, _RETRY_MAX_S = 0.1, 2.0

AgentView = tuple[Collection[EndpointEntry], Iterable[NodeEntry], Collection[RemoteClusterSync]]
"""An agent's current local endpoints, known nodes and remote clusters."""


class PolicyEnforcer:
    """Enforces policy on one node for one agent instance.

    Args:
        node: the name of the node and of its network namespace.
        watch: the caches of the cluster's Kubernetes resources.
        semantics: the agent's version-dependent behavior.
        settings: the data of cilium-config.
        view: returns the agent's local endpoints, known nodes and remote clusters.
        changed: set whenever an input of policy changes.
    """

    def __init__(
        self,
        node: str,
        watch: CiliumWatch,
        semantics: PolicySemantics,
        settings: dict[str, str],
        view: Callable[[], AgentView],
        changed: asyncio.Event,
    ) -> None:
        self._node = node
        self._watch = watch
        self._semantics = semantics
        self._config = settings
        self._view = view
        self._logged: set[str] = set()
        self._loaded: tuple[PodRules, ...] | None = None
        self.failure = ""  # the error of the last attempt to load the rules
        self._changed = changed
        self._admitted: dict[str, EnforcedEndpoint] = {}  # pods without a CiliumEndpoint yet, by device
        self._waiting: list[asyncio.Future[None]] = []

    @property
    def enforced(self) -> dict[IPv4Address, tuple[bool, bool]]:
        """Whether policy is enforced on (ingress, egress), by pod IP, for the local pods that have rules."""
        return {pod.address: (pod.ingress is not None, pod.egress is not None) for pod in self._loaded or ()}

    async def admit(self, pod: KubeObject, labels: Labels, address: IPv4Address) -> None:
        """Wait, up to a timeout, until a new pod's policy rules are loaded, so that it never has unfiltered traffic.

        Return immediately if the agent has not yet loaded any policy table into nftables.
        """
        if self._loaded is None:
            return
        device = device_name(pod)
        self._admitted[device] = EnforcedEndpoint(address, labels, device, named_ports(pod))
        loaded = asyncio.get_running_loop().create_future()
        self._waiting.append(loaded)
        self._changed.set()
        with suppress(TimeoutError):
            await asyncio.wait_for(loaded, POLICY_SETUP_TIMEOUT_S)

    async def run(self, remotes_synced: asyncio.Event) -> None:
        """Enforce policy until cancelled. `remotes_synced` is set once all remote clusters have synced.

        Raises:
            ValueError: the `enable-policy` setting is invalid.
        """
        settings = EnforcementSettings.from_settings(self._semantics.cluster, self._config)
        if settings.mode is EnforcementMode.NEVER:
            log.info("%s: policies are not enforced", self._node)
        if await asyncio.to_thread(kernel.has_table, self._node, TABLE):
            try:
                await asyncio.wait_for(remotes_synced.wait(), SYNC_TIMEOUT_S)
            except TimeoutError:
                log.warning("%s: enforcing policy before all remote clusters have synced", self._node)
        backoff = Backoff(_RETRY_MIN_S, _RETRY_MAX_S)
        while True:
            self._changed.clear()
            waiting, self._waiting = self._waiting, []
            desired = self._translate(settings)
            if desired != self._loaded:
                try:
                    await asyncio.to_thread(kernel.load_rules, self._node, TABLE, policy_table(TABLE, desired))
                except kernel.KernelError as error:
                    self._waiting += waiting
                    self.failure = str(error)
                    log.warning("%s: %s", self._node, error)
                    await backoff.wait()
                    continue
                self._loaded, self.failure = desired, ""
                backoff.reset()
            for future in waiting:
                if not future.done():
                    future.set_result(None)
            await self._changed.wait()
            await asyncio.sleep(_DEBOUNCE_S)

    def _read_policies(self) -> tuple[PolicySpec, ...]:
        """Parse the cluster's policies. Invalid ones are logged once and skipped."""
        specs: list[PolicySpec] = []
        watch, semantics = self._watch, self._semantics
        for policies in (watch.policies, watch.cluster_policies, watch.network_policies):
            for obj in policies:
                try:
                    kubernetes = policies is watch.network_policies
                    parsed = (read_network_policy(obj, semantics),) if kubernetes else read_policy(obj, semantics)
                except InvalidPolicyError as error:
                    self._warn_once(str(error))
                    continue
                specs += parsed
                for warning in (warning for spec in parsed for warning in spec.notes):
                    self._warn_once(warning)
        return tuple(sorted(specs, key=lambda spec: spec.name))

    def _translate(self, settings: EnforcementSettings) -> tuple[PodRules, ...]:
        endpoints, nodes, remotes = self._view()
        policies = self._read_policies()
        pods = [
            EnforcedEndpoint(entry.address, entry.labels, entry.device, self._named_ports(entry)) for entry in endpoints
        ]
        for pod in pods:
            self._admitted.pop(pod.device, None)
        pods += self._admitted.values()
        if not policies and settings.mode is not EnforcementMode.ALWAYS:
            return ()
        return translate(pods, policies, build_policy_ipcache(self._watch, nodes, remotes), settings)

    def _named_ports(self, entry: EndpointEntry) -> dict[tuple[str, str], int]:
        pod = self._watch.pods.get(entry.pod, entry.namespace)
        return named_ports(pod) if pod else {}

    def _warn_once(self, text: str) -> None:
        if text not in self._logged:
            self._logged.add(text)
            log.warning("%s: %s", self._node, text)
