"""Define the application-level exchanges of TCP and SCTP probes."""

from __future__ import annotations

from typing import Any

from meshproof.probes.agent.outcomes import DROPPED, INCONCLUSIVE, OPEN


class Exchange:
    """Base class for what a probe sends and expects once connected.

    If a subclass sets `resets`, a successful probe closes its connection with RST.
    """

    sends_first = False
    resets = False

    def request(self, index: int, target: Any) -> bytes:
        """Return the bytes to send if `sends_first`; b"" ends the probe as soon as it connects."""
        raise NotImplementedError

    def parse_reply(self, index: int, target: Any, received: bytes) -> tuple[str, dict[str, Any]] | None:
        """Parse the bytes received so far into the probe's (outcome, further result fields); None if incomplete."""
        raise NotImplementedError


class GreetingExchange(Exchange):
    """Read the identity and peer address that an agent's listener sends before it closes.

    Closing with RST saves a packet (a tenth of a probe's cost) and leaves no long-lived conntrack entries.
    """

    resets = True

    def parse_reply(self, index: int, target: Any, received: bytes) -> tuple[str, dict[str, Any]] | None:
        """Return (outcome, columns) after checking the listener's identity; None while its line is incomplete."""
        return check_greeting(received, target[2]) if received.endswith(b"\n") else None


class LineExchange(Exchange):
    """Read one line from an external echo host: the source address that it sees."""

    def parse_reply(self, index: int, target: Any, received: bytes) -> tuple[str, dict[str, Any]] | None:
        """Return OPEN with the first line received as the `answer`; None while that line is incomplete."""
        if b"\n" not in received:
            return None
        return OPEN, {"answer": received.split(b"\n")[0].decode("ascii", "replace").strip()}


class ConnectOnly(Exchange):
    """Complete the TCP handshake only, for servers other than the agent's listeners."""

    sends_first = True

    def request(self, index: int, target: Any) -> bytes:
        """Return b"", which ends the probe as soon as it has connected."""
        return b""


def check_greeting(line: bytes, expected: str) -> tuple[str, dict[str, Any]]:
    """Return (outcome, columns) for a listener's greeting: OPEN for the `expected` identity, DROPPED for another.

    A reply from another listener counts as a drop, because the target never got the probe.
    """
    fields = line.decode("ascii", "replace").split()
    if len(fields) != 3:
        return INCONCLUSIVE, {"detail": "connected, but not to a probe listener"}
    if fields[0] != expected:
        return DROPPED, {"answer": fields[0], "detail": "%s answered instead" % fields[0]}
    return OPEN, {"peer": fields[1]}
