"""Craft IP-in-IP, VXLAN and Geneve packets to test which senders a node's tunnel accepts.

Formats: RFC 768 (UDP), RFC 791 (IPv4), RFC 7348 (VXLAN) and RFC 8926 (Geneve).
scapy is not used: VXLAN and Geneve are also tested without the `capture` extra.
"""

import struct
from ipaddress import IPv4Address

from meshproof.model.cni import Encapsulation

IP_IN_IP, UDP = 4, 17
ETHERTYPE_IPV4 = 0x0800
ETHERTYPE_ETHERNET_BRIDGING = 0x6558
TTL = 64
DISCARD_PORT = 9
"""Source port of crafted datagrams, so that any reply is discarded (RFC 863)."""

CILIUM_REMOTE_NODE = 6
"""Cilium carries the sender's security identity in the VNI. This is the reserved identity `remote-node`."""

SENDER_MAC = bytes.fromhex("020000000001")
"""A locally administered address. Any source MAC works except that of the receiving device."""


def build_udp_packet(source: IPv4Address, destination: IPv4Address, port: int, payload: bytes) -> bytes:
    """Build an IPv4 packet with a UDP datagram from the discard port to `port`."""
    # Zero disables the UDP checksum.
    udp = struct.pack("!HHHH", DISCARD_PORT, port, 8 + len(payload), 0) + payload
    fields = (0x45, 0, 20 + len(udp), 0, 0, TTL, UDP)
    addresses = source.packed + destination.packed
    header = struct.pack("!BBHHHBBH", *fields, 0) + addresses
    return struct.pack("!BBHHHBBH", *fields, internet_checksum(header)) + addresses + udp


def encapsulate(encapsulation: Encapsulation, packet: bytes, *, vni: int | None, mac: str) -> bytes:
    """Wrap an IP packet in Ethernet and VXLAN or Geneve headers, as a UDP payload. For IP-in-IP, return it as is.

    Args:
        encapsulation: the tunnel protocol.
        packet: the inner IP packet.
        vni: the receiving device's VNI; None if it accepts any.
        mac: the receiving device's MAC address. A node does not route frames addressed to another.

    Raises:
        ValueError: `encapsulation` is NONE.
    """
    if encapsulation is Encapsulation.IPIP:
        return packet
    frame = bytes.fromhex(mac.replace(":", "")) + SENDER_MAC + struct.pack("!H", ETHERTYPE_IPV4) + packet
    vni_field = (CILIUM_REMOTE_NODE if vni is None else vni) << 8
    if encapsulation is Encapsulation.VXLAN:
        return struct.pack("!II", 0x08 << 24, vni_field) + frame
    if encapsulation is Encapsulation.GENEVE:
        return struct.pack("!HHI", 0, ETHERTYPE_ETHERNET_BRIDGING, vni_field) + frame
    raise ValueError("cannot craft a tunnel packet: cni.encapsulation is none")


def internet_checksum(data: bytes) -> int:
    """Return the RFC 1071 checksum of an even number of bytes."""
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF
