"""Fault steps that restart Cilium's pods or alter its tunnel map and kvstore."""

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
from lab.faults.model import Confirm, Control, NftFilter, Step
from lab.faults.steps.cilium.topology import IDENTITIES, SYSTEM
from lab.faults.steps.node import node_location, start_script
from lab.topology import CILIUM_VNI, LabNode, LabRegion

AGENT = "cilium"
KVSTORE = "clustermesh-apiserver"
RESTART_TIMEOUT = timedelta(seconds=20)


@dataclass(frozen=True)
class WithRestart:
    """Apply a step, then restart pods in kube-system so that it takes effect.

    Attributes:
        apps: values of the `k8s-app` label of the pods.
        node: restart only the pods on this node; None for all nodes.
    """

    change: Step
    region: str
    apps: tuple[str, ...]
    node: LabNode | None = None

    def apply(self, control: Control) -> Any:
        """Apply the step and restart the pods."""
        saved = self.change.apply(control)
        self._restart(control)
        return saved

    def heal(self, control: Control, saved: Any) -> None:
        """Revert the step and restart the pods."""
        self.change.heal(control, saved)
        self._restart(control)

    def _restart(self, control: Control) -> None:
        before = self._pods(control)
        for name, _ in before.values():
            control.delete(self.region, f"{SYSTEM}/pods/{name}")

        def restarted() -> bool:
            current = self._pods(control)
            return (
                len(current) == len(before)
                and not current.keys() & before.keys()
                and all(ready for _, ready in current.values())
            )

        wait_for(restarted, RESTART_TIMEOUT, f"the pods of {' and '.join(self.apps)} in {self.region} to restart")

    def _pods(self, control: Control) -> dict[str, tuple[str, bool]]:
        """Return (name, ready) by pod UID."""
        pods = (control.get(self.region, f"{SYSTEM}/pods") or {}).get("items", ())
        return {
            pod["metadata"]["uid"]: (pod["metadata"]["name"], _is_ready(pod))
            for pod in pods
            if (pod["metadata"].get("labels") or {}).get("k8s-app") in self.apps
            and (self.node is None or pod["spec"].get("nodeName") == self.node.name)
        }


def _is_ready(pod: Mapping[str, Any]) -> bool:
    states = (pod.get("status") or {}).get("containerStatuses") or ()
    return bool(states) and all(state.get("ready") for state in states)


@dataclass(frozen=True)
class CleanUpIdentities:
    """On healing, delete the CiliumIdentities that misconfigured agents created.

    In a real cluster, cilium-operator garbage-collects unused identities after 15 minutes.
    """

    region: str

    def apply(self, control: Control) -> frozenset[str]:
        """Return the names of the existing identities."""
        return self._names(control)

    def heal(self, control: Control, saved: frozenset[str]) -> None:
        """Delete the identities created since `apply`."""
        for name in sorted(self._names(control) - saved):
            control.delete(self.region, f"{IDENTITIES}/{name}")

    def _names(self, control: Control) -> frozenset[str]:
        identities = (control.get(self.region, IDENTITIES) or {}).get("items", ())
        return frozenset(identity["metadata"]["name"] for identity in identities)


@dataclass(frozen=True)
class SetTunnelMapEntry:
    """Replace or delete an entry in the routing table that simulates a node's tunnel map.

    Attributes:
        prefix: the pod CIDR of the entry.
        route: the `ip route` arguments after the prefix; None deletes the entry.
    """

    node: LabNode
    prefix: object
    route: str | None

    def apply(self, control: Control) -> str:
        """Change the entry and return the previous route."""
        show = ["ip", "route", "show", "table", str(TUNNEL_TABLE), "exact", str(self.prefix)]
        before = control.run(node_location(self.node), show).out.strip()
        if self.route is None:
            self._route(control, "del", str(self.prefix))
        else:
            self._route(control, "replace", f"{self.prefix} {self.route}")
        return before

    def heal(self, control: Control, saved: str) -> None:
        """Restore the route."""
        self._route(control, "replace", saved)

    def _route(self, control: Control, verb: str, args: str) -> None:
        control.run(node_location(self.node), ["ip", "route", verb, *args.split(), "table", str(TUNNEL_TABLE)])


