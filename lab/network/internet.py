"""The lab's egress target: a TCP server outside all regions that replies with the client's source address."""

import socket
import socketserver

from meshproof.lab.runtime import netns
from meshproof.lab.topology import EGRESS, INTERNET

_DRAIN_TIMEOUT_S = 2.0


class SourceAddressHandler(socketserver.BaseRequestHandler):
    """Replies with the client's address on one line."""

    request: socket.socket

    def handle(self) -> None:
        """Send the client its source IP address, without waiting for a request."""
        self.request.sendall(f"{self.client_address[0]}\n".encode())
        self.request.shutdown(socket.SHUT_WR)
        # Closing with unread data would send a RST, which can discard the reply.
        self.request.settimeout(_DRAIN_TIMEOUT_S)
        while self.request.recv(4096):
            pass


class EgressServer(socketserver.ThreadingTCPServer):
    """A TCP server with one thread per connection."""

    allow_reuse_address = True
    request_queue_size = 128
    daemon_threads = True

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore client disconnects and timeouts."""


def serve() -> None:
    """Run the egress target, which tells TCP clients their source IP, in the `internet` namespace forever."""
    with netns.inside(INTERNET):
        server = EgressServer((str(EGRESS.address), EGRESS.port), SourceAddressHandler)
    server.serve_forever()


if __name__ == "__main__":
    serve()
