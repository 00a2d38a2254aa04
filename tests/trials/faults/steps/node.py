"""Steps on a node (nftables filters, background scripts), and conditions on its kernel state."""

import json
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from ipaddress import IPv4Address
from typing import Any

from meshproof.kube.objects import is_ready
from meshproof.lab.admin import LabAdmin, in_node, node_location, wait_for
from meshproof.lab.topology import INTERNET, LabNode, LabRegion
from meshproof.probes.runtime.deploy import INIT_SCRIPT
from tests.trials.faults.model import PLANTED_TABLE, Confirm, Delete, NftFilter, RunCommand

SYN = "tcp flags & (syn | ack) == syn"
"""The nftables match for the first packet of a TCP connection. Dropping it spares established connections."""


def run_in_node(node: LabNode, inject: Sequence[str], revert: Sequence[str]) -> RunCommand:
    """Return a step that runs the command `inject` inside a node, and the command `revert` on healing."""
    return RunCommand(node_location(node), in_node(node, *inject), in_node(node, *revert))


def hang_process(node: LabNode, name: str, pod_uid: str = "") -> RunCommand:
    """Return a step that suspends a node's processes called `name`, such as "kubelet", with SIGSTOP.

    If `pod_uid` is given, only the processes in that pod are suspended.
    """
    files = f"$(grep -lsx {name} /proc/[0-9]*/comm | sed s/comm/mountinfo/)"
    mount = f"/pods/{pod_uid}/containers/" if pod_uid else "/"  # only a container has its termination log mounted
    pids = f"$(grep -ls {mount} /dev/null {files} | cut -d / -f 3)"
    return run_in_node(node, ("sh", "-c", f"kill -STOP {pids}"), ("sh", "-c", f"kill -CONT {pids}"))


@dataclass(frozen=True)
class DeviceDown:
    """Take a network device down, which also deletes its routes."""

    location: str
    device: str

    def apply(self, admin: LabAdmin) -> list[str]:
        """Take the device down, and return its previous routes except those from BIRD, which BIRD adds again itself."""
        routes = admin.run(self.location, ["ip", "route", "show", "dev", self.device]).out.splitlines()
        admin.run(self.location, ["ip", "link", "set", self.device, "down"])
        return [route for route in routes if "proto bird" not in route]

    def heal(self, admin: LabAdmin, saved: list[str]) -> None:
        """Bring the device up and add the `saved` routes: direct routes first, since routes via a gateway need them."""
        admin.run(self.location, ["ip", "link", "set", self.device, "up"])
        for route in sorted(saved, key=lambda route: " via " in route):
            admin.run(self.location, ["ip", "route", "replace", *route.split(), "dev", self.device])


@dataclass(frozen=True)
class RegisterAgain:
    """A fault step that deletes and recreates a Node object, so that it looks newly registered. Its pods stay."""

    node: LabNode

    def apply(self, admin: LabAdmin) -> None:
        """Delete the Node, and create it before the pod garbage collector notices."""
        before = Delete(self.node.region, node_path(self.node)).apply(admin)
        metadata = {key: before["metadata"][key] for key in ("name", "labels", "annotations")}
        admin.create(self.node.region, "/api/v1/nodes", before | {"metadata": metadata})

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Do nothing: the recreated Node stops looking new as it ages."""


def node_is_not_ready(node: LabNode) -> Confirm:
    """Return a condition that the Node is not Ready. Kubernetes takes about 50 s to notice a lost kubelet."""
    return lambda admin: not is_ready(admin.get(node.region, f"/api/v1/nodes/{node.name}") or {})


def ip_add(location: str, kind: str, arguments: str) -> RunCommand:
    """Return a step that runs `ip KIND add ARGUMENTS`, and `ip KIND del ARGUMENTS` on healing.

    `kind` is "address", "neigh", "route" or "rule".
    """
    return RunCommand(location, ("ip", kind, "add", *arguments.split()), ("ip", kind, "del", *arguments.split()))


def add_link(node: LabNode, name: str, arguments: str) -> RunCommand:
    """Return a step that runs `ip link add NAME ARGUMENTS` on a node. Healing deletes the device and its routes."""
    return RunCommand(node_location(node), ("ip", "link", "add", name, *arguments.split()), ("ip", "link", "del", name))


def limit_rate(location: str, device: str, rate: str) -> RunCommand:
    """Return a step that shapes a device's outbound traffic to a `tc` rate, such as "2mbit"."""
    shaper = ("tbf", "rate", rate, "burst", "16kb", "latency", "400ms")
    root = ("dev", device, "root")
    return RunCommand(location, ("tc", "qdisc", "add", *root, *shaper), ("tc", "qdisc", "del", *root))


