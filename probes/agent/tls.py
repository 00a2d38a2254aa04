"""Perform TLS and mTLS handshakes, and record the server's certificates and alerts even if they fail."""

from __future__ import annotations

import errno
import os
import socket
import time
from typing import IO, Any

from meshproof.probes.agent.outcomes import DROPPED, INCONCLUSIVE, OPEN, classify_errno
from meshproof.probes.agent.repeats import repeat_if_cut_short
from meshproof.probes.agent.sockets import connect
from meshproof.probes.agent.threads import run_in_threads
from meshproof.probes.messages import Handshake, HandshakesResult, HandshakeTarget, TlsRequest

CONNECT_TIMEOUT = 3.0  # seconds; allows for a SYN retransmission, and the kernel of a busy server still replies

BUSY_SQLSTATES = ("53", "57P03")  # insufficient resources, such as too many connections; cannot connect now

TLS_CERTIFICATE = 11  # type of the handshake message (RFC 5246, 7.4.2; RFC 8446, 4.4.2)


def tls(operation: TlsRequest, deadline: float) -> HandshakesResult:
    """Attempt a TLS handshake with all `targets` concurrently; return {"targets": [`handshake` result, ...]}."""
    results: list[Handshake] = [{"outcome": INCONCLUSIVE} for _ in operation["targets"]]

    def attempt(index: int) -> None:
        target = operation["targets"][index]
        results[index] = repeat_if_cut_short(
            lambda: handshake(target, operation["timeout"], operation["alert_timeout"], deadline),
            lambda result: result["outcome"] == OPEN and is_cut_short(target, result),
            deadline,
        )

    run_in_threads(attempt, range(len(results)))
    return {"targets": results}


def is_cut_short(target: HandshakeTarget, result: Handshake) -> bool:
    """Return whether a handshake or login ended without the server's decision, as it can if the server is busy.

    To close a connection that uses no TLS, or after the TLS handshake, is an ordinary way to reject a client.
    """
    if result["outcome"] != OPEN:
        return result["outcome"] == DROPPED
    if result.get("stalled") or result.get("code", "").startswith(BUSY_SQLSTATES):
        return True
    is_decided = result.get("secured") or "alert" in result or "verify_error" in result or result.get("declined") == "N"
    return not (target.get("plain") or is_decided)


def connect_target(target: HandshakeTarget, timeout: float) -> tuple[socket.socket | None, Handshake]:
    """Open a TCP connection to a target; return (socket or None on failure, result with the TCP `outcome`)."""
    timeout = min(timeout, CONNECT_TIMEOUT)
    try:
        return connect(target["address"], target["port"], timeout), {"outcome": OPEN}
    except socket.timeout:
        return None, {"outcome": DROPPED, "detail": "no answer within %g s" % timeout}
    except OSError as error:
        outcome, detail = classify_errno(error.errno or 0)
        return None, {"outcome": outcome, "detail": detail}


def handshake(target: HandshakeTarget, timeout: float, alert_timeout: float, deadline: float) -> Handshake:
    """Connect, negotiate TLS and send a request.

    The target has `address`, `port`, `name` (SNI), `protocols` (ALPN) and optionally `certificate` and `key` (PEM),
    `request` (base64) and `plain` (skip TLS). The request is delayed by `alert_timeout`, because TLS 1.3 rejects a
    client certificate only after the handshake.

    Returns:
        The TCP `outcome` and, where they apply: `secured`, `protocol`, `certificate` and `chain` (base64 DER, leaf
        first), `alert`, `response` (base64), `closed` (by the peer), `stalled` and `detail` (any other error).
    """
    import base64
    import ssl

    certificates: list[bytes] = []
    timeout = max(0.001, min(timeout, deadline - time.monotonic()))
    sock, result = connect_target(target, timeout)
    if sock is None:
        return result
    try:
        if not target.get("plain"):
            sock = start_tls(sock, target, certificates)
            result["secured"] = True
            result["protocol"] = sock.version()
        response = receive_within(sock, alert_timeout)
        if response is None and target.get("request"):
            sock.sendall(base64.b64decode(target["request"]))
            response = receive_within(sock, timeout)
        result["closed"] = response == b""
        result["response"] = base64.b64encode(response or b"").decode("ascii")
    except socket.timeout as error:
        result["stalled"] = True
        result["detail"] = str(error)
    except ssl.SSLError as error:
        message = "%s: %s" % (error.reason, error) if error.reason else str(error)
        result["alert" if "ALERT" in (error.reason or str(error)) else "detail"] = message
    except OSError as error:
        result["closed"] = error.errno in (errno.ECONNRESET, errno.EPIPE)
        result["detail"] = str(error)
    finally:
        sock.close()
    result["certificate"] = base64.b64encode(b"".join(certificates[:1])).decode("ascii")
    result["chain"] = [base64.b64encode(der).decode("ascii") for der in certificates]
    return result


def start_tls(sock: Any, target: HandshakeTarget, certificates: list[bytes]) -> Any:
    """Wrap the socket in TLS and append the server's chain to `certificates`. Verify it only if the target has `ca`."""
    import ssl

    def on_message(_sock: Any, direction: str, version: int, _content: int, kind: int, message: bytes) -> None:
        # `getpeercert` is unavailable after a failed handshake, which is how TLS 1.2 rejects a client.
        if direction == "read" and kind == TLS_CERTIFICATE:
            tls13 = version == ssl.TLSVersion.TLSv1_3
            offset = 4 + 3 + (1 + message[4] if tls13 else 0)
            while offset < len(message):
                size = int.from_bytes(message[offset : offset + 3], "big")
                certificates.append(message[offset + 3 : offset + 3 + size])
                offset += 3 + size
                if tls13:  # skip the entry's extensions
                    offset += 2 + int.from_bytes(message[offset : offset + 2], "big")

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if target.get("ca"):
        context.load_verify_locations(cadata=target["ca"])
        context.verify_flags |= 0x80000  # VERIFY_X509_PARTIAL_CHAIN of Python 3.10: trust an intermediate CA
        context.hostname_checks_common_name = False  # Go matches only SANs
    else:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(target["protocols"])
    # A private attribute of CPython 3.8 and later: no public API returns the chain of a failed handshake.
    context._msg_callback = on_message  # type: ignore[attr-defined]
    if target.get("certificate"):
        load_credential(context, "%s%s" % (target["certificate"], target["key"]))
    return context.wrap_socket(sock, server_hostname=target["name"])


def load_credential(context: Any, pem: str) -> None:
    """Load a certificate and its key into an SSLContext, which reads only files, without writing to a disk."""
    with open_memory_file() as file:
        file.write(pem.encode("utf-8"))
        file.flush()
        context.load_cert_chain("/proc/self/fd/%d" % file.fileno())


def open_memory_file() -> IO[bytes]:
    """Open an unnamed file in memory."""
    if hasattr(os, "memfd_create"):  # absent if Python was built for glibc before 2.27
        return os.fdopen(os.memfd_create("certificate"), "wb")
    import tempfile

    return tempfile.TemporaryFile(dir="/dev/shm")


def receive_within(sock: Any, seconds: float) -> bytes | None:
    """Receive up to 512 bytes; None on timeout, b"" at EOF."""
    sock.settimeout(seconds)
    try:
        data: bytes = sock.recv(512)
    except socket.timeout:
        return None
    return data