def tunnel_map_has(node: LabNode, prefix: object, text: str | None) -> Confirm:
    """Confirm that the tunnel map entry for a prefix contains `text`, or is absent if `text` is None."""
    show = ["ip", "route", "show", "table", str(TUNNEL_TABLE), "exact", str(prefix)]

    def confirm(control: Control) -> bool:
        output = control.run(node_location(node), show).out
        return not output.strip() if text is None else text in output

    return confirm


def run_etcdctl(control: Control, region: LabRegion, *args: str) -> str:
    """Run `etcdctl` as the etcd user root against a region's kvstore and return its output.

    Raises:
        FaultError: the kvstore is unreachable or rejected the request.
    """
    return control.run(node_location(region.nodes[0]), [*_etcdctl_as_root(control, region), *args]).out


def _etcdctl_as_root(control: Control, region: LabRegion) -> list[str]:
    """Return the `etcdctl` command with root's client certificate, which exists only in the lab's directory."""
    root = control.pki / "mesh" / str(region.plan.cluster_name) / "root"
    endpoint = f"https://{region.nodes[0].address}:{region.kvstore_port}"
    # The server certificate has no node IPs among its SANs.
    tls = ("--insecure-skip-tls-verify", f"--cert={root}.pem", f"--key={root}-key.pem")
    return [_ETCDCTL, "--endpoints", endpoint, *tls]


def key_removal_commands(region: LabRegion, key: str) -> Callable[[Control], tuple[list[str], list[str]]]:
    """Return a factory of two commands: one deletes a kvstore key, the other restores its current value."""

    def commands(control: Control) -> tuple[list[str], list[str]]:
        etcdctl = _etcdctl_as_root(control, region)
        value = run_etcdctl(control, region, "get", "--print-value-only", key).strip()
        return [*etcdctl, "del", key], [*etcdctl, "put", key, value]

    return commands


@dataclass(frozen=True)
class PutKvstoreKey:
    """Add a key to a region's kvstore."""

    region: LabRegion
    key: str
    value: str

    def apply(self, control: Control) -> None:
        """Put the key."""
        run_etcdctl(control, self.region, "put", self.key, self.value)

    def heal(self, control: Control, saved: None) -> None:
        """Delete the key."""
        run_etcdctl(control, self.region, "del", self.key)

    def is_active(self, control: Control) -> bool:
        """Confirm that the key exists."""
        return self.key in run_etcdctl(control, self.region, "get", "--keys-only", self.key).splitlines()


@dataclass(frozen=True)
class GrantKvstoreWrite:
    """Grant a kvstore role write permission on a key prefix."""

    region: LabRegion
    role: str
    prefix: str

    def apply(self, control: Control) -> None:
        """Grant the permission."""
        run_etcdctl(control, self.region, "role", "grant-permission", "--prefix", self.role, "readwrite", self.prefix)

    def heal(self, control: Control, saved: None) -> None:
        """Revoke the permission."""
        run_etcdctl(control, self.region, "role", "revoke-permission", "--prefix", self.role, self.prefix)

    def is_active(self, control: Control) -> bool:
        """Confirm that the role has the write permission."""
        output = run_etcdctl(control, self.region, "role", "get", self.role)
        return f"(prefix {self.prefix})" in output.partition("KV Write:")[2]


