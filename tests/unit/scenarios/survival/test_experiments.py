"""Which outages are made: as few as the requirements allow, and only what can be made."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from analysis.core.errors import RequirementInconclusive
from analysis.core.fleet import OutageMode
from analysis.facts import Outage
from lab.topology import aws_calico
from scenarios.survival.cache import Experiments
from scenarios.survival.experiments import Experiment, Victims, programme, serving
from scenarios.survival.runner import Unfit
from tests.unit.scenarios.survival.double import CENTRE, EAST, PLAN, REGIONS, WEST

NEEDED = programme(PLAN, OutageMode, everything=False)
PODS = Experiment("pods-east", OutageMode.PODS, region=EAST)


@pytest.mark.parametrize("number", range(1, 15))
def test_every_requirement_of_survival_has_an_outage(number):
    assert serving(f"DB-SURV-{number:03}", NEEDED)


def test_regions_are_lost_one_right_after_the_other():
    assert [each.name for each in serving("DB-SURV-001", NEEDED)] == [f"pods-{region}" for region in REGIONS]


def test_names_are_unlike_each_other():
    names = [each.name for each in programme(PLAN, OutageMode, everything=True)]
    assert len(set(names)) == len(names)


def test_only_what_can_be_made_is_asked_for():
    possible = programme(PLAN, {OutageMode.PODS}, everything=True)
    assert {each.mode for each in possible} == {OutageMode.PODS}
    assert serving("DB-SURV-002", possible) == ()


def test_where_pods_alone_can_be_lost_the_majority_is_taken_away_only_if_all_outages_are_wanted():
    usual, every = (programme(PLAN, {OutageMode.PODS}, everything=everything) for everything in (False, True))
    assert serving("DB-SURV-006", usual) == ()
    assert [each.name for each in serving("DB-SURV-006", every)] == ["pods-two-regions"]
    assert serving("DB-SURV-001", every) == serving("DB-SURV-001", usual)


def test_whom_it_hits_depends_on_the_primary():
    two = Experiment("two-regions", OutageMode.POWER, Victims.OTHERS)
    assert two.regions(PLAN, CENTRE) == (EAST, WEST)
    assert len(two.regions(aws_calico("large", regions=4).plan, CENTRE)) == 2
    assert Experiment("isolation", OutageMode.ISOLATION, Victims.PRIMARY).regions(PLAN, WEST) == (WEST,)


def outage(name, origin=0.0):
    return Outage(name, "postgresql", "17", OutageMode.PODS, (EAST,), EAST, origin, 0.0, (), (), ())


def experiments(folder, make, wanted=()):
    return Experiments(folder, wanted, lambda _experiments: nullcontext(make))


def test_an_outage_is_made_once_and_read_by_everybody_else(tmp_path):
    made = []

    def make(experiment):
        made.append(experiment.name)
        return outage(experiment.name)

    assert experiments(tmp_path, make).read(PODS) == experiments(tmp_path, make).read(PODS)
    assert made == ["pods-east"]


def test_all_that_the_run_needs_is_made_when_the_first_is_read(tmp_path):
    made = []

    def make(experiment):
        made.append(experiment.name)
        if experiment is NEEDED[0]:
            raise OSError("the API refused")
        return outage(experiment.name)

    several = experiments(tmp_path, make, NEEDED[:3])
    assert several.read(NEEDED[2]).name == NEEDED[2].name
    assert several.read(NEEDED[1]).name == NEEDED[1].name
    assert made == [each.name for each in NEEDED[:3]]


def test_what_failed_is_not_tried_again(tmp_path):
    def fail(experiment):
        raise OSError("the API refused")

    for _ in range(2):
        with pytest.raises(RequirementInconclusive, match="pods-east was not made: the API refused"):
            experiments(tmp_path, fail).read(PODS)
        fail = outage


def test_nothing_more_is_taken_from_an_environment_that_is_not_fit(tmp_path):
    def unfit(experiment):
        raise Unfit("the database was not whole")

    with pytest.raises(RequirementInconclusive):
        experiments(tmp_path, unfit).read(PODS)
    with pytest.raises(RequirementInconclusive, match="was not whole"):
        experiments(tmp_path, lambda experiment: outage(experiment.name)).read(NEEDED[-1])
