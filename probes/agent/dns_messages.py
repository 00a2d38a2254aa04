"""DNS messages (RFC 1035): a question, and what an answer says."""

from __future__ import annotations

import socket
import struct
from typing import Any

RECORD_KINDS = {"A": 1, "NS": 2, "CNAME": 5, "SOA": 6, "SRV": 33}
KIND_NAMES = {number: name for name, number in RECORD_KINDS.items()}
OPT, PAYLOAD = 41, 1232
DNS_IN = 1
RCODES = {0: "NOERROR", 1: "FORMERR", 2: "SERVFAIL", 3: "NXDOMAIN", 4: "NOTIMP", 5: "REFUSED"}


def dns_question(number: int, name: str, kind: str) -> bytes:
    """A query, recursion desired. SRV answers are long, so theirs may be (RFC 6891)."""
    labels = b"".join(bytes([len(label)]) + label.encode("ascii") for label in name.rstrip(".").split("."))
    large = kind == "SRV"
    header = struct.pack("!HHHHHH", number, 0x0100, 1, 0, 0, int(large))
    option = struct.pack("!BHHIH", 0, OPT, PAYLOAD, 0, 0) if large else b""
    return header + labels + b"\0" + struct.pack("!HH", RECORD_KINDS[kind], DNS_IN) + option


def read_answer(data: bytes, number: int) -> dict[str, Any] | None:
    """Code and records of an answer; None when it is not one to that query. What cannot be read ends the list."""
    if len(data) < 12:
        return None
    identifier, flags, questions, answers, authorities, additional = struct.unpack_from("!HHHHHH", data)
    if identifier != number or not flags & 0x8000:
        return None
    sections: list[list[Any]] = [[], [], []]
    read: dict[str, Any] = {
        "code": RCODES.get(flags & 15, "RCODE%d" % (flags & 15)),
        "truncated": bool(flags & 0x0200),
        "answers": sections[0],
        "additional": sections[2],
        "malformed": False,
    }
    try:
        place = 12
        for _ in range(questions):
            place = read_name(data, place)[1] + 4
        for section, size in ((sections[0], answers), (sections[1], authorities), (sections[2], additional)):
            for _ in range(size):
                owner, place = read_name(data, place)
                kind, _class, ttl, length = struct.unpack_from("!HHIH", data, place)
                place += 10
                if kind in KIND_NAMES:
                    section.append([owner, KIND_NAMES[kind], ttl, record_value(data, place, kind)])
                place += length
    except (struct.error, IndexError, OSError):
        read["malformed"] = True
    return read


def record_value(data: bytes, place: int, kind: int) -> str:
    """What a record says, as zone files write it; of SOA only whose it is."""
    if kind == RECORD_KINDS["A"]:
        return socket.inet_ntoa(data[place : place + 4])
    if kind == RECORD_KINDS["SRV"]:
        priority, weight, port = struct.unpack_from("!HHH", data, place)
        return "%d %d %d %s" % (priority, weight, port, read_name(data, place + 6)[0])
    return read_name(data, place)[0]


def read_name(data: bytes, place: int) -> tuple[str, int]:
    """A name without its final dot, and the place behind it; pointers are followed, though not for ever."""
    labels: list[str] = []
    behind = 0
    for _ in range(128):
        length = data[place]
        if length >= 0xC0:
            behind = behind or place + 2
            place = struct.unpack_from("!H", data, place)[0] & 0x3FFF
        elif length:
            labels.append(data[place + 1 : place + 1 + length].decode("ascii", "replace"))
            place += 1 + length
        else:
            return ".".join(labels), behind or place + 1
    raise IndexError("pointers go round in a circle")
