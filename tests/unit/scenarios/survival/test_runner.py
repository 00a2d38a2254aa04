"""An experiment, from clients to facts: what is written down, what is waited for, and that it ends healed."""

from __future__ import annotations

import time
from dataclasses import replace
from datetime import timedelta
from functools import cache

import pytest

from analysis.core.fleet import OutageMode
from analysis.core.plan import Budgets
from analysis.core.verdict import Outcome
from analysis.facts import POSTGRESQL, Database, Moment, NodeSight, Outage
from analysis.history.operation import READS, Act, Result
from analysis.survival.quorum import judge_two_regions
from analysis.survival.recovery import judge_nothing_lost
from provision.outages import OutageError
from scenarios.survival.experiments import Experiment, Victims
from scenarios.survival.history import read_history
from scenarios.survival.monitor import Seen
from scenarios.survival.runner import Campaign, Unfit, not_ready
from scenarios.survival.workload import Choices, Keys
from storage.serialization import from_json, to_json
from tests.unit.scenarios.survival.double import (
    CENTRE,
    EAST,
    PLAN,
    REGIONS,
    WEST,
    MemoryDatabase,
    MemoryOutages,
    conduct,
    stage,
)

PODS = Experiment("pods-east", OutageMode.PODS, region=EAST)
UNTOUCHED = Experiment("control-plane-primary", OutageMode.CONTROL_PLANE, Victims.PRIMARY)
ISOLATION = Experiment("isolation-primary", OutageMode.ISOLATION, Victims.PRIMARY)
TWO = Experiment("two-regions", OutageMode.POWER, Victims.OTHERS)
PATIENT = replace(PLAN, budgets=Budgets())


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("histories")


@pytest.fixture(scope="module")
def made(folder):
    """Makes an experiment on a database in memory, each once for all tests."""
    return cache(lambda experiment, *quirks: conduct(experiment, stage(folder, MemoryDatabase(*quirks))))


def successes(outage, region, since, until=float("inf"), *, reads):
    return [
        each
        for each in outage.operations
        if each.result is Result.OK
        and each.region == region
        and (each.act in READS) is reads
        and since <= each.invoked
        and each.completed <= until
    ]


def test_moments_come_in_their_order(made):
    outage = made(PODS)
    assert [event.moment for event in outage.events] == [moment for moment in Moment if moment is not Moment.REST]
    assert sorted(event.at for event in outage.events) == [event.at for event in outage.events]


def test_every_region_is_served_before_during_and_after(made):
    outage = made(PODS)
    phases = [
        (outage.at(Moment.STEADY), outage.at(Moment.BEGUN)),
        (outage.at(Moment.EFFECTIVE), outage.at(Moment.HEALING)),
        (outage.at(Moment.HEALED), outage.at(Moment.ENDED)),
    ]
    for region in REGIONS:
        for since, until in phases:
            assert len(successes(outage, region, since, until, reads=False)) >= 5
            assert len(successes(outage, region, since, until, reads=True)) >= 5


def test_the_region_of_the_primary_is_found_when_it_is_wanted(made):
    outage = made(ISOLATION)
    assert outage.primary == EAST
    assert outage.regions == (EAST,)


def test_an_isolated_region_is_seen_to_try_and_to_fail_until_it_says_that_it_is_not_ready(made):
    outage = made(ISOLATION)
    since, until = outage.at(Moment.EFFECTIVE), outage.at(Moment.HEALING)
    tried = [each for each in outage.operations if each.region == EAST and since <= each.invoked <= until]
    assert len([each for each in tried if each.act not in READS]) >= 3
    assert not successes(outage, EAST, since, until, reads=False)
    last = [sight for sight in outage.sights if sight.region == EAST and sight.at <= until][-1]
    assert last.ready is False


def test_without_a_majority_silence_is_waited_for(made):
    outage = made(TWO)
    assert outage.regions == (CENTRE, WEST)
    since, until = outage.at(Moment.EFFECTIVE), outage.at(Moment.HEALING)
    assert not [each for region in REGIONS for each in successes(outage, region, since, until, reads=False)]
    assert successes(outage, CENTRE, outage.at(Moment.HEALED), reads=False)


@pytest.mark.parametrize("two", [TWO, replace(TWO, name="pods-two-regions", mode=OutageMode.PODS)])
def test_of_two_lost_regions_one_comes_back_first_and_suffices(made, two):
    outage = made(two)
    assert judge_two_regions(PLAN, [outage], Database(POSTGRESQL)).outcome is Outcome.MET
    assert [event.moment for event in outage.events] == list(Moment)
    for region in (EAST, CENTRE):
        assert successes(outage, region, outage.at(Moment.HEALING), outage.at(Moment.REST), reads=False)


