"""Parse the output of `cilium-dbg` and `cilium-health`, versions 1.11 to 1.19.

A missing JSON key means zero, false or empty (Go's `omitempty`). Fields that a version does not report are None. Log
lines are ignored. Every parser raises `CiliumParseError` for unrecognized output.
"""

import base64
import binascii
import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from ipaddress import AddressValueError, IPv4Address, IPv4Network, NetmaskValueError
from typing import Any

from meshproof.model.cidr import parse_ipv4

NAMESPACE_LABEL = "k8s:io.kubernetes.pod.namespace"
CLUSTER_LABEL = "k8s:io.cilium.k8s.policy.cluster"

IDENTITY_BITS = 16
"""The bits below the cluster id in a Cilium identity. With max-connected-clusters=511, they are 15."""

RESERVED_IDENTITIES = 256
"""Identities below this value, such as `init` and `health`, are reserved and identical in all clusters."""

NO_TUNNEL = IPv4Address("0.0.0.0")  # noqa: S104 - not a bind address

_SYNCED = ("nodes", "endpoints", "identities", "services")
_LOG_LINE = re.compile(r'^(?:(?:time=\S+ )?level=\w+ msg=|\{"level":").*\n?', re.MULTILINE)


class CiliumParseError(ValueError):
    """The output of a Cilium command is not in a recognized format."""


@dataclass(frozen=True)
class RemoteStatus:
    """A remote cluster connection in the output of `status`. See `meshproof.model.facts.RemoteCluster`.

    Attributes:
        ready: the agent reports the connection as ready, which does not imply `synced`.
        synced: nodes, endpoints, identities and services have completed their initial sync; None before 1.14.
        cluster_id: None until the remote cluster's configuration has been retrieved.
        status: the etcd client's status message.
    """

    name: str
    connected: bool
    ready: bool
    synced: bool | None
    nodes: int
    endpoints: int
    identities: int
    failures: int
    cluster_id: int | None
    status: str
    cached: bool = False


@dataclass(frozen=True)
class AgentStatus:
    """The output of `cilium-dbg status`. Values that it does not contain are None or empty.

    Attributes:
        state: "Ok", "Warning", "Failure" or "Disabled".
        version: such as "1.16.5", from the start of `message`.
        cluster: empty for the default cluster name.
        cluster_id: derived from the agent's identity range, as is `identity_bits`.
        routing: "tunnel" or "native"; None before 1.16.
        encapsulation: "vxlan" or "geneve"; None without tunnels and before 1.16.
        masquerades: whether IPv4 SNAT is enabled; None with ip-masq-agent, whose exemptions are not reported.
        not_masqueraded: destination CIDRs that are exempt from SNAT.
        failing: failing controllers and stale status probes.
    """

    state: str
    message: str
    version: str
    cluster: str
    node: str
    cluster_id: int | None
    routing: str | None
    encapsulation: str | None
    masquerades: bool | None
    not_masqueraded: tuple[IPv4Network, ...]
    remotes: tuple[RemoteStatus, ...]
    failing: tuple[str, ...]
    identity_bits: int = IDENTITY_BITS


@dataclass(frozen=True)
class ListedNode:
    """An entry of `node list`. `cluster` is empty for the default cluster name."""

    cluster: str
    name: str
    address: IPv4Address | None
    pod_cidrs: tuple[IPv4Network, ...]


@dataclass(frozen=True)
class IpcacheEntry:
    """An entry of the BPF ipcache.

    Attributes:
        tunnel: the tunnel endpoint; None if packets are not encapsulated.
        cluster_id: the suffix used with overlapping pod CIDRs ("10.0.0.1/32@2"), otherwise 0.
    """

    prefix: IPv4Network
    identity: int
    tunnel: IPv4Address | None
    cluster_id: int = 0


@dataclass(frozen=True)
class ListedIdentity:
    """A security identity. `cluster` is None for reserved and node-local identities, and `namespace` is ""."""

    number: int
    cluster: str | None
    namespace: str = ""


@dataclass(frozen=True)
class ProbedNode:
    """The `cilium-health` result for a node.

    Attributes:
        reachable: None while probes are pending.
        probed: the time of the newest failed probe or, if none failed, of the oldest probe; None if unknown.
        host: if a probe of its health endpoint failed, the result for the node's own addresses.
    """

    cluster: str
    name: str
    reachable: bool | None
    problem: str
    probed: datetime | None = None
    host: ProbedNode | None = None


