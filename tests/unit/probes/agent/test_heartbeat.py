"""The heartbeat counts requests that were lost in a row, and never the agent's own delays."""

import secrets
from types import SimpleNamespace

import pytest

from meshproof.probes.agent import heartbeat


def beat(monkeypatch, replies, *, seconds=1, limit=100):
    """Run one tick per character: "." is answered at once, "l" after the last tick, and "x" never."""
    now, queued, late, fates = [0], [], [], iter(replies)

    def receive(_size):
        if not queued:
            raise BlockingIOError
        return queued.pop(0)

    def send(data, _address):
        {".": queued, "l": late, "x": []}[next(fates)].append(data)

    sockets = vars(heartbeat.socket) | {"socket": lambda *_: SimpleNamespace(recv=receive, sendto=send)}
    monkeypatch.setattr(heartbeat, "socket", SimpleNamespace(**sockets))
    monkeypatch.setattr(heartbeat, "time", SimpleNamespace(monotonic=lambda: now[0], time=lambda: now[0]))
    spec = {"name": secrets.token_hex(), "lifetime": 1, "addresses": ["a"], "interval": 1, "min_lost": 4}
    daemon = heartbeat.Heartbeat(spec | {"limit": limit})
    with daemon.control, daemon.poll:
        for _ in replies:
            daemon.tick()
            now[0] += seconds
        queued += [b"short", heartbeat.BEAT.pack(0, 9, 9), *late]
        daemon.limit = 0
        daemon.tick()
    return daemon.state()["targets"][0]


@pytest.mark.parametrize(
    ("replies", "blackouts"),
    [
        (".xxxx..xxxxx.", [(1, 4), (7, 5)]),
        (".xxx.xxx.", []),
        (".llllll.", []),
        ("xxxx.xxxx", []),
    ],
)
def test_blackout_is_loss_between_two_replies(monkeypatch, replies, blackouts):
    assert beat(monkeypatch, replies)["blackouts"] == blackouts


def test_requests_that_were_due_during_a_pause_are_not_lost(monkeypatch):
    assert beat(monkeypatch, ".x.", seconds=60) == {"sent": 3, "answered": 2, "blackouts": []}


def test_traffic_is_limited(monkeypatch):
    assert beat(monkeypatch, ".....", limit=2)["sent"] == 2
