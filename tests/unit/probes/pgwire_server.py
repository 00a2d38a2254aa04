"""A loopback server for the startup phase of the PostgreSQL protocol, independent of the agent's implementation."""

import base64
import hashlib
import hmac
import os
import socket
import ssl
import struct
import threading
from contextlib import suppress

from meshproof.probes.agent.tls import load_credential

SSL_REQUEST = struct.pack("!ii", 8, 80877103)


class PgServer:
    """Handles logins until it is closed.

    Args:
        context: the TLS context; None declines TLS.
        method: "cert", "trust", "password", "md5" or "scram".
        password: the password of every user.
        plain: also accept logins without TLS.
    """

    def __init__(self, context=None, method="trust", password="secret", plain=False):
        self.context, self.method, self.password, self.plain = context, method, password, plain
        self.startups = []
        self.refusal = ("28000", "no entry for this host, no encryption")
        self.error_after_auth = None
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.thread = threading.Thread(target=self.serve, daemon=True)
        self.thread.start()

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.thread.join(5)
        self.listener.close()

    def serve(self):
        while True:
            try:
                connection, _ = self.listener.accept()
            except OSError:
                return
            with suppress(OSError, EOFError), connection:
                connection.settimeout(5)
                self.handle_startup(connection)

    def handle_startup(self, connection):
        secured = False
        first = read_exactly(connection, 8)
        if first == SSL_REQUEST:
            connection.sendall(b"S" if self.context else b"N")
            if not self.context:
                return
            connection = self.context.wrap_socket(connection, server_side=True)
            secured = True
            first = read_exactly(connection, 8)
        size, _version = struct.unpack("!ii", first)
        fields = read_exactly(connection, size - 8).split(b"\0")
        startup = {
            name.decode(): value.decode() for name, value in zip(fields[::2], fields[1::2], strict=False) if name
        }
        self.startups.append(startup)
        if not secured and not self.plain:
            self.refuse(connection, *self.refusal)
        elif not self.authenticate(connection, startup):
            self.refuse(connection, "28P01", f'password authentication failed for user "{startup["user"]}"')
        else:
            send_message(connection, b"R", struct.pack("!i", 0))
            if self.error_after_auth:
                self.refuse(connection, *self.error_after_auth)
            else:
                send_message(connection, b"S", b"server_version\x0018\0")
                send_message(connection, b"Z", b"I")
        with suppress(OSError):
            connection.close()

    def authenticate(self, connection, startup):
        if self.method == "trust":
            return True
        if self.method == "cert":
            return bool(connection.getpeercert())
        if self.method == "password":
            send_message(connection, b"R", struct.pack("!i", 3))
            return read_auth_response(connection) == self.password.encode() + b"\0"
        if self.method == "md5":
            send_message(connection, b"R", struct.pack("!i", 5) + b"salt")
            inner = hashlib.md5((self.password + startup["user"]).encode()).hexdigest()
            return (
                read_auth_response(connection)
                == b"md5" + hashlib.md5(inner.encode() + b"salt").hexdigest().encode() + b"\0"
            )
        return self.scram(connection)

    def scram(self, connection):
        send_message(connection, b"R", struct.pack("!i", 10) + b"SCRAM-SHA-256-PLUS\0SCRAM-SHA-256\0\0")
        mechanism, _, rest = read_auth_response(connection).partition(b"\0")
        assert mechanism == b"SCRAM-SHA-256"
        bare = rest[4:].decode().removeprefix("n,,")
        salt, nonce = os.urandom(16), bare.rpartition("r=")[2] + base64.b64encode(os.urandom(9)).decode()
        challenge = f"r={nonce},s={base64.b64encode(salt).decode()},i=4096"
        send_message(connection, b"R", struct.pack("!i", 11) + challenge.encode())
        final, _, proof = read_auth_response(connection).decode().rpartition(",p=")
        salted = hashlib.pbkdf2_hmac("sha256", self.password.encode(), salt, 4096)
        stored = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
        signature = hmac.digest(stored, f"{bare},{challenge},{final}".encode(), "sha256")
        key = bytes(a ^ b for a, b in zip(base64.b64decode(proof), signature, strict=True))
        if hashlib.sha256(key).digest() != stored:
            return False
        send_message(connection, b"R", struct.pack("!i", 12) + b"v=unchecked")
        return True

    def refuse(self, connection, code, message):
        send_message(connection, b"E", f"SFATAL\0C{code}\0M{message}\0\0".encode())


def server_context(credential, trusted=None, required=False):
    """Build a server TLS context that verifies clients against the `trusted` CA (PEM)."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    load_credential(context, credential.certificate + credential.key)
    if trusted:
        context.load_verify_locations(cadata=trusted)
        context.verify_mode = ssl.CERT_REQUIRED if required else ssl.CERT_OPTIONAL
    return context


def read_exactly(connection, size):
    data = b""
    while len(data) < size:
        chunk = connection.recv(size - len(data))
        if not chunk:
            raise EOFError
        data += chunk
    return data


def send_message(connection, kind, body):
    connection.sendall(kind + struct.pack("!i", len(body) + 4) + body)


def read_auth_response(connection):
    assert read_exactly(connection, 1) == b"p"
    return read_exactly(connection, struct.unpack("!i", read_exactly(connection, 4))[0] - 4)
