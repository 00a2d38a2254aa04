"""Concurrent requests over one exec stream, between the real client and the real agent."""

import asyncio
import sys
import time
from concurrent.futures import CancelledError, ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import timedelta
from queue import Queue
from threading import Event, Semaphore, current_thread
from types import SimpleNamespace

import pytest
from urllib3.util import wait_for_read

from meshproof.kube import multiplex
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import DeadlineExceeded, ExecFailed
from meshproof.probes.runtime.agent_client import MULTIPLEX_COMMAND, AgentCrashed, run_agent

pytestmark = pytest.mark.slow

WITHIN = timedelta(seconds=30)
WATCH = {"op": "watch", "targets": [], "sinks": [], "names": [], "dns_every": 1, "timeout": 1, "interval": 0.05}


@pytest.fixture
def api(make_api):
    """An API server whose execs run the agent. `agents` has their processes."""
    exited = Semaphore(0)

    async def run(socket):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), asyncio.subprocess.PIPE)
        process = await asyncio.create_subprocess_exec(sys.executable, *MULTIPLEX_COMMAND[1:], **pipes)
        double.agents.append(process)

        async def forward(channel, pipe):
            with suppress(ConnectionError):
                while data := await pipe.read(1000):  # splits the frames
                    await socket.send_bytes(channel + data)
                await socket.close()

        output = asyncio.gather(forward(b"\x02", process.stderr), forward(b"\x01", process.stdout))
        async for message in socket:
            process.stdin.write(message.data[1:])
        process.stdin.close()
        await output
        await process.communicate()  # its children hold stderr open until they exit
        exited.release()

    with make_api() as double:
        double.agents, double.behave = [], run
        double.objects["/api/v1/namespaces/meshproof/pods/alpha"] = {"metadata": {}, "status": {"phase": "Running"}}
        yield double
        assert all(exited.acquire(timeout=WITHIN.total_seconds()) for _ in double.agents), (
            "an agent outlived its stream"
        )


@pytest.fixture
def cluster(api, tmp_path):
    with closing(Cluster(api.handle(tmp_path))) as cluster:
        yield cluster


def request(cluster, *operations, within=WITHIN, **options):
    return run_agent(cluster, "meshproof", "alpha", list(operations), within=within, **options)


def start_watch(pool, cluster, stop):
    """Start a request that lasts until `stop` is set, and return its future once it is running."""
    running = Event()

    def on_stdout(_chunk):
        running.set()
        return b"\n" if stop.is_set() else b""

    future = pool.submit(request, cluster, WATCH, on_stdout=on_stdout)
    assert running.wait(WITHIN.total_seconds())
    return future


def test_concurrent_requests_share_one_stream_and_get_their_own_results(api, cluster, tmp_path):
    files = {str(tmp_path / str(number)): str(number) * 50 for number in range(16)}
    for number, content in enumerate(files.values()):
        (tmp_path / str(number)).write_text(content)
    padding = "x" * 300_000  # more than a pipe or a socket buffers

    def read(path):
        return request(cluster, {"op": "read", "files": [path], "padding": padding}).operations[0]["contents"]

    with ThreadPoolExecutor(len(files)) as pool:
        assert list(pool.map(read, files)) == [[content] for content in files.values()]
    assert (len(api.execs), cluster.policy.retries) == (1, 0)


def test_a_pending_request_blocks_no_other_and_survives_its_crash(api, cluster):
    stop = Event()
    with ThreadPoolExecutor() as pool:
        watch = start_watch(pool, cluster, stop)
        with pytest.raises(AgentCrashed, match="bug in meshproof: the probe agent raised ValueError"):
            request(cluster, {"op": "no such operation"})
        assert request(cluster).operations == ()
        stop.set()
        assert watch.result().operations[0]["rounds"] >= 1
    assert len(api.execs) == 1