@dataclass(frozen=True)
class HealthReport:
    """The output of `cilium-health status`. The agent probes each node once per `interval`."""

    nodes: tuple[ProbedNode, ...]
    interval: timedelta


@dataclass(frozen=True)
class ListedService:
    """A Service and its backends in an agent's load balancer."""

    namespace: str
    name: str
    backends: tuple[IPv4Address, ...]


@dataclass(frozen=True)
class KvstoreEntries:
    """The number of kvstore entries of one kind that belong to one cluster.

    Attributes:
        owner: the cluster name, if the key or value contains it.
        owner_id: the cluster id, if there is no name.
        cached: the entries are KVStoreMesh copies.
    """

    kind: str
    owner: str | None
    owner_id: int | None
    cached: bool
    entries: int


# --- status ---------------------------------------------------------------------------------------------------------


def parse_status(output: str) -> AgentStatus:
    """Parse `cilium-dbg status -o json`. Raises CiliumParseError."""
    return _parse("status", output, _status_json)


def parse_remotes(output: str) -> tuple[RemoteStatus, ...]:
    """Parse `kvstoremesh-dbg status -o json`. Raises CiliumParseError."""
    return _parse("status", output, lambda remotes: tuple(map(_remote, remotes or ())))


def parse_conntrack_sizes(output: str) -> dict[str, int]:
    """Parse `cilium-dbg status -o json` into the capacity of each connection map, by its name in metrics."""

    def read(status: Any) -> dict[str, int]:
        sizes = {bpf_map["name"]: bpf_map.get("size") for bpf_map in status["bpf-maps"]["maps"]}
        tcp, other = int(sizes["TCP connection tracking"]), int(sizes["Non-TCP connection tracking"])
        return {"ct4_global": tcp, "ct6_global": tcp, "ct_any4_global": other, "ct_any6_global": other}

    return _parse("status", output, read)


def parse_map_pressure(output: str) -> dict[str, float]:
    """Parse `cilium-dbg metrics list -o json` into the share of each BPF map that is in use, from 0 to 1."""

    def read(metrics: Any) -> dict[str, float]:
        gauges = (metric for metric in metrics or () if metric["name"] == "cilium_bpf_map_pressure")
        return {gauge["labels"]["map_name"]: float(gauge.get("value", 0)) for gauge in gauges}

    return _parse("metrics list", output, read)


def parse_duration_setting(output: str) -> timedelta:
    """Parse `cilium-dbg config get` for a duration, which it prints in nanoseconds. Raises CiliumParseError."""
    return _parse("config get", output, lambda nanoseconds: timedelta(seconds=nanoseconds / 1e9))


def _status_json(status: Any) -> AgentStatus:
    agent, routing = status["cilium"], status.get("routing") or {}
    masquerading = status.get("masquerading")
    cluster, _, node = ((status.get("cluster") or {}).get("self") or "").rpartition("/")
    id_range = status.get("identity-range") or {}
    cluster_id, bits = _identity_range(id_range.get("min-identity") or 0, id_range.get("max-identity") or 0)
    return AgentStatus(
        state=agent.get("state") or "",
        message=agent.get("msg") or "",
        version=_version_of(agent.get("msg") or ""),
        cluster=cluster,
        node=node,
        cluster_id=cluster_id,
        routing=(routing.get("inter-host-routing-mode") or "").lower() or None,
        encapsulation=routing.get("tunnel-protocol") or None,
        masquerades=None if masquerading is None or masquerading.get("ip-masq-agent") else _masquerades(masquerading),
        not_masqueraded=_networks([(masquerading or {}).get("snat-exclusion-cidr-v4") or ""]),
        remotes=tuple(_remote(remote) for remote in (status.get("cluster-mesh") or {}).get("clusters") or ()),
        failing=(*_failing_controllers(status.get("controllers") or ()), *_stale(status)),
        identity_bits=bits,
    )


def _identity_range(lowest: int, highest: int) -> tuple[int | None, int]:
    """Return (cluster id or None, identity bits), derived from the range of identities that an agent allocates.

    The range of cluster id 0 starts after the 256 reserved identities.
    """
    size = highest + 1 - lowest
    if lowest == 0 or size & (size - 1):
        return (0 if lowest == 256 else None), IDENTITY_BITS
    return lowest // size, size.bit_length() - 1


