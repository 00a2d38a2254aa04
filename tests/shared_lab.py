"""A pytest plugin that runs one lab at a time, shares it between tests, and replaces it when a test breaks it.

The lab's health is checked after every test that fails or has the marker `changes_lab`. If the lab does not recover,
that test gets an error and the next one gets a new lab.

To use labs that are already running, set MESHPROOF_TEST_LAB to their names, separated by commas.
"""

import os
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from itertools import count
from unittest import mock

import pytest
from xdist.scheduler import LoadFileScheduling

from meshproof.provision.errors import ProvisionError
from meshproof.provision.lab_options import PolicyPeers
from tests.programs import LAB_PATH

RUNNING_LABS = "MESHPROOF_TEST_LAB"
RECOVERY_TIMEOUT = timedelta(minutes=2)
LAB_TESTS = "tests/lab/"
_SKIPPED = "this host cannot run a lab: "
_LAB_NUMBERS = count(1)
"""A lab with the name of one that failed to start would delete its logs."""


@dataclass(frozen=True)
class LabSpec:
    """The arguments of `meshproof lab up`."""

    profile: str
    regions: int = 3
    database: bool = False
    until: str = "workloads"
    nodes: int = 2
    policy_peers: PolicyPeers = PolicyPeers.FEDERATION

    @contextmanager
    def start(self):
        """Yield the ready lab, and remove it afterwards unless it was already running."""
        from meshproof.lab import state
        from meshproof.lab.access import LabAccess
        from meshproof.lab.kubeadm.settings import InstallStage, KubeadmSettings
        from meshproof.lab.launcher import await_stage, launch
        from meshproof.lab.runtime.stages import Stage
        from meshproof.lab.topology import TOPOLOGIES
        from meshproof.provision.progress import NoProgress

        for lab in map(state.find_lab, filter(None, os.environ.get(RUNNING_LABS, "").split(","))):
            topology, until = LabAccess(lab).topology, KubeadmSettings.read(lab.folder).until
            regions, nodes = len(topology.regions), len(topology.regions[0].nodes)
            if self == LabSpec(topology.profile, regions, topology.database, until, nodes, topology.policy_peers):
                yield lab
                return
        topology = TOPOLOGIES[self.profile](
            f"shared-{os.getpid()}-{next(_LAB_NUMBERS)}",
            regions=self.regions,
            nodes=self.nodes,
            database=self.database,
            policy_peers=self.policy_peers,
        )
        with mock.patch.dict(os.environ, PATH=os.environ[LAB_PATH]):
            lab = launch(topology, state.claim(topology.name), progress=NoProgress(), until=InstallStage(self.until))
        try:
            await_stage(lab, Stage.READY, progress=NoProgress())
        except BaseException:
            state.stop(lab)  # the error refers to its logs
            raise
        try:
            yield lab
        finally:
            state.remove(lab)

    def health_error(self, lab):
        """Wait until the lab is healthy. Return "", or the condition that does not hold after `RECOVERY_TIMEOUT`."""
        from meshproof.lab.admin import FaultError, RunningLabAdmin, wait_for
        from tests.trials.faults.steps.database_client import database_health_error

        if self.until != "workloads":
            return "a lab without workloads has no readiness check"
        try:
            # After the last test, the fixture `home` has already ended.
            with mock.patch.dict(os.environ, MESHPROOF_HOME=str(lab.folder.path.parents[1])):
                admin = RunningLabAdmin(lab.state.name)
                admin.wait_healthy(RECOVERY_TIMEOUT)
                if self.database:
                    wait_for(lambda: not database_health_error(admin), RECOVERY_TIMEOUT, "a healthy database")
        except (FaultError, ProvisionError) as error:
            return str(error)
        return ""


class SharedLab:
    """The one lab of this process."""

    def __init__(self):
        self._spec = self._lab = None
        self._running = ExitStack()
        self._start_errors = {}

    def get(self, spec):
        """Return a lab of this kind, stopping any other. A lab that failed to start is not tried again."""
        if spec in self._start_errors:
            pytest.fail(f"{spec} did not start for an earlier test: {self._start_errors[spec]}", pytrace=False)
        if spec != self._spec:
            self.stop()
            try:
                self._lab = self._running.enter_context(spec.start())
            except ProvisionError as error:
                self._start_errors[spec] = error
                raise
            self._spec = spec
        return self._lab

    def health_error(self):
        """Return why the lab cannot serve another test, or "" if it can or none is running."""
        return self._spec.health_error(self._lab) if self._spec else ""

    def stop(self):
        self._spec = self._lab = None
        self._running.close()


