"""Log in over the PostgreSQL wire protocol, with cleartext, MD5 or SCRAM-SHA-256 authentication."""

from __future__ import annotations

import os
import struct
from typing import Any

from meshproof.probes.messages import Handshake

PG_VERSION, PG_TLS_REQUEST = 196608, 80877103  # protocol 3.0 and SSLRequest (PostgreSQL manual, "Message Formats")
PG_OK, PG_PASSWORD, PG_MD5, PG_SASL, PG_SASL_CONTINUE, PG_SASL_FINAL = 0, 3, 5, 10, 11, 12
PG_MAX_MESSAGE_SIZE = 1 << 16  # bytes, during startup
PG_MAX_MESSAGES = 200  # before ReadyForQuery
SCRAM = "SCRAM-SHA-256"


def log_in(sock: Any, startup: dict[str, str], password: str, result: Handshake) -> None:
    """Log in and record the progress in `result`, so that it survives an exception.

    Sets `auth_methods` (those the server requested), `authenticated`, `ready` (ReadyForQuery arrived), and on rejection
    `code` (SQLSTATE) and `message`. Raises EOFError if the server disconnects.
    """
    parameters = b"".join(text.encode("utf-8") + b"\0" for pair in startup.items() for text in pair)
    body = struct.pack("!i", PG_VERSION) + parameters + b"\0"
    sock.sendall(struct.pack("!i", len(body) + 4) + body)
    result["auth_methods"] = []
    scram: list[str] = []  # the client nonce, once SCRAM has started
    for _ in range(PG_MAX_MESSAGES):
        kind, body = read_message(sock)
        if kind == b"E":
            fields = {part[:1]: part[1:].decode("utf-8", "replace") for part in body.split(b"\0") if part}
            result["code"], result["message"] = fields.get(b"C", ""), fields.get(b"M", "")
            return
        if kind == b"Z":
            result["ready"] = True
            return
        if kind != b"R":
            continue  # ParameterStatus, NoticeResponse, BackendKeyData
        if not answer_auth_request(sock, body, startup, password, scram, result):
            return


def answer_auth_request(
    sock: Any, body: bytes, startup: dict[str, str], password: str, scram: list[str], result: Handshake
) -> bool:
    """Answer an Authentication message and record it in `result`. Return False if its method is unsupported.

    `startup` has the login parameters. `scram` starts empty, and keeps the SCRAM client nonce between calls.
    """
    methods = result["auth_methods"]
    request = struct.unpack("!i", body[:4])[0]
    if request == PG_OK:
        result["authenticated"] = True
    elif request == PG_PASSWORD:
        methods.append("password")
        send_auth_response(sock, password.encode("utf-8") + b"\0")
    elif request == PG_MD5:
        methods.append("md5")
        send_auth_response(sock, md5_response(startup["user"], password, body[4:8]))
    elif request == PG_SASL and SCRAM.encode() in body[4:].split(b"\0"):
        methods.append(SCRAM)
        scram.append(new_nonce())
        first = ("n,,n=,r=%s" % scram[0]).encode("ascii")
        send_auth_response(sock, SCRAM.encode() + b"\0" + struct.pack("!i", len(first)) + first)
    elif request == PG_SASL_CONTINUE and scram:
        send_auth_response(sock, scram_response(scram[0], body[4:].decode("ascii"), password))
    elif request != PG_SASL_FINAL:
        methods.append("authentication %d" % request)
        return False
    return True


def read_message(sock: Any) -> tuple[bytes, bytes]:
    """Read a backend message as (type, body). Raises EOFError, or OSError for an invalid length."""
    head = read_exactly(sock, 5)
    size = struct.unpack("!i", head[1:])[0] - 4
    if not 0 <= size <= PG_MAX_MESSAGE_SIZE:
        raise OSError("not a PostgreSQL protocol message: %r" % head)
    return head[:1], read_exactly(sock, size)


def read_exactly(sock: Any, size: int) -> bytes:
    """Read `size` bytes. Raises EOFError if the peer disconnects first."""
    data = b""
    while len(data) < size:
        chunk = sock.recv(size - len(data))
        if not chunk:
            raise EOFError
        data += chunk
    return data


def send_auth_response(sock: Any, body: bytes) -> None:
    """Send a PasswordMessage or SASL response."""
    sock.sendall(b"p" + struct.pack("!i", len(body) + 4) + body)


def md5_response(user: str, password: str, salt: bytes) -> bytes:
    """Build the response to AuthenticationMD5Password."""
    import hashlib

    inner = hashlib.md5((password + user).encode("utf-8")).hexdigest()
    return b"md5" + hashlib.md5(inner.encode("ascii") + salt).hexdigest().encode("ascii") + b"\0"


def new_nonce() -> str:
    """Generate a SCRAM client nonce."""
    import base64

    return base64.b64encode(os.urandom(18)).decode("ascii")


def scram_response(nonce: str, challenge: str, password: str) -> bytes:
    """Build the client-final-message (RFC 5802, RFC 7677), without channel binding. Raises OSError."""
    import base64
    import hashlib
    import hmac

    fields = dict(part.split("=", 1) for part in challenge.split(","))
    if not fields["r"].startswith(nonce):
        raise OSError("the server's SCRAM nonce does not match the client's")
    salted = hashlib.pbkdf2_hmac("sha256", password.encode("utf-8"), base64.b64decode(fields["s"]), int(fields["i"]))
    key = hmac.new(salted, b"Client Key", "sha256").digest()
    without_proof = "c=biws,r=%s" % fields["r"]
    auth_message = ("n=,r=%s,%s,%s" % (nonce, challenge, without_proof)).encode("ascii")
    signature = hmac.new(hashlib.sha256(key).digest(), auth_message, "sha256").digest()
    proof = bytes(a ^ b for a, b in zip(key, signature))
    return ("%s,p=%s" % (without_proof, base64.b64encode(proof).decode("ascii"))).encode("ascii")
