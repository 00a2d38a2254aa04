"""Open a gRPC channel to etcd over mTLS from a given network namespace, and classify connection errors."""

import asyncio
import os
import socket
import ssl
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import IPv4Address
from typing import Any

from grpclib.client import Channel, Handler
from grpclib.config import Configuration
from grpclib.exceptions import StreamTerminatedError
from grpclib.protocol import H2Protocol

from meshproof.lab.runtime import netns
from meshproof.probes.agent.tls import load_credential

CONNECT_TIMEOUT_S = 2.0
HANDSHAKE_TIMEOUT_S = 10.0
"""The timeout of a TLS handshake in seconds. It exceeds that of TCP, because TLS slows down under load."""

_TCP_OPTIONS = (
    (socket.TCP_NODELAY, 1),
    (socket.TCP_KEEPIDLE, 2),
    (socket.TCP_KEEPINTVL, 1),
    (socket.TCP_KEEPCNT, 3),
    (socket.TCP_USER_TIMEOUT, 5000),
)
"""The socket options with which TCP keepalives detect a dead peer within 5 s, without waking a process."""


class EtcdError(Exception):
    """An etcd connection or request failed."""


class EtcdUnreachableError(EtcdError):
    """The connection was refused, timed out or was lost."""


class BadCertificateError(EtcdError):
    """A certificate could not be loaded, or was rejected by the client or the server."""


class PermissionDeniedError(EtcdError):
    """The etcd user is not authorized for the request."""


class EtcdRequestError(EtcdError):
    """etcd returned an error that has no more specific class, or the Cilium agent rejects a cluster's configuration."""


class CompactedError(EtcdRequestError):
    """The start revision of a watch was compacted, so the caller must list again."""


@dataclass(frozen=True)
class TlsCredentials:
    """A CA bundle and an optional client certificate and key, all as PEM."""

    ca: bytes
    certificate: bytes = b""
    key: bytes = b""

    def __repr__(self) -> str:
        return "Tls(...)"


@dataclass(frozen=True)
class EtcdTarget:
    """An etcd endpoint.

    Attributes:
        namespace: the network namespace to connect from, or None for the current one.
        host: the name to verify against the server certificate's SANs.
        addresses: the IPs of `host`, tried in order.
    """

    namespace: str | None
    host: str
    addresses: tuple[IPv4Address, ...]
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


@lru_cache(maxsize=32)
def tls_context(tls: TlsCredentials) -> ssl.SSLContext:
    """Return a context that verifies the server's certificate and host name.

    Cached, because this takes longer than a handshake and a cluster's agents share it.

    Raises:
        BadCertificateError: the PEM data is invalid, or the key does not match the certificate.
    """
    try:
        context = ssl.create_default_context(cadata=tls.ca.decode(errors="replace"))
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.set_alpn_protocols(["h2"])
        if tls.certificate or tls.key:
            load_credential(context, (tls.certificate + b"\n" + tls.key).decode(errors="replace"))
    except (ssl.SSLError, ValueError) as error:
        raise BadCertificateError(f"cannot load the client certificates: {_tls_reason(error)}") from error
    return context


class _TrackedProtocol(H2Protocol):
    """An HTTP/2 protocol that records the arrival of the server preface and the cause of a connection loss."""

    ended = False
    reason: BaseException | None = None

    def __init__(self, *settings: Any) -> None:
        super().__init__(*settings)
        self._preface_received = asyncio.Event()

    def data_received(self, data: bytes) -> None:
        self._preface_received.set()
        super().data_received(data)

    def connection_lost(self, exc: BaseException | None) -> None:
        self.ended, self.reason = True, exc
        self._preface_received.set()
        super().connection_lost(exc)

    async def wait_for_preface(self) -> None:
        """Wait for the server's first bytes.

        In TLS 1.3 the client completes the handshake before the server has verified the client certificate. A client
        that writes immediately may get a connection reset and never read the alert.

        Raises:
            ssl.SSLError: the server rejected the client certificate.
        """
        await self._preface_received.wait()
        if isinstance(self.reason, ssl.SSLError):
            raise self.reason


class EtcdChannel(Channel):
    """A gRPC channel that connects from a network namespace and never reconnects."""

    def __init__(self, target: EtcdTarget, context: ssl.SSLContext) -> None:
        super().__init__(target.host, target.port, ssl=context, config=Configuration())
        self._target = target
        self._context = context
        self._opened: _TrackedProtocol | None = None

    @property
    def is_open(self) -> bool:
        """Whether the connection is established."""
        return self._opened is not None and not self._opened.ended

    def close_error(self) -> EtcdError | None:
        """Return the error that closed the connection, or None if it has not closed."""
        if self._opened is None or not self._opened.ended:
            return None
        if isinstance(self._opened.reason, ssl.SSLError):
            reason = _tls_reason(self._opened.reason)
            return BadCertificateError(f"etcd at {self._target} refused the connection: {reason}")
        return EtcdUnreachableError(f"the connection to etcd at {self._target} was lost")

    def _protocol_factory(self) -> _TrackedProtocol:
        return _TrackedProtocol(Handler(), self._config, self._h2_config)

    async def _create_connection(self) -> H2Protocol:
        if self._opened is not None:
            raise StreamTerminatedError("Connection lost")
        failure: EtcdError = EtcdUnreachableError(f"no address is known for {self._target.host}")
        for address in self._target.addresses:
            try:
                return await self._connect_to(address)
            except ssl.SSLError as error:
                failure = BadCertificateError(f"TLS error with etcd at {self._target}: {_tls_reason(error)}")
            except TimeoutError:
                failure = EtcdUnreachableError(f"dial tcp {address}:{self._target.port}: i/o timeout")
            except ConnectionRefusedError:
                # The NodePort has no backend, so the other nodes would refuse the connection too.
                raise EtcdUnreachableError(
                    f"dial tcp {address}:{self._target.port}: connect: connection refused"
                ) from None
            except OSError as error:
                reason = os.strerror(error.errno).lower() if error.errno else str(error)
                failure = EtcdUnreachableError(f"dial tcp {address}:{self._target.port}: connect: {reason}")
        raise failure

    async def _connect_to(self, address: IPv4Address) -> H2Protocol:
        loop = asyncio.get_running_loop()
        sock = self._socket()
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in _TCP_OPTIONS:
                sock.setsockopt(socket.IPPROTO_TCP, option, value)
            await asyncio.wait_for(loop.sock_connect(sock, (str(address), self._target.port)), CONNECT_TIMEOUT_S)
            transport, protocol = await loop.create_connection(
                self._protocol_factory,
                sock=sock,
                ssl=self._context,
                server_hostname=self._target.host,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S,
            )
        except BaseException:
            sock.close()
            raise
        try:
            await asyncio.wait_for(protocol.wait_for_preface(), HANDSHAKE_TIMEOUT_S)
        except BaseException:
            if not protocol.ended:
                transport.abort()
            raise
        self._opened = protocol
        return protocol

    def _socket(self) -> socket.socket:
        kind = socket.SOCK_STREAM | socket.SOCK_NONBLOCK
        if self._target.namespace is None:
            return socket.socket(socket.AF_INET, kind)
        return netns.open_socket(self._target.namespace, socket.AF_INET, kind)


def _tls_reason(error: BaseException) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"certificate verify failed: {error.verify_message}"
    if isinstance(error, ssl.SSLError) and error.reason:
        return error.reason.lower().replace("_", " ")
    return str(error) or type(error).__name__
