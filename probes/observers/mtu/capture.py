"""Build the BPF filters for captures, dissect captured packets and write pcap files.

`capture_filter` excludes production traffic, except the headers of packets with a pod address in the outer header. It
recognizes probes by their inner UDP port, because the tunnel port or VNI may be misconfigured.
"""

from base64 import b64encode
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from io import BytesIO
from ipaddress import IPv4Address, IPv4Network
from typing import Any

lazy from scapy.contrib.geneve import GENEVE
lazy from scapy.layers.inet import IP
lazy from scapy.layers.inet import UDP as UdpLayer  # noqa: N811 - a layer, not a number
lazy from scapy.layers.vxlan import VXLAN
lazy from scapy.utils import RawPcapWriter

from meshproof.model.cni import GENEVE_PORT, Encryption
from meshproof.model.facts import CapturedPacket
from meshproof.probes.observers.mtu.crafted_packets import DISCARD_PORT, ETHERTYPE_IPV4, IP_IN_IP, UDP

type BpfProgram = list[list[int]]
"""Classic BPF instructions as [opcode, jt, jf, k]."""

SNAP_BYTES = 256
"""Snapshot length. It covers an encapsulated probe."""

GENEVE_PREFIX = bytes.fromhex("00006558")
"""Version 0, no options and an Ethernet payload (RFC 8926). No VXLAN header starts this way."""
TCP, ESP = 6, 50
SYN_OR_RESET = 0x06
UDP_HEADER_BYTES = 8
WIREGUARD_DATA = 0x04000000
"""The first word of a WireGuard transport data message: type 4 and three reserved bytes."""
LINKTYPE_IPV4 = 228

# Opcodes from linux/bpf_common.h.
_LOAD_WORD, _LOAD_HALF, _LOAD_BYTE = 0x20, 0x28, 0x30  # A = packet[k]
_LOAD_WORD_AT_X, _LOAD_HALF_AT_X, _LOAD_BYTE_AT_X = 0x40, 0x48, 0x50  # A = packet[X + k]
_X_IS_HEADER_LENGTH = 0xB1  # X = 4 * (packet[k] & 0xF)
_AND, _SHIFT_LEFT, _ADD, _ADD_X, _TO_X, _FROM_X = 0x54, 0x64, 0x04, 0x0C, 0x07, 0x87
_SET_X, _SHIFT_RIGHT, _LOAD_LENGTH, _SUBTRACT_X, _IF_AT_LEAST_X = 0x01, 0x74, 0x80, 0x1C, 0x3D
_IF_EQUAL, _IF_AT_LEAST, _IF_ANY_BIT, _RETURN, _RETURN_A = 0x15, 0x35, 0x45, 0x06, 0x16

_NEXT, _REJECT, _ACCEPT = "next", "reject", "accept"


@dataclass
class _Assembler:
    """A classic BPF assembler with forward jumps to labels."""

    instructions: list[tuple[int, int, str, str]] = field(default_factory=list)
    labels: dict[str, int] = field(default_factory=dict)

    def emit(self, opcode: int, operand: int = 0, *, true: str = _NEXT, false: str = _NEXT) -> None:
        self.instructions.append((opcode, operand, true, false))

    def label(self, name: str) -> None:
        self.labels[name] = len(self.instructions)

    def program(self, snap_length: int) -> BpfProgram:
        """Return the finished BPF program, with its reject and accept instructions appended and its labels resolved.

        The program captures the first `snap_length` bytes of an accepted packet.
        """
        self.label(_REJECT)
        self.emit(_RETURN, 0)
        self.label(_ACCEPT)
        self.emit(_RETURN, snap_length)
        labels = dict(self.labels)

        def distance(index: int, name: str) -> int:
            return 0 if name == _NEXT else labels[name] - index - 1

        return [
            [opcode, distance(index, true), distance(index, false), operand]
            for index, (opcode, operand, true, false) in enumerate(self.instructions)
        ]


