"""Steps on a node (nftables filters, background scripts), and conditions on its kernel state."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from ipaddress import IPv4Address
from typing import Any

from lab.faults.control import wait_for
from lab.faults.model import PLANTED_TABLE, Confirm, Control, NftFilter
from lab.runtime.identities import ADMIN
from lab.runtime.namespace_exec import command_at
from lab.topology import API_SERVER_PORT, LabNode, LabRegion


def node_location(node: LabNode) -> str:
    """Return the `Control.run` location of a node."""
    return f"{node.region}/{node.alias}"


def in_node(node: LabNode, *argv: str) -> tuple[str, ...]:
    """Return a command that runs in a real node's file system and PID namespace."""
    return tuple(command_at(node.netns, argv))


def kernel_routes(control: Control, location: str, prefix: str | None = None) -> list[dict[str, Any]]:
    """Return the `ip -j route` entries of the main table, optionally for one exact prefix."""
    argv = ["ip", "-j", "-d", "route", "show", "table", "main"] + (["exact", prefix] if prefix else [])
    routes: list[dict[str, Any]] = json.loads(control.run(location, argv).out or "[]")
    return routes


def route_is_absent(node: LabNode, prefix: object) -> Confirm:
    """Confirm that a node's FIB has no unicast route for a prefix."""
    return lambda control: all(
        route.get("type", "unicast") != "unicast" for route in kernel_routes(control, node_location(node), str(prefix))
    )


def route_exists(node: LabNode, prefix: object) -> Confirm:
    """Confirm that a node's FIB has a route of any type for a prefix."""
    return lambda control: bool(kernel_routes(control, node_location(node), str(prefix)))


def table_is_loaded(location: str) -> Confirm:
    """Confirm that the injected nftables table is loaded."""
    return lambda control: control.run(location, ["nft", "list", "table", *PLANTED_TABLE], check=False).code == 0


def command_succeeds(location: str, argv: Sequence[str], *, succeeds: bool = True) -> Confirm:
    """Confirm that a command exits, or does not exit, with 0."""
    return lambda control: (control.run(location, argv, check=False).code == 0) is succeeds


def drop_on_node(node: LabNode, match: str) -> NftFilter:
    """Return a step that drops matching forwarded packets on a node."""
    return NftFilter(node_location(node), _drop_chain(match))


def drop_in_region(region: LabRegion, match: str) -> tuple[NftFilter, ...]:
    """Return steps that drop matching forwarded packets on every node of a region."""
    return filter_region(region, _drop_chain(match))


def _drop_chain(match: str) -> str:
    return f"  chain forward {{ type filter hook forward priority -10; {match} counter drop; }}"


def filter_region(region: LabRegion, chains: str) -> tuple[NftFilter, ...]:
    """Return steps that load nftables chains on every node of a region."""
    return tuple(NftFilter(node_location(node), chains) for node in region.nodes)


def match_pod_traffic(source: LabRegion, target: LabRegion) -> str:
    """Return the nftables match for pod traffic from one region to another."""
    return f"ip saddr {source.plan.pod_cidr} ip daddr {target.plan.pod_cidr}"


@dataclass(frozen=True)
class FillEndpointMap:
    """Simulate a full BPF map, ipset or neighbour table: new pods on the node are unreachable.

    One entry is left free for the suite's long-lived probe pod.
    """

    node: LabNode

    def apply(self, control: Control) -> None:
        """Load a filter whose set holds the existing pod IPs and one free entry."""
        pods = control.get(self.node.region, "/api/v1/pods") or {}
        pod_ips = sorted(
            {
                address
                for pod in pods.get("items", ())
                if pod["spec"].get("nodeName") == self.node.name and not pod["spec"].get("hostNetwork")
                for address in (pod.get("status", {}).get("podIP"),)
                if address
            }
        )
        elements = f"elements = {{ {', '.join(pod_ips)} }}" if pod_ips else ""
        self._filter(
            f"  set known {{ type ipv4_addr; flags dynamic; size {len(pod_ips) + 1}; {elements} }}\n"
            "  chain deliver { ip daddr @known accept; add @known { ip daddr } accept; counter drop; }\n"
            f"  chain forward {{ type filter hook forward priority -10; ip daddr {self.node.block} jump deliver; }}"
        ).apply(control)

    def heal(self, control: Control, saved: None) -> None:
        """Remove the filter."""
        self._filter("").heal(control, None)

    def _filter(self, body: str) -> NftFilter:
        return NftFilter(node_location(self.node), body)


@dataclass(frozen=True)
class ForwardingWatchdog:
    """Run a health script that stops forwarding on a node while all `addresses` refuse `port` or are unreachable.

    A timeout does not count as a failure. Addresses with an established connection are not probed: with graceful
    restart, BIRD treats a second connection as a peer restart and drops the session. API servers are always probed,
    because a kubelet's idle connection outlasts a short outage.

    Attributes:
        hold_down: how long the node keeps dropping after an address has recovered.
    """

    node: LabNode
    addresses: tuple[IPv4Address, ...]
    port: int
    hold_down: timedelta = timedelta(0)

    def apply(self, control: Control) -> str:
        """Start the script and return its PID."""
        args = (str(self.port), str(self.hold_down.total_seconds()), *map(str, self.addresses))
        return start_script(control, node_location(self.node), _WATCHDOG_SCRIPT, *args)

    def heal(self, control: Control, saved: str) -> None:
        """Stop the script and restore forwarding."""
        control.run(node_location(self.node), ["kill", saved], check=False)
        NftFilter(node_location(self.node), "").heal(control, None)


WATCHDOG_NAME = "forwarding-watchdog"


