"""Provide a client for the subset of the etcd v3 API that Cluster Mesh uses.

An `EtcdClient` is a single connection; long-running callers reconnect with a `Backoff`. Every call except a watch has a
deadline, and all failures raise `EtcdError`.

Only the generated messages of aetcd are used: its client has no TLS and cannot connect from another network namespace.
"""

import asyncio
import random
from collections.abc import AsyncGenerator, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any, Self

from aetcd import rpc
from grpclib.const import Cardinality, Status
from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError

from meshproof.lab.cilium.connection import (
    CompactedError,
    EtcdChannel,
    EtcdError,
    EtcdRequestError,
    EtcdTarget,
    EtcdUnreachableError,
    PermissionDeniedError,
    TlsCredentials,
    tls_context,
)

DEADLINE_S = 5.0
BATCH = 100
"""The operations in one transaction. etcd allows at most 128."""


@dataclass(frozen=True)
class KeyValue:
    """A key with its value and modification revision. `lease` is 0 if the key does not expire."""

    key: str
    value: bytes
    revision: int
    lease: int = 0


@dataclass(frozen=True)
class RangeResult:
    """The result of a range request at `revision`. `cluster` is the etcd cluster ID."""

    items: tuple[KeyValue, ...]
    revision: int
    cluster: int


@dataclass(frozen=True)
class KeyEvent:
    """An etcd watch event: `key` was set to `value`, or deleted if `value` is None."""

    key: str
    value: bytes | None


class EtcdPermission(Enum):
    """A role's permission on a key range, with etcd's enum values."""

    READ = 0
    READ_WRITE = 2


def prefix_end(prefix: str) -> bytes:
    """Return the exclusive range end that covers all keys with this prefix."""
    key = prefix.encode()
    return key[:-1] + bytes([key[-1] + 1]) if key else b"\0"


class EtcdClient:
    """A connection to etcd, usable as an async context manager."""

    def __init__(self, channel: EtcdChannel, target: EtcdTarget) -> None:
        self._channel = channel
        self.target = target

    @classmethod
    async def connect(cls, target: EtcdTarget, tls: TlsCredentials) -> EtcdClient:
        """Connect to the first of the target's addresses that responds.

        Raises:
            EtcdUnreachableError: no address accepts the connection.
            BadCertificateError: the client or the server rejected the other's certificate.
        """
        channel = EtcdChannel(target, tls_context(tls))
        await channel.__connect__()
        return cls(channel, target)

    @property
    def connected(self) -> bool:
        """Whether the connection is established."""
        return self._channel.is_open

    def close(self) -> None:
        """Close the connection."""
        self._channel.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_exception: object) -> None:
        self.close()

    async def get(self, key: str) -> KeyValue | None:
        """Return a key with its value and revision, or None if the key does not exist."""
        response = await self._range(key)
        return response.items[0] if response.items else None

    async def get_prefix(self, prefix: str) -> RangeResult:
        """Return all keys that start with `prefix`, with their values."""
        return await self._range(prefix, prefix_end(prefix))

    async def put(self, key: str, value: bytes, lease: int = 0) -> None:
        """Set an etcd key to `value`. The key expires with the lease whose ID is `lease`; 0 means never."""
        await self._call("KV/Put", key=key.encode(), value=value, lease=lease)

    async def delete(self, key: str) -> int:
        """Delete a key and return the number of deleted keys."""
        return int((await self._call("KV/DeleteRange", key=key.encode())).deleted)

    async def write(self, puts: Sequence[tuple[str, bytes]], deletes: Sequence[str] = (), lease: int = 0) -> None:
        """Put and delete keys, in transactions of at most `BATCH` operations."""
        operations = [{"request_put": {"key": key.encode(), "value": value, "lease": lease}} for key, value in puts]
        operations += [{"request_delete_range": {"key": key.encode()}} for key in deletes]
        for start in range(0, len(operations), BATCH):
            await self._call("KV/Txn", success=operations[start : start + BATCH])

    async def watch(self, prefixes: Iterable[str], revision: int) -> AsyncGenerator[tuple[KeyEvent, ...]]:
        """Yield batches of events for these prefixes from `revision` on, until the caller closes the generator.

        Raises:
            CompactedError: the revision was compacted.
            EtcdError: the watch was rejected or the connection was lost.
        """
        try:
            async with self._channel.request(
                "/etcdserverpb.Watch/Watch", Cardinality.STREAM_STREAM, rpc.WatchRequest, rpc.WatchResponse
            ) as stream:
                for prefix in prefixes:
                    create = {"key": prefix.encode(), "range_end": prefix_end(prefix), "start_revision": revision}
                    await stream.send_message(rpc.WatchRequest(create_request=create))
                async for response in stream:
                    if response.canceled:
                        raise _watch_error(response)
                    if response.events:
                        yield tuple(map(_key_event, response.events))
        except _RPC_ERRORS as error:
            raise self._convert_error("Watch", error) from error
        raise EtcdUnreachableError(f"etcd at {self.target} closed the watch")

    async def grant_lease(self, seconds: int) -> int:
        """Create a lease with this TTL and return its ID."""
        return int((await self._call("Lease/LeaseGrant", TTL=seconds)).ID)

    async def keep_alive(self, lease: int) -> bool:
        """Renew a lease once. Return False if it has expired."""
        response = await self._call("Lease/LeaseKeepAlive", Cardinality.STREAM_STREAM, ID=lease)
        return bool(response.TTL > 0)

    async def add_user(self, name: str, roles: Sequence[str]) -> None:
        """Add a user without a password, who authenticates by the common name of a client certificate."""
        await self._call("Auth/UserAdd", name=name, options={"no_password": True})
        for role in roles:
            await self._call("Auth/UserGrantRole", user=name, role=role)

    async def add_role(self, name: str, permission: EtcdPermission, ranges: Sequence[tuple[str, bytes]]) -> None:
        """Add a role with one permission on (key, range end) pairs. A range end of b"" means the single key."""
        await self._call("Auth/RoleAdd", name=name)
        for key, end in ranges:
            granted = rpc.Permission(permType=permission.value, key=key.encode(), range_end=end)
            await self._call("Auth/RoleGrantPermission", name=name, perm=granted)

    async def enable_authentication(self) -> None:
        """Start enforcing role permissions."""
        await self._call("Auth/AuthEnable")

    async def _range(self, key: str, end: bytes = b"") -> RangeResult:
        response = await self._call("KV/Range", key=key.encode(), range_end=end)
        items = (KeyValue(kv.key.decode(errors="replace"), kv.value, kv.mod_revision, kv.lease) for kv in response.kvs)
        return RangeResult(tuple(items), response.header.revision, response.header.cluster_id)

    async def _call(self, method: str, cardinality: Cardinality = Cardinality.UNARY_UNARY, **fields: object) -> Any:
        """Call "Service/Method" of etcd's rpc.proto with a request of these fields, and return the response."""
        service, name = method.split("/")
        signature = rpc.rpc_pb2.DESCRIPTOR.services_by_name[service].methods_by_name[name]
        request, response = getattr(rpc, signature.input_type.name), getattr(rpc, signature.output_type.name)
        path = f"/etcdserverpb.{method}"
        try:
            async with self._channel.request(path, cardinality, request, response, timeout=DEADLINE_S) as stream:
                await stream.send_message(request(**fields), end=True)
                return await stream.recv_message() or response()
        except _RPC_ERRORS as error:
            raise self._convert_error(method, error) from error

    def _convert_error(self, method: str, error: BaseException) -> EtcdError:
        _uncancel_task()
        operation = f"{method.split('/')[-1]} request to etcd at {self.target}"
        if isinstance(error, GRPCError):
            return _status_error(operation, error)
        if isinstance(error, TimeoutError):
            return EtcdUnreachableError(f"{operation}: no response within {DEADLINE_S:.0f} s")
        return self._channel.close_error() or EtcdUnreachableError(f"{operation}: the connection was lost")


