"""The port of an API server that takes its time."""

import errno
import socket

import pytest

from lab.kube.real.servers import hold_port


def test_a_held_port_goes_to_the_one_who_shares_it():
    with hold_port() as held, socket.socket() as stranger, socket.socket() as server:
        place = held.getsockname()
        with pytest.raises(OSError) as caught:
            stranger.bind(place)
        assert caught.value.errno == errno.EADDRINUSE

        # as Go does for --permit-port-sharing
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        server.bind(place)
        server.listen()
        for _ in range(8):
            with socket.create_connection(place, timeout=5), server.accept()[0]:
                pass