def _masquerades(masquerading: Mapping[str, Any]) -> bool:
    protocols = masquerading.get("enabledProtocols")
    return bool(masquerading.get("enabled")) and (protocols is None or bool(protocols.get("ipv4")))


def _has_answered(status: str) -> bool:
    """Return whether Cilium's status message for a remote etcd shows at least one connected endpoint.

    Cilium's field `connected` says only that a client exists (Cilium issue 29161).
    """
    return re.search(r"\b[1-9]\d*/\d+ connected", status) is not None


def _remote(remote: Mapping[str, Any]) -> RemoteStatus:
    config, synced = remote.get("config") or {}, remote.get("synced") or {}
    before_1_14 = bool(remote.get("ready")) and not remote.keys() & {"connected", "synced"}
    return RemoteStatus(
        name=remote["name"],
        connected=(before_1_14 or bool(remote.get("connected"))) and _has_answered(remote.get("status") or ""),
        ready=bool(remote.get("ready")),
        synced=None if before_1_14 else all(synced.get(kind) for kind in _SYNCED),
        nodes=remote.get("num-nodes") or 0,
        endpoints=remote.get("num-endpoints") or 0,
        identities=remote.get("num-identities") or 0,
        failures=remote.get("num-failures") or 0,
        cluster_id=config.get("cluster-id") or 0 if config.get("retrieved") else None,
        status=remote.get("status") or "",
        cached=bool(config.get("kvstoremesh")),
    )


