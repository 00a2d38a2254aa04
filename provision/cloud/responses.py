"""What the parsers of AWS and Azure responses share: VPCs, security group references and errors."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from meshproof.logs import log
from meshproof.model.plan import RegionPlan
from meshproof.provision.errors import ProvisionError


@dataclass(frozen=True)
class GroupMember:
    """An instance's address, with the ids of its subnet and security groups."""

    address: IPv4Address
    subnet: str
    groups: Collection[str]


@contextmanager
def parsing(cloud: str) -> Iterator[None]:
    """Raise ProvisionError if the block meets a missing or malformed field.

    The response or the parser may be at fault, so the traceback is logged. The response is not: it describes other
    teams' resources too.
    """
    try:
        yield
    except (LookupError, TypeError, AttributeError, ValueError) as error:
        log.warning("cannot parse the %s response", cloud, exc_info=error)
        raise ProvisionError(
            f"cannot parse the {cloud} response: {error!r}",
            remedy="if the response is complete, report this with the traceback from run.log or --log-level warning",
        ) from error


def match_planned_cidr(plan: RegionPlan, cidrs: Collection[IPv4Network]) -> IPv4Network | None:
    """Return the one of a VPC's `cidrs` that overlaps the region's node subnet or, failing that, its planned VPC.

    Return None if none does, which means that the VPC is unrelated to the plan.
    """
    planned = plan.node_cidrs + plan.networks[:1]  # unrelated VPCs often reuse a secondary CIDR, such as 100.64.0.0/16
    return next((cidr for network in planned for cidr in cidrs if cidr.overlaps(network)), None)


def group_cidrs(
    group: str, members: Iterable[GroupMember], subnets: Mapping[str, IPv4Network]
) -> Iterator[IPv4Network]:
    """Yield a security group's CIDRs: a whole subnet if all its instances are members, else the members' /32s."""
    instances = list(members)
    for subnet, cidr in subnets.items():
        in_subnet = [member for member in instances if member.subnet == subnet]
        in_group = [member for member in in_subnet if group in member.groups]
        if in_group and len(in_group) == len(in_subnet):
            yield cidr
        else:
            yield from (IPv4Network(member.address) for member in in_group)
