"""Serve concurrent requests over one exec stream, each in a forked child. `meshproof.kube.multiplex` is the other end.

DATA frames (`meshproof.kube.frames`) carry a child's stdin and stdout. One with a higher channel than all before starts
a child, and END reports its exit code.
"""

from __future__ import annotations

import gc
import os
import select
import socket
import sys
from typing import Any

from meshproof.kube.frames import DATA, END, KEEPALIVE, frame, pop_frames
from meshproof.probes.agent.run import main

IDLE_MS = 900_000
CHUNK = 1 << 16


class Multiplexer:
    """A relay between the runner's exec stream and the child processes that each serve one request.

    It never blocks on a write, so the runner can always send.
    """

    def __init__(self) -> None:
        self.received = bytearray()
        self.last_id = 0
        self.children: dict[int, Any] = {}  # descriptor -> (request id, pid)
        self.descriptors: dict[int, int] = {}  # by request id
        self.unsent = {1: bytearray()}

    def serve(self) -> None:
        """Relay requests and responses until stdin is closed or nothing has happened for 15 minutes."""
        os.set_blocking(1, False)
        gc.freeze()  # a collection in a child would copy every shared page
        while True:
            poll = select.poll()
            poll.register(0, select.POLLIN)
            for fd, data in self.unsent.items():
                poll.register(fd, (select.POLLOUT if data else 0) | (select.POLLIN if fd != 1 else 0))
            events = poll.poll(IDLE_MS)
            if not events:
                return
            for fd, mask in events:
                if mask == select.POLLOUT:
                    self.flush(fd)
                elif fd in self.children:
                    self.read_child(fd)
                elif fd == 1 or not self.read_runner():
                    return

    def flush(self, fd: int) -> None:
        """Write as much of a descriptor's queued data as it takes without blocking."""
        data = self.unsent[fd]
        try:
            del data[: os.write(fd, data)]
        except BlockingIOError:
            pass
        except OSError:  # the reader has exited
            del data[:]

    def read_runner(self) -> bool:
        """Read from stdin, and queue each frame for its request's child, forking new ones. Return False at EOF."""
        data = os.read(0, CHUNK)
        self.received += data
        for _, request, payload in pop_frames(self.received):
            if request == KEEPALIVE:
                self.unsent[1] += frame(DATA, KEEPALIVE)
            if request > self.last_id:
                self.fork(request)
            if request in self.descriptors:
                self.unsent[self.descriptors[request]] += payload
        return bool(data)

    def read_child(self, fd: int) -> None:
        """Queue a child's output, or its exit code."""
        request, pid = self.children[fd]
        try:
            data = os.read(fd, CHUNK)
        except ConnectionResetError:  # it exited with unread input
            data = b""
        if data:
            self.unsent[1] += frame(DATA, request, data)
            return
        status = os.waitpid(pid, 0)[1]
        code = os.WEXITSTATUS(status) if os.WIFEXITED(status) else 128 + os.WTERMSIG(status)
        self.unsent[1] += frame(END, request, b"%d" % code)
        del self.children[fd], self.descriptors[request], self.unsent[fd]
        os.close(fd)

    def fork(self, request: int) -> None:
        """Fork a child process that serves the request with this id. The child's stdin and stdout are a socket."""
        ours, theirs = (sock.detach() for sock in socket.socketpair())
        pid = os.fork()
        if pid == 0:
            os.dup2(theirs, 0)
            os.dup2(theirs, 1)
            for fd in (ours, theirs, *self.children):
                os.close(fd)
            main(sys.stdin.buffer, sys.stdout.buffer)  # an exception ends the child with a traceback and code 1
            os._exit(0)  # interpreter shutdown would copy every shared page: 20 ms instead of 3
        os.close(theirs)
        os.set_blocking(ours, False)
        self.last_id = request
        self.children[ours], self.descriptors[request], self.unsent[ours] = (request, pid), ours, bytearray()


def run_from_stdin() -> None:
    """Serve one request or, with the argument "multiplex", any number."""
    if sys.argv[1:] == ["multiplex"]:
        Multiplexer().serve()
    else:
        main(sys.stdin.buffer, sys.stdout.buffer)
