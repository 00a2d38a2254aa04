"""Decode captured headers, and find those of one connection among them, also after NAT."""

import struct
from base64 import b64encode
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Any

lazy from scapy.layers import inet

from meshproof.model.cni import Encapsulation
from meshproof.model.facts.trace import CapturePoint, TracedPacket
from meshproof.probes.observers.mtu.capture import LINKTYPE_IPV4, parse_tunnel
from meshproof.probes.observers.mtu.crafted_packets import IP_IN_IP, UDP

type SocketAddress = tuple[str, int]

_SECTION_HEADER, _INTERFACE, _PACKET, _IF_NAME = 0x0A0D0D0A, 1, 6, 2  # draft-ietf-opsawg-pcapng
_OPTIONS_WITH_VALUE = {"MSS": "MSS", "WScale": "window scale"}
_OTHER_OPTIONS = {"SAckOK": "SACK option", "Timestamp": "timestamp option"}


@dataclass(frozen=True)
class Headers:
    """The decoded headers of a packet. See `TracedPacket`.

    Attributes:
        identity: what NAT leaves unchanged: the sequence number of TCP, or the IP ID and the length of UDP.
        opens: the packet can be a request: a SYN or a datagram.
        timestamp: TCP's TSval, if any, in which a retransmission differs.
    """

    source: SocketAddress
    destination: SocketAddress
    identity: tuple[int, ...]
    opens: bool
    fields: tuple[tuple[str, str], ...]
    encapsulation: Encapsulation
    tunnel_endpoint: IPv4Address | None
    timestamp: int | None


@dataclass(frozen=True)
class Frame:
    """A captured packet, with the node's Unix time. `point` is None on a device within the node, such as a tunnel."""

    seconds: float
    data: bytes
    node: str
    interface: str
    outgoing: bool
    point: CapturePoint | None
    headers: Headers

    def as_fact(self, *, reply: bool) -> TracedPacket:
        """Convert the frame to a `TracedPacket`, marked as a request or a `reply`. Its `point` must not be None."""
        assert self.point is not None
        headers = self.headers
        return TracedPacket(
            self.point, self.interface, reply, headers.fields, headers.encapsulation, headers.tunnel_endpoint
        )


def decode(data: bytes) -> Headers | None:
    """Decode a captured IPv4 packet's headers, the inner ones if it is tunnelled; None unless it is TCP or UDP."""
    outer = inet.IP(data)
    ip, encapsulation, payload = outer, Encapsulation.NONE, data[4 * outer.ihl :]
    if outer.proto == IP_IN_IP:
        ip, encapsulation = inet.IP(payload), Encapsulation.IPIP
    elif outer.proto == UDP and payload[8:]:  # the filter keeps no other payload than a tunnel's
        if (tunnel := parse_tunnel(outer.dport, payload[8:])) is None:
            return None
        ip, encapsulation = tunnel[inet.IP], Encapsulation.VXLAN if tunnel.name == "VXLAN" else Encapsulation.GENEVE
    segment = ip.payload
    if not isinstance(segment, inet.TCP | inet.UDP):
        return None
    is_tcp = isinstance(segment, inet.TCP)
    fields = {
        "source address": ip.src,
        "source port": segment.sport,
        "destination address": ip.dst,
        "destination port": segment.dport,
        "DSCP": ip.tos >> 2,
        "DF": int(ip.flags.DF),
        **(_tcp_fields(segment) if is_tcp else {}),
    }
    return Headers(
        source=(ip.src, segment.sport),
        destination=(ip.dst, segment.dport),
        identity=(segment.seq,) if is_tcp else (ip.id, ip.len),
        opens=not is_tcp or bool(segment.flags.S),
        fields=tuple((name, str(value)) for name, value in fields.items()),
        encapsulation=encapsulation,
        tunnel_endpoint=None if ip is outer else IPv4Address(outer.dst),
        timestamp=dict(segment.options).get("Timestamp", (None,))[0] if is_tcp else None,
    )


def _tcp_fields(segment: Any) -> dict[str, object]:
    options = dict(segment.options)
    return {
        "TCP flags": segment.flags,
        "sequence number": segment.seq,
        "acknowledgment number": segment.ack,
        "window": segment.window,
        **{name: options[key] for key, name in _OPTIONS_WITH_VALUE.items() if key in options},
        **{name: "present" for key, name in _OTHER_OPTIONS.items() if key in options},
    }


def encode_pcapng(frames: Iterable[Frame]) -> str:
    """Return a base64-encoded pcapng file. Each interface is named after its node, device and direction."""
    interfaces: dict[str, int] = {}
    blocks = [_block(_SECTION_HEADER, struct.pack("<IHHq", 0x1A2B3C4D, 1, 0, -1))]  # byte order, version, no length
    for frame in sorted(frames, key=lambda frame: frame.seconds):
        name = f"{frame.node} {frame.interface} {'out' if frame.outgoing else 'in'}"
        if name not in interfaces:
            interfaces[name] = len(interfaces)
            option = struct.pack("<HH", _IF_NAME, len(name.encode())) + _padded(name.encode())
            blocks.append(_block(_INTERFACE, struct.pack("<HHI", LINKTYPE_IPV4, 0, 0) + option + bytes(4)))
        microseconds = divmod(round(frame.seconds * 1e6), 1 << 32)
        lengths = len(frame.data), max(len(frame.data), int.from_bytes(frame.data[2:4]))
        blocks.append(_block(_PACKET, struct.pack("<5I", interfaces[name], *microseconds, *lengths) + frame.data))
    return b64encode(b"".join(blocks)).decode("ascii")


def _block(kind: int, body: bytes) -> bytes:
    length = struct.pack("<I", 12 + len(_padded(body)))
    return struct.pack("<I", kind) + length + _padded(body) + length


def _padded(data: bytes) -> bytes:
    return data + bytes(-len(data) % 4)


def find_exchange(frames: Sequence[Frame], client: SocketAddress) -> tuple[list[Frame], list[Frame]]:
    """Return the captured frames of the request from a `client` (address, port) and of its reply, following NAT."""
    opening = [frame for frame in frames if frame.headers.opens]
    identities = {frame.headers.identity for frame in opening if frame.headers.source == client}
    requests = [frame for frame in opening if frame.headers.identity in identities]
    translated = {client, *(frame.headers.source for frame in requests)}
    return requests, [frame for frame in frames if frame.headers.destination in translated]
