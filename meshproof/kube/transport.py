"""HTTP requests and WebSocket streams to one API server, through the `ApiClient` of the `kubernetes` package.

The package loads the context and owns the connections. This adapter adds what kubectl does and the package does not
(tests/cases/access/kubeconfigs.yaml): it replaces the client when the credential changes, impersonates, applies
Go's proxy rules, and logs in to proxies. Bodies are plain JSON, because the package's models reject valid objects.

The package is imported on first use: that takes longer than `meshproof --help` does.
"""

import json
import ssl
import threading
from base64 import b64encode
from collections.abc import Iterable, Mapping
from datetime import datetime
from http import HTTPStatus
from http.client import HTTPException
from tempfile import TemporaryDirectory
from typing import Any, Self
from urllib.parse import unquote, urlencode

import urllib3
import websocket
lazy from kubernetes.client import ApiClient, ApiException, Configuration
lazy from kubernetes.config.kube_config import KubeConfigLoader

from meshproof.kube.config import read_kubeconfig
from meshproof.kube.credentials import Credential, CredentialSource, impersonation_headers
from meshproof.kube.errors import KubeconfigError
from meshproof.kube.proxy import checked_url, proxy_for
from meshproof.kube.rate_limit import TokenBucket
from meshproof.kube.redaction import redact, register

USER_AGENT = "meshproof"
"""The HTTP User-Agent, which appears in audit logs and as the field manager."""

IDLE_CONNECTIONS = 16
"""The idle connections kept per server, and so the number of requests to send at once."""
SUBPROTOCOLS = ("v5.channel.k8s.io", "v4.channel.k8s.io")

_LOADER_LOCK = threading.Lock()
"""Serializes the kubeconfig loaders of a process, which share one temporary file for equal content."""


