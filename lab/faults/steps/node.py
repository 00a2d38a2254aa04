"""Steps on a node (nftables filters, background scripts), and conditions on its kernel state."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from ipaddress import IPv4Address
from typing import Any

from lab.faults.control import wait_for
from lab.faults.model import PLANTED_TABLE, Confirm, Control, Filter
from lab.runtime.identities import ADMIN
from lab.topology import API_SERVER_PORT, LabNode, LabRegion


def place(node: LabNode) -> str:
    """A node as `Control.run` names it."""
    return f"{node.region}/{node.alias}"


def kernel_routes(control: Control, where: str, prefix: str | None = None) -> list[dict[str, Any]]:
    """The main table of a node, or the routes of exactly one prefix of it, as `ip -j route` tells them."""
    argv = ["ip", "-j", "-d", "route", "show", "table", "main"] + (["exact", prefix] if prefix else [])
    found: list[dict[str, Any]] = json.loads(control.run(where, argv).out or "[]")
    return found


def route_is_gone(node: LabNode, prefix: object) -> Confirm:
    """The node's kernel has no usable route of that prefix."""
    return lambda control: all(
        route.get("type", "unicast") != "unicast" for route in kernel_routes(control, place(node), str(prefix))
    )


def route_is_there(node: LabNode, prefix: object) -> Confirm:
    """The node's kernel has a route of that prefix, of whatever kind."""
    return lambda control: bool(kernel_routes(control, place(node), str(prefix)))


def table_is_loaded(where: str) -> Confirm:
    """The planted packet filter is in the kernel."""
    return lambda control: control.run(where, ["nft", "list", "table", *PLANTED_TABLE], check=False).code == 0


def command_succeeds(where: str, argv: Sequence[str], *, succeeds: bool = True) -> Confirm:
    """That command at that place ends with 0, or does not."""
    return lambda control: (control.run(where, argv, check=False).code == 0) is succeeds


def dropped(node: LabNode, match: str) -> Filter:
    """The node drops what it forwards and that matches."""
    return Filter(place(node), _drops(match))


def dropped_in(region: LabRegion, match: str) -> tuple[Filter, ...]:
    """All nodes of the region do."""
    return filtered_in(region, _drops(match))


def _drops(match: str) -> str:
    return f"  chain forward {{ type filter hook forward priority -10; {match} counter drop; }}"


def filtered_in(region: LabRegion, chains: str) -> tuple[Filter, ...]:
    """All nodes of the region have those chains, as nftables writes them."""
    return tuple(Filter(place(node), chains) for node in region.nodes)


def between(source: LabRegion, target: LabRegion) -> str:
    """What pods of one region send to those of another, as nftables matches it."""
    return f"ip saddr {source.plan.pod_cidr} ip daddr {target.plan.pod_cidr}"


@dataclass(frozen=True)
class FullMap:
    """A node delivers to the pods that it has and to one more, and then has no room for a further one.

    So does a BPF map, an ipset or a neighbour table that is full. The one more is the verifier's standing probe.
    """

    node: LabNode

    def apply(self, control: Control) -> None:
        """Load a packet filter whose set of known pods has one free place."""
        pods = control.get(self.node.region, "/api/v1/pods") or {}
        known = sorted(
            {
                address
                for pod in pods.get("items", ())
                if pod["spec"].get("nodeName") == self.node.name and not pod["spec"].get("hostNetwork")
                for address in (pod.get("status", {}).get("podIP"),)
                if address
            }
        )
        elements = f"elements = {{ {', '.join(known)} }}" if known else ""
        self._filter(
            f"  set known {{ type ipv4_addr; flags dynamic; size {len(known) + 1}; {elements} }}\n"
            "  chain deliver { ip daddr @known accept; add @known { ip daddr } accept; counter drop; }\n"
            f"  chain forward {{ type filter hook forward priority -10; ip daddr {self.node.block} jump deliver; }}"
        ).apply(control)

    def heal(self, control: Control, memory: None) -> None:
        """Take the packet filter away."""
        self._filter("").heal(control, None)

    def _filter(self, body: str) -> Filter:
        return Filter(place(self.node), body)


@dataclass(frozen=True)
class DropsUnlessServed:
    """A node that forwards nothing while all of those addresses refuse it at that port, or say that nobody is there.

    So does a health script that takes a node out of service because something else is down. It takes a slow answer for
    no refusal, and leaves alone whom the node has a session with: BIRD takes a second connection of a peer with
    graceful restart for the peer's restart, and gives up the session.

    Attributes:
        settled: for so long they must have answered again until it forwards.
    """

    node: LabNode
    addresses: tuple[IPv4Address, ...]
    port: int
    settled: timedelta = timedelta(0)

    def apply(self, control: Control) -> str:
        """Start the script; what is remembered is its pid."""
        words = (str(self.port), str(self.settled.total_seconds()), *map(str, self.addresses))
        return begin(control, place(self.node), _WATCHDOG, *words)

    def heal(self, control: Control, memory: str) -> None:
        """End it, and let the node forward."""
        control.run(place(self.node), ["kill", memory], check=False)
        Filter(place(self.node), "").heal(control, None)


WATCHDOG_NAME = "drops-unless-served"


def begin(control: Control, where: str, program: str, *words: str) -> str:
    """Start a Python program there that goes on by itself; its pid."""
    script = 'setsid python3 -I -S -c "$0" "$@" < /dev/null > /dev/null 2>&1 & echo $!'
    return control.run(where, ["sh", "-c", script, program, *words]).out.strip()


