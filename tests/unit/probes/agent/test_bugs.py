"""An exception in the agent is reported as a bug of meshproof, unless the environment has caused it."""

import threading
from unittest.mock import Mock

import pytest

from meshproof.kube.exec import ExecResult
from meshproof.model.bugs import Bug
from meshproof.model.verdict import GapReason
from meshproof.probes.agent.threads import run_in_threads
from meshproof.probes.runtime.agent_client import AgentCrashed, read_result
from meshproof.storage.run_folder import begin_run
from meshproof.storage.run_log import log_to_run, read_events


@pytest.fixture
def run(tmp_path):
    run = begin_run(tmp_path, "test")
    with log_to_run(run):
        yield run


@pytest.mark.slow
@pytest.mark.parametrize(
    ("operation", "exception"),
    [
        ({"op": "read"}, "KeyError"),
        ({"op": "tls", "targets": [{}]}, "KeyError"),
        ({"op": "payloads", "targets": [{}]}, "KeyError"),
        ({"op": "authenticate", "targets": [{"address": "127.0.0.1", "port": 1}]}, "KeyError"),
        ({"op": "resolve", "names": [1]}, "TypeError"),
        ({"op": "listen", "name": "never-starts"}, "KeyError"),
    ],
)
def test_an_exception_in_an_operation_thread_or_starting_daemon_is_a_bug(pod, run, operation, exception):
    with pytest.raises(AgentCrashed, match=r"^bug in meshproof: the probe agent raised \w+ at \S+:\d+") as crash:
        pod.run(operation)
    assert crash.value.gap_reason is GapReason.BUG
    assert len(read_events(run, Bug)) == 1
    assert f"\n    {exception}: " in run.log.read_text().partition("Traceback")[2]


@pytest.mark.parametrize("stdout", [b"", b'\x1eBUG {"exception": "Key'])
def test_a_failure_without_a_complete_description_is_an_ordinary_gap(run, stdout):
    with pytest.raises(AgentCrashed, match="MemoryError") as crash:
        read_result("pod", ExecResult(1, stdout, b"MemoryError"))
    assert crash.value.gap_reason is None
    assert read_events(run, Bug) == []


def test_a_limit_on_threads_is_no_bug(monkeypatch):
    monkeypatch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
    with pytest.raises(OSError, match="can't start"):
        run_in_threads(print, [1])


def test_an_invalid_name_is_neither_a_bug_nor_a_timeout(pod):
    (lookup,) = pod.run({"op": "resolve", "names": ["a..b"]}).operations[0]["names"]
    assert lookup["error"] == "not a valid DNS name"
