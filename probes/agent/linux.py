"""Linux constants that the socket module of Python 3.8 does not name."""

from __future__ import annotations

import struct

IP_TTL, IP_MTU_DISCOVER, IP_RECVERR, IP_RECVTTL = 2, 10, 11, 12
IP_PMTUDISC_DONT, IP_PMTUDISC_DO, IP_PMTUDISC_PROBE = 0, 2, 3
IP_MTU, IPV6_MTU, IPV6_RECVERR = 14, 24, 25
SO_TIMESTAMPNS, SO_MAX_PACING_RATE = 35, 47
MSG_ERRQUEUE = 0x2000
RESET_ON_CLOSE = struct.pack("ii", 1, 0)  # struct linger
SO_TXREHASH = 74
SCTP = 132  # IPPROTO_SCTP
