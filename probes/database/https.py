"""Send HTTPS requests without credentials from inside a region."""

import gzip
import http.client
import socket
import ssl
import zlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from functools import lru_cache, partial
from http import HTTPStatus
from itertools import product

from meshproof.analysis.formation.members import PlannedMember
from meshproof.concurrency import map_concurrently
from meshproof.logs import timed
from meshproof.model.facts import HealthResponse
from meshproof.polling import repeat_if_cut_short
from meshproof.probes.database.interface import Dialer

MAX_BODY_BYTES = 64 << 20

_CLOSED = (ssl.SSLEOFError, ConnectionResetError, BrokenPipeError)  # the second includes RemoteDisconnected

_NOT_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")
"""What the releases of OpenSSL report if the answer to a ClientHello is plain HTTP."""


@dataclass(frozen=True)
class HttpsResponse:
    """An HTTP response or a failure.

    Attributes:
        status: None if the request failed.
        detail: the error message.
        date: the Date header, or else the local time.
        is_cut_short: the server closed or reset the connection before it responded.
    """

    status: int | None
    body: bytes
    detail: str
    date: datetime
    is_cut_short: bool = False

    @property
    def error(self) -> str:
        """Why the request failed, or "" for status 200."""
        if self.status == HTTPStatus.OK:
            return ""
        return self.detail or self.body.decode("utf-8", "replace").strip()[:200] or f"HTTP {self.status}"


def probe_health(
    get: Callable[[PlannedMember, str], HttpsResponse], members: Iterable[PlannedMember], paths: Sequence[str]
) -> tuple[HealthResponse, ...]:
    """Request each health path from each database pod concurrently, retry a failure once, and return the responses.

    The caller must check `Tunnels.failure`, the control that tells a broken tunnel from a failing pod.
    """

    def request(member: PlannedMember, path: str, first: str = "") -> HealthResponse:
        reply = get(member, path)
        response = HealthResponse(member.region, member.pod, path, reply.status, reply.error, first)
        return request(member, path, response.describe()) if reply.error and not first else response

    return tuple(reply for _, reply in map_concurrently(lambda pair: request(*pair), list(product(members, paths))))


def https_get(
    dialer: Dialer, region: str, host: str, port: int, path: str, ca_file: str | None, *, within: timedelta
) -> HttpsResponse:
    """GET a path from inside a region, verifying the server against the CA file and `host` if there is such a file.

    Without one, a port that has no TLS is asked in plain HTTP; SEC-TLS-002 reports such a port.
    The timeout applies to each socket operation. Failures are returned, not raised.
    The request is repeated if the server ends the connection without a response, as a busy one does.
    """
    request = partial(_get_once, dialer, region, host, port, path, ca_file, timeout_s=within.total_seconds())
    return repeat_if_cut_short(request, lambda reply: reply.is_cut_short)


def _get_once(
    dialer: Dialer, region: str, host: str, port: int, path: str, ca_file: str | None, *, timeout_s: float
) -> HttpsResponse:
    connection: _ForwardedConnection | None = None
    try:
        connection = _ForwardedConnection(host, dialer.forward(region, host, port), client_context(ca_file), timeout_s)
        with timed(f"{region} GET https://{host}:{port}{path}") as entry:
            headers = {"Host": f"{host}:{port}", "Connection": "close", "Accept-Encoding": "gzip"}
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            is_compressed = response.headers.get("Content-Encoding") == "gzip"
            body = (gzip.GzipFile(fileobj=response) if is_compressed else response).read(MAX_BODY_BYTES)
            entry.result = str(response.status)
        return HttpsResponse(response.status, body, "", _parse_date(response.headers.get("Date")))
    except TimeoutError:
        return no_response(f"no response within {timeout_s:g} s")
    except (OSError, EOFError, zlib.error, http.client.HTTPException) as error:
        message = getattr(error, "verify_message", "") or getattr(error, "strerror", "") or str(error)
        in_pod = dialer.last_error(region, host, port)
        is_closed = "reset" in in_pod if in_pod else isinstance(error, _CLOSED)
        return replace(no_response(in_pod or message or type(error).__name__), is_cut_short=is_closed)
    finally:
        if connection is not None:
            connection.close()


class _ForwardedConnection(http.client.HTTPSConnection):
    """Connects to a forwarded local port but verifies the server's real name."""

    def __init__(self, name: str, address: tuple[str, int], context: ssl.SSLContext, timeout_s: float) -> None:
        super().__init__(name, timeout=timeout_s, context=context)
        self._address = address
        self._tls_context = context

    def connect(self) -> None:
        sock = socket.create_connection(self._address, self.timeout)
        try:
            self.sock = self._tls_context.wrap_socket(sock, server_hostname=self.host)
        except ssl.SSLError as error:
            sock.close()
            if self._tls_context.verify_mode != ssl.CERT_NONE or error.reason not in _NOT_TLS:
                raise
            self.sock = socket.create_connection(self._address, self.timeout)
        except BaseException:
            sock.close()
            raise


@lru_cache(maxsize=4)
def client_context(ca_file: str | None) -> ssl.SSLContext:
    """Return a context that verifies servers against a CA file or, without one, accepts any. Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if ca_file is None:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    else:
        context.load_verify_locations(ca_file)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # like CockroachDB, trust an intermediate CA
    return context


def _parse_date(header: str | None) -> datetime:
    try:
        return parsedate_to_datetime(header or "")
    except ValueError:
        return datetime.now(UTC)


def no_response(detail: str) -> HttpsResponse:
    """Return an `HttpsResponse` without a status, for a request that failed or was not sent because of `detail`."""
    return HttpsResponse(None, b"", detail, datetime.now(UTC))
