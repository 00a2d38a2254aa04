"""Serve the cached packages, programs and images over HTTP and HTTPS, with faults on request."""

import ssl
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote, urlsplit

from cryptography.x509 import ExtendedKeyUsageOID

from meshproof.provision.pki import CertificateAuthority

ADDRESS = "198.51.100.1"


class Downloads:
    """The sites in `www/HOST/`. A site also answers for its subdomains, and an image for any tag.

    Attributes:
        corrupted: the names of the files that are served with a wrong byte.
        interruptions: how many further downloads break off halfway, by the name of the file.
    """

    def __init__(self, www: Path, folder: Path) -> None:
        self.sites = {site.name: site for site in www.iterdir()}
        self.corrupted: set[str] = set()
        self.interruptions: Counter[str] = Counter()
        self.authority = CertificateAuthority("downloads", folder)

    def find(self, host: str, path: str) -> Path | None:
        """Return the file for a request, if there is one."""
        site = self.sites.get(host) or self.sites.get(host.partition(".")[2])
        if not site:
            return None
        file = site / path.lstrip("/")
        if file.parent.name == "manifests":
            file = file.parent.with_name("manifest")
        return file if file.is_file() else None

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Listen on ports 80 and 443 of `ADDRESS`."""
        names = [name for site in self.sites for name in (site, f"*.{site}")]
        pair = self.authority.issue("downloads", usages=[ExtendedKeyUsageOID.SERVER_AUTH], names=names)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pair.certificate, pair.key)
        with (
            ThreadingHTTPServer((ADDRESS, 80), _Handler) as http,
            ThreadingHTTPServer((ADDRESS, 443), _Handler) as https,
        ):
            https.socket = context.wrap_socket(https.socket, server_side=True, do_handshake_on_connect=False)
            for server in (http, https):
                server.downloads = self
                threading.Thread(target=server.serve_forever, daemon=True).start()
            try:
                yield
            finally:
                http.shutdown()
                https.shutdown()


class _Handler(BaseHTTPRequestHandler):
    def do_HEAD(self) -> Path | None:
        file = self.server.downloads.find(self.headers["Host"], unquote(urlsplit(self.path).path))
        if not file:
            self.send_error(404)
            return None
        self.send_response(200)
        self.send_header("Content-Length", str(file.stat().st_size))
        if file.name == "manifest":
            self.send_header("Content-Type", "application/vnd.oci.image.manifest.v1+json")
        self.end_headers()
        return file

    def do_GET(self) -> None:
        file, downloads = self.do_HEAD(), self.server.downloads
        if not file:
            return
        content = bytearray(file.read_bytes())
        if file.name in downloads.corrupted:
            content[-1] ^= 1
        if downloads.interruptions[file.name] > 0:
            downloads.interruptions[file.name] -= 1
            del content[len(content) // 2 :]
        with suppress(OSError):  # the client was killed
            self.wfile.write(content)

    def log_message(self, *_) -> None:
        """Keep the requests out of the output of a failed test."""
