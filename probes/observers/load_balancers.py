"""Resolve the IPv4 addresses of LoadBalancer Services."""

from __future__ import annotations

import socket
from ipaddress import IPv4Address

from meshproof.kube.cluster import KubeObject
from meshproof.model.cidr import parse_ipv4


def balancer_addresses(service: KubeObject) -> tuple[list[IPv4Address], list[str]]:
    """Return a Service's load balancer addresses, and "HOSTNAME: ERROR" for each failed lookup.

    AWS reports hostnames only. They are resolved on the runner, since even internal ones are in public DNS.
    """
    addresses: list[IPv4Address] = []
    unresolved: list[str] = []
    for balancer in (service.get("status", {}).get("loadBalancer") or {}).get("ingress") or []:
        if address := parse_ipv4(balancer.get("ip")):
            addresses.append(address)
        elif name := balancer.get("hostname"):
            try:
                records = socket.getaddrinfo(name, None, socket.AF_INET, socket.SOCK_STREAM)
                addresses += (IPv4Address(sockaddr[0]) for *_, sockaddr in records)
            except OSError as error:
                unresolved.append(f"{name}: {error.strerror}")
    return addresses, unresolved
