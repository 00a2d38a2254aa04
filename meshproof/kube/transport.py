"""HTTP requests and WebSocket streams to one API server, with the same TLS settings, proxy and credentials for both.

The official Python client is not used: it ignores `proxy-url` and impersonation, and does not renew token files or
client certificates (tests/cases/discovery/kubeconfigs.yaml).
"""

from __future__ import annotations

import json
import ssl
import threading
from collections.abc import Iterable, Mapping
from http import HTTPStatus
from http.client import HTTPException
from tempfile import NamedTemporaryFile
from typing import Any, Self
from urllib.parse import urlencode

import urllib3
import websocket
from urllib3.contrib.socks import SOCKSProxyManager

from meshproof.kube.config import read_kubeconfig
from meshproof.kube.credentials import Credential, CredentialSource, basic_authorization, impersonation_headers
from meshproof.kube.errors import KubeconfigError
from meshproof.kube.proxy import checked_url, proxy_for
from meshproof.kube.redaction import redact

USER_AGENT = "meshproof"
"""Appears in audit logs and as the field manager."""

IDLE_CONNECTIONS = 16
SUBPROTOCOLS = ("v5.channel.k8s.io", "v4.channel.k8s.io")


class Transport:
    """The API server of a kubeconfig context. Thread-safe. Redirects are not followed.

    Attributes:
        server: its URL, without a trailing slash.
        ca_bundle: the CA certificates that are trusted, as PEM; "" for the system's.
        proxy: None for a direct connection.

    Raises:
        KubeconfigError: the context cannot be used as kubectl would use it. The message names the setting.
    """

    def __init__(self, kubeconfig: str, context: str) -> None:
        try:
            config = read_kubeconfig(kubeconfig)
            cluster, user = config.cluster(context), config.user(context)
        except KubeconfigError as error:
            raise KubeconfigError(f"the kubeconfig {error}") from None
        if cluster.insecure_skip_tls_verify:
            raise KubeconfigError("insecure-skip-tls-verify is set, and certificates are always verified")
        self._url = checked_url("server", cluster.server, ("https", "http"))
        if self._url.auth:
            raise KubeconfigError("server has credentials in its URL; move them to the user entry")
        self.server = cluster.server.rstrip("/")
        self.ca_bundle = cluster.ca_bundle()
        self.proxy = proxy_for(self._url, cluster.proxy_url)
        self._server_name = cluster.tls_server_name or None
        self._headers = [("User-Agent", USER_AGENT), *impersonation_headers(user)]
        self._credentials = CredentialSource(user, cluster)
        self._lock = threading.Lock()
        self._pools: dict[str, urllib3.PoolManager] = {}
        self._authenticate()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close idle connections. Callers close their own streams."""
        for pool in self._pools.values():
            pool.clear()

    def request(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None = None,
        body: object = None,
        *,
        timeout: urllib3.Timeout | float,
        stream: bool = False,
    ) -> urllib3.BaseHTTPResponse:
        """Send a request and return the response, whatever its status. A 401 is retried if the credential has changed.

        Args:
            method: PATCH sends a JSON merge patch (RFC 7396).
            path: below the server's URL.
            query: URL parameters.
            body: JSON data; None for no body.
            timeout: in seconds.
            stream: leave the response's body unread.

        Raises:
            urllib3.exceptions.HTTPError: there was no response.
            KubeconfigError: the credential could not be renewed.
        """
        url = self.server + path + (f"?{urlencode(query)}" if query else "")
        data = None if body is None else json.dumps(body)
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"

        def send(credential: Credential, pool: urllib3.PoolManager) -> urllib3.BaseHTTPResponse:
            headers = urllib3.HTTPHeaderDict({"Accept": "application/json", "Content-Type": content_type})
            for name, value in self._headers_with(credential):
                headers.add(name, value.encode().decode("latin-1"))  # UTF-8 on the wire, as Go sends it
            return pool.urlopen(
                method, url, body=data, headers=headers, timeout=timeout, redirect=False, preload_content=not stream
            )

        credential, pool = self._authenticate()
        response = send(credential, pool)
        if response.status == HTTPStatus.UNAUTHORIZED and self._renew(credential):
            response.drain_conn()
            return send(*self._authenticate())
        return response

    def open_stream(self, path: str, query: Iterable[tuple[str, str]], *, timeout: float) -> Any:
        """Open a `websocket.WebSocket` to a pod's exec or portforward subresource. The timeout is in seconds.

        Raises:
            websocket.WebSocketException: the handshake failed; WebSocketBadStatusException has the response.
            OSError: there is no connection.
            KubeconfigError: the credential could not be renewed.
        """
        url = f"ws{self.server[len('http') :]}{path}?{urlencode(list(query))}"

        def upgrade(credential: Credential, pool: urllib3.PoolManager) -> Any:
            return websocket.create_connection(
                url,
                timeout,
                socket=self._connect(pool, timeout),
                header=[f"{name}: {value}" for name, value in self._headers_with(credential)],
                subprotocols=list(SUBPROTOCOLS),
                suppress_origin=True,
                skip_utf8_validation=True,
                redirect_limit=0,
            )

        credential, pool = self._authenticate()
        try:
            return upgrade(credential, pool)
        except websocket.WebSocketBadStatusException as error:
            if error.status_code != HTTPStatus.UNAUTHORIZED or not self._renew(credential):
                raise
        return upgrade(*self._authenticate())

    def _headers_with(self, credential: Credential) -> list[tuple[str, str]]:
        return self._headers + ([("Authorization", credential.authorization)] if credential.authorization else [])

    def _authenticate(self) -> tuple[Credential, urllib3.PoolManager]:
        """Return the current credential and a pool that presents its certificate. As in kubectl, HTTP is anonymous."""
        with self._lock:
            credential = self._credentials.current() if self._url.scheme == "https" else Credential()
            if credential.key_pair not in self._pools:
                self._pools = {credential.key_pair: self._new_pool(credential)}
            return credential, self._pools[credential.key_pair]

    def _renew(self, rejected: Credential) -> bool:
        with self._lock:
            self._credentials.discard(rejected)
        return self._authenticate()[0] != rejected

    def _new_pool(self, credential: Credential) -> urllib3.PoolManager:
        options: dict[str, Any] = {"maxsize": IDLE_CONNECTIONS, "retries": False}
        if self._url.scheme == "https":
            options |= {"ssl_context": _tls_context(self.ca_bundle, credential), "server_hostname": self._server_name}
        proxy = self.proxy
        if proxy is None:
            return urllib3.PoolManager(**options)
        if proxy.url.scheme != "http":  # Go lets a SOCKS proxy resolve names with either scheme
            url = f"socks5h://{proxy.url.netloc}"
            return SOCKSProxyManager(url, proxy.username or None, proxy.password or None, **options)
        login = {"Proxy-Authorization": basic_authorization(proxy.username, proxy.password)} if proxy.username else {}
        return urllib3.ProxyManager(str(proxy.url), proxy_headers=login, **options)

    def _connect(self, manager: urllib3.PoolManager, timeout: float) -> Any:
        """Connect a socket with the pool's settings: websocket-client would apply its own proxy rules."""
        pool = manager.connection_from_url(self.server)
        peer = manager.proxy or self._url
        connection: Any = pool.ConnectionCls(
            host=str(peer.host).strip("[]"), port=peer.port, timeout=timeout, **pool.conn_kw
        )
        if manager.proxy:
            connection.set_tunnel(self._url.host, self._url.port, pool.proxy_headers)
        try:
            connection.connect()
        except (urllib3.exceptions.HTTPError, HTTPException) as error:
            connection.close()
            timed_out = isinstance(error.__cause__, TimeoutError)
            raise (TimeoutError if timed_out else ConnectionError)(str(error)) from None
        return connection.sock


