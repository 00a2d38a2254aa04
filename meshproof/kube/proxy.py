"""Choose the proxy for an API server by kubectl's rules, which are Go's and differ from those of Python's libraries."""

import os
import re
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from urllib.parse import unquote

from urllib3.util import Url, parse_url

from meshproof.kube.errors import KubeconfigError
from meshproof.kube.redaction import register

DEFAULT_PORTS = {"http": 80, "https": 443, "socks5": 1080, "socks5h": 1080}


@dataclass(frozen=True)
class Proxy:
    """An HTTP or SOCKS5 proxy.

    Attributes:
        setting: where it is configured: "proxy-url" or the name of an environment variable.
    """

    setting: str
    url: Url = field(repr=False)

    def __str__(self) -> str:
        return f"{self.url.scheme}://{self.url.netloc} ({self.setting})"


def checked_url(setting: str, text: str, schemes: tuple[str, ...]) -> Url:
    """Parse the URL `text`, the value of the named `setting`, and return it with its default port filled in.

    Raises:
        KubeconfigError: the URL is invalid, or its scheme is not in `schemes`. The message does not quote the URL.
    """
    with suppress(ValueError):
        url = parse_url(text)
        if url.scheme and url.scheme in schemes and url.host:
            return url._replace(port=url.port or DEFAULT_PORTS[url.scheme])
    raise KubeconfigError(f"{setting} is supported only as a valid URL with the scheme {' or '.join(schemes)}")


def proxy_for(server: Url, proxy_url: str) -> Proxy | None:
    """Return the proxy of `proxy-url`, otherwise that of HTTP(S)_PROXY unless NO_PROXY exempts the server.

    Raises:
        KubeconfigError: its URL is malformed, or asks for TLS to the proxy itself.
    """
    setting, text = "proxy-url", proxy_url
    if not text:
        setting, text = _variable(f"{server.scheme}_proxy")
        if not text or _is_exempt(str(server.host).strip("[]"), server.port):
            return None
        text = text if "://" in text else f"http://{text}"
    url = checked_url(setting, text, ("http", "socks5", "socks5h"))
    register(unquote((url.auth or "").partition(":")[2]))
    return Proxy(setting, url)


def _variable(name: str) -> tuple[str, str]:
    name = name.upper() if os.environ.get(name.upper()) else name
    return name, os.environ.get(name, "")


def _is_exempt(host: str, port: int | None) -> bool:
    entries = ["127.0.0.0/8", "::1", *_variable("no_proxy")[1].lower().split(",")]
    return host == "localhost" or any(_matches(entry.strip(), host, port) for entry in entries)


def _matches(entry: str, host: str, port: int | None) -> bool:
    """Return whether a host and port match a NO_PROXY entry: `*`, a CIDR, or an address or domain[:PORT]."""
    if entry == "*":
        return True
    if with_port := re.fullmatch(r"(\[.*\]|[^:]*):(\d+)", entry):
        return int(with_port[2]) == port and _matches(with_port[1].strip("[]"), host, port)
    try:
        address = ip_address(host)
    except ValueError:
        return bool(entry) and (host == entry or host.endswith("." + re.sub(r"^\*?\.", "", entry)))
    with suppress(ValueError):
        return address in ip_network(entry, strict=False)
    return False