@dataclass(frozen=True)
class RetainStaleBackends:
    """Run a script that restores backends removed from a Service in the kvstore, until the Service is deleted."""

    region: LabRegion

    def apply(self, control: Control) -> str:
        """Start the script and return its PID."""
        args = (json.dumps(_etcdctl_as_root(control, self.region)), SERVICES)
        return start_script(control, node_location(self.region.nodes[0]), _RESTORE_BACKENDS_SCRIPT, *args)

    def heal(self, control: Control, saved: str) -> None:
        """Stop the script and delete the canary Service."""
        control.run(node_location(self.region.nodes[0]), ["kill", saved], check=False)
        run_etcdctl(control, self.region, "del", self._key)

    def is_active(self, control: Control) -> bool:
        """Confirm that the canary backend removed by the previous call was restored."""
        if str(_CANARY_ADDRESS) in run_etcdctl(control, self.region, "get", self._key):
            return True
        for backends in ((_CANARY_ADDRESS,), ()):
            run_etcdctl(control, self.region, "put", self._key, service_value(self._service(*backends)).decode())
        return False

    @property
    def _key(self) -> str:
        return service_key(self._service())

    def _service(self, *backends: IPv4Address) -> StoredService:
        cluster = str(self.region.plan.cluster_name)
        entries = tuple(Backend(address, 80, cluster) for address in backends)
        return StoredService(cluster, 0, "default", "canary", entries, shared=False)


_CANARY_ADDRESS = IPv4Address("192.0.2.1")

_RESTORE_BACKENDS_SCRIPT = """
import base64, json, signal, subprocess, sys
etcdctl, known = json.loads(sys.argv[1]), {}
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
watcher = subprocess.Popen([*etcdctl, "watch", "--prefix", sys.argv[2], "--write-out=json"], stdout=subprocess.PIPE)
try:
    for line in watcher.stdout:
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
    watcher.kill()
"""


@dataclass(frozen=True)
class RetainStaleAddresses:
    """Run a script that restores pod IPs deleted from a region's kvstore."""

    region: LabRegion

    def apply(self, control: Control) -> str:
        """Start the script and return its PID."""
        args = (json.dumps(_etcdctl_as_root(control, self.region)), ADDRESSES)
        return start_script(control, node_location(self.region.nodes[0]), _RESTORE_ADDRESSES_SCRIPT, *args)

    def heal(self, control: Control, saved: str) -> None:
        """Stop the script, which then deletes the keys that it restored."""
        control.run(node_location(self.region.nodes[0]), ["kill", saved], check=False)

    def is_active(self, control: Control) -> bool:
        """Confirm that the canary key deleted by the previous call was restored."""
        key = endpoint_key(_CANARY_ADDRESS)
        if key in run_etcdctl(control, self.region, "get", "--keys-only", key):
            return True
        run_etcdctl(control, self.region, "put", key, "{}")
        run_etcdctl(control, self.region, "del", key)
        return False


_RESTORE_ADDRESSES_SCRIPT = """
import base64, json, signal, subprocess, sys
etcdctl, restored = json.loads(sys.argv[1]), {}
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
watch = [*etcdctl, "watch", "--prefix", "--prev-kv", sys.argv[2], "--write-out=json"]
watcher = subprocess.Popen(watch, stdout=subprocess.PIPE)
try:
    for line in watcher.stdout:
        for event in json.loads(line)["Events"] or ():
            key = base64.b64decode(event["kv"]["key"]).decode()
            if "value" not in event["kv"]:
                restored[key] = event["prev_kv"]["value"]
                subprocess.run([*etcdctl, "put", key, base64.b64decode(restored[key]).decode()])
            elif event["kv"]["value"] != restored.get(key):
                restored.pop(key, None)
finally:
    watcher.kill()
    for key in restored:
        subprocess.run([*etcdctl, "del", key])
"""