def kernel_routes(admin: LabAdmin, location: str, prefix: str | None = None) -> list[dict[str, Any]]:
    """Return the `ip -j route` entries of the main table, optionally for one exact prefix."""
    argv = ["ip", "-j", "-d", "route", "show", "table", "main"] + (["exact", prefix] if prefix else [])
    routes: list[dict[str, Any]] = json.loads(admin.run(location, argv).out or "[]")
    return routes


def route_is_absent(node: LabNode, prefix: object) -> Confirm:
    """Return a condition that a node's FIB has no unicast route for a prefix."""
    return lambda admin: all(
        route.get("type", "unicast") != "unicast" for route in kernel_routes(admin, node_location(node), str(prefix))
    )


def route_exists(node: LabNode, prefix: object) -> Confirm:
    """Return a condition that a node's FIB has a route of any type for a prefix."""
    return lambda admin: bool(kernel_routes(admin, node_location(node), str(prefix)))


def command_succeeds(location: str, argv: Sequence[str], *, succeeds: bool = True) -> Confirm:
    """Return a condition that a command exits with 0, or with another code if `succeeds` is False."""
    return lambda admin: (admin.run(location, argv, check=False).code == 0) is succeeds


def prints(location: str, argv: Sequence[str], text: str) -> Confirm:
    """Return a condition that the output of a command contains `text`."""
    return lambda admin: text in admin.run(location, argv, check=False).out


def pings(node: LabNode, address: object, *options: str, succeeds: bool = True) -> Confirm:
    """Return a condition that a node's ping to `address` gets a reply within 1 s, or none if `succeeds` is False."""
    argv = ("ping", "-c", "1", "-W", "1", *options, str(address))
    return command_succeeds(node_location(node), argv, succeeds=succeeds)


def cannot_connect(node: LabNode, address: IPv4Address, port: int) -> Confirm:
    """Return a condition that a node cannot open a TCP connection within a second."""
    argv = ("timeout", "1", "bash", "-c", f": < /dev/tcp/{address}/{port}")
    return command_succeeds(node_location(node), argv, succeeds=False)


def chain(hook: str, rules: str, *, kind: str = "filter", priority: int = -10) -> str:
    """Return the text of an nftables base chain with `rules` on a netfilter `hook`, such as "forward".

    With the default `priority`, it precedes the chains of kube-proxy and the CNI.
    """
    return f"  chain {hook} {{ type {kind} hook {hook} priority {priority}; {rules}; }}\n"


def drop_on_node(node: LabNode, match: str, hook: str = "forward") -> NftFilter:
    """Return a step that drops matching packets on a node. The hook "prerouting" sees them before DNAT."""
    priority = -300 if hook == "prerouting" else -10
    return NftFilter(node_location(node), chain(hook, f"{match} counter drop", priority=priority))


def drop_in_region(region: LabRegion, match: str, hook: str = "forward") -> tuple[NftFilter, ...]:
    """Return the steps that drop packets on every node of a region, as `drop_on_node` does on one."""
    return tuple(drop_on_node(node, match, hook) for node in region.nodes)


