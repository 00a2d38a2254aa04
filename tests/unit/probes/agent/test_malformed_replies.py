"""A truncated or malformed reply affects only its own probe."""

import socket
import struct
import time

import pytest

from meshproof.probes.agent import authentication
from meshproof.probes.agent.batch import EventLoop
from meshproof.probes.agent.probing import make_batch


def test_timeout_discards_partial_reply():
    with socket.create_server(("127.0.0.1", 0)) as server:
        batch, loop = make_batch({"kind": "line", "targets": [[*server.getsockname(), ""]]}), EventLoop()
        batch.open(loop)
        batch.launch(0)
        with loop.poll, server.accept()[0] as connection:
            connection.sendall(b"partial")
            ((fd, mask),) = loop.poll.poll(10)
            batch.on_event(fd, mask)
            batch.expire(fd)
    assert "incomplete reply" in batch.columns["detail"][0]
    assert not batch.received


@pytest.mark.parametrize("challenge", [b"nonsense", b"s=AA==", b"\xff"])
def test_malformed_scram_challenge(monkeypatch, challenge):
    client, server = socket.socketpair()
    monkeypatch.setattr(authentication, "connect_target", lambda *_: (client, {"outcome": "open"}))
    with server:
        for request, body in ((10, b"SCRAM-SHA-256\0\0"), (11, challenge)):
            server.sendall(b"R" + struct.pack("!ii", len(body) + 8, request) + body)
        result = authentication.attempt_login({"plain": True, "startup": {"user": "a"}}, 10, time.monotonic() + 10)
    assert "malformed authentication message" in result["detail"]
