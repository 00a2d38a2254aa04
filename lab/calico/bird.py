"""Send commands to BIRD's control socket."""

import asyncio
import socket
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

BIRD_SOCKET = "/var/run/calico/bird.ctl"
BIRD_CONFIG = "/var/run/calico/bird.cfg"
QUERY_TIMEOUT = timedelta(seconds=5)
_ERROR_CODES = range(8000, 10000)


class BirdError(Exception):
    """BIRD is unreachable or did not respond."""


class BirdConfigError(BirdError):
    """BIRD rejected its configuration file."""


@dataclass(frozen=True)
class BirdReply:
    """The lines of a reply from BIRD's control socket, and its final code (8xxx: runtime error, 9xxx: parse error)."""

    code: int
    lines: tuple[str, ...]


async def reconfigure(socket_path: Path) -> None:
    """Reload BIRD's configuration file. Unchanged sessions stay up.

    Raises:
        BirdConfigError: the file is invalid; BIRD keeps its previous configuration.
        BirdError: BIRD does not respond.
    """
    reply = await asyncio.to_thread(query, socket_path, "configure")
    if reply.code in _ERROR_CODES:
        raise BirdConfigError(f"{socket_path}: {' '.join(reply.lines)}")


def query(socket_path: Path, command: str, timeout: timedelta = QUERY_TIMEOUT) -> BirdReply:
    """Send one command to the control socket and return the reply.

    Raises:
        BirdError: the connection failed, timed out or closed before the reply was complete.
    """
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(timeout.total_seconds())
            connection.connect(str(socket_path))
            with connection.makefile("rw", errors="replace") as stream:
                _read_reply(stream)  # the greeting
                stream.write(f"{command}\n")
                stream.flush()
                return _read_reply(stream)
    except TimeoutError:
        raise BirdError(f"{socket_path}: no reply to {command!r} within {timeout.total_seconds():g} s") from None
    except OSError as error:
        raise BirdError(f"{socket_path}: {error.strerror or error}") from None


def _read_reply(stream: Iterable[str]) -> BirdReply:
    """Read one BIRD reply, up to the line whose code is followed by a space. Continuations start with a space."""
    lines = []
    for line in stream:
        text = line.rstrip("\n")
        if text.startswith((" ", "+")):
            lines.append(text[1:])
            continue
        lines.append(text[5:])
        if text[4:5] == " ":
            return BirdReply(int(text[:4]), tuple(filter(None, lines)))
    raise ConnectionAbortedError("connection closed before the reply was complete")