_WATCHDOG = f"""
# {WATCHDOG_NAME}
import socket, subprocess, sys, time
table = "{" ".join(PLANTED_TABLE)}"
rules = "table " + table + " {{\\n chain forward {{ type filter hook forward priority -10; policy drop; }}\\n}}\\n"
port = int(sys.argv[1])
def in_session(address):
    far, ports = socket.inet_aton(address)[::-1].hex().upper() + ":", "%04X" % port
    with open("/proc/net/tcp") as connections:
        for _, near, remote, state, *_ in map(str.split, connections):
            if state == "01" and remote.startswith(far) and ports in (near[-4:], remote[-4:]):
                return True
    return False
def away(address):
    if in_session(address):
        return False
    try:
        socket.create_connection((address, port), 0.5).close()
    except TimeoutError:
        return False
    except OSError:
        return True
    return False
dropping, until = False, 0.0
while True:
    now = time.monotonic()
    if all(map(away, sys.argv[3:])):
        until = now + float(sys.argv[2])
        down = True
    else:
        down = now < until
    if down != dropping:
        subprocess.run(["nft", "-f", "-"], input=rules if down else "delete table " + table, text=True)
        dropping = down
    time.sleep(0.1)
"""


CORDON_WITHIN = timedelta(seconds=10)
"""How long it may take until something comes of cordoning a node, or of uncordoning it."""


@dataclass(frozen=True)
class WhileCordoned:
    """A program that does something to a node for as long as that is cordoned.

    So does automation that takes a node out of service before it is empty.

    Attributes:
        node: whose cordon it looks for.
        region: the node's.
        host: where it runs.
        commands: what it does, and what undoes it.
    """

    node: LabNode
    region: LabRegion
    host: LabNode
    commands: Callable[[Control], tuple[Sequence[str], Sequence[str]]]

    def apply(self, control: Control) -> str:
        """Start the program; what is remembered is its pid."""
        server, tokens = self.region.nodes[0].address, control.pki / self.region.name / "tokens.json"
        told = [str(server), API_SERVER_PORT, str(tokens), ADMIN.user, node_path(self.node), *self.commands(control)]
        return begin(control, place(self.host), _FOLLOW_CORDON, json.dumps(told))

    def heal(self, control: Control, memory: str) -> None:
        """End it; it undoes what it did."""
        control.run(place(self.host), ["kill", memory], check=False)


def node_path(node: LabNode) -> str:
    """Where the API has a node."""
    return f"/api/v1/nodes/{node.name}"


def when_cordoned(node: LabNode, effect: Confirm) -> Confirm:
    """That is so once the node is cordoned, and no more once it is not; it is cordoned to see that."""

    def cordon(control: Control, *, to: bool | None) -> None:
        control.patch(node.region, node_path(node), {"spec": {"unschedulable": to}})

    def confirm(control: Control) -> bool:
        cordon(control, to=True)
        try:
            wait_for(lambda: effect(control), CORDON_WITHIN, f"what is done when {node.name} is cordoned")
        finally:
            cordon(control, to=None)
        wait_for(lambda: not effect(control), CORDON_WITHIN, f"{node.name} to be as before it was cordoned")
        return True

    return confirm


@dataclass(frozen=True)
class WhileRefused:
    """A program that does something for as long as an address refuses connections at a port.

    So does automation that draws conclusions from the loss of something else.

    Attributes:
        host: where it runs.
        commands: what it does, and what undoes it.
    """

    host: LabNode
    address: IPv4Address
    port: int
    commands: Callable[[Control], tuple[Sequence[str], Sequence[str]]]

    def apply(self, control: Control) -> str:
        """Start the program; what is remembered is its pid."""
        told = [str(self.address), self.port, *self.commands(control)]
        return begin(control, place(self.host), _FOLLOW_PORT, json.dumps(told))

    def heal(self, control: Control, memory: str) -> None:
        """End it; it undoes what it did."""
        control.run(place(self.host), ["kill", memory], check=False)

    def runs(self, control: Control) -> bool:
        """The program is there."""
        return control.run(place(self.host), ["pgrep", "-f", FOLLOWER_NAME], check=False).code == 0


_FOLLOW = """
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
begun = False
try:
    while True:
        if holds() != begun:
            begun = not begun
            subprocess.run(begin if begun else end)
        time.sleep(0.2)
finally:
    if begun:
        subprocess.run(end)
"""
"""Runs one command when something begins to hold, and the other when it no longer does, or at its own end."""

FOLLOWER_NAME = "does-while-refused"

_FOLLOW_PORT = f"""
# {FOLLOWER_NAME}
import json, signal, socket, subprocess, sys, time
address, port, begin, end = json.loads(sys.argv[1])
def holds():
    try:
        socket.create_connection((address, port), 0.5).close()
    except ConnectionRefusedError:
        return True
    except OSError:
        return begun
    return False
{_FOLLOW}"""

_FOLLOW_CORDON = f"""
import http.client, json, signal, ssl, subprocess, sys, time
server, port, tokens, user, path, begin, end = json.loads(sys.argv[1])
token = next(each["token"] for each in json.load(open(tokens)) if each["user"] == user)
api = http.client.HTTPSConnection(server, port, context=ssl._create_unverified_context())
def holds():
    api.request("GET", path, headers={{"Authorization": "Bearer " + token}})
    return bool(json.load(api.getresponse())["spec"].get("unschedulable"))
{_FOLLOW}"""
