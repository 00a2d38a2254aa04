"""Settings and fixtures for all tests.

Hypothesis has no deadlines, and the same examples in every run. Set HYPOTHESIS_PROFILE=search for new ones.
"""

import gc
import os
import sys
import time

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from meshproof.fixtures.workers import usable_cpus, usable_memory
from meshproof.lab.runtime import speed
from tests.fork_server import fork_server
from tests.paths import ROOT

pytest_plugins = ["pytester", "tests.programs", "tests.shared_lab", "tests.snapshot_plugin"]
collect_ignore = ["clouds", "machines"]  # each has a target of its own

MAX_SLEEP = 5
"""Seconds."""

MAX_WORKERS = 8
"""Each worker collects all tests, so that further ones would save less than they cost."""

WORKER_BYTES = 1 << 30
"""The memory of a worker and of the programs that its tests start."""

os.umask(0o022)  # under a stricter one, the tests of file modes would fail, or pass for the wrong reason
speed.host_slowdown = lambda: 1.0  # no plan or fault in a test may depend on this host's speed

settings.register_profile(
    "deterministic", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=True
)
settings.register_profile("search", settings.get_profile("deterministic"), derandomize=False, max_examples=2000)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "deterministic"))
if "HYPOTHESIS_PROFILE" not in os.environ:
    # Hypothesis also draws constants from the source of all imported modules, and has no setting for that. It takes
    # seconds, and makes the examples depend on which other tests were collected.
    providers._get_local_constants = lambda: providers._local_constants


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config):
    """One more than there are CPUs if the slow tests run, because some wait for the kernel's timers."""
    spare = "not slow" not in config.option.markexpr
    return min(usable_cpus() + spare, usable_memory() // WORKER_BYTES, MAX_WORKERS)


def pytest_configure(config):
    config.addinivalue_line("markers", "needs_root: `make test-lab` runs it, and `make test` does not")
    config.addinivalue_line("markers", "slow: `make test-slow` runs it, and `make test` does not")
    config.addinivalue_line("markers", "scheduled(covered_by): `.ci/run` leaves it to these paths, relative to tests/")


def pytest_itemcollected(item):
    for mark in item.iter_markers("scheduled"):
        if missing := [path for path in mark.kwargs["covered_by"] if not (ROOT / "tests" / path).exists()]:
            raise pytest.UsageError(f"{item.nodeid} relies on tests that do not exist: {', '.join(missing)}")
    if "fork_client" in item.fixturenames or item.nodeid.startswith("tests/namespaces/"):
        item.add_marker("slow")  # a nested run, or the kernel's timers
    if item.nodeid.startswith("tests/lab/"):
        item.add_marker("needs_root")  # the fixture `home` explains why a lab cannot start
        item.add_marker(pytest.mark.timeout(900))  # up to two whole runs and an outage
    elif item.get_closest_marker("needs_root") and os.geteuid() != 0:
        item.add_marker(pytest.mark.skip(reason="needs root"))


def pytest_collection_finish():
    gc.freeze()  # the tests and their modules live until exit; spare the collector from scanning them repeatedly


@pytest.fixture(scope="session")
def fork_client():
    if sys.platform != "linux":
        yield sys.executable
        return
    with fork_server() as client:
        yield client


@pytest.fixture
def fast_python(fork_client, monkeypatch):
    """Make `sys.executable` start meshproof, pytest and its workers without their imports. See fork_server.py."""
    monkeypatch.setattr(sys, "executable", fork_client)


@pytest.fixture(autouse=True)
def _no_long_sleep(request):
    """Fail a unit test whose code backs off in real time. It would pass, minutes later."""
    sleep = time.sleep

    def short_sleep(seconds):
        if seconds > MAX_SLEEP:
            pytest.fail(f"time.sleep({seconds:g}): make the double answer, or use the fixture `fake_clock`")
        sleep(seconds)

    with pytest.MonkeyPatch.context() as patch:
        if request.node.nodeid.startswith(("tests/unit/", "tests/cases/")):
            patch.setattr(time, "sleep", short_sleep)
        yield


@pytest.fixture
def fake_clock(monkeypatch):
    """Make `time.sleep` return at once and advance `time.monotonic`, for code that polls a double until a timeout."""
    monotonic = time.monotonic
    slept = []
    monkeypatch.setattr(time, "sleep", slept.append)
    monkeypatch.setattr(time, "monotonic", lambda: monotonic() + sum(slept))