_SHARED, _FAILED = pytest.StashKey[SharedLab](), pytest.StashKey[bool]()


def skip_without_lab(reason):
    """Skip the test; the summary repeats the reason. In CI, fail instead: a skip there would go unnoticed."""
    if os.environ.get("CI"):
        pytest.fail(f"CI must run the lab tests, but {_SKIPPED}{reason}", pytrace=False)
    pytest.skip(f"{_SKIPPED}{reason}")


@pytest.fixture(scope="session")
def home(tmp_path_factory):
    """$MESHPROOF_HOME, private unless the tests use running labs. Skips the test if this host cannot run labs."""
    from meshproof.lab.runtime import host
    from meshproof.provision.files import labs_root

    try:
        host.check_host()
    except host.LabUnavailableError as reason:
        skip_without_lab(reason)
    with pytest.MonkeyPatch.context() as patch:
        if not os.environ.get(RUNNING_LABS):
            patch.setenv("MESHPROOF_HOME", str(tmp_path_factory.getbasetemp() / "meshproof-home"))
        yield labs_root().parent


@pytest.fixture(scope="module")
def shared_lab(home, pytestconfig):
    """The `SharedLab`. Fixtures that depend on it are set up again when the lab is replaced."""
    return pytestconfig.stash[_SHARED]


@pytest.fixture
def no_shared_lab(shared_lab):
    """Stop the shared lab, for a test that starts its own."""
    shared_lab.stop()


def pytest_configure(config):
    config.addinivalue_line("markers", "changes_lab: the shared lab must recover before the next test starts")
    config.addinivalue_line("markers", "ends_lab: it is the last test of its directory, and its lab is then stopped")
    config.stash[_SHARED] = SharedLab()
    config.add_cleanup(config.stash[_SHARED].stop)


def pytest_collection_modifyitems(items):
    for item in [test for test in items if test.get_closest_marker("ends_lab")]:
        last = max(index for index, test in enumerate(items) if test.path.parent == item.path.parent)
        items.insert(last, items.pop(items.index(item)))


def pytest_runtest_makereport(item, call):
    if call.excinfo and not call.excinfo.errisinstance(pytest.skip.Exception):
        item.stash[_FAILED] = True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item):
    try:
        return (yield)
    except BaseException:
        item.stash[_FAILED] = True
        raise
    finally:
        if _uses_lab(item):
            _release(item)


def _uses_lab(item):
    return "shared_lab" in item.fixturenames


def _release(item):
    shared = item.config.stash[_SHARED]
    suspect = item.stash.get(_FAILED, False) or item.get_closest_marker("changes_lab")
    if problem := suspect and shared.health_error():
        # pytest has no public way to discard cached fixtures. Their clean-up may fail on the broken lab.
        with suppress(Exception, pytest.fail.Exception):
            item.session._setupstate.teardown_exact(None)
        shared.stop()
        pytest.fail(f"the shared lab is not healthy after this test, and is replaced: {problem}", pytrace=False)
    if item.get_closest_marker("ends_lab") or item is next(filter(_uses_lab, reversed(item.session.items))):
        shared.stop()


def pytest_terminal_summary(terminalreporter):
    reasons = [report.longrepr[2].partition(_SKIPPED)[2] for report in terminalreporter.stats.get("skipped", ())]
    if reasons := list(filter(None, reasons)):
        terminalreporter.section(f"{len(reasons)} lab tests were NOT RUN", yellow=True, bold=True)
        terminalreporter.line("\n".join(dict.fromkeys(reasons)))
        terminalreporter.line("To see the reports without a lab, run `meshproof demo`.")


class LabFirstScheduling(LoadFileScheduling):
    """Distribute tests by file, but give all lab tests to one worker, first: they take the longest."""

    def _split_scope(self, nodeid):
        return LAB_TESTS if nodeid.startswith(LAB_TESTS) else super()._split_scope(nodeid)

    def _assign_work_unit(self, node):
        if LAB_TESTS in self.workqueue:
            self.workqueue.move_to_end(LAB_TESTS, last=False)
        super()._assign_work_unit(node)


def pytest_xdist_make_scheduler(config, log):
    return LabFirstScheduling(config, log) if config.getvalue("dist") == "load" else None
