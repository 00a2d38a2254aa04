"""Simulate clustermesh-apiserver: export a cluster's nodes, endpoints, identities and services to its etcd kvstore."""

import asyncio
import base64
import logging
import time
from collections import Counter
from collections.abc import Awaitable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from ipaddress import IPv4Address

from meshproof.lab.cilium import keys, settings
from meshproof.lab.cilium.connection import (
    EtcdError,
    EtcdRequestError,
    EtcdTarget,
    PermissionDeniedError,
    TlsCredentials,
)
from meshproof.lab.cilium.etcd import Backoff, EtcdClient, EtcdPermission, prefix_end
from meshproof.lab.cilium.policy.model import NAMESPACE_KEY, split_label
from meshproof.lab.cilium.watch import CONFIG_MAP, NAMESPACE, CiliumWatch
from meshproof.lab.kube.client import Change, KubeObject

log = logging.getLogger(__name__)

LOOPBACK = IPv4Address("127.0.0.1")
PORT = 2379
HEARTBEAT_S = 60.0
LEASE_TTL_S = 15 * 60
DEBOUNCE_S = 0.02
RETRY_MIN_S = 0.05
RETRY_MAX_S = 0.2

ETCD_COMMAND = (
    "etcd",
    "--data-dir=/var/run/etcd/default.etcd",
    "--name=clustermesh-apiserver",
    "--client-cert-auth",
    "--trusted-ca-file=/var/lib/etcd-secrets/ca.crt",
    "--cert-file=/var/lib/etcd-secrets/tls.crt",
    "--key-file=/var/lib/etcd-secrets/tls.key",
    "--listen-client-urls=https://0.0.0.0:2379",
    "--advertise-client-urls=https://0.0.0.0:2379",
    "--listen-peer-urls=http://127.0.0.1:2380",
    "--initial-advertise-peer-urls=http://127.0.0.1:2380",
    "--initial-cluster=clustermesh-apiserver=http://127.0.0.1:2380",
    "--initial-cluster-token=clustermesh-apiserver",
    "--enable-grpc-gateway=false",
    # A single member wins its first election, so short timeouts only speed up start-up.
    "--heartbeat-interval=10",
    "--election-timeout=50",
    "--unsafe-no-fsync",
    "--log-level=warn",
)
"""The command of the "etcd" container. It needs no durability, since a new pod is populated from scratch."""


async def initialise(client: EtcdClient, cluster: str) -> None:
    """Create the etcd users and roles and enable authentication. Idempotent; raises EtcdError.

    Users have no password. They are identified by the common name of their client certificate.
    """
    all_keys = [("\0", b"\0")]
    readable = [(prefix, prefix_end(prefix)) for prefix in remote_prefixes(cluster)]
    try:
        await _ignore_existing(client.add_role("root", EtcdPermission.READ_WRITE, []))
    except PermissionDeniedError:
        return  # authentication is enabled last, so initialization is complete
    await _ignore_existing(client.add_user("root", ["root"]))
    await _ignore_existing(client.add_role("admin", EtcdPermission.READ_WRITE, all_keys))
    await _ignore_existing(client.add_user(settings.admin_user(cluster), ["admin"]))
    await _ignore_existing(client.add_role("remote", EtcdPermission.READ, readable))
    await _ignore_existing(client.add_user(settings.REMOTE_USER, ["remote"]))
    await client.enable_authentication()


async def _ignore_existing(request: Awaitable[None]) -> None:
    try:
        await request
    except EtcdRequestError as error:
        if "already exists" not in str(error):  # left by an interrupted attempt
            raise


def remote_prefixes(cluster: str) -> tuple[str, ...]:
    """Return the key prefixes that remote clusters may read: heartbeat, state, cluster config and sync canaries."""
    return keys.HEARTBEAT, keys.STATE, keys.config_key(cluster), keys.synced_prefix(cluster)


async def adopt_lease(client: EtcdClient) -> tuple[int, Mapping[str, bytes | None]]:
    """Return (ID of the etcd lease to write with, current value of each key under cilium/). Raises EtcdError.

    The live lease with the most keys is reused, or else a new one is granted. A key that is not on the returned lease
    could expire, so its value is given as None, which makes the caller rewrite it.
    """
    rows = (await client.get_prefix("cilium/")).items
    for lease, _ in Counter(row.lease for row in rows if row.lease).most_common():
        if await client.keep_alive(lease):
            break
    else:
        lease = await client.grant_lease(LEASE_TTL_S)
    return lease, {row.key: row.value if row.lease == lease else None for row in rows}


def exported_state(cluster: str, config: keys.StoredConfig, watch: CiliumWatch) -> dict[str, bytes]:
    """Return the keys and values under cilium/state/ for the cluster's current resources."""
    state: dict[str, bytes] = {}
    exported = keys.exported_namespaces(watch.namespaces)
    for obj in watch.nodes:
        if node := keys.parse_cilium_node(obj, cluster, config.cluster_id):
            state[keys.node_key(node)] = keys.node_value(node)
    for obj in watch.endpoints:
        endpoint = keys.parse_cilium_endpoint(obj)
        if endpoint and endpoint.namespace in exported:
            state[keys.endpoint_key(endpoint.address)] = keys.endpoint_value(endpoint)
    for obj in watch.identities:
        identity, labels = int(obj["metadata"]["name"]), keys.parse_cilium_identity(obj)
        if exported.issuperset(value for _, key, value in map(split_label, labels) if key == NAMESPACE_KEY):
            state[keys.identity_key(identity)] = keys.identity_value(labels)
    for obj in watch.services:
        if keys.is_global(obj) and obj["metadata"]["namespace"] in exported:
            namespace, name = obj["metadata"]["namespace"], obj["metadata"]["name"]
            backends = keys.ready_backends(watch.slices, namespace, name, cluster)
            service = keys.StoredService(cluster, config.cluster_id, namespace, name, backends, keys.is_shared(obj))
            state[keys.service_key(service)] = keys.service_value(service)
    return state


