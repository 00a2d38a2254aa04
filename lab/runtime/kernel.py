"""Configure network namespaces with pyroute2 and `nft`, and detect kernel features. All calls block."""

import os
import socket
import struct
import subprocess
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import cache
from ipaddress import IPv4Interface
from itertools import count
from socket import if_nametoindex
from typing import Any

from meshproof.lab.runtime import netns

_PRIORITIES = count()

_TCP_MD5SIG = 14
# struct tcp_md5sig: peer, flags, prefix length, key length, device, key
_SIGNATURE = struct.Struct("=H2x4s120xBBHi80s")


class KernelError(Exception):
    """A netlink request or an `nft` command failed."""


class _IpRoute:
    """A `pyroute2.IPRoute` that is confined to `thread`.

    IPRoute runs an event loop for each request, which fails in a thread that already runs one.
    """

    def __init__(self, thread: ThreadPoolExecutor) -> None:
        from pyroute2 import IPRoute

        self._thread = thread
        self._ip = thread.submit(IPRoute, groups=0).result()

    def __getattr__(self, method: str) -> Callable[..., Any]:
        def request(*arguments: object, **keywords: object) -> object:
            reply = getattr(self._ip, method)(*arguments, **keywords)
            return list(reply) if isinstance(reply, Iterator) else reply  # a dump is read lazily

        return lambda *arguments, **keywords: self._thread.submit(request, *arguments, **keywords).result()


class Netlink:
    """Netlink requests in one network namespace, with devices given by name. Keywords are those of pyroute2.

    Attributes:
        ip: has the methods of `pyroute2.IPRoute`, for all other requests.
    """

    def __init__(self, ip: _IpRoute) -> None:
        self.ip = ip

    def add_veth(self, device: str, peer: str, peer_namespace: str, mtu: int) -> None:
        """Create a veth pair whose other end is in `peer_namespace`."""
        with netns.path(peer_namespace).open() as namespace:
            other_end = {"ifname": peer, "mtu": mtu, "net_ns_fd": namespace.fileno()}
            self.ip.link("add", ifname=device, kind="veth", mtu=mtu, peer=other_end)

    def set_up(self, device: str, address: IPv4Interface | None = None, **attributes: object) -> None:
        """Add an address to a device unless it has it, set its attributes, and bring it up."""
        index = if_nametoindex(device)
        if address:
            self.ip.addr("replace", index=index, address=str(address.ip), prefixlen=address.network.prefixlen)
        self.ip.link("set", index=index, state="up", **attributes)

    def set_route(self, destination: object, device: str = "", via: object = None, **attributes: object) -> None:
        """Add or replace a route to `destination` through `device`, the gateway `via`, or both.

        The defaults are those of `ip route add`, because that command restores the routes after a fault.
        """
        route: dict[str, object] = {"dst": str(destination), "proto": "boot"}
        if device:
            route |= {"oif": if_nametoindex(device), "scope": "universe" if via else "link"}
        if via:
            route["gateway"] = str(via)
        self.ip.route("replace", **route | attributes)


@contextmanager
def netlink(namespace: str) -> Iterator[Netlink]:
    """Move this thread into a network namespace and yield a netlink client; do not `await`. Raises KernelError."""
    from pyroute2 import NetlinkError  # slow to import, and most of the lab's processes do not need it

    try:
        # The new thread inherits the namespace.
        with netns.inside(namespace), ThreadPoolExecutor(1) as thread, closing(_IpRoute(thread)) as ip:
            yield Netlink(ip)
    except (NetlinkError, OSError) as error:
        raise KernelError(f"in {namespace}: netlink request failed: {error}") from error


def delete_link(namespace: str, device: str) -> None:
    """Delete a device with its addresses and routes, if it and the namespace exist."""
    with suppress(KernelError), netlink(namespace) as net:
        net.ip.link("del", index=if_nametoindex(device))


def load_rules(namespace: str, table: str, rules: str) -> None:
    """Atomically replace one nftables table, such as "ip calico". Raises KernelError."""
    load_tables(namespace, {table: rules})


def load_tables(namespace: str, tables: Mapping[str, str]) -> None:
    """Atomically replace nftables tables, given as {"FAMILY NAME": definition}. Raises KernelError."""
    # Declare each table first, so that the deletion succeeds if it does not exist.
    script = "".join(f"table {table}\ndelete table {table}\n{rules}" for table, rules in tables.items())
    # The new filter chains hook in after the old ones, so that one of the two applies to a packet in transit.
    script = script.replace(" priority filter\n", f" priority {next(_PRIORITIES)}\n")
    result = _nft(namespace, "-f", "-", script=script)
    if result.returncode:
        raise KernelError(f"in {namespace}: cannot load table {', '.join(tables)}: {' '.join(result.stderr.split())}")


def has_table(namespace: str, table: str) -> bool:
    """Return whether the nftables table "FAMILY NAME" exists."""
    try:
        return _nft(namespace, "list", "table", *table.split()).returncode == 0
    except KernelError:
        return False


def _nft(namespace: str, *arguments: str, script: str = "") -> subprocess.CompletedProcess[str]:
    """Run `nft` in a network namespace with `script` on stdin. Raises KernelError if `nft` or the netns is missing.

    `nft` has no namespace option, and setns(2) is cheaper than `nsenter`.
    """
    try:
        with netns.inside(namespace):
            return subprocess.run(["nft", *arguments], input=script, capture_output=True, text=True)
    except FileNotFoundError as error:
        raise KernelError(f"in {namespace}: cannot run nft {' '.join(arguments)}: {error}") from error


def schedule_first() -> None:
    """Raise this process's priority if permitted. Like the kernel, a packet relay must not wait for a time slice."""
    try:
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    except PermissionError:
        with suppress(PermissionError):
            os.nice(-20)


@cache
def supports_tcp_md5() -> bool:
    """Return whether the kernel supports TCP MD5 signatures (RFC 2385, CONFIG_TCP_MD5SIG)."""
    key = b"trial"
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as sock:
        option = _SIGNATURE.pack(socket.AF_INET, socket.inet_aton("127.0.0.1"), 0, 0, len(key), 0, key)
        try:
            sock.setsockopt(socket.IPPROTO_TCP, _TCP_MD5SIG, option)
        except OSError:
            return False
    return True
