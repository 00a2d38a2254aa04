"""Run the real agent in a fork, for the tests of observers, which send it dozens of requests."""

import atexit
import socket
import subprocess
import sys
from functools import cache

from meshproof.kube.exec import ExecResult
from meshproof.probes.agent.run import RESULT_MARK
from tests.paths import ROOT

SERVER = """
import os, signal, socket
from meshproof.probes.agent.run import main

requests = socket.socket(fileno=os.dup(0))
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
while streams := socket.recv_fds(requests, 1, 1)[1]:
    if os.fork() == 0:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        requests.close()
        for number in range(3):
            os.dup2(streams[0], number)
        os.close(streams[0])
        main(open(0, "rb", closefd=False), open(1, "wb", closefd=False))
        os._exit(0)
    os.close(streams[0])
"""


@cache
def _server(prefix):
    ours, theirs = socket.socketpair()
    script = f"import sys; sys.path.append({str(ROOT)!r})\n{SERVER}"
    with theirs:
        process = subprocess.Popen([*prefix, sys.executable, "-I", "-S", "-c", script], stdin=theirs)
    atexit.register(process.wait)
    atexit.register(ours.shutdown, socket.SHUT_WR)
    return ours


def run_request(prefix, request):
    """Send a length-prefixed request to an agent behind the command `prefix`, and return the result of the exec."""
    ours, theirs = socket.socketpair()
    with theirs:
        socket.send_fds(_server(prefix), [b"."], [theirs.fileno()])
    with ours, ours.makefile("rb") as response:
        ours.sendall(request)
        ours.shutdown(socket.SHUT_WR)
        output = response.read()
    return ExecResult(0, output, b"") if RESULT_MARK in output else ExecResult(1, output, output)
