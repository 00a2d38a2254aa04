"""Attempt TLS handshakes and logins against a database, and report the stage that each one reaches."""

from __future__ import annotations

import errno
import socket
import struct
import time
from functools import partial

from meshproof.probes.agent.outcomes import DROPPED, INCONCLUSIVE
from meshproof.probes.agent.postgres import PG_TLS_REQUEST, log_in
from meshproof.probes.agent.repeats import repeat_if_cut_short
from meshproof.probes.agent.threads import run_in_threads
from meshproof.probes.agent.tls import connect_target, is_cut_short, receive_within, start_tls
from meshproof.probes.messages import AuthenticateRequest, Handshake, HandshakesResult, HandshakeTarget


def authenticate(operation: AuthenticateRequest, deadline: float) -> HandshakesResult:
    """Attempt a database login at each of `targets` with `attempt_login`; return {"targets": [result, ...]}.

    Attempts on one port are sequential, to stay below the server's connection limit, and stop after a connect timeout.
    An attempt that was cut short is repeated. Once that has not helped, the port's other attempts are made only once.
    """
    results: list[Handshake] = [{"outcome": INCONCLUSIVE} for _ in operation["targets"]]
    by_port: dict[tuple[str, int], list[int]] = {}
    for index, target in enumerate(operation["targets"]):
        by_port.setdefault((target["address"], target["port"]), []).append(index)

    def attempt_port(indexes: list[int]) -> None:
        timed_out, may_repeat = False, True
        for index in indexes:
            if timed_out:
                results[index] = {"outcome": DROPPED, "detail": "skipped: an earlier attempt timed out"}
                continue
            target = operation["targets"][index]
            attempt = partial(attempt_login, target, operation["timeout"], deadline)
            cut_short = partial(is_cut_short, target)
            results[index] = repeat_if_cut_short(attempt, cut_short, deadline) if may_repeat else attempt()
            may_repeat = may_repeat and not cut_short(results[index])
            timed_out = results[index]["outcome"] == DROPPED

    run_in_threads(attempt_port, by_port.values())
    return {"targets": results}


def attempt_login(target: HandshakeTarget, timeout: float, deadline: float) -> Handshake:
    """Connect, negotiate TLS, then log in or send a request.

    The target has the keys of `handshake` and optionally `upgrade` (send PostgreSQL's SSLRequest first), `ca` (PEM;
    verify the server against it), `startup` (login parameters) and `password`.

    Returns:
        The keys of `handshake` except `certificate`, those of `log_in`, and where they apply `declined` (the reply to
        SSLRequest, unless "S"), `verify_error` (why the server's certificate is not trusted) and `stalled`.
    """
    import base64

    chain: list[bytes] = []
    timeout = max(0.001, min(timeout, deadline - time.monotonic()))
    sock, result = connect_target(target, timeout)
    if sock is None:
        return result
    try:
        sock.settimeout(timeout)
        if target.get("upgrade"):
            sock.sendall(struct.pack("!ii", 8, PG_TLS_REQUEST))
            reply = sock.recv(1)
            if reply != b"S":
                result["declined"] = reply.decode("ascii", "replace")
                return result
        if not target.get("plain"):
            sock = start_tls(sock, target, chain)
            result["secured"], result["protocol"] = True, sock.version()
        if target.get("startup"):
            log_in(sock, target["startup"], target.get("password") or "", result)
        elif target.get("request"):
            sock.sendall(base64.b64decode(target["request"]))
            response = receive_within(sock, timeout)
            result["closed"] = response == b""
            result["response"] = base64.b64encode(response or b"").decode("ascii")
    except (OSError, EOFError, KeyError, ValueError, OverflowError, struct.error) as error:
        record_login_error(error, result)
    finally:
        sock.close()
        result["chain"] = [base64.b64encode(certificate).decode("ascii") for certificate in chain]
    return result


def record_login_error(error: Exception, result: Handshake) -> None:
    """Record in `result` how `error` ended a login attempt, such as by a TLS alert, a disconnect or a timeout."""
    import ssl

    if isinstance(error, ssl.SSLCertVerificationError):
        result["verify_error"] = error.verify_message
    elif isinstance(error, (ssl.SSLEOFError, ssl.SSLZeroReturnError)):
        result["closed"], result["detail"] = True, "connection closed without a TLS alert"
    elif isinstance(error, ssl.SSLError):
        message = "%s: %s" % (error.reason, error) if error.reason else str(error)
        result["alert" if "ALERT" in (error.reason or str(error)) else "detail"] = message
    elif isinstance(error, EOFError):
        result["closed"] = True
    elif isinstance(error, socket.timeout):
        result.update({"stalled": True, "closed": False, "detail": "timed out"})
    elif isinstance(error, OSError):
        result["closed"] = error.errno in (errno.ECONNRESET, errno.EPIPE)
        result["detail"] = str(error)
    else:
        result["detail"] = "malformed authentication message (%s)" % type(error).__name__