def start_script(control: Control, location: str, program: str, *args: str) -> str:
    """Start Python source code in a new session at a location and return its PID."""
    script = 'setsid python3 -I -S -c "$0" "$@" < /dev/null > /dev/null 2>&1 & echo $!'
    return control.run(location, ["sh", "-c", script, program, *args]).out.strip()


_WATCHDOG_SCRIPT = f"""
# {WATCHDOG_NAME}
import socket, subprocess, sys, time
table = "{" ".join(PLANTED_TABLE)}"
rules = "table " + table + " {{\\n chain forward {{ type filter hook forward priority -10; policy drop; }}\\n}}\\n"
port = int(sys.argv[1])
def in_session(address):
    peer, port_hex = socket.inet_aton(address)[::-1].hex().upper() + ":", "%04X" % port
    with open("/proc/net/tcp") as connections:
        for _, local, remote, state, *_ in map(str.split, connections):
            if state == "01" and remote.startswith(peer) and port_hex in (local[-4:], remote[-4:]):
                return True
    return False
def is_down(address):
    if port != {API_SERVER_PORT} and in_session(address):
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
    if all(map(is_down, sys.argv[3:])):
        until = now + float(sys.argv[2])
        down = True
    else:
        down = now < until
    if down != dropping:
        subprocess.run(["nft", "-f", "-"], input=rules if down else "delete table " + table, text=True)
        dropping = down
    time.sleep(0.1)
"""


CORDON_TIMEOUT = timedelta(seconds=10)
"""How long a cordon or uncordon may take to have its effect."""


@dataclass(frozen=True)
class WhileCordoned:
    """Simulate automation that takes a node out of service on cordon, before it is drained.

    Attributes:
        node: the node to watch, in `region`.
        host: the node that runs the script.
        commands: returns the commands to run on cordon and on uncordon.
    """

    node: LabNode
    region: LabRegion
    host: LabNode
    commands: Callable[[Control], tuple[Sequence[str], Sequence[str]]]

    def apply(self, control: Control) -> str:
        """Start the script and return its PID."""
        server, tokens = self.region.nodes[0].address, control.pki / self.region.name / "tokens.json"
        args = [str(server), API_SERVER_PORT, str(tokens), ADMIN.user, node_path(self.node), *self.commands(control)]
        return start_script(control, node_location(self.host), _WATCH_CORDON_SCRIPT, json.dumps(args))

    def heal(self, control: Control, saved: str) -> None:
        """Stop the script, which reverts its change."""
        control.run(node_location(self.host), ["kill", saved], check=False)


def node_path(node: LabNode) -> str:
    """Return the API path of a Node."""
    return f"/api/v1/nodes/{node.name}"


def when_cordoned(node: LabNode, effect: Confirm) -> Confirm:
    """Cordon and uncordon a node to confirm that `effect` holds only while it is cordoned."""

    def cordon(control: Control, *, unschedulable: bool | None) -> None:
        control.patch(node.region, node_path(node), {"spec": {"unschedulable": unschedulable}})

    def confirm(control: Control) -> bool:
        cordon(control, unschedulable=True)
        try:
            wait_for(lambda: effect(control), CORDON_TIMEOUT, f"the cordon of {node.name} to take effect")
        finally:
            cordon(control, unschedulable=None)
        wait_for(lambda: not effect(control), CORDON_TIMEOUT, f"the uncordon of {node.name} to take effect")
        return True

    return confirm


@dataclass(frozen=True)
class WhileRefused:
    """Simulate automation that reacts while a TCP port refuses connections.

    Attributes:
        host: the node that runs the script.
        commands: returns the commands to run when the port closes and when it reopens.
    """

    host: LabNode
    address: IPv4Address
    port: int
    commands: Callable[[Control], tuple[Sequence[str], Sequence[str]]]

    def apply(self, control: Control) -> str:
        """Start the script and return its PID."""
        args = [str(self.address), self.port, *self.commands(control)]
        return start_script(control, node_location(self.host), _WATCH_PORT_SCRIPT, json.dumps(args))

    def heal(self, control: Control, saved: str) -> None:
        """Stop the script, which reverts its change."""
        control.run(node_location(self.host), ["kill", saved], check=False)

    def is_active(self, control: Control) -> bool:
        """Confirm that the script is running."""
        return control.run(node_location(self.host), ["pgrep", "-f", _PORT_WATCHER_NAME], check=False).code == 0


_WATCH_LOOP = """
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
active = False
try:
    while True:
        if condition() != active:
            active = not active
            subprocess.run(inject if active else revert)
        time.sleep(0.2)
finally:
    if active:
        subprocess.run(revert)
"""
"""Runs `inject` when `condition()` becomes true, and `revert` when it becomes false or on SIGTERM."""

_PORT_WATCHER_NAME = "refused-port-watcher"

_WATCH_PORT_SCRIPT = f"""
# {_PORT_WATCHER_NAME}
import json, signal, socket, subprocess, sys, time
address, port, inject, revert = json.loads(sys.argv[1])
def condition():
    try:
        socket.create_connection((address, port), 0.5).close()
    except ConnectionRefusedError:
        return True
    except OSError:
        return active
    return False
{_WATCH_LOOP}"""

_WATCH_CORDON_SCRIPT = f"""
import http.client, json, signal, ssl, subprocess, sys, time
server, port, tokens, user, path, inject, revert = json.loads(sys.argv[1])
token = next(each["token"] for each in json.load(open(tokens)) if each["user"] == user)
api = http.client.HTTPSConnection(server, port, context=ssl._create_unverified_context())
def condition():
    api.request("GET", path, headers={{"Authorization": "Bearer " + token}})
    return bool(json.load(api.getresponse())["spec"].get("unschedulable"))
{_WATCH_LOOP}"""