def capture_filter(
    pods: Iterable[IPv4Network], ports: Iterable[int], *, crafted: bool = True, plain: bool = False
) -> BpfProgram:
    """Build a BPF filter, for raw IP packets, that accepts tunnelled UDP probes and packets with outer pod addresses.

    Args:
        pods: accept packets with an outer address in these CIDRs, but only their headers unless they use `ports`.
        ports: accept encapsulated UDP datagrams from or to these ports.
        crafted: whether to include crafted packets, which have source port 9.
        plain: also accept UDP datagrams from or to `ports` that are not encapsulated.

    Raises:
        ValueError: there are too many CIDRs for BPF's 8-bit jump offsets.
    """
    code, ports = _ipv4_only(), sorted(set(ports))
    _skip_tunnel_headers(code, plain_ports=ports if plain else (), otherwise="other")
    code.emit(_LOAD_BYTE_AT_X, 0)
    code.emit(_IF_EQUAL, 0x45, false="other")  # probes have no IP options
    code.emit(_LOAD_BYTE_AT_X, 9)
    code.emit(_IF_EQUAL, UDP, false="other")
    if not crafted:
        code.emit(_LOAD_HALF_AT_X, 20)
        code.emit(_IF_EQUAL, DISCARD_PORT, true="other")
    _accept_ports(code, ports, 20)
    code.label("other")
    for cidr in pods:
        for offset in (12, 16):  # outer source, outer destination
            code.emit(_LOAD_WORD, offset)
            code.emit(_AND, int(cidr.netmask))
            code.emit(_IF_EQUAL, int(cidr.network_address), true="pod")
    code.emit(_RETURN, 0)
    code.label("pod")
    code.emit(_X_IS_HEADER_LENGTH, 0)
    code.emit(_LOAD_HALF, 6)
    code.emit(_IF_ANY_BIT, 0x1FFF, true="ip header")  # non-initial fragments have no other
    code.emit(_LOAD_BYTE, 9)
    code.emit(_IF_EQUAL, TCP, true="tcp header")
    code.emit(_IF_EQUAL, UDP, false="ip header")
    _accept_ports(code, ports, 0)  # a probe that left its tunnel is recognized by its payload
    _return_headers(code, 0)
    code.label("ip header")
    code.emit(_FROM_X)
    code.emit(_RETURN_A)
    program = code.program(SNAP_BYTES)
    if any(jump > 255 for _, *jumps, _ in program for jump in jumps):
        raise ValueError("too many pod CIDRs for a BPF capture filter")
    return program


def ciphertext_filter(encryption: Encryption, wireguard_port: int) -> BpfProgram:
    """Build a filter for the outer IP header of WireGuard data messages, or of ESP, also inside VXLAN or Geneve."""
    code = _ipv4_only()
    code.emit(_X_IS_HEADER_LENGTH, 0)
    code.emit(_LOAD_BYTE, 9)
    if encryption is Encryption.IPSEC:
        code.emit(_IF_EQUAL, ESP, true=_ACCEPT)
        fields = [(_LOAD_HALF_AT_X, 28, ETHERTYPE_IPV4), (_LOAD_BYTE_AT_X, 30, 0x45), (_LOAD_BYTE_AT_X, 39, ESP)]
    else:
        fields = [(_LOAD_HALF_AT_X, 2, wireguard_port), (_LOAD_WORD_AT_X, 8, WIREGUARD_DATA)]
    code.emit(_IF_EQUAL, UDP, false=_REJECT)
    for load, offset, value in fields:  # offsets from the UDP header
        code.emit(load, offset)
        code.emit(_IF_EQUAL, value, false=_REJECT)
    code.emit(_RETURN, 20)
    return code.program(20)