def source_nat(node: LabNode, rule: str) -> NftFilter:
    """Return a step that adds an SNAT rule before those of kube-proxy and the CNI."""
    return NftFilter(node_location(node), chain("postrouting", rule, kind="nat", priority=90))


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

    def apply(self, admin: LabAdmin) -> None:
        """Load an nftables filter that forwards traffic only to the node's existing pods and one further pod IP."""
        pods = (admin.get(self.node.region, f"/api/v1/pods?fieldSelector=spec.nodeName={self.node.name}") or {})[
            "items"
        ]
        pod_ips = sorted({pod["status"].get("podIP") for pod in pods if not pod["spec"].get("hostNetwork")} - {None})
        elements = f"elements = {{ {', '.join(pod_ips)} }}" if pod_ips else ""
        self._filter(
            f"  set known {{ type ipv4_addr; flags dynamic; size {len(pod_ips) + 1}; {elements} }}\n"
            "  chain deliver { ip daddr @known accept; add @known { ip daddr } accept; counter drop; }\n"
            + chain("forward", f"ip daddr {self.node.block} jump deliver")
        ).apply(admin)

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the injected nftables table from the node, which makes new pods reachable again."""
        self._filter("").heal(admin, None)

    def _filter(self, body: str) -> NftFilter:
        return NftFilter(node_location(self.node), body)


def python(program: str, *arguments: str) -> tuple[str, ...]:
    """Return a command that runs source code in the project's Python, with only its standard library."""
    return (sys.executable, "-I", "-S", "-c", program, *arguments)


def start_process(admin: LabAdmin, location: str, argv: Sequence[str]) -> str:
    """Start a command in a new session at a location and return its PID."""
    script = 'setsid "$@" < /dev/null > /dev/null 2>&1 & echo $!'
    return admin.run(location, ["sh", "-c", script, "sh", *argv]).out.strip()


def stop_process(admin: LabAdmin, pid: str) -> None:
    """Send SIGTERM to the process group of `pid`, which `start_process` returned, and wait until `pid` has exited."""
    admin.run(INTERNET, ["sh", "-c", f"kill -TERM -{pid}; while grep -qs . /proc/{pid}/cmdline; do sleep 0.05; done"])


@dataclass(frozen=True)
class RunProcess:
    """Keep a process running at a location. `command` returns its command line when the step is applied."""

    location: str
    command: Callable[[LabAdmin], Sequence[str]]

    def apply(self, admin: LabAdmin) -> str:
        """Start the process and return its PID."""
        return start_process(admin, self.location, self.command(admin))

    def heal(self, admin: LabAdmin, saved: str) -> None:
        """Stop the process."""
        stop_process(admin, saved)


def crash_during_run(region: LabRegion, pods: str) -> RunProcess:
    """Return a step that waits until meshproof's probe pods have started, and then kills a pod's containers once.

    `pods` is the API path of the pod, or of a list of pods of which the first is used.
    """

    def command(admin: LabAdmin) -> Sequence[str]:
        found = admin.get(region.name, pods) or {}
        return python(_CRASH_DURING_RUN, found.get("items", [found])[0]["metadata"]["uid"], INIT_SCRIPT.encode().hex())

    return RunProcess(node_location(region.nodes[0]), command)


# Only a container has its termination log mounted. The marker is encoded so that the script does not find itself.
_CRASH_DURING_RUN = """
import contextlib, os, pathlib, signal, sys, time
def processes(file, text):
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if text in pathlib.Path("/proc", pid, file).read_bytes():
                yield int(pid)
def probes():
    return set(processes("cmdline", bytes.fromhex(sys.argv[2])))
earlier = probes()
while probes() <= earlier:
    time.sleep(0.2)
for pid in list(processes("mountinfo", f"/pods/{sys.argv[1]}/containers/".encode())):
    with contextlib.suppress(OSError):
        os.kill(pid, signal.SIGKILL)
signal.pause()
"""


Reaction = Callable[[LabAdmin], tuple[Sequence[str], Sequence[str]]]
"""Returns the command that automation runs when its condition begins, and the one that it runs when it ends."""


def while_down(
    node: LabNode, servers: Sequence[LabNode], port: int, reaction: Reaction, hold_down: timedelta = timedelta(0)
) -> RunProcess:
    """Return a step that runs a script on `node`, which applies `reaction` while all `servers` refuse a TCP port.

    This simulates a health script. `reaction` supplies two commands: one runs when all servers refuse connections, and
    the other undoes it `hold_down` after a server has recovered. A timeout does not count as a refusal.
    """
    arguments = [[str(server.address) for server in servers], port, hold_down.total_seconds()]
    return RunProcess(
        node_location(node), lambda admin: python(_WHILE_DOWN, json.dumps([*arguments, *reaction(admin)]))
    )


