"""The real runner, guard and Lease on the nine-node model, whatever happens and whenever it does."""

from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from meshproof.analysis.survival.interruptions import NEGLIGIBLE_S
from meshproof.model.fleet import OutageMode
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.recovery import Recovery, exclusive_disruption
from meshproof.scenarios.preconditions import PreconditionError, QuorumLossError
from meshproof.scenarios.restarts import RestartHistory
from meshproof.scenarios.survival.experiments import Experiment
from tests.unit.provision.outages.api_double import ApiServers
from tests.unit.scenarios.survival.model import (
    EAST,
    NODES,
    PLAN,
    REGIONS,
    SPREAD,
    WEST,
    ModelMonitor,
    modelled,
    run_series,
)
from tests.unit.scenarios.survival.virtual_time import Thread

pytestmark = pytest.mark.slow


@dataclass(frozen=True)
class Runner:
    """Times are in seconds. `dies` counts from its start."""

    region: str
    starts: int = 0
    timer_takes: int = 15
    dies: int | None = None


@dataclass(frozen=True)
class Incident:
    at: int
    kind: str
    node: int = 9
    voters: tuple[int, ...] = SPREAD


SECONDS = st.integers(0, 60)
NODE = st.sampled_from(sorted(NODES))
RUNNERS = st.builds(Runner, st.sampled_from(REGIONS), SECONDS, st.integers(0, 30), st.none() | SECONDS)
VOTERS = st.lists(NODE, min_size=5, max_size=5, unique=True).map(tuple)
KINDS = st.sampled_from(["dead", "unready", "moved", "denied", "stalled", "expiring"])
INCIDENTS = st.builds(Incident, SECONDS, KINDS, NODE, VOTERS)
STALL_S = 25
"""Longer than the last check waits. The database's status does not show a stall."""


class Simulation:
    """`injected` has the region of each injection, with what made it unsafe at that instant."""

    def __init__(self, context, servers):
        self.context = context
        self.model = context.database
        self.clock = self.model.clock
        self.servers = servers
        self.injected = []
        self.errors = []
        servers.on_scale = self.scaled

    def scaled(self, region, replicas):
        if replicas:
            self.model.restore(region)
            return
        shares = [sum(NODES[node] == region for node in voter) / len(voter) for voter in self.model.voters.values()]
        dangers = {
            "a node is down": self.model.dead | self.model.unready,
            "a range loses quorum": max(shares) >= 0.5,
            "the rollback is denied": self.servers.denies_scale_up,
            "the credentials expire": self.servers.expiry,
            "SQL is stalled": 0 < self.model.stalled_until - self.clock.now < STALL_S - NEGLIGIBLE_S - 1,
        }
        self.injected.append((region, [danger for danger, present in dangers.items() if present]))
        self.model.lose(OutageMode.PODS, [region])

    def happen(self, incident):
        if incident.kind == "moved":
            self.model.voters["shop.orders"] = incident.voters
        elif incident.kind == "denied":
            self.servers.denies_scale_up = True
        elif incident.kind == "expiring":
            self.servers.expiry = datetime.now(UTC)
        elif incident.kind == "stalled":
            self.model.stalled_until = self.clock.now + STALL_S
        else:
            getattr(self.model, incident.kind).add(incident.node)

    def run(self, name, runner):
        outages = self.servers.outages(name, lambda: self.clock.sleep(runner.timer_takes))
        context = replace(
            self.context,
            outages=outages,
            monitor=ModelMonitor(self.model),
            folder=self.context.folder / name,
            restarts=RestartHistory(),
        )
        with (
            suppress(OutageError, PreconditionError, QuorumLossError),
            exclusive_disruption(self.servers.fleet(name), name),
        ):
            run_series(context, Experiment(name, OutageMode.PODS, region=runner.region))

    def after(self, delay, action, *arguments):
        def act():
            self.clock.sleep(delay)
            try:
                action(*arguments)
            except Exception as error:
                self.errors.append(error)

        thread = Thread(self.clock, act)
        thread.start()
        return thread


def simulate(folder, runners, incidents):
    """Return `Simulation.injected`, and assert that `heal` on another machine then leaves nothing."""
    with pytest.MonkeyPatch.context() as patch, modelled(folder) as context:
        patch.setattr(context.database, "clear", lambda: None)  # the runs share the model's tables
        servers = ApiServers(PLAN, folder, patch)
        world = Simulation(context, servers)
        threads = [world.after(incident.at, world.happen, incident) for incident in incidents]
        for name, runner in zip("ab", runners, strict=False):
            threads.append(world.after(runner.starts, world.run, name, runner))
            if runner.dies is not None:  # no later request of its machine arrives
                threads.append(world.after(runner.starts + runner.dies, servers.unreachable.add, name))
        for thread in threads:
            thread.join()
        servers.denies_scale_up = False
        with Recovery(servers.fleet("laptop")) as recovery:
            recovery.heal_environment(servers.fleet("laptop"))
        world.clock.sleep(60)
    assert (world.errors, recovery.errors, servers.leases) == ([], [], {})
    assert set(servers.replicas.values()) == {3}
    return world.injected


@settings(max_examples=25, deadline=None)
@given(st.lists(RUNNERS, min_size=1, max_size=2), st.lists(INCIDENTS, max_size=2))
@example([Runner(EAST, dies=30)], [])
def test_no_unsafe_injection_and_nothing_left(tmp_path_factory, runners, incidents):
    for region, dangers in simulate(tmp_path_factory.mktemp("simulation"), runners, incidents):
        assert not dangers, region


@pytest.mark.parametrize(
    ("runners", "incidents", "lost"),
    [
        pytest.param([Runner(EAST), Runner(WEST, starts=8)], [], [EAST], id="two runs 8 s apart"),
        pytest.param([Runner(EAST, dies=30), Runner(EAST, starts=35)], [], [EAST, EAST], id="the next run heals first"),
        pytest.param([Runner(EAST, dies=30), Runner(WEST, starts=35)], [], [EAST], id="a survivor was just healed"),
        pytest.param([Runner(EAST, timer_takes=60)], [Incident(40, "dead")], [], id="a survivor dies"),
        pytest.param([Runner(EAST, timer_takes=60)], [Incident(40, "unready")], [], id="a survivor is unready"),
        pytest.param([Runner(EAST, timer_takes=60)], [Incident(40, "moved", voters=(1, 2, 3, 4, 7))], [], id="3+1+1"),
        pytest.param([Runner(EAST, timer_takes=30)], [Incident(35, "stalled")], [], id="SQL stalls"),
    ],
)
def test_events_while_the_timer_starts(tmp_path, runners, incidents, lost):
    assert simulate(tmp_path, runners, incidents) == [(region, []) for region in lost]
