"""Errors that end a thread."""

from datetime import timedelta
from io import StringIO
from queue import Queue
from threading import Thread
from unittest.mock import Mock

import pytest

from meshproof.kube.errors import ProbeError
from meshproof.model.bugs import on_thread_crash
from meshproof.scenarios.survival.workload import SqlWorkload, WorkloadKeys, WorkloadRate
from meshproof.storage.run_log import log_to_stream

pytestmark = pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")


@pytest.mark.parametrize("error", [OSError("No space left on device"), ProbeError("no tunnel")])
def test_a_client_that_stops_is_a_crash_and_not_downtime(error):
    workload = SqlWorkload(Mock(), ["east"], (), timedelta(seconds=1), WorkloadRate())
    crashes = Queue()
    with on_thread_crash(crashes.put):
        workload.start(WorkloadKeys.of("test"), Mock(invoke=Mock(side_effect=error)))
        try:
            assert crashes.get(timeout=30).__cause__ is error
        finally:
            workload.stop()


def test_an_expected_error_in_another_thread_is_logged():
    thread = Thread(target=Mock(side_effect=ProbeError("no tunnel")))
    with log_to_stream(log := StringIO(), "warning"), on_thread_crash(handle := Mock()):
        thread.start()
        thread.join()
    assert "ProbeError: no tunnel" in log.getvalue()
    handle.assert_not_called()
