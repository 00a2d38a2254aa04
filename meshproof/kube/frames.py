r"""The frames that carry many requests or connections over one exec stream, in both directions.

A frame is `\x1e<kind> <channel> <length>\n` and that many bytes. This module also runs in pods, under Python 3.8.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

OPEN, DATA, END = b"OPEN", b"DATA", b"END"
KEEPALIVE = 0
"""The channel of the multiplexer on which it returns every frame."""

_HEADER = re.compile(rb"\x1e(OPEN|DATA|END) (\d+) (\d+)\n")


def frame(kind: bytes, channel: int, payload: bytes = b"") -> bytes:
    """Encode a frame for the exec stream: a header with its kind, channel and length, and then the payload."""
    return b"\x1e%b %d %d\n%b" % (kind, channel, len(payload), payload)


def pop_frames(buffer: bytearray) -> Iterator[tuple[bytes, int, bytes]]:
    """Remove the complete frames from the buffer and yield (kind, channel, payload). Other output is skipped."""
    while (header := _HEADER.search(buffer)) and len(buffer) >= (end := header.end() + int(header[3])):
        parsed = bytes(header[1]), int(header[2]), bytes(buffer[header.end() : end])
        del buffer[:end]
        yield parsed
