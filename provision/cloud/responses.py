"""What clouds leave to be worked out from their answers: which network is meant, and where a group's machines are."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from analysis.core.plan import RegionPlan


@dataclass(frozen=True)
class Member:
    """A machine's address, the subnet that it is in, and the groups that it belongs to, by the cloud's names."""

    address: IPv4Address
    subnet: str
    groups: Collection[str]


def planned_range(plan: RegionPlan, ranges: Collection[IPv4Network]) -> IPv4Network | None:
    """Of a network's ranges the one that holds the region's nodes, else one of the region's; None for another's."""
    wanted = [cidr for cidr in (plan.node_cidr, plan.network) if cidr]
    return next((cidr for each in wanted for cidr in ranges if cidr.overlaps(each)), None)


def whereabouts(group: str, members: Iterable[Member], subnets: Mapping[str, IPv4Network]) -> Iterator[IPv4Network]:
    """Where the machines of a group are: the whole of a subnet where all machines have it, else their addresses."""
    everybody = list(members)
    for subnet, cidr in subnets.items():
        there = [member for member in everybody if member.subnet == subnet]
        inside = [member for member in there if group in member.groups]
        if inside and len(inside) == len(there):
            yield cidr
        else:
            yield from (IPv4Network(member.address) for member in inside)
