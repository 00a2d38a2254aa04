"""Open TLS connections as a Go client does: with a ClientHello of two segments, and one deadline for all steps."""

from __future__ import annotations

import socket
import time
from typing import Any

from meshproof.probes.agent.repeats import repeat_if_cut_short
from meshproof.probes.agent.sockets import BUFFER, connect
from meshproof.probes.agent.threads import run_in_threads
from meshproof.probes.messages import DialOutcome, DialRequest, DialResult, DialTarget

GO_HELLO_BYTES = 1500
"""The bytes to which a ClientHello is padded. Since Go 1.23, it has a post-quantum key share of 1216 bytes."""

PROTOCOLS = ["postgresql", "http/1.1", "h2"]


def dial(operation: DialRequest, deadline: float) -> DialResult:
    """Time TLS handshakes with all `targets` concurrently; return {"targets": [[`attempt_dial` result, ...], ...]}.

    The first attempt has a large ClientHello. If it fails, a small ClientHello follows to show whether size is the
    cause, and then both sizes again. The series is repeated if it ends without a TCP connection.
    """
    results: list[list[DialOutcome]] = [[] for _ in operation["targets"]]

    def attempt(index: int) -> None:
        results[index] = repeat_if_cut_short(
            lambda: dial_series(operation["targets"][index], operation["timeout"]),
            lambda attempts: attempts[-1]["outcome"] == "unreachable",
            deadline,
        )

    run_in_threads(attempt, range(len(results)))
    return {"targets": results}


def dial_series(target: DialTarget, timeout: float) -> list[DialOutcome]:
    """Alternate between a large and a small ClientHello until the large one succeeds, or size is not the cause."""
    attempts: list[DialOutcome] = []
    for large in (True, False, True, False):
        attempts.append(attempt_dial(target, large, timeout))
        if attempts[-1]["outcome"] in ("unreachable", "completed" if large else "rejected"):
            break
    return attempts


def attempt_dial(target: DialTarget, large: bool, timeout: float) -> DialOutcome:
    """Connect to `address` and `port`, send the `preamble` (hex) if there is one, and negotiate TLS for `name`.

    Returns:
        The `seconds` taken, and the `outcome`: "completed", "unreachable" (no TCP connection), "timeout", or
        "rejected", which is an alert, a reset or a port without TLS.
    """
    client = padded_client(target["name"]) if large else TlsClient(target["name"], PROTOCOLS, curve="prime256v1")
    started = time.monotonic()
    try:
        sock = connect(target["address"], target["port"], timeout)
    except OSError:
        return {"outcome": "unreachable", "seconds": time.monotonic() - started}
    outcome = "completed"
    with sock:
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            negotiate(sock, client, bytes.fromhex(target["preamble"]), started + timeout)
        except socket.timeout:
            outcome = "timeout"
        except OSError:
            outcome = "rejected"
    return {"outcome": outcome, "seconds": time.monotonic() - started}


class TlsClient:
    """A TLS client without a socket, whose ClientHello waits in `outgoing`. It verifies nothing and sends no secret."""

    def __init__(self, name: str, protocols: list[str], curve: str = "") -> None:
        import ssl

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.set_alpn_protocols(protocols)
        if curve:  # OpenSSL 3.5 would send a post-quantum key share too
            context.set_ecdh_curve(curve)
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.session: Any = context.wrap_bio(self.incoming, self.outgoing, server_hostname=name)
        self.advance()

    def advance(self) -> bool:
        """Process what has arrived, and return whether the handshake is complete. Raises ssl.SSLError."""
        import ssl

        try:
            self.session.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True


def padded_client(name: str) -> TlsClient:
    """Return a TLS client whose ClientHello is padded to Go's size with unknown ALPN protocols (RFC 7301, 3.2).

    Servers ignore protocols that they do not know.
    """
    protocols = list(PROTOCOLS)
    while True:
        client = TlsClient(name, protocols)
        missing = GO_HELLO_BYTES - client.outgoing.pending
        if missing <= 0:
            return client
        protocols += ["meshproof-%039d" % (len(protocols) + number) for number in range(1 + missing // 50)]


def negotiate(sock: socket.socket, client: TlsClient, preamble: bytes, deadline: float) -> None:
    """Send the `preamble`, if any, and complete the client's TLS handshake by the deadline. Raises OSError."""

    def exchange(data: bytes) -> bytes:
        sock.settimeout(max(0.001, deadline - time.monotonic()))
        sock.sendall(data)
        reply = sock.recv(BUFFER)
        if not reply:
            raise ConnectionError("closed by the server")
        return reply

    if preamble and exchange(preamble) != b"S":
        raise ConnectionError("the server declines TLS")
    while not client.advance():
        client.incoming.write(exchange(client.outgoing.read()))
    sock.sendall(client.outgoing.read())
