"""Facts about pod IPAM: IP pools and per-node address blocks."""

from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from meshproof.model.facts.gap import Gap


@dataclass(frozen=True)
class AddressPool:
    """An IP pool of a cluster's CNI, with defaults applied.

    Attributes:
        disabled: no addresses are allocated from it, as with a pool for a remote CIDR.
        encapsulation: "ipip", "vxlan" or "none"; "ipip+vxlan" for an invalid pool that enables both.
        encapsulation_mode: "always", "cross-subnet" or "never".
        block_size: the prefix length of its blocks.
        load_balancer: it provides addresses for LoadBalancer Services only, and none for pods or tunnels.
    """

    region: str
    name: str
    cidr: IPv4Network
    disabled: bool
    nat_outgoing: bool
    encapsulation: str
    encapsulation_mode: str
    block_size: int
    load_balancer: bool = False

    @property
    def allocates_to_pods(self) -> bool:
        """Whether pods or tunnel devices get addresses from it."""
        return not self.disabled and not self.load_balancer


@dataclass(frozen=True)
class IpamBlock:
    """An IPAM block or per-node pod CIDR. `node` is None without an affinity; `addresses` are the allocated IPs.

    `pool` names its CiliumPodIPPool with multi-pool IPAM, and is empty otherwise.
    """

    region: str
    cidr: IPv4Network
    node: str | None
    confirmed: bool = True
    addresses: tuple[IPv4Address, ...] = ()
    pool: str = ""


@dataclass(frozen=True)
class Addressing:
    """The IP pools and IPAM blocks of all clusters."""

    pools: tuple[AddressPool, ...]
    blocks: tuple[IpamBlock, ...]
    gaps: tuple[Gap, ...] = ()