def stop_forwarding(_admin: LabAdmin) -> tuple[Sequence[str], Sequence[str]]:
    """Return two commands (a `Reaction`): one that drops all forwarded packets on a node, and one that undoes it."""
    table = " ".join(PLANTED_TABLE)
    add = f"add table {table}; add chain {table} forward {{ type filter hook forward priority -10; policy drop; }}"
    return ("nft", add), ("nft", f"delete table {table}")


def while_cordoned(node: LabNode, region: LabRegion, reaction: Reaction) -> RunProcess:
    """Return a step that runs a script on `node`, which applies `reaction` for as long as the node is cordoned.

    This simulates automation that takes a node out of service on cordon, before it is drained.
    """
    unschedulable = r'--output=jsonpath={.spec.unschedulable}{"\n"}'
    watch = in_node(region.nodes[0], "kubectl", "get", "node", node.name, "--watch", unschedulable)
    return RunProcess(node_location(node), lambda admin: python(_WHILE_CORDONED, json.dumps([watch, *reaction(admin)])))


def node_path(node: LabNode) -> str:
    """Return the API path of a Node."""
    return f"/api/v1/nodes/{node.name}"


CORDON_TIMEOUT = timedelta(seconds=20)
"""How long a cordon or uncordon may take to have its effect."""


def when_cordoned(node: LabNode, effect: Confirm) -> Confirm:
    """Return a condition that cordons a node, waits for `effect` to hold, uncordons it, and waits for `effect` to end.

    The condition raises FaultError if either wait times out.
    """

    def cordon(admin: LabAdmin, *, unschedulable: bool | None) -> None:
        admin.patch(node.region, node_path(node), {"spec": {"unschedulable": unschedulable}})

    def confirm(admin: LabAdmin) -> bool:
        cordon(admin, unschedulable=True)
        try:
            wait_for(lambda: effect(admin), CORDON_TIMEOUT, f"the cordon of {node.name} to take effect")
        finally:
            cordon(admin, unschedulable=None)
        wait_for(lambda: not effect(admin), CORDON_TIMEOUT, f"the uncordon of {node.name} to take effect")
        return True

    return confirm


_WATCH_LOOP = """
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
active = False
try:
    while True:
        if condition() != active:
            active = not active
            subprocess.run(inject if active else revert)
        time.sleep(0.1)
finally:
    if active:
        subprocess.run(revert)
"""
"""Runs `inject` when `condition()` becomes true, and `revert` when it becomes false or on SIGTERM."""

_WHILE_DOWN = f"""
import json, signal, socket, subprocess, sys, time
addresses, port, hold_down, inject, revert = json.loads(sys.argv[1])
def has_bgp_session(address):
    peer = socket.inet_aton(address)[::-1].hex().upper() + ":"
    with open("/proc/net/tcp") as connections:
        for _, local, remote, state, *_ in map(str.split, connections):
            if state == "01" and remote.startswith(peer) and "00B3" in (local[-4:], remote[-4:]):
                return True
    return False
def is_down(address):
    # With graceful restart, BIRD treats a second connection as a restart of its peer and drops the session.
    if port == 179 and has_bgp_session(address):
        return False
    try:
        socket.create_connection((address, port), 0.5).close()
    except OSError as error:
        return not isinstance(error, TimeoutError)
    return False
until = 0.0
def condition():
    global until
    if all(map(is_down, addresses)):
        until = time.monotonic() + hold_down
        return True
    return time.monotonic() < until
{_WATCH_LOOP}"""

_WHILE_CORDONED = f"""
import json, signal, subprocess, sys, time
watch, inject, revert = json.loads(sys.argv[1])
watcher = subprocess.Popen(watch, stdout=subprocess.PIPE, text=True)
def condition():
    return watcher.stdout.readline() == "true\\n"
{_WATCH_LOOP}"""
