"""Keep a lab cluster's DNS pods in sync with its Corefile, Services and EndpointSlices.

Files reach the pods through a hostPath volume within a second; a ConfigMap volume can take a minute.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import AsyncIterator, Iterable, Iterator
from ipaddress import IPv4Address
from pathlib import Path

from lab.dns import server
from lab.dns.records import zone_file
from lab.dns.translation import COREFILE_KEY, CorefileError, RecursorConfig, translate
from lab.kube.client import Reflector, synced
from lab.runtime.agents_config import host_tree

log = logging.getLogger(__name__)

NAMESPACE = "kube-system"
DEBOUNCE_S = 0.05
POLL_INTERVAL_S = 0.05
START_TIMEOUT_S = 5.0
"""A server whose control socket does not respond by then is considered dead."""

_RELOAD_COMMAND, _RESTART_COMMAND = "reload-zones", "quit"
_CUSTOM = "coredns-custom"


class RecursorController:
    """Configures PowerDNS Recursor on the nodes of one cluster.

    `config_maps` watches kube-system, and `address` is the DNS ClusterIP.
    """

    def __init__(
        self,
        services: Reflector,
        slices: Reflector,
        config_maps: Reflector,
        nodes: Iterable[str],
        address: IPv4Address,
    ) -> None:
        self._services = services
        self._slices = slices
        self._config_maps = config_maps
        self._address = address
        self._nodes = [_NodeDns(host_tree(node)) for node in nodes]

    async def run(self) -> None:
        """Run until cancelled. The caller runs the reflectors."""
        async with asyncio.TaskGroup() as tasks:
            async for _ in _changes(self._services, self._slices, self._config_maps):
                for command, folder in self._update():
                    tasks.create_task(_send_command(command, folder))

    def _update(self) -> Iterator[tuple[str, Path]]:
        """Update all files and yield (rec_control command, server directory) for each affected server."""
        files = _config_files(self._config_maps)
        zones: dict[tuple[str, int], str] = {}
        for node in self._nodes:
            restart = bool(files) and node.configure(files, self._address)
            reload = False
            for zone, ttl in (node.running or RecursorConfig()).local.items():
                if (zone, ttl) not in zones:
                    zones[zone, ttl] = zone_file(zone, ttl, self._address, self._services, self._slices)
                reload |= _write(node.folder / server.ZONES / zone, zones[zone, ttl])
            # Write the arguments file last: servers start as soon as it exists.
            if node.running:
                for name, text in server.files(node.running).items():
                    _write(node.folder / name, text)
            if restart or reload:
                command = _RESTART_COMMAND if restart else _RELOAD_COMMAND
                yield from ((command, folder) for folder in server.server_directories(node.folder))


class CorefileSync:
    """Copies the Corefile and its imports from the kube-system ConfigMaps to the nodes, for a real CoreDNS."""

    def __init__(self, config_maps: Reflector, nodes: Iterable[str]) -> None:
        self._config_maps = config_maps
        self._folders = [host_tree(node) / server.FOLDER for node in nodes]

    async def run(self) -> None:
        """Run until cancelled. The caller runs the reflector."""
        async for _ in _changes(self._config_maps):
            # Write imported files before the Corefile.
            for name, text in reversed(_config_files(self._config_maps)):
                config_map, _, key = name.partition("/")
                for folder in self._folders:
                    _write(folder / server.CUSTOM / key if config_map == _CUSTOM else folder / key, text)


class _NodeDns:
    """The DNS configuration of one node; `running` is the last valid one."""

    def __init__(self, tree: Path) -> None:
        self.folder = tree / server.FOLDER
        self.running: RecursorConfig | None = None
        self._resolver = tree / "etc/resolv.conf"
        self._last_files: tuple[tuple[str, str], ...] = ()

    def configure(self, files: tuple[tuple[str, str], ...], address: IPv4Address) -> bool:
        """Apply a configuration, or log why it is invalid. Return whether the servers must restart."""
        if files == self._last_files:
            return False
        first, self._last_files = not self._last_files, files
        error_file = self.folder / server.CONFIG_ERROR
        resolver = self._resolver.read_text() if self._resolver.exists() else ""
        try:
            translation = translate(files, resolver, (address,))
        except CorefileError as error:
            _write(error_file, f"{error}\n")
            if error.at_run_time:
                return not first
            if not first:
                self._append_log(
                    "[INFO] Reloading",
                    f"[ERROR] Restart failed: {error}",
                    f"[ERROR] plugin/reload: Corefile changed but reload failed: {error}",
                )
            return False
        error_file.unlink(missing_ok=True)
        previous, self.running = self.running, translation
        if not first:
            self._append_log("[INFO] Reloading", "[INFO] Reloading complete")
        return previous is not None and previous != translation

    def _append_log(self, *lines: str) -> None:
        """Append lines to the log of every DNS pod on the node."""
        with (self.folder / server.LOG).open("a") as file:
            file.writelines(f"{line}\n" for line in lines)


async def _changes(*reflectors: Reflector) -> AsyncIterator[None]:
    """Yield after the initial sync and after each burst of changes."""
    changed = asyncio.Event()
    for reflector in reflectors:
        reflector.add_handler(lambda _change: changed.set())
    await synced(*reflectors)
    changed.set()
    while True:
        await changed.wait()
        await asyncio.sleep(DEBOUNCE_S)
        changed.clear()
        yield


def _config_files(config_maps: Reflector) -> tuple[tuple[str, str], ...]:
    """Return (name, text) of the Corefile and its importable files, or () if the Corefile is missing."""
    corefile = (config_maps.get("coredns", NAMESPACE) or {}).get("data") or {}
    custom = (config_maps.get(_CUSTOM, NAMESPACE) or {}).get("data") or {}
    if server.COREFILE not in corefile:
        return ()
    return (COREFILE_KEY, corefile[server.COREFILE]), *(
        (f"{_CUSTOM}/{key}", text) for key, text in sorted(custom.items())
    )


async def _send_command(command: str, folder: Path) -> None:
    """Send a rec_control command, retrying while the server starts."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + START_TIMEOUT_S
    output = b""
    while folder.exists() and loop.time() < deadline:
        try:
            if command == _RESTART_COMMAND:
                (folder / server.RESTART_MARKER).touch()
            process = await asyncio.create_subprocess_exec(
                *server.control_command(command), cwd=folder, stdin=DEVNULL, stdout=PIPE, stderr=PIPE
            )
        except FileNotFoundError:  # the server exited and removed its directory
            return
        output, stderr = await process.communicate()
        if process.returncode == 0:
            return
        output = stderr or output
        await asyncio.sleep(POLL_INTERVAL_S)
    if folder.exists():
        log.warning("DNS server %s: rec_control %s failed: %s", folder.name, command, output.decode().strip())
        shutil.rmtree(folder, ignore_errors=True)


def _write(path: Path, text: str) -> bool:
    """Replace the file atomically if its content differs, and return whether it did."""
    if path.exists() and path.read_text() == text:
        return False
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_name(f".{path.name}")
    temporary.write_text(text)
    temporary.rename(path)
    return True