def status_message(body: bytes) -> str:
    """Return the message of a Status object or the start of another body, redacted: a gateway may echo headers."""
    text = redact(body.decode("utf-8", "replace"))
    try:
        return str(json.loads(text).get("message", ""))
    except (ValueError, AttributeError):
        return text[:300].strip()


def retry_after(headers: Mapping[str, str] | None) -> int:
    """Return the seconds of a `Retry-After` header; 0 if there is none, or a date, which Kubernetes does not send."""
    value = (headers or {}).get("retry-after", "").strip()
    return int(value) if value.isdecimal() else 0


def _tls_context(ca_bundle: str, credential: Credential) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    # As in Go: an intermediate CA can be the trust anchor, and only SANs name the server.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.hostname_checks_common_name = False
    try:
        if ca_bundle:
            context.load_verify_locations(cadata=ca_bundle.encode("ascii", "ignore").decode())
        else:
            context.load_default_certs()
    except (ssl.SSLError, ValueError):
        raise KubeconfigError("certificate-authority holds no PEM certificate") from None
    if credential.key_pair:
        with NamedTemporaryFile(buffering=0) as file:  # mode 0600; ssl loads keys from files only
            file.write(credential.key_pair.encode())
            try:
                context.load_cert_chain(file.name, password="")
            except ssl.SSLError:
                raise KubeconfigError("client-certificate and client-key are not an unencrypted PEM key pair") from None
    return context
