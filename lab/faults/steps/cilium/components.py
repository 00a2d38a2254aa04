"""What faults do to Cilium beyond the general steps: its pods restarted, its secrets rewritten, its maps changed."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from ipaddress import IPv4Address
from typing import Any

from lab.cilium.datapath import ROUTE_MTU, TUNNEL_DEVICE, TUNNEL_TABLE
from lab.cilium.keys import ADDRESSES, SERVICES, StoredService, endpoint_key, service_key, service_value
from lab.cilium.state import Backend
from lab.faults.control import wait_for
from lab.faults.model import Confirm, Control, Filter, Step
from lab.faults.steps.cilium.topology import IDENTITIES, SYSTEM
from lab.faults.steps.node import begin, place
from lab.runtime.host import etcd_program
from lab.topology import CILIUM_VNI, LabNode, LabRegion

AGENT = "cilium"
STORE = "clustermesh-apiserver"
RESTART_WITHIN = timedelta(seconds=20)


@dataclass(frozen=True)
class Restarted:
    """A change that running pods only notice once they are started anew.

    Attributes:
        change: what is changed.
        region: where.
        apps: values of the label `k8s-app`: which pods.
        node: only that node's pods, None for those of all nodes.
    """

    change: Step
    region: str
    apps: tuple[str, ...]
    node: LabNode | None = None

    def apply(self, control: Control) -> Any:
        """Make the change, then start the pods anew."""
        memory = self.change.apply(control)
        self._restart(control)
        return memory

    def heal(self, control: Control, memory: Any) -> None:
        """Undo the change, then start the pods anew."""
        self.change.heal(control, memory)
        self._restart(control)

    def _restart(self, control: Control) -> None:
        before = self._pods(control)
        for name, _ in before.values():
            control.delete(self.region, f"{SYSTEM}/pods/{name}")

        def renewed() -> bool:
            now = self._pods(control)
            return (
                len(now) == len(before) and not now.keys() & before.keys() and all(ready for _, ready in now.values())
            )

        wait_for(renewed, RESTART_WITHIN, f"the pods of {' and '.join(self.apps)} in {self.region} to come back")

    def _pods(self, control: Control) -> dict[str, tuple[str, bool]]:
        """Name and readiness of the pods, by uid."""
        found = (control.get(self.region, f"{SYSTEM}/pods") or {}).get("items", ())
        return {
            pod["metadata"]["uid"]: (pod["metadata"]["name"], _is_ready(pod))
            for pod in found
            if (pod["metadata"].get("labels") or {}).get("k8s-app") in self.apps
            and (self.node is None or pod["spec"].get("nodeName") == self.node.name)
        }


def _is_ready(pod: Mapping[str, Any]) -> bool:
    states = (pod.get("status") or {}).get("containerStatuses") or ()
    return bool(states) and all(state.get("ready") for state in states)


@dataclass(frozen=True)
class IdentitiesForgotten:
    """Changes nothing; healing removes the identities that have come since, which agents under another name made.

    In a cluster the operator collects identities that nobody uses, after a quarter of an hour.
    """

    region: str

    def apply(self, control: Control) -> frozenset[str]:
        """Remember those that are there."""
        return self._names(control)

    def heal(self, control: Control, memory: frozenset[str]) -> None:
        """Remove the others."""
        for name in sorted(self._names(control) - memory):
            control.delete(self.region, f"{IDENTITIES}/{name}")

    def _names(self, control: Control) -> frozenset[str]:
        found = (control.get(self.region, IDENTITIES) or {}).get("items", ())
        return frozenset(each["metadata"]["name"] for each in found)


@dataclass(frozen=True)
class TunnelMapEntry:
    """Another route in the table that plays a node's tunnel map.

    Attributes:
        node: whose map.
        prefix: the pod CIDR of the entry.
        route: what stands there in its place, as `ip route` takes it after the prefix; None to take the entry out.
    """

    node: LabNode
    prefix: object
    route: str | None

    def apply(self, control: Control) -> str:
        """Change the entry and remember the old one."""
        show = ["ip", "route", "show", "table", str(TUNNEL_TABLE), "exact", str(self.prefix)]
        before = control.run(place(self.node), show).out.strip()
        if self.route is None:
            self._route(control, "del", str(self.prefix))
        else:
            self._route(control, "replace", f"{self.prefix} {self.route}")
        return before

    def heal(self, control: Control, memory: str) -> None:
        """Put the old one back."""
        self._route(control, "replace", memory)

    def _route(self, control: Control, order: str, words: str) -> None:
        control.run(place(self.node), ["ip", "route", order, *words.split(), "table", str(TUNNEL_TABLE)])


def tunnel_map_says(node: LabNode, prefix: object, text: str | None) -> Confirm:
    """The kernel's entry for that prefix has that text in it, or, with None, there is no entry."""
    show = ["ip", "route", "show", "table", str(TUNNEL_TABLE), "exact", str(prefix)]

    def confirm(control: Control) -> bool:
        told = control.run(place(node), show).out
        return not told.strip() if text is None else text in told

    return confirm


