"""The guard's refusals, the Lease, and healing from another machine, in virtual time."""

import json
from datetime import UTC, datetime, timedelta

import pytest

from meshproof.cli.commands import heal
from meshproof.cli.main import main
from meshproof.fixtures.guard import guard_of
from meshproof.model.catalogue import load_catalogue
from meshproof.model.fleet import OutageMode
from meshproof.provision.outages import OutageError, OutageRequest, lease
from meshproof.provision.outages.recovery import exclusive_disruption
from meshproof.scenarios.preconditions import survival_requirements
from meshproof.storage.run_folder import Run
from meshproof.storage.safety import record_violation, stop_disruptions
from tests.unit.provision.outages.api_double import ApiServers
from tests.unit.scenarios.survival.model import EAST, PLAN, REGIONS, WEST
from tests.unit.scenarios.survival.virtual_time import virtual_time

REQUEST = OutageRequest(OutageMode.PODS, (EAST,))


@pytest.fixture
def clock():
    with virtual_time() as clock:
        yield clock
        clock.sleep(60)  # lets the threads that renew Leases end


@pytest.fixture
def servers(tmp_path, monkeypatch, clock):
    monkeypatch.setenv("MESHPROOF_HOME", str(tmp_path / "empty"))
    servers = ApiServers(PLAN, tmp_path, monkeypatch)
    monkeypatch.setattr(heal, "_fleet_of", lambda _file: servers.fleet("laptop"))
    return servers


@pytest.fixture
def first_run(servers):
    with lease.DisruptionLease(servers.fleet("first").clusters, "first").held():
        yield


@pytest.fixture
def outage(servers, first_run):
    outages = servers.outages("first")
    outages.begin(REQUEST)
    yield
    outages._guard._signal_handlers.close()


def test_a_run_leaves_no_lease(servers):
    with exclusive_disruption(servers.fleet("first"), "first"):
        outages = servers.outages("first")
        outages.begin(REQUEST)
        assert set(servers.leases) == set(REGIONS)
        outages.heal()
    assert (servers.leases, servers.replicas[EAST]) == ({}, 3)


def test_nothing_is_injected_without_the_lease(servers):
    with pytest.raises(OutageError, match="does not hold the Lease"):
        servers.outages("first").begin(REQUEST)
    assert servers.replicas[EAST] == 3


@pytest.mark.usefixtures("first_run")
@pytest.mark.parametrize("delay", [0, 8, 600])
def test_a_second_run_is_refused(servers, clock, delay):
    clock.sleep(delay)
    with pytest.raises(lease.LeaseHeldError, match="held by first"), exclusive_disruption(servers.fleet("b"), "b"):
        pytest.fail("the block must not run")


@pytest.mark.usefixtures("first_run")
def test_of_two_runs_that_saw_no_lease_only_one_gets_it(servers, monkeypatch):
    monkeypatch.setattr(lease, "_wait_for_expiry", lambda _handle: {})
    with pytest.raises(lease.LeaseHeldError), exclusive_disruption(servers.fleet("b"), "b"):
        pytest.fail("the block must not run")
    assert [each["spec"]["holderIdentity"] for each in servers.leases.values()] == ["first"] * 3


@pytest.mark.usefixtures("outage")
@pytest.mark.parametrize("down", REGIONS)
def test_the_lease_protects_a_run_while_a_region_is_down(servers, clock, capsys, down):
    servers.unreachable.add(down)
    clock.sleep(120)
    assert main(["heal", "prod.yaml"]) != 0
    assert "another disruptive run is active" in capsys.readouterr().err
    assert servers.replicas[EAST] == 0


@pytest.mark.usefixtures("outage")
@pytest.mark.parametrize(("down", "replicas"), [(EAST, 0), (WEST, 3)])
def test_heal_does_what_it_can_and_fails_until_nothing_is_left(servers, down, replicas):
    servers.unreachable = {"first", down}
    assert main(["heal", "prod.yaml"]) != 0
    assert servers.replicas[EAST] == replicas
    servers.unreachable = {"first"}
    assert main(["heal", "prod.yaml"]) == 0
    assert (servers.leases, servers.replicas[EAST]) == ({}, 3)


@pytest.mark.usefixtures("outage")
def test_a_failed_rollback_stays_recorded_for_the_next_run(servers):
    servers.unreachable = {"first"}
    servers.denies_scale_up = True
    assert main(["heal", "prod.yaml"]) != 0
    servers.denies_scale_up = False
    with exclusive_disruption(servers.fleet("next"), "next"):
        assert servers.replicas[EAST] == 3


@pytest.mark.usefixtures("first_run")
@pytest.mark.parametrize(
    "text", ["{", "[1]", json.dumps([{"kind": "peering-routes", "command": ["sh"], "routes": []}])]
)
def test_a_forged_record_is_reported_and_not_applied(servers, capsys, text):
    servers.unreachable = {"first"}
    servers.leases[EAST]["metadata"]["annotations"][lease.ROLLBACKS] = text
    assert main(["heal", "prod.yaml"]) != 0
    assert "cannot be read" in capsys.readouterr().err


CHANGES = {
    "could expire": lambda servers, _: setattr(servers, "expiry", datetime.now(UTC) + timedelta(minutes=6)),
    "webhook denied": lambda servers, _: setattr(servers, "denies_scale_up", True),
    "unreachable": lambda servers, _: servers.unreachable.add(WEST),
    "does not hold": lambda servers, _: servers.leases.pop(WEST),
    "a canary fails": lambda _, run: stop_disruptions(run, "a canary fails"),
    "NET-POD-002 violated": lambda _, run: record_violation(run, "NET-POD-002", "check"),
}


@pytest.mark.usefixtures("first_run")
@pytest.mark.parametrize("reason", CHANGES)
@pytest.mark.parametrize("while_timer_starts", [False, True])
def test_refusals(servers, tmp_path, reason, while_timer_starts):
    def change():
        CHANGES[reason](servers, run)

    run = Run("first", tmp_path, datetime.now(UTC))
    guard = guard_of(run, servers.fleet("first"), survival_requirements(load_catalogue()))
    servers.on_scale = lambda *_: pytest.fail("nothing may be scaled")
    if not while_timer_starts:
        change()
    with pytest.raises(OutageError, match=reason):
        servers.outages("first", change if while_timer_starts else pytest.fail, guard).begin(REQUEST)


@pytest.mark.usefixtures("first_run")
def test_refuses_a_workload_that_was_scaled_while_the_timer_started(servers):
    with pytest.raises(OutageError, match="from 3 to 5"):
        servers.outages("first", lambda: servers.replicas.update({EAST: 5})).begin(REQUEST)
    assert servers.replicas[EAST] == 5


@pytest.mark.usefixtures("first_run")
def test_refuses_if_the_timer_could_fire_before_the_fault_ends(servers, clock):
    with pytest.raises(OutageError, match="half of the timer's delay"):
        servers.outages("first").begin(REQUEST, lambda: clock.sleep(200))


def test_which_violations_bear_on_survival():
    requirements = survival_requirements(load_catalogue())
    assert {"NET-POD-002", "NET-DNS-006", "DB-FORM-007", "DB-FORM-017", "SEC-TLS-012"} <= requirements
    assert requirements.isdisjoint({"DB-FORM-014", "DB-FORM-020", "NET-ROUTE-002"})