@dataclass(frozen=True)
class MirrorKvstore:
    """Run a live mirror of a remote kvstore on a node, with one key missing. See `redirect_to_mirror`."""

    node: LabNode
    region: LabRegion
    missing_key: str

    def apply(self, control: Control) -> str:
        """Start the mirror, delete the key once it has synced, and return the supervisor's PID."""
        server = control.pki / "mesh" / str(self.region.plan.cluster_name) / "clustermesh-apiserver.cilium.io"
        serve = [
            "etcd",
            f"--cert-file={server}.pem",
            f"--key-file={server}-key.pem",
            f"--listen-client-urls=https://127.0.0.1:{MIRROR_PORT},{_MIRROR_URL}",
            f"--advertise-client-urls={_MIRROR_URL}",
            f"--listen-peer-urls={_MIRROR_PEER_URL}",
            f"--initial-advertise-peer-urls={_MIRROR_PEER_URL}",
            f"--initial-cluster=default={_MIRROR_PEER_URL}",
            "--unsafe-no-fsync",
            "--log-level=error",
        ]
        ready = [_ETCDCTL, "--endpoints", _MIRROR_URL, "endpoint", "health"]
        follow = [*_etcdctl_as_root(control, self.region), "make-mirror", "--prefix=cilium/", _MIRROR_URL]
        pid = start_script(control, node_location(self.node), _MIRROR_SCRIPT, json.dumps([serve, ready, follow]))
        delete = [_ETCDCTL, "--endpoints", _MIRROR_URL, "del", self.missing_key]
        wait_for(
            lambda: control.run(node_location(self.node), delete, check=False).out.strip() == "1",
            RESTART_TIMEOUT,
            f"{self.missing_key} in the mirror of the kvstore of {self.region.name}",
        )
        return pid

    def heal(self, control: Control, saved: str) -> None:
        """Stop the mirror."""
        control.run(node_location(self.node), ["kill", saved], check=False)

    def serves_new_clients(self, control: Control) -> bool:
        """Confirm that a new kvstore client on the node reads the key's siblings but not the key."""
        siblings = f"{self.missing_key.rpartition('/')[0]}/"
        argv = [*_etcdctl_as_root(control, self.region), "get", "--prefix", "--keys-only", siblings]
        keys = control.run(node_location(self.node), argv, check=False).out.split()
        return bool(keys) and self.missing_key not in keys


def redirect_to_mirror(node: LabNode, region: LabRegion) -> NftFilter:
    """Return a step that redirects a node's new kvstore connections to the mirror."""
    return NftFilter(
        node_location(node),
        "  chain output { type nat hook output priority -100; "
        f"tcp dport {region.kvstore_port} counter redirect to :{MIRROR_PORT}; }}",
    )


_ETCDCTL = "etcdctl"
MIRROR_PORT = 32479
"""The mirror's TLS port for agents, on loopback."""

_MIRROR_URL, _MIRROR_PEER_URL = "http://127.0.0.1:32480", "http://127.0.0.1:32481"
"""The mirror's client URL for `make-mirror`, and its peer URL."""

_MIRROR_SCRIPT = """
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


def kvstore_presents(region: LabRegion, predicate: Callable[[bytes], bool]) -> Confirm:
    """Confirm that the kvstore's server certificate (PEM) satisfies a predicate."""
    node = region.nodes[0]

    def confirm(control: Control) -> bool:
        root = control.pki / "mesh" / str(region.plan.cluster_name) / "root"
        args = [str(node.address), str(region.kvstore_port), f"{root}.pem", f"{root}-key.pem"]
        result = control.run(node_location(node), [sys.executable, "-I", "-c", _CERTIFICATE_SCRIPT, *args], check=False)
        return result.code == 0 and predicate(result.out.encode())

    return confirm


_CERTIFICATE_SCRIPT = """
import socket, ssl, sys
host, port, *pair = sys.argv[1:]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
context.load_cert_chain(*pair)
with socket.create_connection((host, int(port)), 2) as plain, context.wrap_socket(plain) as connection:
    print(ssl.DER_cert_to_PEM_cert(connection.getpeercert(True)))
"""
"""Prints a server's certificate. The mTLS handshake fails without a client certificate."""


def tunnel_route(node: LabNode, target: LabNode) -> str:
    """Return the `ip route` arguments of a tunnel map entry from `node` to `target`."""
    return (
        f"encap ip id {CILIUM_VNI} dst {target.address} via {target.address} dev {TUNNEL_DEVICE} onlink "
        f"src {node.tunnel_address} mtu {ROUTE_MTU}"
    )