class KvstoreSyncer:
    """Exports a cluster's state to the etcd of one clustermesh-apiserver pod.

    `replica` selects the pod by age: 0 is the newest.
    """

    def __init__(self, region: str, watch: CiliumWatch, replica: int = 0) -> None:
        self._replica = replica
        self._region = region
        self._watch = watch
        self._changed = asyncio.Event()

    async def run(self) -> None:
        """Write the cluster's Cilium state to the pod's etcd on every change, until cancelled. Reconnects on errors."""
        watch = self._watch
        await watch.synced()
        exported = (watch.nodes, watch.namespaces, watch.endpoints, watch.identities, watch.services, watch.slices)
        for reflector in (*exported, watch.secrets):
            reflector.add_handler(lambda _change: self._changed.set())
        watch.pods.add_handler(self._on_pod)
        backoff = Backoff(RETRY_MIN_S, RETRY_MAX_S)
        while True:
            pod = self._pod()
            if pod is None:
                await self._changed.wait()
                self._changed.clear()
                continue
            try:
                async with await EtcdClient.connect(self._target(pod), self._tls()) as client:
                    backoff.reset()
                    await self._sync(client, pod)
            except EtcdError as error:
                log.debug("%s: kvstore sync failed: %s", self._region, error)
                await backoff.wait()

    async def _sync(self, client: EtcdClient, pod: KubeObject) -> None:
        """Write the cluster's state to etcd and keep it current, until `pod` is replaced or the connection is lost."""
        settings = (self._watch.config_maps.get(CONFIG_MAP, NAMESPACE) or {}).get("data") or {}
        cluster = settings.get("cluster-name", "default")
        capacity = int(settings.get("max-connected-clusters", 255))
        config = keys.StoredConfig(int(settings.get("cluster-id", 0)), True, capacity)
        await initialise(client, cluster)
        lease, current = await adopt_lease(client)
        config_keys = {keys.config_key(cluster): keys.config_value(config), keys.HAS_CONFIG: b"true"}
        now = _now()
        canaries = {keys.synced_key(cluster, kind): now for kind in keys.STATE_PREFIXES}
        last_heartbeat = 0.0
        while client.connected and self._pod_uid() == pod["metadata"]["uid"]:
            if time.monotonic() - last_heartbeat >= HEARTBEAT_S:
                last_heartbeat = time.monotonic()
                await client.put(keys.HEARTBEAT, _now(), lease)
                await client.keep_alive(lease)
            self._changed.clear()
            desired = config_keys | exported_state(cluster, config, self._watch)
            puts = [(key, value) for key, value in desired.items() if current.get(key) != value]
            outdated = current.keys() - desired.keys() - canaries.keys() - {keys.HEARTBEAT}
            await client.write(puts, sorted(outdated), lease)
            if any(current.get(key) is None for key in canaries):
                await client.write(list(canaries.items()), lease=lease)
                log.info("%s: kvstore synced with %d keys", self._region, len(desired))
            current = desired | canaries
            await self._wait_for_change(HEARTBEAT_S - (time.monotonic() - last_heartbeat))

    async def _wait_for_change(self, timeout_s: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._changed.wait()
                await asyncio.sleep(DEBOUNCE_S)

    def _on_pod(self, change: Change) -> None:
        if _is_apiserver_pod(change.object):
            self._changed.set()

    def _pod(self) -> KubeObject | None:
        """Return the clustermesh-apiserver pod to sync, or None. Only non-terminating pods with an IP count."""
        pods = [pod for pod in self._watch.pods if _is_apiserver_pod(pod) and (pod.get("status") or {}).get("podIP")]
        pods.sort(key=lambda pod: (pod["metadata"]["creationTimestamp"], pod["metadata"]["name"]), reverse=True)
        return pods[self._replica] if self._replica < len(pods) else None

    def _pod_uid(self) -> str | None:
        pod = self._pod()
        return str(pod["metadata"]["uid"]) if pod else None

    def _target(self, pod: KubeObject) -> EtcdTarget:
        """Return etcd's address as the apiserver container sees it: the pod's loopback."""
        meta = pod["metadata"]
        namespace = f"{self._region}.{meta['namespace']}.{meta['name']}"
        return EtcdTarget(namespace, str(LOOPBACK), (LOOPBACK,), PORT)

    def _tls(self) -> TlsCredentials:
        data = (self._watch.secrets.get(settings.ADMIN_SECRET, NAMESPACE) or {}).get("data") or {}
        ca, certificate, key = (base64.b64decode(data.get(name, "")) for name in ("ca.crt", "tls.crt", "tls.key"))
        return TlsCredentials(ca, certificate, key)


def _is_apiserver_pod(pod: KubeObject) -> bool:
    meta = pod["metadata"]
    labels = meta.get("labels") or {}
    return (
        meta["namespace"] == NAMESPACE
        and labels.get("k8s-app") == "clustermesh-apiserver"
        and not meta.get("deletionTimestamp")
    )


def _now() -> bytes:
    return datetime.now(UTC).isoformat().encode()
