"""Fault steps that alter the contents of a region's kvstore, as its etcd user root.

The nodes have no `etcdctl`, so the steps run this module in a node's network namespace, with the lab's etcd client.
"""

import asyncio
import json
import signal
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path

from meshproof.lab.access import python_module
from meshproof.lab.admin import LabAdmin, node_location
from meshproof.lab.cilium.connection import EtcdTarget, TlsCredentials
from meshproof.lab.cilium.etcd import EtcdClient
from meshproof.lab.cilium.keys import ADDRESSES, SERVICES
from meshproof.lab.topology import LabRegion
from tests.trials.faults.model import Confirm
from tests.trials.faults.steps.node import Reaction, RunProcess

_RUNNING = "planted/running"
"""The key that exists while a background action watches the kvstore."""


@dataclass(frozen=True)
class PutKvstoreKey:
    """Add a key to a region's kvstore."""

    region: LabRegion
    key: str
    value: str

    def apply(self, admin: LabAdmin) -> None:
        """Put the key."""
        _run(admin, self.region, "put", self.key, self.value)

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the key."""
        _run(admin, self.region, "delete", self.key)


def remove_key(region: LabRegion, key: str) -> Reaction:
    """Return a `Reaction`: commands that delete a key from a region's kvstore, and that restore its value."""

    def commands(admin: LabAdmin) -> tuple[Sequence[str], Sequence[str]]:
        value = _run(admin, region, "get", key)
        return _command(admin, region, "delete", key), _command(admin, region, "put", key, value)

    return commands


def restore_deleted(region: LabRegion, kind: str) -> RunProcess:
    """Return a step that keeps writing deleted entries back to a region's Cluster Mesh etcd.

    `kind` selects the entries: "addresses" for pod IPs, or "backends" for Service backends.
    """
    return RunProcess(node_location(region.nodes[0]), lambda admin: _command(admin, region, kind))


def is_restoring(region: LabRegion) -> Confirm:
    """Return a condition that the process started by `restore_deleted` is watching the region's kvstore."""
    return lambda admin: bool(_run(admin, region, "get", _RUNNING))


def _command(admin: LabAdmin, region: LabRegion, *action: str) -> list[str]:
    directory = admin.pki / "mesh" / str(region.plan.cluster_name)
    server = region.kvstore_host, str(region.nodes[0].address), str(region.kvstore_port)
    return python_module(__name__, str(directory), *server, *action)


def _run(admin: LabAdmin, region: LabRegion, *action: str) -> str:
    return admin.run(node_location(region.nodes[0]), _command(admin, region, *action)).out


async def _get(client: EtcdClient, key: str) -> None:
    if entry := await client.get(key):
        sys.stdout.buffer.write(entry.value)


async def _restore_addresses(client: EtcdClient) -> None:
    current = await client.get_prefix(ADDRESSES)
    known, restored = {entry.key: entry.value for entry in current.items}, set()
    try:
        await client.put(_RUNNING, b"true")
        async for events in client.watch([ADDRESSES], current.revision + 1):
            for event in events:
                if event.value is None:
                    restored.add(event.key)
                    await client.put(event.key, known[event.key])
                elif event.value != known.get(event.key):  # a new pod has the address
                    known[event.key] = event.value
                    restored.discard(event.key)
    finally:
        await client.write([], [*restored, _RUNNING])


async def _restore_backends(client: EtcdClient) -> None:
    known: dict[str, dict[str, object]] = {}
    try:
        revision = (await client.get_prefix(SERVICES)).revision
        await client.put(_RUNNING, b"true")
        async for events in client.watch([SERVICES], revision + 1):
            for event in events:
                if event.value is None:
                    known.pop(event.key, None)
                    continue
                service = json.loads(event.value)
                backends = known[event.key] = known.get(event.key, {}) | service["backends"]
                if backends != service["backends"]:
                    await client.put(event.key, json.dumps(service | {"backends": backends}).encode())
    finally:
        await client.delete(_RUNNING)


_ACTIONS: dict[str, Callable[..., Awaitable[object]]] = {
    "get": _get,
    "put": lambda client, key, value: client.put(key, value.encode()),
    "delete": EtcdClient.delete,
    "addresses": _restore_addresses,
    "backends": _restore_backends,
}


async def _main(directory: str, host: str, address: str, port: str, action: str, *arguments: str) -> None:
    tls = TlsCredentials(*(Path(directory, name).read_bytes() for name in ("../ca.pem", "root.pem", "root-key.pem")))
    async with await EtcdClient.connect(EtcdTarget(None, host, (IPv4Address(address),), int(port)), tls) as client:
        task = asyncio.ensure_future(_ACTIONS[action](client, *arguments))
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        with suppress(asyncio.CancelledError):
            await task


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
