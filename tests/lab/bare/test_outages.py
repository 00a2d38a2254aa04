"""Network outages take effect, and every outage is healed even if the injecting process dies."""

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from datetime import timedelta

import pytest

from meshproof.lab import outages as lab_outages
from meshproof.lab.outages import run_script
from meshproof.model.fleet import OutageMode
from meshproof.provision.outages import OutageError, OutageRequest
from meshproof.provision.outages import journal as journal_module
from meshproof.provision.outages.journal import journal_of
from tests.lab.outages import LOST, OTHER, address, leftovers, pings, wait_until
from tests.paths import ROOT


@pytest.fixture(scope="module", autouse=True)
def database_process(lab):
    """A process that a hang outage takes for a database pod's, because of the name of its network namespace."""
    name = f"{LOST}.{LOST}.cockroachdb-0"
    run_script(lab, "", f"ip netns add {name}")
    run_script(lab, name, "setsid --fork sleep infinity > /dev/null 2>&1")
    yield
    run_script(lab, "", f"kill $(ip netns pids {name}); ip netns delete {name}")


def test_isolation_keeps_intra_region_traffic(outages, at):
    outages.begin(OutageRequest(OutageMode.ISOLATION, (LOST,)))
    assert not pings(at, f"{LOST}/node-1", address(OTHER))
    assert not pings(at, f"{OTHER}/node-1", address(LOST))
    assert pings(at, f"{LOST}/node-1", address(LOST, 2))
    outages.heal()
    wait_until(lambda: pings(at, f"{LOST}/node-1", address(OTHER)))


def test_one_way_drops_only_outbound(outages, at):
    def echoes():
        """Echo requests that the lost region's first node has received."""
        icmp = [line.split() for line in at(f"{LOST}/node-1", "cat", "/proc/net/snmp").stdout.splitlines()]
        names, values = [line for line in icmp if line[0] == "Icmp:"]
        return int(values[names.index("InEchos")])

    outages.begin(OutageRequest(OutageMode.ONE_WAY, (LOST,)))
    before = echoes()
    assert not pings(at, f"{OTHER}/node-1", address(LOST))
    assert echoes() > before
    outages.heal()
    wait_until(lambda: pings(at, f"{OTHER}/node-1", address(LOST)))


def crash_at(outages, outage, point):
    """Inject and heal an outage in a child that is SIGKILLed at crash point `point`; return whether it was reached.

    There is a crash point before and after every journal sync and every script.
    """
    child = os.fork()
    if child == 0:
        remaining = point

        def with_crash_points(function):
            def call(*arguments):
                nonlocal remaining
                for phase in ("before", "after"):
                    if remaining == 0:
                        os.kill(os.getpid(), signal.SIGKILL)
                    remaining -= 1
                    if phase == "before":
                        result = function(*arguments)
                return result

            return call

        with suppress(BaseException):
            lab_outages.run_script = with_crash_points(lab_outages.run_script)
            journal_module._fsync_directory = with_crash_points(journal_module._fsync_directory)
            outages.begin(outage)
            outages.heal()
        os._exit(0)
    _, status = os.waitpid(child, 0)
    return os.waitstatus_to_exitcode(status) == -signal.SIGKILL


@pytest.mark.parametrize("mode", [OutageMode.POWER, OutageMode.HANG])
def test_journal_heals_after_crash_at_any_point(lab, fleet, outages, mode):
    point = 0
    while crash_at(outages, OutageRequest(mode, (LOST,)), point):
        journal_of(fleet).heal()
        assert leftovers(lab) == "", f"killed at point {point}"
        assert not journal_of(fleet).path.exists()
        point += 1
    assert point >= 10


def test_cli_reports_and_heals_outage(lab, outages, meshproof):
    assert crash_at(outages, OutageRequest(OutageMode.ISOLATION, (LOST,)), 8)
    name = lab.state.name
    assert "isolation of us-east-1" in meshproof("lab", "list").stdout
    assert f"meshproof heal {name}" in meshproof("lab", "list").stdout
    assert "isolation of us-east-1" in json.loads(meshproof("lab", "status", name, "--json").stdout)["outage"]

    assert f"{name}: healed" in meshproof("heal", name).stdout
    assert leftovers(lab) == ""
    assert "no outage" in meshproof("heal", name).stdout
    assert "isolation" not in meshproof("lab", "list").stdout


@pytest.mark.parametrize("mode", [OutageMode.POWER, OutageMode.HANG])
def test_dead_man_timer_heals(lab, outages, mode):
    outage = OutageRequest(mode, (LOST,), ttl=timedelta(seconds=1))
    assert crash_at(outages, outage, 6)
    wait_until(lambda: leftovers(lab) == "")


def test_heal_refuses_outage_with_live_owner(outages, meshproof, lab):
    outages.begin(OutageRequest(OutageMode.ISOLATION, (LOST,)))
    result = meshproof("heal", lab.state.name)
    assert result.returncode == OutageError.exit_code
    assert f"process {os.getpid()}" in result.stderr
    assert "outage" in leftovers(lab)


INJECT_AND_WAIT = """
import signal, sys
from pathlib import Path
from meshproof.model.fleet import OutageMode
from meshproof.provision.environment.file import load_environment
from meshproof.provision.outages import OutageRequest
from meshproof.provision.provider import provider_for
from meshproof.provision.progress import NoProgress
from tests.guards import local_guard
for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
env_file = load_environment(Path(sys.argv[1]))
provider = provider_for(env_file)
fleet = provider.up(env_file, folder=Path(sys.argv[2]), progress=NoProgress())
outages = provider.outages(local_guard(fleet))
try:
    outages.begin(OutageRequest(OutageMode.ISOLATION, (sys.argv[3],)))
    print("begun", flush=True)
    signal.pause()
finally:
    outages.heal()
"""


# The script resets its signal handlers, because a background test run inherits ignored signals.
@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_termination_signal_heals_before_exit(lab, outages, tmp_path, signum):
    with subprocess.Popen(
        [sys.executable, "-c", INJECT_AND_WAIT, str(lab.folder.environment), str(tmp_path), LOST],
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout.readline() == "begun\n"
        assert "outage" in leftovers(lab)
        process.send_signal(signum)
        _, stderr = process.communicate()
    assert "KeyboardInterrupt" in stderr
    assert leftovers(lab) == ""
