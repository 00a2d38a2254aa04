"""Merge local resources and remote cluster caches into an agent's ipcache, identity list and service list."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network

from meshproof.lab.cilium import keys
from meshproof.lab.cilium.remote import RemoteClusterSync
from meshproof.lab.cilium.state import (
    HOST,
    REMOTE_NODE,
    RESERVED_LABELS,
    WORLD,
    IdentityEntry,
    IpcacheRecord,
    NodeEntry,
    NodeSource,
    ServiceEntry,
    TunnelEntry,
)
from meshproof.lab.cilium.watch import CiliumWatch

_DEFAULT_ROUTE = IPv4Network("0.0.0.0/0")


def build_ipcache(
    watch: CiliumWatch,
    nodes: Sequence[NodeEntry],
    remotes: Collection[RemoteClusterSync],
    tunnels: Sequence[TunnelEntry],
) -> tuple[IpcacheRecord, ...]:
    """Return every known address with its security identity and tunnel endpoint, sorted by prefix.

    `tunnels` is the kernel's tunnel map. As in Cilium 1.18 and later, each pod CIDR in that map also gets a record.
    """
    tunnel_map = {entry.prefix: entry.endpoint for entry in tunnels}
    lengths = sorted({prefix.prefixlen for prefix in tunnel_map}, reverse=True)
    entries = {_DEFAULT_ROUTE: IpcacheRecord(_DEFAULT_ROUTE, WORLD)}
    entries |= {prefix: IpcacheRecord(prefix, WORLD, endpoint) for prefix, endpoint in tunnel_map.items()}

    def add(address: IPv4Address, identity: int) -> None:
        # Pass integers: `ipaddress` would format an address object and parse it again.
        supernets = (IPv4Network((int(address), length), strict=False) for length in lengths)
        tunnel = next((tunnel_map[prefix] for prefix in supernets if prefix in tunnel_map), None)
        prefix = IPv4Network(int(address))
        entries[prefix] = IpcacheRecord(prefix, identity, tunnel)

    for node in nodes:
        role = HOST if node.source is NodeSource.LOCAL else REMOTE_NODE
        add(node.address, role)
        if node.router is not None:
            add(node.router, role)
    for obj in watch.endpoints:
        if endpoint := keys.parse_cilium_endpoint(obj):
            add(endpoint.address, endpoint.identity)
    for remote in remotes:
        for endpoint in remote.cache.endpoints.values():
            add(endpoint.address, endpoint.identity)
    return tuple(entries[prefix] for prefix in sorted(entries))


def list_identities(watch: CiliumWatch, remotes: Collection[RemoteClusterSync]) -> tuple[IdentityEntry, ...]:
    """Return the reserved, local and remote identities, sorted by ID."""
    labels = dict(RESERVED_LABELS)
    for obj in watch.identities:
        labels[int(obj["metadata"]["name"])] = keys.parse_cilium_identity(obj)
    for remote in remotes:
        labels |= dict(remote.cache.identities.values())
    return tuple(IdentityEntry(identity, labels[identity]) for identity in sorted(labels))


def list_services(watch: CiliumWatch, cluster: str, remotes: Collection[RemoteClusterSync]) -> tuple[ServiceEntry, ...]:
    """Return one entry per local Service port. A global service also has the backends that remote clusters share."""
    entries: list[ServiceEntry] = []
    for obj in sorted(watch.services, key=lambda obj: (obj["metadata"]["namespace"], obj["metadata"]["name"])):
        spec, meta = obj["spec"], obj["metadata"]
        address = spec.get("clusterIP")
        if not address or address == "None":
            continue
        backends = keys.ready_backends(watch.slices, meta["namespace"], meta["name"], cluster)
        if keys.is_global(obj):
            backends += tuple(
                backend
                for service in shared_services(remotes)
                if (service.namespace, service.name) == (meta["namespace"], meta["name"])
                for backend in service.backends
            )
        for port in spec.get("ports") or ():
            port_key = port.get("name") or "", port.get("protocol") or "TCP"
            of_port = tuple(backend for backend in backends if (backend.name, backend.protocol) == port_key)
            entries.append(ServiceEntry(meta["namespace"], meta["name"], of_port))
    return tuple(entries)


def shared_services(remotes: Iterable[RemoteClusterSync]) -> Iterator[keys.StoredService]:
    """Yield the services whose backends remote clusters share."""
    for remote in remotes:
        yield from (service for service in remote.cache.services.values() if service.shared)
