"""An API server that echoes the client's credentials, and an HTTP and SOCKS5 proxy in front of it."""

import json
import select
import socket
import ssl
from base64 import b64decode, b64encode
from contextlib import contextmanager, suppress
from hashlib import sha1
from http.client import parse_headers
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import StreamRequestHandler
from threading import Thread

import pytest
from websocket import ABNF

from tests.unit.probes.certificate_authority import CertificateAuthority

WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"  # RFC 6455


class WhoAmI(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = json.dumps(self.seen()).encode()
        status = 401 if self.headers["Authorization"] == "Bearer revoked" else 302 if "moved" in self.path else 200
        if status == 200 and (key := self.headers["Sec-WebSocket-Key"]):
            status, body = 101, ABNF(1, opcode=ABNF.OPCODE_TEXT, mask_value=0, data=body).format()
            headers = {
                "Upgrade": "websocket",
                "Connection": "Upgrade",
                "Sec-WebSocket-Protocol": "v5.channel.k8s.io",
                "Sec-WebSocket-Accept": b64encode(sha1((key + WEBSOCKET_GUID).encode()).digest()).decode(),
            }
        else:
            headers = {"Content-Length": len(body), "Location": "/"}
        self.send_response_only(status)
        for header in headers.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    def seen(self):
        seen = {
            name: [value.encode("latin-1").decode() for value in self.headers.get_all(name)]
            for name in map(str.lower, self.headers)
            if "authorization" in name or name.startswith("impersonate")
        }
        if certificate := self.connection.getpeercert():
            seen["certificate"] = certificate["subject"][0][0][1]
        if self.client_address[0] == Proxy.source:
            seen["proxy"] = self.server.proxied
        return seen


class Proxy(StreamRequestHandler):
    """Connects every client to the API server, whichever host it asks for."""

    source = "127.0.0.2"

    def handle(self):
        api = self.server.api
        api.proxied = self.socks5() if self.rfile.read(1) == b"\5" else self.connect()
        with (
            socket.create_connection(api.server_address, source_address=(self.source, 0)) as upstream,
            suppress(OSError),
        ):
            other = {upstream: self.connection, self.connection: upstream}
            while data := (ready := select.select(list(other), [], [])[0][0]).recv(65536):
                other[ready].sendall(data)

    def connect(self):
        self.rfile.readline()
        login = parse_headers(self.rfile).get("Proxy-Authorization", "").removeprefix("Basic ")
        self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
        return f"http {b64decode(login).decode()}".strip()

    def socks5(self):
        """RFC 1928 with the authentication of RFC 1929, for a target that is given by name."""

        def field(skip=0):
            return self.rfile.read(self.rfile.read(skip + 1)[-1]).decode()

        field()
        self.wfile.write(b"\5\2")
        login = f"{field(skip=1)}:{field()}"
        self.wfile.write(b"\1\0")
        field(skip=4)
        self.rfile.read(2)
        self.wfile.write(b"\5\0\0\1" + bytes(6))
        return f"socks5 {login}"


@contextmanager
def serving(handler, tls=None):
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture(scope="module")
def ca():
    return CertificateAuthority()


@pytest.fixture(scope="module")
def key_pairs(ca):
    return {name: ca.issue(name, names=["api.mesh.invalid"]) for name in ("server", "first", "second")}


@pytest.fixture(scope="module")
def addresses(ca, key_pairs, tmp_path_factory):
    """PORT of the API server, and host and port of the PROXY."""
    pem = tmp_path_factory.mktemp("api") / "server.pem"
    pem.write_text(key_pairs["server"].certificate + key_pairs["server"].key)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(pem)
    tls.load_verify_locations(cadata=ca.pem)
    tls.verify_mode = ssl.CERT_OPTIONAL
    with serving(WhoAmI, tls) as api, serving(Proxy) as proxy:
        proxy.api = api
        yield {"PORT": api.server_port, "PROXY": f"127.0.0.1:{proxy.server_port}"}
