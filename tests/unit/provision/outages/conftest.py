"""Three clusters in memory, in virtual time."""

import signal
from dataclasses import replace

import pytest

from meshproof.cli.commands import heal
from meshproof.model.fleet import OutageMode
from meshproof.provision.outages import OutageError, OutageRequest
from meshproof.provision.outages.guard import TERMINATION_SIGNALS
from tests.guards import local_guard
from tests.unit.provision.outages.api_double import ApiServers
from tests.unit.scenarios.survival.model import EAST, PLAN
from tests.unit.scenarios.survival.virtual_time import virtual_time


@pytest.fixture
def clock():
    with virtual_time() as clock:
        yield clock
        clock.sleep(60)  # lets the threads that renew Leases end


@pytest.fixture
def servers(tmp_path, monkeypatch, clock):
    monkeypatch.setenv("MESHPROOF_HOME", str(tmp_path))
    servers = ApiServers(PLAN, tmp_path, monkeypatch)
    monkeypatch.setattr(heal, "_fleet_of", lambda _file: servers.fleet("laptop"))
    handlers = {number: signal.getsignal(number) for number in TERMINATION_SIGNALS}
    yield servers
    for number, handler in handlers.items():  # some tests abandon an outage
        signal.signal(number, handler)


@pytest.fixture
def east(servers):
    return servers[EAST]


@pytest.fixture
def operator(servers, east):
    """Declare an operator, and run it in `east`."""
    servers.plan = replace(PLAN, database=replace(PLAN.database, operator="operators/operator"))
    return east.add_workload("deployments", "operators", "operator", 1)


class EastOutages:
    """Outages of one region, through a guard without a Lease."""

    def __init__(self, servers):
        self._servers = servers
        self.guard = local_guard(servers.fleet("runner"))

    def begin(self, mode=OutageMode.PODS, precondition=lambda: None):
        return self._servers.outages("runner", guard=self.guard).begin(OutageRequest(mode, (EAST,)), precondition)

    def dry_run(self, mode=OutageMode.PODS):
        return self._servers.outages("runner", guard=self.guard).dry_run(OutageRequest(mode, (EAST,)))

    def assert_refused(self, message, mode=OutageMode.PODS):
        for attempt in (self.dry_run, self.begin):
            with pytest.raises(OutageError, match=message):
                attempt(mode)
        assert self._servers[EAST].log == []


@pytest.fixture
def outages(servers):
    outages = EastOutages(servers)
    yield outages
    outages.guard._signal_handlers.close()
