"""Load balancers in front of Services: some clouds tell their addresses, and others, like AWS, only their names."""

from __future__ import annotations

import socket
from ipaddress import IPv4Address

from analysis.core.cidr import read_address
from kube.cluster import KubeObject


def balancer_addresses(service: KubeObject) -> tuple[list[IPv4Address], list[str]]:
    """The addresses of a Service's load balancers, and which names the runner cannot resolve, with the reason.

    The name of an internal load balancer is public too, and leads to private addresses.
    """
    addresses: list[IPv4Address] = []
    unresolved: list[str] = []
    for balancer in (service.get("status", {}).get("loadBalancer") or {}).get("ingress") or []:
        if address := read_address(balancer.get("ip")):
            addresses.append(address)
        elif name := balancer.get("hostname"):
            try:
                found = socket.getaddrinfo(name, None, socket.AF_INET, socket.SOCK_STREAM)
                addresses += (IPv4Address(place[0]) for *_, place in found)
            except OSError as error:
                unresolved.append(f"{name}: {error.strerror}")
    return addresses, unresolved