def test_a_client_is_not_used_again_after_an_operation_of_unknown_fate(made):
    outage = made(ISOLATION)
    unknown = [each for each in outage.operations if each.result is Result.UNKNOWN]
    assert unknown
    for each in unknown:
        assert not [later for later in outage.operations if later.client == each.client and later.number > each.number]


def test_everything_is_read_from_every_region_in_the_end(made):
    outage = made(PODS)
    assert len(outage.finals) == 2 * len(REGIONS) * len(Keys.of("pods-east").finals)
    assert {each.region for each in outage.finals} == set(REGIONS)
    ledgers = {each.answer for each in outage.finals if each.act is Act.READ_LEDGER}
    appended = {each.value[0] for each in outage.operations if each.act is Act.APPEND and each.result is Result.OK}
    assert len(ledgers) == 1
    assert appended <= set(*ledgers)


def test_the_balances_that_a_bank_opens_with_are_read_before_any_transfer(made):
    outage = made(PODS)
    opening = next(each for each in outage.operations if each.act is Act.READ_BANK)
    assert opening.completed <= min(each.invoked for each in outage.operations if each.act is Act.TRANSFER)


def test_the_file_of_the_history_tells_the_same_as_the_facts(made, folder):
    outage = made(ISOLATION)
    assert read_history(folder / "isolation-primary.jsonl") == (*outage.operations, *outage.finals)


def test_facts_survive_being_written(made):
    outage = made(ISOLATION)
    assert from_json(Outage, to_json(outage)) == outage


def test_a_database_that_never_becomes_whole_has_no_such_moment(made):
    outage = made(PODS, "never whole again")
    assert outage.at(Moment.WHOLE) is None
    assert "does not stream" in outage.remarks[0]


def test_what_keeps_the_workloads_data_is_remarked_where_no_goal_does(made):
    assert "nothing demands that they survive" in made(PODS, "plain").remarks


def test_of_a_database_that_does_not_recover_every_pod_is_heard(tmp_path):
    outage = conduct(PODS, stage(tmp_path, MemoryDatabase("never whole again")))
    for region in REGIONS:
        kept = tmp_path / f"{outage.name}.{region}.cockroachdb-0.log"
        assert kept.read_text(encoding="utf-8") == f"{region} waits for a leader\n"
        assert any(kept.name in remark for remark in outage.remarks)
    assert "its container has not started" in outage.remarks[-1]


def test_of_a_database_that_recovers_in_time_nothing_is_kept(tmp_path):
    outage = conduct(PODS, replace(stage(tmp_path, MemoryDatabase()), plan=PATIENT))
    assert outage.remarks == ()
    assert list(tmp_path.glob("*.log")) == []


def test_why_a_database_was_not_fit_can_be_read_in_its_logs(tmp_path):
    database = MemoryDatabase()
    database.gone.add(WEST)
    with pytest.raises(Unfit, match=rf"pods-east\.{EAST}\.cockroachdb-0\.log"):
        conduct(PODS, stage(tmp_path, database))
    assert len(list(tmp_path.glob("*.log"))) == len(REGIONS)


def test_nothing_of_the_clients_work_is_left_in_the_database(tmp_path):
    database = MemoryDatabase()
    conduct(PODS, stage(tmp_path, database))
    assert database.tables == {}


def test_the_dead_mans_timer_gives_back_no_region_while_one_has_to_suffice(tmp_path):
    database = MemoryDatabase()
    outages = MemoryOutages(database)
    conduct(TWO, replace(stage(tmp_path, database, outages), plan=PATIENT))
    assert outages.patience > PATIENT.budgets.rto + PATIENT.budgets.rejoin


def test_the_same_clients_go_on_from_one_outage_to_the_next(tmp_path):
    with Campaign(stage(tmp_path, MemoryDatabase()), [PODS, TWO]) as campaign:
        first, second = (campaign.conduct(experiment) for experiment in (PODS, TWO))
    clients = [{each.client for each in outage.operations if each.act not in READS} for outage in (first, second)]
    assert clients[0] & clients[1]
    assert not {each.key for each in first.operations} & {each.key for each in second.operations}
    assert first.at(Moment.ENDED) <= min(each.invoked for each in second.operations)


