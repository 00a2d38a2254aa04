"""Encapsulation facts: tunnel devices, underlay packet captures and the delivery of crafted tunnel packets."""

from dataclasses import dataclass
from enum import Enum
from ipaddress import IPv4Address

from meshproof.model.facts.gap import FactFamily, Gap
from meshproof.model.facts.reachability import ProbeEndpoint
from meshproof.model.sampling import (
    NodeSample,
)


@dataclass(frozen=True)
class TunnelInterface:
    """A tunnel device on a node.

    Attributes:
        kind: kernel link type ("vxlan", "ipip", "geneve").
        port: UDP port; None for IP-in-IP.
        vni: the VNI it accepts; None if it accepts any, or for IP-in-IP.
        mac: destination MAC address for inner frames; empty if there is none.
    """

    region: str
    node: str
    name: str
    kind: str
    port: int | None = None
    vni: int | None = None
    mac: str = ""


@dataclass(frozen=True)
class CapturedPacket:
    """The headers of a packet captured on the underlay.

    Attributes:
        protocol: IP protocol number in the outer header.
        port: outer UDP destination port; None for other protocols.
        vni: None unless the packet is VXLAN or Geneve.
        dont_fragment: DF bit of the outer header.
        inner_source: None if the packet is not encapsulated.
        length: total length of the outer packet, in bytes.
        marked: whether it carries the payload mark of the capture's probe.
    """

    outer_source: IPv4Address
    outer_destination: IPv4Address
    protocol: int
    port: int | None
    vni: int | None
    dont_fragment: bool
    inner_source: IPv4Address | None
    inner_destination: IPv4Address | None
    length: int
    marked: bool = True


@dataclass(frozen=True)
class Capture:
    """The packets of one cross-region pod probe and its reply, captured on one node or router.

    The probe is *marked*: its payload has a byte pattern by which the capture recognizes it.

    Attributes:
        region: region of the capturing host.
        host: name of the capturing node or router.
        interface: its underlay interface.
        source: the sending pod.
        target: the replying pod.
        answered: whether the probe got a reply, so its packets must have crossed the interface.
        control_seen: whether marked packets were captured (positive control).
        packets: the marked packets. Each host's first capture also has other packets with an outer pod address.
        pcap: the packets as a base64-encoded pcap file.
    """

    region: str
    host: str
    interface: str
    source: ProbeEndpoint
    target: ProbeEndpoint
    answered: bool
    control_seen: bool
    packets: tuple[CapturedPacket, ...] = ()
    pcap: str = ""


class PacketOrigin(str, Enum):
    """The origin of a crafted tunnel packet."""

    MESH_NODE = "mesh-node"
    """A node, whose packets must be delivered. Also the positive control for external packets."""

    EXTERNAL = "external"
    """A host outside all clusters."""


@dataclass(frozen=True)
class CraftedTunnelPacket:
    """The result of sending a crafted tunnel packet to a node, with an inner datagram for a pod on that node.

    Attributes:
        from_region: region of the sending node; empty for an external host.
        from_host: name of the sending node or external host.
        from_address: outer source address.
        region: region of the receiving node.
        node: the receiving node.
        address: outer destination address.
        arrived: whether the pod received it; None if unknown. Nodes send before and after the external host, and the
            value is None if the two results differ.
        reached: whether it was captured on the receiving node's underlay interface; None without a capture.
    """

    sender: PacketOrigin
    from_region: str
    from_host: str
    from_address: str
    region: str
    node: str
    address: IPv4Address
    arrived: bool | None
    reached: bool | None = None
    detail: str = ""


@dataclass(frozen=True)
class EncryptionCapture:
    """What the node of `sender` transmitted on the underlay during a marked exchange with a pod of another region.

    Attributes:
        answered: the exchange succeeded, so the sender's datagram did leave the node.
        cleartext: the mark was readable in a transmitted packet.
        ciphertext: the node sent packets with the planned encryption to the receiver's node (positive control).
    """

    sender: ProbeEndpoint
    receiver: ProbeEndpoint
    answered: bool
    cleartext: bool
    ciphertext: bool


@dataclass(frozen=True)
class EncapsulationFacts(FactFamily):
    """Tunnel devices, captures and crafted packets of all nodes.

    Attributes:
        external_hosts: names of the external hosts available as senders.
        skip_reason: the reason that packets cannot be crafted in this environment; empty if they can.
        node_sample: the pairs of nodes that exchanged crafted packets; None for all.
    """

    tunnels: tuple[TunnelInterface, ...] = ()
    captures: tuple[Capture, ...] = ()
    crafted: tuple[CraftedTunnelPacket, ...] = ()
    external_hosts: tuple[str, ...] = ()
    skip_reason: str = ""
    encryption: tuple[EncryptionCapture, ...] = ()
    gaps: tuple[Gap, ...] = ()
    node_sample: NodeSample | None = None