def header_filter(sockets: Sequence[tuple[IPv4Address, range]]) -> BpfProgram:
    """Build a filter for SYNs, resets and UDP datagrams from or to a few (address, ports), in a tunnel or not.

    The kernel cuts each packet at the end of its TCP or UDP header, so no payload is captured.
    """
    code = _ipv4_only()
    code.emit(_SET_X, 0)
    _match_sockets(code, sockets, matched="matched", otherwise="tunnel")
    _skip_tunnel_headers(code)
    _match_sockets(code, sockets, matched="matched", otherwise="other")
    code.emit(_RETURN, 0)
    code.label("matched")
    code.emit(_LOAD_BYTE_AT_X, 9)
    code.emit(_IF_EQUAL, UDP, true="udp header")
    code.emit(_IF_EQUAL, TCP, false=_REJECT)
    code.emit(_LOAD_BYTE_AT_X, 20 + 13)
    code.emit(_IF_ANY_BIT, SYN_OR_RESET, true="tcp header", false=_REJECT)
    _return_headers(code, 20)
    return code.program(0)


def _return_headers(code: _Assembler, header: int) -> None:
    """Emit BPF that accepts a packet only up to the end of its transport header, which is at register X + `header`.

    The code starts at the label "udp header", and has a second entry at "tcp header".
    """
    code.label("udp header")
    code.emit(_FROM_X)
    code.emit(_ADD, header + UDP_HEADER_BYTES)
    code.emit(_RETURN_A)
    code.label("tcp header")
    code.emit(_LOAD_BYTE_AT_X, header + 12)  # the upper half is the header's length in words
    code.emit(_AND, 0xF0)
    code.emit(_SHIFT_RIGHT, 2)
    code.emit(_ADD, header)
    code.emit(_ADD_X)
    code.emit(_RETURN_A)


def cut_like_application_packet(data: bytes) -> bytes:
    """Cut a packet that `capture_filter` may have taken for a probe, as it cuts all others."""
    kept = {UDP: UDP_HEADER_BYTES, IP_IN_IP: 0}.get(data[9])
    return data if kept is None else data[: 4 * (data[0] & 15) + kept]


def _match_sockets(
    code: _Assembler, sockets: Sequence[tuple[IPv4Address, range]], *, matched: str, otherwise: str
) -> None:
    """Emit BPF that jumps to `matched` if the IP packet at offset X is from or to one of the (address, ports).

    Other packets continue after this code, at a new label named `otherwise`.
    """
    code.emit(_LOAD_BYTE_AT_X, 0)
    code.emit(_IF_EQUAL, 0x45, false=otherwise)
    code.emit(_LOAD_HALF_AT_X, 6)
    code.emit(_IF_ANY_BIT, 0x1FFF, true=otherwise)
    for address, ports in sockets:
        for address_offset, port_offset in ((12, 20), (16, 22)):
            mismatch = f"after {len(code.instructions)}"
            code.emit(_LOAD_WORD_AT_X, address_offset)
            code.emit(_IF_EQUAL, int(address), false=mismatch)
            code.emit(_LOAD_HALF_AT_X, port_offset)
            code.emit(_IF_AT_LEAST, ports.start, false=mismatch)
            code.emit(_IF_AT_LEAST, ports.stop, false=matched)
            code.label(mismatch)
    code.label(otherwise)


def _skip_tunnel_headers(code: _Assembler, plain_ports: Sequence[int] = (), otherwise: str = _REJECT) -> None:
    """Emit BPF that sets X to the inner IP header of UDP and IPIP, and accepts UDP on `plain_ports`.

    Other packets continue at the label `otherwise`, as do those that are too short to hold an inner UDP header.
    """
    code.emit(_X_IS_HEADER_LENGTH, 0)
    code.emit(_LOAD_BYTE, 9)
    code.emit(_IF_EQUAL, IP_IN_IP, true="inner")
    code.emit(_IF_EQUAL, UDP, false=otherwise)
    code.emit(_LOAD_HALF, 6)
    code.emit(_IF_ANY_BIT, 0x1FFF, true=otherwise)  # non-initial fragments have no UDP header
    if plain_ports:
        _accept_ports(code, plain_ports, 0)
    _require_bytes(code, UDP_HEADER_BYTES + 1, otherwise)
    code.emit(_LOAD_HALF_AT_X, 2)
    code.emit(_IF_EQUAL, GENEVE_PORT, false="frame")
    code.emit(_LOAD_BYTE_AT_X, 8)  # skip the Geneve options
    code.emit(_AND, 0x3F)
    code.emit(_SHIFT_LEFT, 2)
    code.emit(_ADD_X)
    code.emit(_TO_X)
    code.label("frame")
    code.emit(_FROM_X)
    code.emit(_ADD, 8 + 8 + 14)  # UDP; VXLAN or Geneve; Ethernet
    code.emit(_TO_X)
    code.label("inner")
    _require_bytes(code, 20 + UDP_HEADER_BYTES, otherwise)


