"""A substitute for `python -m` and `python -c` that forks a process in which the slow imports are done.

Imports take most of the time of a short run of meshproof or pytest, and again in each xdist worker. The client sends
its arguments, directory, variables and standard streams to the server, and exits with the command's code. It forwards
no signal, but the command is killed when the client dies.
"""

import atexit
import gc
import marshal
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import threading
import traceback
from contextlib import contextmanager, suppress
from importlib import import_module, metadata
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.paths import ROOT

CLIENT = """#!{python} -IS
import marshal, os, socket, sys
server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
server.connect(sys.argv[0] + ".socket")
socket.send_fds(server, [marshal.dumps((sys.argv, os.getcwd(), dict(os.environ)))], [0, 1, 2])
sys.exit(int(server.recv(8)))
"""
MAX_REQUEST_BYTES = 1 << 18


@contextmanager
def fork_server():
    """Start the server, and yield the path of the client."""
    with TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        client = Path(folder, "python")
        client.write_text(CLIENT.format(python=sys.executable))
        client.chmod(0o700)
        listener.bind(f"{client}.socket")
        listener.listen()
        command = [sys.executable, "-m", __name__, str(listener.fileno())]
        variables = os.environ | {"PYTHONPATH": "", "PYTHONSAFEPATH": ""}
        with subprocess.Popen(command, cwd=ROOT, env=variables, stdin=subprocess.PIPE, pass_fds=[listener.fileno()]):
            listener.close()
            yield str(client)


def preload():
    """Import what the plugins import, and build the parsers of the facts.

    pytest must import the plugins themselves, to rewrite their assertions.
    """
    from meshproof.fixtures.plugin import pytest_plugins
    from meshproof.model.catalogue import load_catalogue
    from meshproof.model.fleet import Fleet
    from meshproof.model.section import adapter
    from meshproof.model.suites import suite_modules
    from meshproof.probes.observers.observer import families
    from tests import nested_runs

    nested_runs.preload()
    fill_caches()
    metadata.distributions = nested_runs.plugin_distributions
    for name in (*pytest_plugins, "pdb"):
        import_module(name)
    for name in list(sys.modules):
        if name.startswith(("meshproof.fixtures", "xdist", "pytest_timeout")):
            del sys.modules[name]
    load_catalogue(ROOT / "suites")
    list(suite_modules("test_*.py"))
    for kind in (Fleet, *(family.kind for family in families().values())):
        adapter(kind)
    gc.freeze()


def fill_caches():
    """Replay a recording, so that no run has to build the grammars, patterns and serializers that all of them use."""
    from meshproof.fixtures.transport import encode_result
    from meshproof.judge.results import CheckResult
    from meshproof.model.verdict import inconclusive
    from meshproof.reporting.writer import write_reports
    from tests.cases.replays import judge_in_process

    encode_result(CheckResult("", "", inconclusive("")))
    # A bug in a check or a report must fail the tests of that, and not every test that uses this server.
    with suppress(Exception), TemporaryDirectory() as folder:
        write_reports(judge_in_process(ROOT / "tests/cases/real_faults/calico-probes-peer-asn", Path(folder)))


def serve(listener):
    """Serve until standard input is closed."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while sys.stdin not in select.select([listener, sys.stdin], [], [])[0]:
        with listener.accept()[0] as client:
            if os.fork() == 0:
                listener.close()
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                supervise(client)
                os._exit(0)


def supervise(client):
    arguments = take_over(client)
    if (child := os.fork()) == 0:
        os._exit(run(arguments))
    os.closerange(0, 3)

    def kill_with_client():
        client.recv(1)
        with suppress(ProcessLookupError):
            os.kill(child, signal.SIGKILL)

    threading.Thread(target=kill_with_client, daemon=True).start()
    with suppress(BrokenPipeError):
        client.send(b"%d" % os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))


def take_over(client):
    """Give this process the client's directory, variables and streams, and return the client's arguments."""
    request, streams, *_ = socket.recv_fds(client, MAX_REQUEST_BYTES, 3)
    (sys.executable, *arguments), directory, variables = marshal.loads(request)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(variables)
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(streams[number], number)
        os.close(streams[number])
        stream = os.fdopen(number, "w" if number else "r", buffering=1, closefd=False)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)
    return arguments


def run(arguments):
    """Run a command line of Python up to its exit handlers, and return its exit code."""
    sys.path[:1] = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    if "-P" not in arguments:
        sys.path.insert(0, str(Path.cwd()))
    while arguments[0] in ("-B", "-P", "-u"):
        del arguments[0]
    mode = arguments[0][:2]
    sys.argv = arguments[1:] if arguments[0] == mode else [arguments[0].removeprefix(mode), *arguments[1:]]
    try:
        if mode == "-m":
            runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
        else:
            assert mode == "-c", f"the fork server does not support {mode}"
            exec(sys.argv[0], {"__name__": "__main__"})
    except SystemExit as end:
        return int(end.code or 0)
    except BaseException:
        traceback.print_exc()
        return 1
    finally:
        threading._shutdown()
        atexit._run_exitfuncs()
        sys.stdout.flush()
    return 0


if __name__ == "__main__":
    preload()
    serve(socket.socket(fileno=int(sys.argv[1])))