def test_timeout_retires_the_stream_but_spares_pending_requests(api, cluster, monkeypatch):
    stop = Event()
    with ThreadPoolExecutor() as pool:
        watch = start_watch(pool, cluster, stop)
        with monkeypatch.context() as patch:
            patch.setattr(cluster.policy, "timeout", timedelta(seconds=-2.5))
            with pytest.raises(DeadlineExceeded):
                request(cluster, WATCH, within=timedelta(seconds=3))
        request(cluster)
        stop.set()
        assert watch.result().retries == 0
    assert len(api.execs) == 2


@pytest.mark.parametrize(("replies", "execs"), [(True, 1), (False, 2)])
def test_idle_stream_is_reused_while_its_keepalives_return(api, cluster, monkeypatch, replies, execs):
    request(cluster)
    (stream,) = cluster._streams.values()
    elapsed = 0.0
    monkeypatch.setattr("meshproof.kube.multiplex.time", SimpleNamespace(monotonic=lambda: time.monotonic() + elapsed))
    monkeypatch.setattr("meshproof.kube.exec.time", multiplex.time)
    if not replies:
        monkeypatch.setattr(stream._stream, "write", lambda *_: None)
    for _ in range(20):
        elapsed += multiplex.KEEPALIVE_INTERVAL.total_seconds()
        stream.keep_alive()
        assert not replies or wait_for_read(stream._stream, WITHIN.total_seconds())
    assert (request(cluster).retries, len(api.execs)) == (0, execs)


def test_keepalives_continue_during_a_request(api, cluster, monkeypatch):
    stop, answered, pop_frames = Event(), Event(), multiplex.pop_frames

    def note_keepalives(received):
        for kind, channel, payload in pop_frames(received):
            if channel == multiplex.KEEPALIVE:
                answered.set()
            yield kind, channel, payload

    monkeypatch.setattr(multiplex, "pop_frames", note_keepalives)
    with ThreadPoolExecutor() as pool:
        watch = start_watch(pool, cluster, stop)
        (stream,) = cluster._streams.values()
        with stream._changed:  # or the keepalive would be skipped while a frame is being read
            stream.keep_alive()
        answered.wait(WITHIN.total_seconds())
        stop.set()
        assert (answered.is_set(), watch.result().retries, len(api.execs)) == (True, 0, 1)


def test_a_keepalive_that_was_sent_in_part_ends_the_stream(cluster, monkeypatch):
    def time_out(*_):
        raise DeadlineExceeded("the peer does not read")

    request(cluster)
    (stream,) = cluster._streams.values()
    monkeypatch.setattr(stream._stream, "write", time_out)
    stream.keep_alive()
    assert not stream.usable
    with pytest.raises(ExecFailed, match="only in part"):
        stream.request(pytest.fail, b"", time.monotonic() + WITHIN.total_seconds(), None)


def test_keepalives_start_with_the_first_stream_and_end_with_the_client(cluster, monkeypatch):
    threads = Queue()
    monkeypatch.setattr("meshproof.kube.cluster.KEEPALIVE_INTERVAL", timedelta(milliseconds=1))
    monkeypatch.setattr(multiplex.MultiplexedStream, "keep_alive", lambda _: threads.put(current_thread()))
    request(cluster)
    thread = threads.get(timeout=WITHIN.total_seconds())
    cluster.close()
    thread.join(WITHIN.total_seconds())
    assert not thread.is_alive()


def test_restarts_an_exited_agent(api, cluster):
    request(cluster)
    api.agents[0].kill()
    assert (request(cluster).retries, len(api.execs)) == (1, 2)


def test_cancel_aborts_requests_and_creation_but_not_deletion(api, cluster):
    with ThreadPoolExecutor() as pool:
        watches = [start_watch(pool, cluster, Event()) for _ in range(2)]
        cluster.cancel()
        assert [type(watch.exception()) for watch in watches] == [CancelledError] * 2
    with pytest.raises(CancelledError):
        cluster.create("/api/v1/namespaces/meshproof/pods", {})
    cluster.delete("/api/v1/namespaces/meshproof/pods/alpha")
    assert [method for method, _path in api.requests] == ["DELETE"]
