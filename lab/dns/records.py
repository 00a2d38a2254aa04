"""Generate a cluster's DNS zone from Services and EndpointSlices, like CoreDNS's `kubernetes` plugin."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address

from lab.kube.objects import KubeObject

_SERVICE_LABEL = "kubernetes.io/service-name"
_WEIGHT = 100
"""Total SRV weight, divided among the targets."""


def zone_file(
    zone: str, ttl: int, server: IPv4Address, services: Iterable[KubeObject], slices: Iterable[KubeObject]
) -> str:
    """Render a zone file (RFC 1035, section 5); `ttl` is in seconds and also applies to negative responses."""
    head = [
        f"$ORIGIN {zone}.",
        f"$TTL {ttl}",
        f"@ SOA ns.dns hostmaster 1 7200 1800 86400 {ttl}",
        "@ NS ns.dns",
        f"ns.dns A {server}",
    ]
    return "\n".join([*head, *sorted(set(_records(services, slices)))]) + "\n"


def _records(services: Iterable[KubeObject], slices: Iterable[KubeObject]) -> Iterator[str]:
    headless = set()
    for service in services:
        meta, spec = service["metadata"], service["spec"]
        name, address = f"{meta['name']}.{meta['namespace']}.svc", spec.get("clusterIP")
        if spec.get("externalName"):
            yield f"{name} CNAME {spec['externalName'].rstrip('.')}."
        elif address == "None":
            headless.add(name)
        elif address:
            yield f"{name} A {address}"
            yield from _srv_records(name, spec.get("ports") or (), [name])
    for endpoint_slice in slices:
        meta = endpoint_slice["metadata"]
        name = f"{(meta.get('labels') or {}).get(_SERVICE_LABEL, '')}.{meta['namespace']}.svc"
        hosts = []
        for endpoint in endpoint_slice.get("endpoints") or ():
            if not (endpoint.get("conditions") or {}).get("ready", True):
                continue
            for address in endpoint["addresses"]:
                hosts.append(f"{endpoint.get('hostname') or address.replace('.', '-')}.{name}")
                yield f"{hosts[-1]} A {address}"
                if name in headless:
                    yield f"{name} A {address}"
        if name in headless:
            yield from _srv_records(name, endpoint_slice.get("ports") or (), hosts)


def _srv_records(name: str, ports: Iterable[KubeObject], hosts: list[str]) -> Iterator[str]:
    """Yield SRV records for each named port and, as CoreDNS does, for the Service name itself."""
    for port in ports:
        for host in hosts:
            target = f"SRV 0 {_WEIGHT // len(hosts)} {port['port']} {host}"
            yield f"{name} {target}"
            if port.get("name"):
                yield f"_{port['name']}._{port.get('protocol', 'TCP').lower()}.{name} {target}"
