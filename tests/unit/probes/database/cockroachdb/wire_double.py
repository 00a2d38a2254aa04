"""A minimal server for the PostgreSQL wire protocol (version 3) over TLS that delegates statements to a callback.

It implements what libpq needs: startup, certificate and password authentication, simple and extended queries, errors
and transaction status.
"""

import socket
import socketserver
import ssl
import struct
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

SSL_REQUEST, CANCEL_REQUEST = 80877103, 80877102

BOOL, INT8, TEXT, FLOAT8, TIMESTAMP, JSONB, INT8S, TEXTS = 16, 20, 25, 701, 1114, 3802, 1016, 1009
"""Types by their OIDs, as CockroachDB sends them."""


@dataclass(frozen=True)
class Table:
    """A result: columns with their types, and rows."""

    columns: Sequence[tuple[str, int]]
    rows: Sequence[Sequence[Any]] = ()
    tag: str = "SELECT"


@dataclass(frozen=True)
class SqlError(Exception):
    """An ErrorResponse with its SQLSTATE."""

    code: str
    message: str


@dataclass
class Client:
    """The state of a session."""

    user: str
    database: str
    settings: dict[str, str] = field(default_factory=dict)
    status: bytes = b"I"
    rows: Any = None
    options: str = ""
    notices: list[str] = field(default_factory=list)


Executor = Callable[[Client, str, Sequence[str | None]], Table]


class WireDouble(socketserver.ThreadingTCPServer):
    """Listens on loopback until closed.

    Args:
        context: the server certificate and client CA.
        execute: runs a statement; raises SqlError.
        admit: called after authentication; raises SqlError to reject the session.
        serves: whether it answers. Before `cockroach init`, a node only accepts the connection.
        logins: passwords by user, for clients without a certificate.
        secure: whether to reject plaintext connections.
    """

    daemon_threads = True
    allow_reuse_address = True

    def __init__(
        self, context, execute: Executor, *, admit=lambda: None, serves=lambda: True, logins=None, secure=True
    ) -> None:
        super().__init__(("127.0.0.1", 0), _SessionHandler)
        self.context, self.execute, self.logins, self.secure = context, execute, logins or {}, secure
        self.admit, self.serves = admit, serves
        start_server(self)

    @property
    def port(self) -> int:
        return self.server_address[1]

    def close(self) -> None:
        stop_server(self)


def start_server(server):
    """Accept connections in a thread. `serve_forever` would poll, and delay the end of each test."""

    def accept():
        while not server.stopping:
            with suppress(OSError):  # a failed handshake, or `stop_server`
                server.process_request(*server.get_request())

    server.stopping = False
    server.acceptor = threading.Thread(target=accept, daemon=True)
    server.acceptor.start()


def stop_server(server):
    """End the thread before closing the socket, or it could accept on the next server to get that file descriptor."""
    server.stopping = True
    with suppress(OSError):  # already stopped
        server.socket.shutdown(socket.SHUT_RDWR)
    server.acceptor.join()
    server.server_close()


