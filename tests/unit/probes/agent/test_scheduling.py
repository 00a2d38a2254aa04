"""The agent does not mistake its own delays for the network's."""

import socket
import time
from types import SimpleNamespace

import pytest

from meshproof.probes.agent import scheduling
from meshproof.probes.agent.batch import EventLoop
from meshproof.probes.agent.datagrams import arrival_time
from meshproof.probes.agent.probing import make_batch


def test_delay_is_neither_work_nor_waiting(monkeypatch):
    clock = SimpleNamespace(monotonic=iter([10, 11, 18]).__next__, process_time=iter([0, 0, 2]).__next__)
    monkeypatch.setattr(scheduling, "time", clock)
    delay = scheduling.SchedulingDelay()
    assert (delay.update(waited=2), delay.update(waited=1), delay.total) == (0, 4, 4)


@pytest.mark.parametrize("kind", ["udp", "tcp"])
@pytest.mark.parametrize(("delay", "samples"), [(0, 1), (1, 2)])
def test_disturbed_timeout_is_taken_again(kind, delay, samples):
    with socket.socket(type=socket.SOCK_DGRAM if kind == "udp" else socket.SOCK_STREAM) as silent:
        silent.bind(("127.0.0.1", 0))
        if kind == "tcp":
            silent.listen()
        batch = make_batch({"kind": kind, "targets": [[*silent.getsockname(), ""]], "timeout": 0.01})
        loop, totals = EventLoop(), iter([0])  # the delay follows the first pass, which starts the probe
        loop.delay.update = lambda _waited: setattr(loop.delay, "total", next(totals, delay))
        loop.run([batch], time.monotonic() + 60)
        silent.setblocking(False)
        receive = silent.accept if kind == "tcp" else lambda: (silent.dup(), silent.recv(1))
        for _ in range(samples):
            receive()[0].close()
        with pytest.raises(BlockingIOError):
            silent.accept() if kind == "tcp" else silent.recv(1)


@pytest.mark.parametrize(("delay", "sends"), [(0, 3), (1, 6)])
def test_each_sample_sends_every_try(delay, sends):
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        batch = make_batch({"kind": "udp", "targets": [[*silent.getsockname(), ""]], "timeout": 0.01, "tries": 3})
        loop, totals = EventLoop(), iter([0])
        loop.delay.update = lambda _waited: setattr(loop.delay, "total", next(totals, delay))
        loop.run([batch], time.monotonic() + 60)
    assert (batch.outcome[0], batch.columns["sends"][0]) == ("dropped", sends)


def test_arrival_time_is_the_kernels(monkeypatch):
    batch = make_batch({"kind": "udp", "targets": []})
    loop = EventLoop()
    batch.open(loop)
    with batch.sock as sock, loop.poll:
        sock.bind(("127.0.0.1", 0))
        sock.settimeout(60)
        before = time.time_ns()
        sock.sendto(b"x", sock.getsockname())
        ancillary = sock.recvmsg(1, 128)[1]
        after = time.time_ns()
    clock = SimpleNamespace(time_ns=lambda: after + 5 * 10**9, monotonic=lambda: 105)
    monkeypatch.setattr("meshproof.probes.agent.datagrams.time", clock)
    assert 100 - (after - before) / 1e9 <= arrival_time(ancillary) <= 100