class Transport:
    """The HTTP and WebSocket client of a kubeconfig context. Thread-safe and rate-limited; follows no redirects.

    Attributes:
        server: the API server's URL, without a trailing slash.
        ca_bundle: the CA certificates that are trusted, as PEM; "" for the system's.
        proxy: the proxy to the API server; None for a direct connection.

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
        self._server_name = cluster.tls_server_name
        self._headers = [("User-Agent", USER_AGENT), *impersonation_headers(user)]
        self._credentials = CredentialSource(user, cluster)
        self._rate_limit = TokenBucket()
        self._lock = threading.Lock()
        self._clients: dict[Credential, ApiClient] = {}
        self._authenticate()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close idle connections. Callers close their own streams."""
        for client in self._clients.values():
            client.close()

    def request(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None = None,
        body: object = None,
        *,
        timeout: tuple[float, float] | float,
        stream: bool = False,
    ) -> urllib3.BaseHTTPResponse:
        """Send a request and return the response, whatever its status. A 401 is retried if the credential has changed.

        Args:
            method: PATCH sends a JSON merge patch (RFC 7396).
            path: below the server's URL.
            query: URL parameters.
            body: JSON data; None for no body.
            timeout: in seconds; a pair limits connecting and each read separately.
            stream: leave the response's body unread.

        Raises:
            urllib3.exceptions.HTTPError: there was no response.
            KubeconfigError: the credential could not be renewed.
        """
        url = self.server + path + (f"?{urlencode(query)}" if query else "")
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"

        def send(client: ApiClient) -> urllib3.BaseHTTPResponse:
            headers = urllib3.HTTPHeaderDict({"Accept": "application/json", "Content-Type": content_type})
            if not stream:  # a compressing proxy would hold back the events of a watch
                headers["Accept-Encoding"] = "gzip"
            headers.extend([(name, _as_utf8(value)) for name, value in self._headers_of(client)])
            try:
                response: urllib3.BaseHTTPResponse = client.call_api(method, url, headers, body, None, timeout).response
            except ApiException as error:  # raised only in place of this error
                raise urllib3.exceptions.SSLError(*getattr(error.__context__, "args", ())) from None
            if not stream:
                response.read(cache_content=True)
            return response

        self._rate_limit.acquire()
        credential, client = self._authenticate()
        response = send(client)
        if response.status == HTTPStatus.UNAUTHORIZED and self._renew(credential):
            response.drain_conn()
            return send(self._authenticate()[1])
        return response

    def open_stream(self, path: str, query: Iterable[tuple[str, str]], *, timeout: float) -> Any:
        """Open a `websocket.WebSocket` to a pod's exec or portforward subresource. The timeout is in seconds.

        `kubernetes.stream` is not used: it patches the shared client, drops headers and has no connect timeout.

        Raises:
            websocket.WebSocketException: the handshake failed; WebSocketBadStatusException has the response.
            OSError: there is no connection.
            KubeconfigError: the credential could not be renewed.
        """
        url = f"ws{self.server[len('http') :]}{path}?{urlencode(list(query))}"

        def upgrade(client: ApiClient) -> Any:
            return websocket.create_connection(
                url,
                timeout,
                socket=self._connect(client.rest_client.pool_manager, timeout),
                header=[f"{name}: {value}" for name, value in self._headers_of(client)],
                subprotocols=list(SUBPROTOCOLS),
                suppress_origin=True,
                skip_utf8_validation=True,
                redirect_limit=0,
            )

        self._rate_limit.acquire()
        credential, client = self._authenticate()
        try:
            return upgrade(client)
        except websocket.WebSocketBadStatusException as error:
            if error.status_code != HTTPStatus.UNAUTHORIZED or not self._renew(credential):
                raise
        return upgrade(self._authenticate()[1])

    def _headers_of(self, client: ApiClient) -> list[tuple[str, str]]:
        return [*self._headers, *(("Authorization", value) for value in client.configuration.api_key.values())]

    def _authenticate(self) -> tuple[Credential, ApiClient]:
        """Return the current credential and a client that presents it. As in kubectl, it is empty without HTTPS."""
        with self._lock:
            credential = self._credentials.current() if self._url.scheme == "https" else Credential()
            if credential not in self._clients:
                self._clients = {credential: self._new_client(credential)}
            return credential, self._clients[credential]

    def credential_expiry(self) -> datetime | None:
        """Return when the token or client certificate expires, if known. Raises KubeconfigError."""
        with self._lock:
            return self._credentials.expiry()

    def _renew(self, rejected: Credential) -> bool:
        with self._lock:
            self._credentials.discard(rejected)
        return self._authenticate()[0] != rejected

    def _new_client(self, credential: Credential) -> ApiClient:
        settings = Configuration(retries=False, connection_pool_maxsize=IDLE_CONNECTIONS, proxy="", no_proxy="")
        with _LOADER_LOCK, TemporaryDirectory() as private:
            KubeConfigLoader(self._kubeconfig(credential), "only", temp_file_path=private).load_and_set(settings)
            tls = _consume_tls_files(settings)
        for header in settings.api_key.values():
            register(header.partition(" ")[2])
        if self.proxy and self.proxy.url.scheme != "http":
            settings.proxy = str(self.proxy.url._replace(scheme="socks5h"))  # in Go the proxy always resolves names
        elif self.proxy:
            settings.proxy = f"http://{self.proxy.url.netloc}"
            if login := unquote(self.proxy.url.auth or ""):
                login = login if ":" in login else f"{login}:"
                settings.proxy_headers = {"Proxy-Authorization": f"Basic {register(_base64(login))}"}
        client = ApiClient(settings)
        client.rest_client.pool_manager.connection_pool_kw["ssl_context"] = tls
        return client

    def _kubeconfig(self, credential: Credential) -> dict[str, Any]:
        """Return a kubeconfig with one context, named "only", and with the CA and the credential inline.

        Empty values are omitted, because the Kubernetes client's loader rejects them.
        """
        key_pair = _base64(credential.key_pair)
        user = {"token": credential.token, "client-certificate-data": key_pair, "client-key-data": key_pair}
        login = dict(zip(("username", "password"), map(_as_utf8, credential.login or ()), strict=False))
        cluster = {
            "server": self._url.url,
            "certificate-authority-data": _base64(self.ca_bundle),
            "tls-server-name": self._server_name,
        }
        sections = {
            "cluster": {key: value for key, value in cluster.items() if value},
            "user": {key: value for key, value in user.items() if value} | login,
            "context": {"cluster": "only", "user": "only"},
        }
        return {f"{section}s": [{"name": "only", section: content}] for section, content in sections.items()}

    def _connect(self, manager: urllib3.PoolManager, timeout: float) -> Any:
        """Open a socket to the API server with the HTTP pool's TLS and proxy settings, for use by a WebSocket.

        websocket-client would apply its own proxy rules.
        """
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
    except ValueError, AttributeError:
        return text[:300].strip()


def retry_after(headers: Mapping[str, str] | None) -> int:
    """Return the seconds of a `Retry-After` header; 0 if there is none, or a date, which Kubernetes does not send."""
    value = (headers or {}).get("retry-after", "").strip()
    return int(value) if value.isdecimal() else 0


def _base64(text: str) -> str:
    return b64encode(text.encode()).decode()


def _as_utf8(header: str) -> str:
    """Re-encode an HTTP header so that Python, which writes headers as Latin-1, sends its UTF-8 bytes."""
    return header.encode().decode("latin-1")


def _consume_tls_files(settings: Configuration) -> ssl.SSLContext:
    """Return an SSL context from the CA and client key files in `settings`, and unset them so they can be deleted.

    No key then has to stay on disk for urllib3 to read at each connection.
    """
    # As in Go: an intermediate CA can be the trust anchor, and a CA needs none of the extensions of strict mode.
    context = urllib3.util.create_urllib3_context(verify_flags=ssl.VERIFY_X509_PARTIAL_CHAIN)
    try:
        if settings.ssl_ca_cert:
            context.load_verify_locations(settings.ssl_ca_cert)
        else:
            context.load_default_certs()
    except ssl.SSLError:
        raise KubeconfigError("certificate-authority holds no PEM certificate") from None
    try:
        if settings.cert_file:
            context.load_cert_chain(settings.cert_file, settings.key_file, password="")
    except ssl.SSLError:
        raise KubeconfigError("client-certificate and client-key are not an unencrypted PEM key pair") from None
    settings.ssl_ca_cert = settings.cert_file = settings.key_file = None
    return context