def _require_bytes(code: _Assembler, count: int, otherwise: str) -> None:
    """Emit BPF that jumps to `otherwise` unless `count` bytes follow offset X. A load beyond the end would reject."""
    code.emit(_LOAD_LENGTH)
    code.emit(_IF_AT_LEAST_X, false=otherwise)
    code.emit(_SUBTRACT_X)
    code.emit(_IF_AT_LEAST, count, false=otherwise)


def _ipv4_only() -> _Assembler:
    code = _Assembler()
    code.emit(_LOAD_BYTE, 0)
    code.emit(_AND, 0xF0)
    code.emit(_IF_EQUAL, 0x40, true="ipv4")
    code.emit(_RETURN, 0)  # here, because a jump cannot skip more than 255 instructions
    code.label("ipv4")
    return code


def _accept_ports(code: _Assembler, ports: Sequence[int], header: int) -> None:
    """Emit BPF that accepts a UDP packet from or to one of `ports`. Its UDP header is at register X + `header`."""
    for offset in (header, header + 2):
        code.emit(_LOAD_HALF_AT_X, offset)
        for port in ports:
            mismatch = f"after {len(code.instructions)}"
            code.emit(_IF_EQUAL, port, false=mismatch)
            code.emit(_RETURN, SNAP_BYTES)
            code.label(mismatch)


def dissect(data: bytes) -> CapturedPacket:
    """Parse the outer and, if present, the tunnel and inner headers of a packet.

    Raises:
        ValueError: the data does not start with an IPv4 header.
    """
    if len(data) < 20 or data[0] >> 4 != 4:
        raise ValueError("not an IPv4 packet")
    outer = IP(data)
    vni = port = inner = None
    if outer.proto == IP_IN_IP:
        inner = outer.payload.getlayer(IP)
    elif UdpLayer in outer:
        port = outer[UdpLayer].dport
        tunnel = parse_tunnel(port, bytes(outer[UdpLayer].payload))
        if tunnel is not None:
            vni, inner = tunnel.vni, tunnel.getlayer(IP)
    return CapturedPacket(
        outer_source=IPv4Address(outer.src),
        outer_destination=IPv4Address(outer.dst),
        protocol=outer.proto,
        port=port,
        vni=None if inner is None else vni,
        dont_fragment="DF" in str(outer.flags),
        inner_source=IPv4Address(inner.src) if inner is not None else None,
        inner_destination=IPv4Address(inner.dst) if inner is not None else None,
        length=outer.len,
    )


def parse_tunnel(port: int, payload: bytes) -> Any:
    """Parse Geneve, recognized by its port or header, or else VXLAN. Return None without an inner IP packet."""
    if port == GENEVE_PORT or payload.startswith(GENEVE_PREFIX):
        header: Any = GENEVE(payload)
    else:
        header = VXLAN(payload)
    return header if IP in header else None


def encode_pcap(packets: Sequence[tuple[float, bytes]]) -> str:
    """Return (Unix time in seconds, packet) pairs as a base64-encoded pcap file."""
    file = BytesIO()
    writer = RawPcapWriter(file, linktype=LINKTYPE_IPV4, endianness="<", snaplen=SNAP_BYTES)
    writer.write_header(None)
    for seconds, data in packets:
        second, microsecond = divmod(round(seconds * 1e6), 1_000_000)
        writer.write_packet(data, second, microsecond, wirelen=max(len(data), int.from_bytes(data[2:4])))
    return b64encode(file.getvalue()).decode("ascii")
