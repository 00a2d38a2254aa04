"""Name the Secret that holds the BGP password, and detect kernel support for TCP MD5 signatures."""

import socket
import struct
from functools import cache

BGP_SECRET = "bgp-secrets"  # noqa: S105 - a name
"""The only Secret that calico-node's Role may read, and so the only one that a BGPPeer can reference."""

BGP_PASSWORD_KEY = "mesh"  # noqa: S105 - a name
BGP_SECRET_NAMESPACE = "calico-system"  # noqa: S105 - a name
_TCP_MD5SIG = 14
# struct tcp_md5sig: peer, flags, prefix length, key length, device, key
_SIGNATURE = struct.Struct("=H2x4s120xBBHi80s")


@cache
def supports_tcp_md5() -> bool:
    """Return whether the kernel supports TCP MD5 signatures (RFC 2385, CONFIG_TCP_MD5SIG)."""
    key = b"trial"
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as sock:
        option = _SIGNATURE.pack(socket.AF_INET, socket.inet_aton("127.0.0.1"), 0, 0, len(key), 0, key)
        try:
            sock.setsockopt(socket.IPPROTO_TCP, _TCP_MD5SIG, option)
        except OSError:
            return False
    return True
