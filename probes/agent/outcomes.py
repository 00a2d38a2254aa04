"""Classify ICMP errors and socket errors as probe outcomes."""

from __future__ import annotations

import errno
import os
import socket
import struct
from typing import Any

from meshproof.probes.agent.linux import IP_RECVERR, IPV6_RECVERR, MSG_ERRQUEUE

OPEN, REFUSED, DROPPED, PROHIBITED, INCONCLUSIVE = "open", "refused", "dropped", "prohibited", "inconclusive"
ORIGIN_LOCAL, ORIGIN_ICMP, ORIGIN_ICMPV6 = 1, 2, 3

ICMP_ECHO_REPLY, ICMP_UNREACHABLE, ICMP_ECHO, ICMP_TIME_EXCEEDED, ICMP_PARAMETER_PROBLEM = 0, 3, 8, 11, 12
UNREACHABLE = {
    0: "network unreachable",
    1: "host unreachable",
    2: "protocol unreachable",
    3: "port unreachable",
    9: "network administratively prohibited",
    10: "host administratively prohibited",
    13: "communication administratively prohibited",
}
PORT_UNREACHABLE, FRAGMENTATION_NEEDED = 3, 4
ICMPV6_UNREACHABLE, ICMPV6_TOO_BIG, ICMPV6_TIME_EXCEEDED, ICMPV6_ECHO, ICMPV6_ECHO_REPLY = 1, 2, 3, 128, 129
ICMPV6_UNREACHABLE_CODES = {0: 0, 1: 13, 4: PORT_UNREACHABLE, 5: 13, 6: 13}  # RFC 4443, 3.1, to keys of UNREACHABLE


class IcmpError:
    """An entry of a socket's error queue (IP_RECVERR in ip(7)). `offender` is its sender; "" for a local EMSGSIZE."""

    def __init__(self, kind: int, code: int, offender: str, mtu: int) -> None:
        self.kind, self.code, self.offender, self.mtu = kind, code, offender, mtu

    @property
    def type_and_code(self) -> tuple[int, int]:
        """The ICMP type and code, as the result column `icmp` has them."""
        return self.kind, self.code

    @property
    def too_large(self) -> bool:
        """Whether this is "fragmentation needed and DF set", which comes with the next-hop `mtu`."""
        return self.kind == ICMP_UNREACHABLE and self.code == FRAGMENTATION_NEEDED

    def __str__(self) -> str:
        if self.kind == ICMP_TIME_EXCEEDED:
            description = "time to live exceeded in transit"
        elif self.kind == ICMP_PARAMETER_PROBLEM:
            description = "parameter problem"
        else:
            description = UNREACHABLE.get(self.code, "destination unreachable, code %d" % self.code)
        return "ICMP %s from %s" % (description, self.offender)


def from_icmpv6(kind: int, code: int, offender: str, mtu: int) -> IcmpError:
    """Convert an ICMPv6 error to its ICMP equivalent, or else to "host unreachable"."""
    if kind == ICMPV6_TIME_EXCEEDED:
        return IcmpError(ICMP_TIME_EXCEEDED, code, offender, mtu)
    if kind == ICMPV6_TOO_BIG:
        return IcmpError(ICMP_UNREACHABLE, FRAGMENTATION_NEEDED, offender, mtu)
    codes = ICMPV6_UNREACHABLE_CODES if kind == ICMPV6_UNREACHABLE else {}
    return IcmpError(ICMP_UNREACHABLE, codes.get(code, 1), offender, mtu)


def read_error_queue(sock: socket.socket) -> tuple[bytes, Any, IcmpError | None] | None:
    """Pop (quoted payload, original destination, error) from the error queue; None if it is empty."""
    try:
        data, ancillary, _flags, address = sock.recvmsg(2048, 512, MSG_ERRQUEUE)
    except OSError:
        return None
    for level, kind, value in ancillary:
        if (level, kind) in ((socket.IPPROTO_IP, IP_RECVERR), (socket.IPPROTO_IPV6, IPV6_RECVERR)) and len(value) >= 24:
            error_number, origin, icmp, code, info = struct.unpack_from("=IBBBxI", value)
            if origin == ORIGIN_ICMP:
                return data, address, IcmpError(icmp, code, socket.inet_ntoa(value[20:24]), info)
            if origin == ORIGIN_ICMPV6:
                return data, address, from_icmpv6(icmp, code, socket.inet_ntop(socket.AF_INET6, value[24:40]), info)
            if origin == ORIGIN_LOCAL and error_number == errno.EMSGSIZE:
                return data, address, IcmpError(ICMP_UNREACHABLE, FRAGMENTATION_NEEDED, "", info)
    return data, address, None


def classify_icmp_error(error: IcmpError, target: str) -> tuple[str, str]:
    """Return (outcome, detail): refused for "port unreachable" from the target itself, otherwise prohibited."""
    refused = error.type_and_code == (ICMP_UNREACHABLE, PORT_UNREACHABLE) and error.offender == target
    return (REFUSED if refused else PROHIBITED), str(error)


def classify_errno(error_number: int) -> tuple[str, str]:
    """Return (outcome, detail) for an errno that came without an ICMP message."""
    text = os.strerror(error_number)
    if error_number in (errno.ECONNREFUSED, errno.ECONNRESET):
        return REFUSED, text
    if error_number == errno.ETIMEDOUT:
        return DROPPED, text
    if error_number in (errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EACCES, errno.EPERM):
        return PROHIBITED, "%s (local kernel)" % text
    return INCONCLUSIVE, text
