"""Connect an agent to a remote cluster's kvstore and cache its nodes, endpoints, identities and services.

The cache survives a kvstore outage, so traffic to known pods continues. After a reconnect it is replaced only once the
sync canaries exist, so that a newly started, empty kvstore is not mistaken for a cluster without nodes.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, replace

from meshproof.lab.cilium import keys
from meshproof.lab.cilium.connection import EtcdError, EtcdRequestError, EtcdTarget, TlsCredentials
from meshproof.lab.cilium.etcd import Backoff, EtcdClient, KeyEvent, RangeResult
from meshproof.lab.cilium.keys import StoredConfig, StoredEndpoint, StoredService
from meshproof.lab.cilium.state import Labels, NodeEntry, RemoteState

log = logging.getLogger(__name__)


RETRY_MIN_S = 0.05
RETRY_MAX_S = 0.5
QUORUM_CHECK_S = 15.0
WAITING = "Waiting for initial connection to be established"


@dataclass(frozen=True)
class KvstoreAccess:
    """The endpoint and TLS credentials of a kvstore."""

    target: EtcdTarget
    tls: TlsCredentials


class RemoteCache:
    """The decoded state of one remote cluster, by kvstore key."""

    def __init__(self) -> None:
        self.nodes: dict[str, NodeEntry] = {}
        self.endpoints: dict[str, StoredEndpoint] = {}
        self.identities: dict[str, tuple[int, Labels]] = {}
        self.services: dict[str, StoredService] = {}

    def apply_events(self, changes: Iterable[KeyEvent]) -> None:
        """Apply watch events. Malformed values are logged and skipped."""
        for change in changes:
            try:
                self._apply_event(change)
            except (ValueError, KeyError, TypeError, AttributeError) as error:
                log.warning("cannot decode key %s: %r", change.key, error)

    def replace(self, result: RangeResult) -> None:
        """Replace the cache with the result of a full list."""
        current_keys = {row.key for row in result.items}
        for cache in (self.nodes, self.endpoints, self.identities, self.services):
            for key in cache.keys() - current_keys:
                del cache[key]
        self.apply_events(KeyEvent(row.key, row.value) for row in result.items)

    def _apply_event(self, change: KeyEvent) -> None:
        key, value = change.key, change.value
        if key.startswith(keys.NODES + "/"):
            _set(self.nodes, key, keys.read_node(value) if value is not None else None)
        elif key.startswith(keys.ADDRESSES + "/"):
            _set(self.endpoints, key, keys.read_endpoint(value) if value is not None else None)
        elif key.startswith(keys.IDENTITIES + "/id/"):
            identity = int(key.rsplit("/", 1)[1])
            _set(self.identities, key, (identity, keys.read_identity(value)) if value is not None else None)
        elif key.startswith(keys.SERVICES + "/"):
            _set(self.services, key, keys.read_service(value) if value is not None else None)


class RemoteClusterSync:
    """One agent's connection to one remote kvstore.

    Args:
        owner: the agent's node name, for logging.
        name: the remote cluster's name.
        access: returns the current endpoint and credentials; raises EtcdError if the configuration is invalid.
        accept: validates the remote cluster's ID; raises EtcdRequestError to reject it.
        changed: called whenever the cache or the sync status changes.
    """

    def __init__(
        self,
        owner: str,
        name: str,
        access: Callable[[], KvstoreAccess],
        accept: Callable[[str, StoredConfig], None],
        changed: Callable[[], None],
    ) -> None:
        self.name = name
        self._owner = owner
        self.cache = RemoteCache()
        self._access = access
        self._accept = accept
        self._changed = changed
        self._client: EtcdClient | None = None
        self._outdated = False
        self._stopped = False
        self._state = RemoteState(name, connected=False, ready=False, status=WAITING)

    @property
    def state(self) -> RemoteState:
        """The current connection status and resource counts."""
        cache = self.cache
        return replace(
            self._state,
            nodes=len(cache.nodes),
            endpoints=len(cache.endpoints),
            identities=len(cache.identities),
        )

    def reconnect(self) -> None:
        """Close the connection, so that `run` reconnects with the current configuration."""
        self._outdated = True
        if self._client is not None:
            self._client.close()

    def disconnect(self) -> None:
        """Close the connection and make `run` return."""
        self._stopped = True
        self.reconnect()

    async def run(self) -> None:
        """Keep the cache in sync with the remote kvstore until cancelled or disconnected, reconnecting after errors."""
        backoff = Backoff(RETRY_MIN_S, RETRY_MAX_S)
        while not self._stopped:
            try:
                self._outdated = False
                access = self._access()
                async with await EtcdClient.connect(access.target, access.tls) as client:
                    if self._outdated:  # the configuration changed while connecting
                        continue
                    self._client = client
                    await self._list_and_watch(client, backoff)
            except EtcdError as error:
                self._record_failure(error)
            finally:
                self._client = None
            await backoff.wait()

    async def _list_and_watch(self, client: EtcdClient, backoff: Backoff) -> None:
        self._state = replace(self._state, connected=True, status="etcd: 1/1 connected, has-quorum=true")
        config = await self._read_config(client)
        self._accept(self.name, config)
        self._state = replace(self._state, ready=True, last_error="")
        self._changed()
        if config.synced_canaries:
            canaries = {keys.synced_key(self.name, kind) for kind in keys.STATE_PREFIXES}
            await _await_keys(client, keys.synced_prefix(self.name), canaries)
        result = await client.get_prefix(keys.STATE)
        self.cache.replace(result)
        self._state = replace(self._state, synced=True, status=_healthy_status(result.cluster))
        self._changed()
        log.info("%s: cluster %s synced: %d nodes", self._owner, self.name, len(self.cache.nodes))
        backoff.reset()
        check = asyncio.create_task(self._check_quorum(client))
        try:
            watched = (keys.STATE, keys.config_key(self.name))
            async with aclosing(client.watch(watched, result.revision + 1)) as changes:
                async for change in changes:
                    self._on_events(change)
        finally:
            check.cancel()

    async def _read_config(self, client: EtcdClient) -> StoredConfig:
        self._state = replace(self._state, cluster_id=None)
        key = keys.config_key(self.name)
        value = (await _await_keys(client, key, {key}))[key]
        try:
            config = keys.read_config(value)
        except (ValueError, TypeError) as error:
            raise EtcdRequestError(f"cannot decode {key}: {error}") from error
        self._state = replace(self._state, cluster_id=config.cluster_id)
        return config

    def _on_events(self, changes: tuple[KeyEvent, ...]) -> None:
        if any(change.key == keys.config_key(self.name) for change in changes):
            raise EtcdRequestError(f"cluster {self.name} changed its configuration")
        self.cache.apply_events(changes)
        self._changed()

    async def _check_quorum(self, client: EtcdClient) -> None:
        """Poll etcd's heartbeat key, and on the first error close the connection, which ends the watch.

        This detects an etcd that stays connected but stops responding.
        """
        while True:
            await asyncio.sleep(QUORUM_CHECK_S)
            try:
                await client.get(keys.HEARTBEAT)
            except EtcdError:
                client.close()
                return

    def _record_failure(self, error: EtcdError) -> None:
        state = self._state
        if str(error) != state.last_error:
            log.info("%s: cluster %s: %s", self._owner, self.name, error)
        self._state = replace(
            state,
            connected=False,
            ready=False,
            status=f"Err: quorum check failed: {error}" if state.synced else WAITING,
            failures=state.failures + 1,
            last_error=str(error),
        )


class ClusterIds:
    """Tracks the IDs of connected clusters. They must be unique, because numeric identities embed them."""

    def __init__(self, name: str, local_id: int) -> None:
        self._local_name = name
        self._local_id = local_id
        self._reserved: dict[int, str] = {}

    def accept(self, name: str, config: StoredConfig) -> None:
        """Reserve the ID of cluster `name`. Raises EtcdRequestError if the ID is unset or another cluster has it."""
        cluster_id = config.cluster_id
        if not cluster_id:
            raise EtcdRequestError(f"cluster {name} has no cluster id")
        if cluster_id == self._local_id:
            raise EtcdRequestError(
                f"cluster {name} shares cluster id {cluster_id} with the local cluster {self._local_name}"
            )
        if self._reserved.get(cluster_id, name) != name:
            raise EtcdRequestError(f"cluster {name} shares cluster id {cluster_id} with {self._reserved[cluster_id]}")
        self.release(name)
        self._reserved[cluster_id] = name

    def release(self, name: str) -> None:
        """Release a cluster's ID."""
        self._reserved = {cluster_id: other for cluster_id, other in self._reserved.items() if other != name}


async def _await_keys(client: EtcdClient, prefix: str, required: set[str]) -> Mapping[str, bytes]:
    """Wait until all required keys exist, and return the keys and values under the prefix."""
    result = await client.get_prefix(prefix)
    values = {row.key: row.value for row in result.items}
    if required <= values.keys():
        return values
    async with aclosing(client.watch([prefix], result.revision + 1)) as changes:
        async for batch in changes:
            for change in batch:
                if change.value is None:
                    values.pop(change.key, None)
                else:
                    values[change.key] = change.value
            if required <= values.keys():
                return values
    raise AssertionError("a watch can only end with an error")


def _set[Value](cache: dict[str, Value], key: str, value: Value | None) -> None:
    if value is None:
        cache.pop(key, None)
    else:
        cache[key] = value


def _healthy_status(cluster: int) -> str:
    quorum = "has-quorum=true: endpoint status checks are disabled"
    return f"etcd: 1/1 connected, leases=0, lock leases=0, {quorum}, ID: {cluster:x}"
