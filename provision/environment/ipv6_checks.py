"""Cross-field validation of the IPv6 pod CIDRs of a dual-stack environment."""

from __future__ import annotations

from collections.abc import Iterator

from meshproof.provision.environment.errors import Problem
from meshproof.provision.environment.model import Environment


def check_ipv6(environment: Environment) -> Iterator[Problem]:
    """Verify that all regions or none have an IPv6 pod CIDR, and that the CIDRs are disjoint."""
    regions = environment.regions
    declared = [region.name for region in regions if region.ipv6_pod_cidr]
    for index, region in enumerate(regions if declared else ()):
        at, cidr = ("regions", index, "ipv6_pod_cidr"), region.ipv6_pod_cidr
        if cidr is None:
            yield Problem(at, f"is missing, but {declared[0]} has one", "an IPv6 pod CIDR in every region or in none")
            continue
        if environment.provider.kind != "attach":
            yield Problem(at, "needs existing clusters: provisioning is IPv4 only", "provider.kind attach", str(cidr))
        for other in regions[:index]:
            if other.ipv6_pod_cidr and cidr.overlaps(other.ipv6_pod_cidr):
                yield Problem(at, f"overlaps {other.ipv6_pod_cidr} of {other.name}", "a distinct CIDR", str(cidr))