@pytest.mark.parametrize(("quirks", "outcome"), [((), Outcome.MET), (("loses what is old",), Outcome.VIOLATED)])
def test_what_survived_its_own_outage_is_looked_for_after_the_next(tmp_path, quirks, outcome):
    central = Experiment("pods-centre", OutageMode.PODS, region=CENTRE)
    with Campaign(stage(tmp_path, MemoryDatabase(*quirks)), [PODS, central]) as campaign:
        made = [campaign.conduct(experiment) for experiment in (PODS, central)]
    assert {read.key for read in made[1].rereads} == {Keys.of(PODS.name).ledger}
    assert {read.region for read in made[1].rereads} == set(REGIONS)
    assert judge_nothing_lost(PLAN, made).outcome is outcome


def test_a_database_that_did_not_become_whole_is_not_waited_for_twice(tmp_path):
    with Campaign(stage(tmp_path, MemoryDatabase("never whole again")), [PODS, TWO]) as campaign:
        campaign.conduct(PODS)
        with pytest.raises(Unfit, match="after 0 s"):
            campaign.conduct(TWO)


def test_a_region_that_cannot_be_read_from_is_waited_for_once(tmp_path):
    outage = conduct(PODS, stage(tmp_path, MemoryDatabase("shuts the west out")))
    assert [gap.region for gap in outage.gaps] == [WEST]
    assert {read.region for read in outage.finals} == {EAST, CENTRE}


def test_reads_and_writes_take_turns_so_that_neither_can_stop_unseen():
    choose = Choices(Keys.of("turns"), seed=3)
    reads = [choose()[0] in READS for _ in range(50)]
    assert not any(reads[at : at + 2] == [True, True] for at in range(len(reads)))
    assert not any(reads[at : at + 3] == [False] * 3 for at in range(len(reads)))


def test_nothing_is_taken_from_a_database_that_is_not_whole(tmp_path):
    database = MemoryDatabase()
    database.gone.add(WEST)
    outages = MemoryOutages(database)
    with pytest.raises(Unfit, match="was not whole before anything was done"):
        conduct(PODS, stage(tmp_path, database, outages))
    assert outages.log == []


def test_nothing_is_taken_away_while_clients_are_not_served(tmp_path):
    database = MemoryDatabase()
    database.closed_until = float("inf")
    outages = MemoryOutages(database)
    with pytest.raises(Unfit, match="were not served steadily"):
        conduct(PODS, stage(tmp_path, database, outages))
    assert outages.log == []


class Recovering(MemoryDatabase):
    """Fails over once, when clients have already been served for a while: an earlier check has left that to it."""

    looks = 0

    def whole(self) -> str:
        self.looks += 1
        if self.looks == 2:
            self.closed_until = time.monotonic() + 0.4
        return "no primary" if time.monotonic() < self.closed_until else super().whole()


def test_a_pause_that_an_earlier_check_has_left_is_not_taken_for_usual(tmp_path):
    database = Recovering()
    impatient = replace(PLAN, budgets=replace(PLAN.budgets, stall=timedelta(seconds=0.2)))
    outage = conduct(UNTOUCHED, replace(stage(tmp_path, database), plan=impatient))
    assert outage.at(Moment.STEADY) >= database.closed_until


def test_a_region_that_is_served_no_longer_is_named(tmp_path):
    with pytest.raises(Unfit, match=f"clients of {WEST} were not served steadily"):
        conduct(PODS, stage(tmp_path, MemoryDatabase("tires of the west")))


@pytest.mark.parametrize("error", [OutageError("the API refused"), KeyboardInterrupt()])
def test_whatever_goes_wrong_it_is_healed_and_nobody_works_on(tmp_path, error):
    database = MemoryDatabase()
    outages = MemoryOutages(database, broken=error)
    with pytest.raises(type(error)):
        conduct(PODS, stage(tmp_path, database, outages))
    assert outages.log == ["begin pods us-east-1", "heal"]
    assert not database.gone
    done = read_history(tmp_path / "pods-east.jsonl")
    assert all(each.message != "the history ends before the operation did" for each in done)


def sight(region, at, ready):
    return NodeSight(at, region, "cockroachdb-0", ready)


def test_only_pods_of_the_regions_in_question_must_turn_not_ready():
    seen = Seen(sights=[sight(EAST, 1.0, True), sight(WEST, 3.0, True), sight(EAST, 3.0, False)])
    assert not_ready(seen, [EAST], 2.0)
    assert not not_ready(seen, [EAST, WEST], 2.0)


def test_pods_that_nobody_saw_have_not_turned_not_ready():
    assert not not_ready(Seen(sights=[sight(EAST, 1.0, False)]), [EAST], 2.0)
