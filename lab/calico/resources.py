"""Parse and build Calico's node, IPAM and BGP resources.

Raw `crd.projectcalico.org` objects carry no defaults, so the parsers apply those of Calico's clients. An invalid object
raises `BadObjectError`, and watchers skip it as Calico's components do.
"""

from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import Any

from meshproof.lab.calico.selector import Predicate, parse_selector
from meshproof.lab.kube.objects import KubeObject, Resource
from meshproof.lab.topology import UNDERLAY_MTU

GROUP = "crd.projectcalico.org"
DEFAULT_AS = 64512
DEFAULT_BLOCK_SIZE = 26
IPIP_MTU = UNDERLAY_MTU - 20
ADDRESS_ANNOTATION = "projectcalico.org/IPv4Address"
AS_ANNOTATION = "projectcalico.org/ASNumber"
REFLECTOR_ANNOTATION = "projectcalico.org/RouteReflectorClusterID"
IPIP_ADDRESS_ANNOTATION = "projectcalico.org/IPv4IPIPTunnelAddr"


def cluster_object(kind: str, name: str, spec: dict[str, Any]) -> KubeObject:
    """Build a cluster-scoped `crd.projectcalico.org/v1` object."""
    return {"apiVersion": f"{GROUP}/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}


def _resource(plural: str, kind: str) -> Resource:
    return Resource(GROUP, "v1", plural, kind, namespaced=False)


BGP_CONFIGURATIONS = _resource("bgpconfigurations", "BGPConfiguration")
BGP_PEERS = _resource("bgppeers", "BGPPeer")
BLOCK_AFFINITIES = _resource("blockaffinities", "BlockAffinity")
NODE_STATUSES = _resource("caliconodestatuses", "CalicoNodeStatus")
FELIX_CONFIGURATIONS = _resource("felixconfigurations", "FelixConfiguration")
IPAM_BLOCKS = _resource("ipamblocks", "IPAMBlock")
IP_POOLS = _resource("ippools", "IPPool")
REMOTE_CLUSTERS = _resource("remoteclusterconfigurations", "RemoteClusterConfiguration")


class BadObjectError(ValueError):
    """A Calico resource is invalid. The message names the object and the reason."""


@dataclass(frozen=True)
class CalicoNode:
    """Calico's view of a Kubernetes Node, from its labels and annotations.

    Attributes:
        address: the node IP with the prefix length of its subnet.
        as_number: the per-node ASN, or None for the cluster's default.
        reflector_cluster_id: set only on route reflectors.
        tunnel_address: the IP of the tunnel device.
    """

    name: str
    address: IPv4Interface
    labels: tuple[tuple[str, str], ...]
    as_number: int | None
    reflector_cluster_id: str | None
    tunnel_address: IPv4Address

    def matches(self, selector: Predicate) -> bool:
        """Return whether the selector matches this node's labels."""
        return selector(dict(self.labels))


@dataclass(frozen=True)
class IpPool:
    """An IPPool. `disabled` only stops allocation. `ipip_mode` is "Never", "Always" or "CrossSubnet".

    `block_size` is a prefix length.
    """

    name: str
    cidr: IPv4Network
    disabled: bool
    nat_outgoing: bool
    disable_bgp_export: bool
    ipip_mode: str
    block_size: int
    node_selector: str


@dataclass(frozen=True)
class BgpConfiguration:
    """The cluster's BGP defaults."""

    as_number: int = DEFAULT_AS
    node_mesh: bool = True
    service_cidrs: tuple[IPv4Network, ...] = ()


@dataclass(frozen=True)
class SecretKeyRef:
    """A reference to a key of a Secret in calico-node's namespace."""

    name: str
    key: str


@dataclass(frozen=True)
class BgpPeer:
    """A BGPPeer, which is global if `node` and `node_selector` are both None.

    Exactly one of `peer_ip` and `peer_selector` is set. `password` references the TCP MD5 key (RFC 2385).
    """

    name: str
    node: str | None
    node_selector: str | None
    peer_ip: IPv4Address | None
    peer_selector: str | None
    as_number: int | None
    keep_next_hop: bool
    password: SecretKeyRef | None = None


@dataclass(frozen=True)
class FelixConfiguration:
    """The Felix settings for inter-node traffic. `ipip_mtu` is the MTU of the IP-in-IP tunnel and of new pods."""

    external_nodes: tuple[IPv4Network, ...] = ()
    ipip_mtu: int = IPIP_MTU


@dataclass(frozen=True)
class BlockAffinity:
    """A node's claim on a block of addresses."""

    name: str
    node: str
    cidr: IPv4Network


@dataclass(frozen=True)
class CalicoCluster:
    """A snapshot of one cluster's Calico resources, and the BGP passwords that calico-node may read."""

    nodes: tuple[CalicoNode, ...] = ()
    pools: tuple[IpPool, ...] = ()
    bgp: BgpConfiguration = BgpConfiguration()
    peers: tuple[BgpPeer, ...] = ()
    blocks: tuple[BlockAffinity, ...] = ()
    felix: FelixConfiguration = FelixConfiguration()
    passwords: tuple[tuple[SecretKeyRef, str], ...] = field(default=(), repr=False)


def read_node(obj: KubeObject) -> CalicoNode:
    """Parse a Kubernetes Node. Raises BadObjectError if an address annotation is missing or invalid."""
    with wrap_parse_errors(obj):
        node_annotations = obj["metadata"].get("annotations") or {}
        asn = node_annotations.get(AS_ANNOTATION)
        return CalicoNode(
            name=obj["metadata"]["name"],
            address=IPv4Interface(node_annotations[ADDRESS_ANNOTATION]),
            labels=tuple((obj["metadata"].get("labels") or {}).items()),
            as_number=int(asn) if asn else None,
            reflector_cluster_id=node_annotations.get(REFLECTOR_ANNOTATION) or None,
            tunnel_address=IPv4Address(node_annotations[IPIP_ADDRESS_ANNOTATION]),
        )


def read_pool(obj: KubeObject) -> IpPool:
    """Parse an IPPool. Raises BadObjectError."""
    with wrap_parse_errors(obj):
        spec = obj["spec"]
        return IpPool(
            name=obj["metadata"]["name"],
            cidr=IPv4Network(spec["cidr"]),
            disabled=bool(spec.get("disabled", False)),
            nat_outgoing=bool(spec.get("natOutgoing", False)),
            disable_bgp_export=bool(spec.get("disableBGPExport", False)),
            ipip_mode=spec.get("ipipMode") or "Never",
            block_size=int(spec.get("blockSize") or DEFAULT_BLOCK_SIZE),
            node_selector=_validate_selector(spec.get("nodeSelector") or "all()"),
        )


def read_bgp_configuration(obj: KubeObject) -> BgpConfiguration:
    """Parse a BGPConfiguration. Raises BadObjectError."""
    with wrap_parse_errors(obj):
        spec = obj.get("spec") or {}
        return BgpConfiguration(
            as_number=int(spec.get("asNumber") or DEFAULT_AS),
            node_mesh=spec.get("nodeToNodeMeshEnabled", True) is not False,
            service_cidrs=tuple(IPv4Network(entry["cidr"]) for entry in spec.get("serviceClusterIPs") or ()),
        )


def read_bgp_peer(obj: KubeObject) -> BgpPeer:
    """Parse a BGPPeer. Raises BadObjectError, also for a port in `peerIP`, which the lab does not support."""
    with wrap_parse_errors(obj):
        spec = obj["spec"]
        peer_ip, peer_selector = spec.get("peerIP"), spec.get("peerSelector")
        if bool(peer_ip) == bool(peer_selector):
            raise ValueError("exactly one of peerIP and peerSelector must be given")
        node_selector = spec.get("nodeSelector")
        return BgpPeer(
            name=obj["metadata"]["name"],
            node=spec.get("node") or None,
            node_selector=_validate_selector(node_selector) if node_selector else None,
            peer_ip=IPv4Address(peer_ip) if peer_ip else None,
            peer_selector=_validate_selector(peer_selector) if peer_selector else None,
            as_number=int(spec["asNumber"]) if spec.get("asNumber") else None,
            keep_next_hop=bool(spec.get("keepOriginalNextHop", False)) or spec.get("nextHopMode") == "Keep",
            password=_secret_key(spec.get("password")),
        )


def read_passwords(secret: KubeObject) -> tuple[tuple[SecretKeyRef, str], ...]:
    """Return (reference, password) for each key of a Secret. Raises BadObjectError."""
    with wrap_parse_errors(secret):
        name, data = secret["metadata"]["name"], secret.get("data") or {}
        values = {key: b64decode(data[key]).decode().strip() for key in sorted(data)}
        for key, value in values.items():
            if '"' in value or not value.isprintable():
                raise ValueError(f"{key} cannot be a BGP password: it has a quotation mark or a control character")
        return tuple((SecretKeyRef(name, key), value) for key, value in values.items())


def read_felix_configuration(obj: KubeObject) -> FelixConfiguration:
    """Parse a FelixConfiguration. Raises BadObjectError."""
    with wrap_parse_errors(obj):
        spec = obj.get("spec") or {}
        return FelixConfiguration(
            external_nodes=tuple(IPv4Network(entry, strict=False) for entry in spec.get("externalNodesList") or ()),
            ipip_mtu=int(spec.get("ipipMTU") or IPIP_MTU),
        )


def read_block_affinity(obj: KubeObject) -> BlockAffinity | None:
    """Parse a BlockAffinity, or return None if it is unconfirmed or being deleted. Raises BadObjectError."""
    with wrap_parse_errors(obj):
        spec = obj["spec"]
        # In v1, `deleted` is the string "true" or "false".
        if spec.get("state") not in (None, "", "confirmed") or str(spec.get("deleted", "false")).lower() == "true":
            return None
        return BlockAffinity(name=obj["metadata"]["name"], node=spec["node"], cidr=IPv4Network(spec["cidr"]))


def read_all[Value](
    read: Callable[[KubeObject], Value | None],
    objects: Iterable[KubeObject],
    on_error: Callable[[BadObjectError], Any],
) -> tuple[Value, ...]:
    """Parse the objects with `read`, in name order. Skip None results, and report invalid objects to `on_error`."""
    values = []
    for obj in sorted(objects, key=lambda item: str(item["metadata"]["name"])):
        try:
            value = read(obj)
        except BadObjectError as error:
            on_error(error)
            continue
        if value is not None:
            values.append(value)
    return tuple(values)


def block_name(cidr: IPv4Network) -> str:
    """Return the IPAMBlock name for a CIDR, such as "192-168-64-0-26"."""
    return str(cidr).replace(".", "-").replace("/", "-")


def _secret_key(password: KubeObject | None) -> SecretKeyRef | None:
    reference = (password or {}).get("secretKeyRef")
    return SecretKeyRef(reference["name"], reference["key"]) if reference else None


def _validate_selector(text: str) -> str:
    """Return a Calico selector if valid, so that evaluating it later cannot fail; else raise CalicoSelectorError."""
    parse_selector(text)
    return text


@contextmanager
def wrap_parse_errors(obj: KubeObject) -> Iterator[None]:
    """Convert parsing errors to a BadObjectError that names the object."""
    name = f"{obj.get('kind', 'object')}/{obj['metadata']['name']}"
    try:
        yield
    except KeyError as error:
        raise BadObjectError(f"{name}: {error.args[0]} is missing") from error
    except (ValueError, TypeError, AttributeError) as error:
        raise BadObjectError(f"{name}: {error}") from error


def block_affinity(node: str, cidr: IPv4Network) -> KubeObject:
    """Build a confirmed BlockAffinity."""
    spec = {"cidr": str(cidr), "deleted": "false", "node": node, "state": "confirmed", "type": "host"}
    return cluster_object("BlockAffinity", f"{node}-{block_name(cidr)}", spec)


def empty_block(node: str, cidr: IPv4Network) -> KubeObject:
    """Build an IPAMBlock with no allocations."""
    spec = {
        "affinity": f"host:{node}",
        "allocations": [None] * cidr.num_addresses,
        "attributes": [],
        "cidr": str(cidr),
        "deleted": False,
        "sequenceNumber": 0,
        "sequenceNumberForAllocation": {},
        "strictAffinity": False,
        "unallocated": list(range(cidr.num_addresses)),
    }
    return cluster_object("IPAMBlock", block_name(cidr), spec)