def ask_store(control: Control, region: LabRegion, *words: str) -> str:
    """What `etcdctl` says of a region's store, asked from a node there by the store's own administrator.

    Raises:
        FaultError: the store could not be asked, or refused.
    """
    return control.run(place(region.nodes[0]), [*_as_root(control, region), *words]).out


def _as_root(control: Control, region: LabRegion) -> list[str]:
    """`etcdctl` for a region's store, with its administrator's keys, which are in the lab's folder only."""
    root = control.pki / "mesh" / str(region.plan.cluster_name) / "root"
    store = f"https://{region.nodes[0].address}:{region.store_port}"
    # The store's certificate has no addresses of nodes in it.
    tls = ("--insecure-skip-tls-verify", f"--cert={root}.pem", f"--key={root}-key.pem")
    return [_ETCDCTL, "--endpoints", store, *tls]


def taken_out_of_store(region: LabRegion, key: str) -> Callable[[Control], tuple[list[str], list[str]]]:
    """Commands that take a key out of a region's store, and that put it back as it is now."""

    def commands(control: Control) -> tuple[list[str], list[str]]:
        etcdctl = _as_root(control, region)
        value = ask_store(control, region, "get", "--print-value-only", key).strip()
        return [*etcdctl, "del", key], [*etcdctl, "put", key, value]

    return commands


@dataclass(frozen=True)
class EntryInStore:
    """A key that somebody has put into a region's store."""

    region: LabRegion
    key: str
    value: str

    def apply(self, control: Control) -> None:
        """Put it there."""
        ask_store(control, self.region, "put", self.key, self.value)

    def heal(self, control: Control, memory: None) -> None:
        """Take it out."""
        ask_store(control, self.region, "del", self.key)

    def is_there(self, control: Control) -> bool:
        """The store has it."""
        return self.key in ask_store(control, self.region, "get", "--keys-only", self.key).splitlines()


@dataclass(frozen=True)
class RoleMayWrite:
    """A role of a region's store that may write all keys below a prefix, besides what it may already."""

    region: LabRegion
    role: str
    prefix: str

    def apply(self, control: Control) -> None:
        """Let it."""
        ask_store(control, self.region, "role", "grant-permission", "--prefix", self.role, "readwrite", self.prefix)

    def heal(self, control: Control, memory: None) -> None:
        """Let it no more."""
        ask_store(control, self.region, "role", "revoke-permission", "--prefix", self.role, self.prefix)

    def is_so(self, control: Control) -> bool:
        """The store lists the permission among those to write."""
        told = ask_store(control, self.region, "role", "get", self.role)
        return f"(prefix {self.prefix})" in told.partition("KV Write:")[2]


