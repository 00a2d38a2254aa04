"""Encode DNS queries and parse DNS responses (RFC 1035)."""

from __future__ import annotations

import socket
import struct
from typing import Any

from meshproof.probes.messages import DnsMessage

RECORD_TYPES = {"A": 1, "NS": 2, "CNAME": 5, "SOA": 6, "AAAA": 28, "SRV": 33}
RECORD_TYPE_NAMES = {number: name for name, number in RECORD_TYPES.items()}
OPT, EDNS_PAYLOAD_SIZE = 41, 1232
DNS_IN = 1
RCODES = {0: "NOERROR", 1: "FORMERR", 2: "SERVFAIL", 3: "NXDOMAIN", 4: "NOTIMP", 5: "REFUSED"}


def build_dns_query(query_id: int, name: str, record_type: str, edns: bool = False) -> bytes:
    """Build a recursive query. Go's resolver uses EDNS(0) (RFC 6891); by default, glibc and musl do not."""
    labels = b"".join(bytes([len(label)]) + label.encode("ascii") for label in name.rstrip(".").split("."))
    header = struct.pack("!HHHHHH", query_id, 0x0100, 1, 0, 0, int(edns))
    option = struct.pack("!BHHIH", 0, OPT, EDNS_PAYLOAD_SIZE, 0, 0) if edns else b""
    return header + labels + b"\0" + struct.pack("!HH", RECORD_TYPES[record_type], DNS_IN) + option


def parse_dns_response(data: bytes, query_id: int) -> DnsMessage | None:
    """Parse a response, or return None if it does not match the query ID.

    Records are [owner, type, TTL, value]. Parsing stops at the first invalid one and sets `malformed`.
    """
    if len(data) < 12:
        return None
    identifier, flags, questions, answers, authorities, additional = struct.unpack_from("!HHHHHH", data)
    if identifier != query_id or not flags & 0x8000:
        return None
    sections: list[list[Any]] = [[], [], []]
    response: DnsMessage = {
        "code": RCODES.get(flags & 15, "RCODE%d" % (flags & 15)),
        "truncated": bool(flags & 0x0200),
        "answers": sections[0],
        "additional": sections[2],
        "malformed": False,
    }
    try:
        offset = 12
        for _ in range(questions):
            offset = read_name(data, offset)[1] + 4
        for section, size in ((sections[0], answers), (sections[1], authorities), (sections[2], additional)):
            for _ in range(size):
                owner, offset = read_name(data, offset)
                record_type, _class, ttl, length = struct.unpack_from("!HHIH", data, offset)
                offset += 10
                if record_type in RECORD_TYPE_NAMES:
                    section.append(
                        [owner, RECORD_TYPE_NAMES[record_type], ttl, record_value(data, offset, record_type)]
                    )
                offset += length
    except (struct.error, IndexError, OSError):
        response["malformed"] = True
    return response


def record_value(data: bytes, offset: int, record_type: int) -> str:
    """Format RDATA as in a zone file; for SOA, only MNAME."""
    if record_type == RECORD_TYPES["A"]:
        return socket.inet_ntoa(data[offset : offset + 4])
    if record_type == RECORD_TYPES["AAAA"]:
        return socket.inet_ntop(socket.AF_INET6, struct.unpack_from("16s", data, offset)[0])
    if record_type == RECORD_TYPES["SRV"]:
        priority, weight, port = struct.unpack_from("!HHH", data, offset)
        return "%d %d %d %s" % (priority, weight, port, read_name(data, offset + 6)[0])
    return read_name(data, offset)[0]


def read_name(data: bytes, offset: int) -> tuple[str, int]:
    """Decompress a name; return it without the trailing dot, and the offset after it. Raises IndexError."""
    labels: list[str] = []
    next_offset = 0
    for _ in range(128):
        length = data[offset]
        if length >= 0xC0:
            next_offset = next_offset or offset + 2
            offset = struct.unpack_from("!H", data, offset)[0] & 0x3FFF
        elif length:
            labels.append(data[offset + 1 : offset + 1 + length].decode("ascii", "replace"))
            offset += 1 + length
        else:
            return ".".join(labels), next_offset or offset + 1
    raise IndexError("compression pointer loop")