def _failing_controllers(controllers: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    for controller in controllers:
        status = controller.get("status") or {}
        if status.get("consecutive-failure-count"):
            yield f"{controller.get('name')}: {status.get('last-failure-msg') or 'failing'}"


def _stale(status: Mapping[str, Any]) -> Iterable[str]:
    return (f"stale: {name}" for name in sorted(status.get("stale") or ()))


def _version_of(message: str) -> str:
    match = re.match(r"v?(\d+\.\d+\.\d+(?:-[\w.]+)?)", message)
    return match[1] if match else ""


# --- nodes, tunnels, addresses, identities -------------------------------------------------------------------------


def parse_nodes(output: str) -> tuple[ListedNode, ...]:
    """Parse `cilium-dbg node list -o json`. Raises CiliumParseError."""
    return _parse("node list", output, lambda nodes: tuple(map(_listed_node, nodes or ())))


def _listed_node(node: Mapping[str, Any]) -> ListedNode:
    cluster, _, name = node["name"].rpartition("/")
    address = (node.get("primary-address") or {}).get("ipv4") or {}
    return ListedNode(cluster, name, parse_ipv4(address.get("ip")), _networks([address.get("alloc-range") or ""]))


def parse_tunnels(output: str) -> dict[IPv4Address, IPv4Address]:
    """Parse `cilium-dbg bpf tunnel list -o json` (up to 1.17) into {network address: tunnel endpoint}.

    The map has no prefix lengths; take them from the nodes' pod CIDRs.
    """

    def read_json(entries: Any) -> dict[IPv4Address, IPv4Address]:
        pairs = ((key, values[0]) for key, values in (entries or {}).items() if values)
        return dict(_tunnel(key, value) for key, value in pairs if "." in key)

    return _parse("bpf tunnel list", output, read_json)


def _tunnel(key: str, value: str) -> tuple[IPv4Address, IPv4Address]:
    """Parse an entry of Cilium's tunnel map into (network address, tunnel endpoint)."""
    return IPv4Address(re.split(r"[:/]", key)[0]), IPv4Address(value.split()[0].split(":")[0])


def parse_ipcache(output: str) -> tuple[IpcacheEntry, ...]:
    """Parse the IPv4 entries of `cilium-dbg bpf ipcache list`. Raises CiliumParseError."""

    def read_text(text: str) -> tuple[IpcacheEntry, ...]:
        header, *rows = (line.split() for line in text.splitlines() if line.strip())
        if "IDENTITY" not in header:
            raise KeyError("the heading IDENTITY")
        return tuple(entry for key, *values in rows if (entry := _ipcache_entry(key, " ".join(values))))

    return _parse("bpf ipcache list", output, read_text, decode=str)


def _ipcache_entry(key: str, value: str) -> IpcacheEntry | None:
    prefix, _, cluster_id = key.partition("@")
    if ":" in prefix:
        return None
    fields = dict(re.findall(r"(\w+)=([^\s,]+)", value))
    if not fields:  # early versions print the values without names
        fields = dict(zip(("identity", "encryptkey", "tunnelendpoint"), value.split(), strict=True))
    tunnel = IPv4Address(fields["tunnelendpoint"]) if "." in fields.get("tunnelendpoint", "") else NO_TUNNEL
    return IpcacheEntry(
        IPv4Network(prefix), int(fields["identity"]), None if tunnel == NO_TUNNEL else tunnel, int(cluster_id or 0)
    )


def parse_identities(output: str) -> tuple[ListedIdentity, ...]:
    """Parse `cilium-dbg identity list -o json`. Raises CiliumParseError."""

    def read_json(identities: Any) -> tuple[ListedIdentity, ...]:
        return tuple(
            ListedIdentity(int(identity["id"]), cluster_of(labels), _label_value(labels, NAMESPACE_LABEL) or "")
            for identity in identities or ()
            for labels in [identity.get("labels") or ()]
        )

    return _parse("identity list", output, read_json)


def cluster_of(labels: Iterable[str]) -> str | None:
    """Return the cluster name in an identity's "key=value" labels, or None."""
    return _label_value(labels, CLUSTER_LABEL)


def _label_value(labels: Iterable[str], name: str) -> str | None:
    return next((value for key, _, value in (label.partition("=") for label in labels) if key == name), None)


# --- health ---------------------------------------------------------------------------------------------------------


def parse_health(output: str) -> HealthReport:
    """Parse `cilium-health status -o json`. Raises CiliumParseError.

    As in Cilium, a node is reachable if all its host and health endpoint addresses respond to both ICMP and HTTP.
    Versions without `lastProbed` and `probeInterval` probe all nodes together, once a minute, at `timestamp`.
    """

    def read_json(report: Any) -> HealthReport:
        if not report.keys() & {"local", "nodes"}:
            raise KeyError("nodes")
        units = {"h": 3600, "m": 60, "s": 1}
        parts = re.findall(r"([\d.]+)([hms])(?!s)", report.get("probeInterval") or "1m")
        return HealthReport(
            tuple(_probed_node(node, report.get("timestamp")) for node in report.get("nodes") or ()),
            timedelta(seconds=sum(float(number) * units[unit] for number, unit in parts)),
        )

    return _parse("cilium-health status", output, read_json)


def _probes(node: Mapping[str, Any]) -> Iterator[tuple[str, Mapping[str, Any] | None]]:
    """Yield (description, result) for each cilium-health probe of a node. The result is None while it is pending.

    A description is, for example, "ICMP to node 10.0.0.1".
    """
    endpoint = node.get("health-endpoint") or node.get("endpoint") or {}
    host = node.get("host") or {}
    for target, path in (
        ("node", host.get("primary-address")),
        *(("node", path) for path in host.get("secondary-addresses") or ()),
        ("health endpoint", endpoint.get("primary-address") or (endpoint if "ip" in endpoint else None)),
        *(("health endpoint", path) for path in endpoint.get("secondary-addresses") or ()),
    ):
        if path:
            yield from (
                (f"{kind.upper()} to {target} {path.get('ip', '')}", path.get(kind)) for kind in ("icmp", "http")
            )


def _probed_node(node: Mapping[str, Any], timestamp: str | None) -> ProbedNode:
    def times(results: Iterable[Mapping[str, Any]]) -> list[datetime]:
        return [datetime.fromisoformat(time) for result in results if (time := result.get("lastProbed") or timestamp)]

    cluster, _, name = node["name"].rpartition("/")
    probes = list(_probes(node))
    done = {target: result for target, result in probes if result is not None}
    if failed := {target: result for target, result in done.items() if result.get("status")}:
        problem = "; ".join(f"{target}: {result['status']}" for target, result in failed.items())
        only_host = {"name": node["name"], "host": node.get("host")}
        host = _probed_node(only_host, timestamp) if failed.keys() - dict(_probes(only_host)).keys() else None
        return ProbedNode(cluster, name, False, problem, max(times(failed.values()), default=None), host)
    if not probes or any(result is None for _, result in probes):
        return ProbedNode(cluster, name, None, "not probed yet")
    return ProbedNode(cluster, name, True, "", min(times(done.values()), default=None))


# --- services -------------------------------------------------------------------------------------------------------


def parse_services(output: str) -> tuple[ListedService, ...]:
    """Parse `cilium-dbg service list -o json`. Raises CiliumParseError."""

    def read_json(services: Any) -> tuple[ListedService, ...]:
        parsed = []
        for service in services or ():
            spec = service.get("spec") or {}
            flags = spec.get("flags") or {}
            addresses = (parse_ipv4(backend.get("ip")) for backend in spec.get("backend-addresses") or ())
            parsed.append(
                ListedService(flags.get("namespace") or "", flags.get("name") or "", tuple(filter(None, addresses)))
            )
        return tuple(parsed)

    return _parse("service list", output, read_json)


# --- kvstore --------------------------------------------------------------------------------------------------------


def count_kvstore_entries(output: str, identity_bits: int = IDENTITY_BITS) -> tuple[KvstoreEntries, ...]:
    """Count the entries of `cilium-dbg kvstore get` (JSON or "KEY => VALUE" lines) by kind and owning cluster."""

    def read_text(text: str) -> tuple[KvstoreEntries, ...]:
        if text.startswith("{"):
            return _count(((key, _decode_value(entry)) for key, entry in json.loads(text).items()), identity_bits)
        lines = (line.split(" => ", 1) for line in text.splitlines() if line.strip() not in ("", "null"))
        return _count(((key, value) for key, value in lines), identity_bits)

    return _parse("kvstore get", output, read_text, decode=str)


def _decode_value(entry: Any) -> str:
    data = entry.get("Data") if isinstance(entry, dict) else entry
    return base64.b64decode(data or "").decode("utf-8", "replace")


def _count(pairs: Iterable[tuple[str, str]], bits: int) -> tuple[KvstoreEntries, ...]:
    counts = Counter(owner for key, value in pairs if (owner := _owner(key.strip("/").split("/"), value, bits)))
    return tuple(KvstoreEntries(*owner, entries) for owner, entries in sorted(counts.items(), key=str))


def _owner(key: list[str], value: str, bits: int) -> tuple[str, str | None, int | None, bool] | None:
    """Return (kind, cluster name, cluster id, cached) of a kvstore entry; None if it identifies no cluster."""
    match key:
        case ["cilium", "cluster-config", cluster]:
            return "cluster-config", cluster, None, bool((_json_of(value).get("capabilities") or {}).get("cached"))
        case ["cilium", "synced", cluster, *prefix]:
            return "synced", cluster, None, prefix[:2] == ["cilium", "cache"]
        case ["cilium", "cache", kind, _, cluster, *_]:
            return kind, cluster, None, True
        case ["cilium", "state", ("nodes" | "services" | "serviceexports") as kind, _, cluster, *_]:
            return kind, cluster, None, False
        case ["cilium", "state", "ip", _, _, *_]:
            identity = int(_json_of(value).get("ID") or 0)
            return None if identity < RESERVED_IDENTITIES else ("ip", None, identity >> bits, False)
        case ["cilium", "state", "identities", _, "id", number]:
            name = cluster_of(value.split(";"))
            return "identities", name, None if name else int(number) >> bits, False
        case _:
            return None


def _json_of(value: str) -> dict[str, Any]:
    try:
        document = json.loads(value)
    except ValueError:
        return {}
    return document if isinstance(document, dict) else {}


# --- shared ---------------------------------------------------------------------------------------------------------


def without_logs(output: str) -> str:
    """Return a command's output, stripped and without the log lines that `cilium-dbg kvstore` mixes into stdout."""
    return _LOG_LINE.sub("", output).strip()


def _parse[T](command: str, output: str, read: Callable[[Any], T], decode: Callable[[str], Any] = json.loads) -> T:
    text = without_logs(output)
    try:
        if not text:
            raise KeyError("any output")
        return read(decode(text))
    except (KeyError, TypeError, ValueError, AttributeError, binascii.Error) as error:
        raise CiliumParseError(
            f"{command}: unrecognized output ({type(error).__name__}: {error}): {text[:120]!r}"
        ) from error


def _networks(texts: Iterable[str]) -> tuple[IPv4Network, ...]:
    """Parse IPv4 CIDRs, skipping invalid ones."""
    cidrs = []
    for text in texts:
        try:
            cidrs.append(IPv4Network(text, strict=False))
        except AddressValueError, NetmaskValueError:
            continue
    return tuple(cidrs)