@dataclass(frozen=True)
class BackendsKept:
    """Somebody who puts back what is taken out of the services that a region shares, until a service is gone itself.

    A service of nobody's, which has lost its only backend, tells whether that works.
    """

    region: LabRegion

    def apply(self, control: Control) -> str:
        """Start the program; what is remembered is its pid."""
        words = (json.dumps(_as_root(control, self.region)), SERVICES)
        return begin(control, place(self.region.nodes[0]), _KEEP_BACKENDS, *words)

    def heal(self, control: Control, memory: str) -> None:
        """End it, and remove the service."""
        control.run(place(self.region.nodes[0]), ["kill", memory], check=False)
        ask_store(control, self.region, "del", self._key)

    def come_back(self, control: Control) -> bool:
        """Whether they do: one is there again that was taken out when this was last asked."""
        if str(_FORMER) in ask_store(control, self.region, "get", self._key):
            return True
        for backends in ((_FORMER,), ()):
            ask_store(control, self.region, "put", self._key, service_value(self._service(*backends)).decode())
        return False

    @property
    def _key(self) -> str:
        return service_key(self._service())

    def _service(self, *backends: IPv4Address) -> StoredService:
        cluster = str(self.region.plan.cluster_name)
        behind = tuple(Backend(address, 80, cluster) for address in backends)
        return StoredService(cluster, 0, "default", "of-nobody", behind, shared=False)


_FORMER = IPv4Address("192.0.2.1")

_KEEP_BACKENDS = """
import base64, json, signal, subprocess, sys
etcdctl, known = json.loads(sys.argv[1]), {}
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
news = subprocess.Popen([*etcdctl, "watch", "--prefix", sys.argv[2], "--write-out=json"], stdout=subprocess.PIPE)
try:
    for line in news.stdout:
        for entry in (event["kv"] for event in json.loads(line)["Events"] or ()):
            key = base64.b64decode(entry["key"]).decode()
            if "value" not in entry:
                known.pop(key, None)
                continue
            service = json.loads(base64.b64decode(entry["value"]))
            backends = known[key] = {**known.get(key, {}), **service["backends"]}
            if backends != service["backends"]:
                subprocess.run([*etcdctl, "put", key, json.dumps({**service, "backends": backends})])
finally:
    news.kill()
"""


@dataclass(frozen=True)
class AddressesKept:
    """Somebody who puts back the addresses that are taken out of a region's store.

    An address of nobody's tells whether that works.
    """

    region: LabRegion

    def apply(self, control: Control) -> str:
        """Start the program; what is remembered is its pid."""
        words = (json.dumps(_as_root(control, self.region)), ADDRESSES)
        return begin(control, place(self.region.nodes[0]), _KEEP_ADDRESSES, *words)

    def heal(self, control: Control, memory: str) -> None:
        """End it; it takes out what it has put back."""
        control.run(place(self.region.nodes[0]), ["kill", memory], check=False)

    def come_back(self, control: Control) -> bool:
        """Whether they do: one is there again that was taken out when this was last asked."""
        key = endpoint_key(_FORMER)
        if key in ask_store(control, self.region, "get", "--keys-only", key):
            return True
        ask_store(control, self.region, "put", key, "{}")
        ask_store(control, self.region, "del", key)
        return False


_KEEP_ADDRESSES = """
import base64, json, signal, subprocess, sys
etcdctl, kept = json.loads(sys.argv[1]), {}
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
watch = [*etcdctl, "watch", "--prefix", "--prev-kv", sys.argv[2], "--write-out=json"]
news = subprocess.Popen(watch, stdout=subprocess.PIPE)
try:
    for line in news.stdout:
        for event in json.loads(line)["Events"] or ():
            key = base64.b64decode(event["kv"]["key"]).decode()
            if "value" not in event["kv"]:
                kept[key] = event["prev_kv"]["value"]
                subprocess.run([*etcdctl, "put", key, base64.b64decode(kept[key]).decode()])
            elif event["kv"]["value"] != kept.get(key):
                kept.pop(key, None)
finally:
    news.kill()
    for key in kept:
        subprocess.run([*etcdctl, "del", key])
"""