class _SessionHandler(socketserver.BaseRequestHandler):
    server: WireDouble

    def handle(self) -> None:
        self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # each message is a separate write
        with suppress(ConnectionError, ssl.SSLError, EOFError):
            while not self.server.serves():
                self._read_exactly(1)
            self._run_session()

    def _run_session(self) -> None:
        self._client = Client("", "")
        body = self._read_exactly(struct.unpack("!I", self._read_exactly(4))[0] - 4)
        code = struct.unpack("!I", body[:4])[0]
        if code == CANCEL_REQUEST:
            return
        if code == SSL_REQUEST:
            self.request.sendall(b"S")
            self.request = self.server.context.wrap_socket(self.request, server_side=True)
            body = self._read_exactly(struct.unpack("!I", self._read_exactly(4))[0] - 4)
        elif self.server.secure:
            self._error(SqlError("08P01", "node is running secure mode, SSL connection required"))
            return
        words = body[4:].split(b"\0")
        parameters = {key.decode(): value.decode() for key, value in zip(words[::2], words[1::2], strict=False) if key}
        self._client = Client(parameters["user"], parameters.get("database", parameters["user"]))
        self._client.options = parameters.get("options", "")
        if not self._logged_in():
            return
        try:
            self.server.admit()
        except SqlError as error:
            self._error(error)
            return
        self._send(b"R", struct.pack("!I", 0))
        for name, value in {"server_version": "13.0.0", "client_encoding": "UTF8", "TimeZone": "UTC"}.items():
            self._send(b"S", f"{name}\0{value}\0".encode())
        self._send(b"K", struct.pack("!II", 1, 1))
        self._ready()
        self._serve()

    def _logged_in(self) -> bool:
        certificate = self.request.getpeercert() if isinstance(self.request, ssl.SSLSocket) else None
        names = dict(pair for part in (certificate or {}).get("subject", ()) for pair in part)
        if names.get("commonName") == self._client.user:
            return True
        if names:
            self._error(SqlError("28000", f"certificate authentication failed for user {self._client.user}"))
            return False
        self._send(b"R", struct.pack("!I", 3))
        kind, body = self._message()
        if kind == b"p" and self.server.logins.get(self._client.user) == body[:-1].decode():
            return True
        self._error(SqlError("28P01", f"password authentication failed for user {self._client.user}"))
        return False

    def _serve(self) -> None:
        statement, arguments, failed = "", (), False
        table: Table | None = None
        while True:
            kind, body = self._message()
            if kind == b"X":
                return
            if kind == b"S":
                failed = False
                self._ready()
            elif kind == b"Q":
                self._simple(body[:-1].decode())
            elif failed:
                continue
            elif kind == b"P":
                statement, table = body.split(b"\0")[1].decode(), None
                self._send(b"1")
            elif kind == b"B":
                arguments = _arguments(body)
                self._send(b"2")
            elif kind in (b"D", b"E"):
                try:
                    table = table or self._run(statement, arguments)
                except SqlError as error:
                    self._error(error)
                    failed = True
                    continue
                self._describe(table) if kind == b"D" else self._rows(table)

    def _simple(self, statement: str) -> None:
        try:
            table = self._run(statement, ())
        except SqlError as error:
            self._error(error)
        else:
            if table.columns:
                self._describe(table)
            self._rows(table)
        self._ready()

    def _run(self, statement: str, arguments: Sequence[str | None]) -> Table:
        client, word = self._client, statement.strip().split(None, 1)[0].upper() if statement.strip() else ""
        if client.status == b"E" and word not in ("ROLLBACK", "COMMIT"):
            raise SqlError("25P02", "current transaction is aborted")
        try:
            table = self.server.execute(client, statement, arguments)
        except SqlError:
            client.status = b"E" if client.status != b"I" else b"I"
            raise
        while client.notices:
            self._send(b"N", f"SNOTICE\0VNOTICE\0C00000\0M{client.notices.pop()}\0\0".encode())
        if word in ("BEGIN", "START"):
            client.status = b"T"
        elif word in ("COMMIT", "ROLLBACK"):
            client.status = b"I"
        return table

    def _describe(self, table: Table) -> None:
        if not table.columns:
            self._send(b"n")
            return
        parts = [struct.pack("!H", len(table.columns))]
        for name, kind in table.columns:
            parts.append(name.encode() + b"\0" + struct.pack("!IHIhiH", 0, 0, kind, -1, -1, 0))
        self._send(b"T", b"".join(parts))

    def _rows(self, table: Table) -> None:
        for row in table.rows:
            parts = [struct.pack("!H", len(row))]
            for value in row:
                text = _text(value)
                parts.append(struct.pack("!i", -1) if text is None else struct.pack("!i", len(text)) + text)
            self._send(b"D", b"".join(parts))
        count = f" {len(table.rows)}" if table.columns else ""
        self._send(b"C", f"{table.tag}{count}".encode() + b"\0")

    def _error(self, error: SqlError) -> None:
        fields = f"SERROR\0VERROR\0C{error.code}\0M{error.message}\0\0"
        self._send(b"E", fields.encode())

    def _ready(self) -> None:
        self._send(b"Z", self._client.status)

    def _send(self, kind: bytes, body: bytes = b"") -> None:
        self.request.sendall(kind + struct.pack("!I", len(body) + 4) + body)

    def _message(self) -> tuple[bytes, bytes]:
        kind = self._read_exactly(1)
        return kind, self._read_exactly(struct.unpack("!I", self._read_exactly(4))[0] - 4)

    def _read_exactly(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            chunk = self.request.recv(size - len(data))
            if not chunk:
                raise EOFError
            data += chunk
        return data


def _arguments(body: bytes) -> list[str | None]:
    """Decode the parameters of a Bind message to text."""
    _portal, _statement, rest = body.split(b"\0", 2)
    formats = struct.unpack("!H", rest[:2])[0]
    codes = struct.unpack(f"!{formats}H", rest[2 : 2 + 2 * formats])
    rest = rest[2 + 2 * formats :]
    count, rest = struct.unpack("!H", rest[:2])[0], rest[2:]
    values: list[str | None] = []
    for index in range(count):
        size, rest = struct.unpack("!i", rest[:4])[0], rest[4:]
        if size < 0:
            values.append(None)
            continue
        raw, rest = rest[:size], rest[size:]
        code = codes[index] if len(codes) > 1 else (codes[0] if codes else 0)
        values.append(_binary(raw) if code else raw.decode())
    return values


def _binary(raw: bytes) -> str:
    """Decode a binary parameter: 16 bytes as a UUID, anything else as an integer."""
    return str(UUID(bytes=raw)) if len(raw) == 16 else str(int.from_bytes(raw, "big", signed=True))


def _text(value: Any) -> bytes | None:
    if value is None:
        return None
    if isinstance(value, bool):
        return b"t" if value else b"f"
    if isinstance(value, list | tuple):
        inner = ",".join(
            f'"{element}"' if isinstance(element, str) else "NULL" if element is None else str(element)
            for element in value
        )
        return f"{{{inner}}}".encode()
    return str(value).encode()


def free_port() -> int:
    """Return a port without a listener."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])