def _uncancel_task() -> None:
    """Clear the cancellation requests that grpclib leaves on the current task.

    grpclib wakes the task of a failed call by cancelling it, sometimes twice, and never uncancels it. asyncio uses
    the number of requests to tell a timeout from a cancellation.
    """
    task = asyncio.current_task()
    while task is not None and task.cancelling():
        task.uncancel()


class Backoff:
    """Exponential backoff with jitter."""

    def __init__(self, min_s: float, max_s: float) -> None:
        self._min_s, self._max_s = min_s, max_s
        self._delay_s = min_s

    def reset(self) -> None:
        """Reset the delay after a successful attempt."""
        self._delay_s = self._min_s

    async def wait(self) -> None:
        """Wait before the next attempt."""
        await asyncio.sleep(self._delay_s * random.uniform(0.75, 1.0))  # noqa: S311 - jitter
        self._delay_s = min(2 * self._delay_s, self._max_s)


_RPC_ERRORS = (GRPCError, StreamTerminatedError, ProtocolError, OSError, TimeoutError)


def _key_event(event: rpc.Event) -> KeyEvent:
    return KeyEvent(event.kv.key.decode(errors="replace"), None if event.type == event.DELETE else event.kv.value)


def _watch_error(response: rpc.WatchResponse) -> EtcdError:
    reason = response.cancel_reason
    if response.compact_revision:
        return CompactedError(f"etcd has compacted its history up to revision {response.compact_revision}")
    if "permission denied" in reason:
        return PermissionDeniedError("permission denied")
    return EtcdRequestError(f"etcd cancelled the watch: {reason or 'no reason given'}")


def _status_error(operation: str, error: GRPCError) -> EtcdError:
    message = error.message or error.status.name
    if error.status in (Status.PERMISSION_DENIED, Status.UNAUTHENTICATED) or "permission denied" in message:
        return PermissionDeniedError(message)
    if error.status is Status.DEADLINE_EXCEEDED:
        return EtcdUnreachableError(f"{operation}: no response within {DEADLINE_S:.0f} s")
    if error.status is Status.UNAVAILABLE:
        return EtcdUnreachableError(f"{operation}: {message}")
    return EtcdRequestError(f"{operation}: {message}")