@dataclass(frozen=True)
class StoreCopied:
    """A copy of a region's store on a node of another one: it follows the store, and has lost one key.

    An agent that is led to it, see `leads_to_copy`, knows all that the others know but for that key.
    """

    node: LabNode
    region: LabRegion
    lost: str

    def apply(self, control: Control) -> str:
        """Make it, and take the key out once it is there; what is remembered is the pid of what keeps the copy."""
        server = control.pki / "mesh" / str(self.region.plan.cluster_name) / "clustermesh-apiserver.cilium.io"
        serve = [
            str(etcd_program()),
            f"--cert-file={server}.pem",
            f"--key-file={server}-key.pem",
            f"--listen-client-urls=https://127.0.0.1:{COPY_PORT},{_COPY}",
            f"--advertise-client-urls={_COPY}",
            f"--listen-peer-urls={_COPY_PEER}",
            f"--initial-advertise-peer-urls={_COPY_PEER}",
            f"--initial-cluster=default={_COPY_PEER}",
            "--unsafe-no-fsync",
            "--log-level=error",
        ]
        ready = [_ETCDCTL, "--endpoints", _COPY, "endpoint", "health"]
        follow = [*_as_root(control, self.region), "make-mirror", "--prefix=cilium/", _COPY]
        pid = begin(control, place(self.node), _KEEP_COPY, json.dumps([serve, ready, follow]))
        take = [_ETCDCTL, "--endpoints", _COPY, "del", self.lost]
        wait_for(
            lambda: control.run(place(self.node), take, check=False).out.strip() == "1",
            RESTART_WITHIN,
            f"{self.lost} in the copy of {self.region.name}'s store",
        )
        return pid

    def heal(self, control: Control, memory: str) -> None:
        """Take the copy away."""
        control.run(place(self.node), ["kill", memory], check=False)

    def is_what_newcomers_read(self, control: Control) -> bool:
        """Whoever connects to that store from the node now finds the neighbours of the key, and not the key."""
        siblings = f"{self.lost.rpartition('/')[0]}/"
        ask = [*_as_root(control, self.region), "get", "--prefix", "--keys-only", siblings]
        told = control.run(place(self.node), ask, check=False).out.split()
        return bool(told) and self.lost not in told


def leads_to_copy(node: LabNode, region: LabRegion) -> Filter:
    """Whatever the node connects to a region's store from now on goes to the copy; what is connected stays so."""
    return Filter(
        place(node),
        "  chain output { type nat hook output priority -100; "
        f"tcp dport {region.store_port} counter redirect to :{COPY_PORT}; }}",
    )


_ETCDCTL = "etcdctl"
COPY_PORT = 32479
"""Where agents find the copy, on the loopback device as all of it."""

_COPY, _COPY_PEER = "http://127.0.0.1:32480", "http://127.0.0.1:32481"
"""Where it is written to, and where it would have others of its kind."""

_KEEP_COPY = """
import json, signal, subprocess, sys, tempfile
serve, ready, follow = json.loads(sys.argv[1])
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
with tempfile.TemporaryDirectory() as folder:
    copy = subprocess.Popen([*serve, "--data-dir", folder])
    try:
        while subprocess.run(ready).returncode:
            pass
        subprocess.run(follow)
        copy.wait()
    finally:
        copy.kill()
        copy.wait()
"""


def store_shows(region: LabRegion, judge: Callable[[bytes], bool]) -> Confirm:
    """The certificate that a region's store serves with, PEM, is one of which that holds."""
    node = region.nodes[0]

    def confirm(control: Control) -> bool:
        root = control.pki / "mesh" / str(region.plan.cluster_name) / "root"
        words = [str(node.address), str(region.store_port), f"{root}.pem", f"{root}-key.pem"]
        shown = control.run(place(node), [sys.executable, "-I", "-c", _CERTIFICATE, *words], check=False)
        return shown.code == 0 and judge(shown.out.encode())

    return confirm


_CERTIFICATE = """
import socket, ssl, sys
host, port, *pair = sys.argv[1:]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
context.load_cert_chain(*pair)
with socket.create_connection((host, int(port)), 2) as plain, context.wrap_socket(plain) as connection:
    print(ssl.DER_cert_to_PEM_cert(connection.getpeercert(True)))
"""
"""Prints a server's certificate. Without one of its own it would be turned away before it has seen it."""


def tunnel(node: LabNode, target: LabNode) -> str:
    """A route that leads a node's packets into the tunnel to another, as the tunnel map has it."""
    return (
        f"encap ip id {CILIUM_VNI} dst {target.address} via {target.address} dev {TUNNEL_DEVICE} onlink "
        f"src {node.tunnel_address} mtu {ROUTE_MTU}"
    )
