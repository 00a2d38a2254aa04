"""Selection and caching of outage experiments."""

from contextlib import nullcontext

import pytest

from meshproof.model.catalogue import load_catalogue
from meshproof.model.errors import RequirementInconclusive
from meshproof.model.facts import Outage
from meshproof.model.fleet import Fleet, OutageMode
from meshproof.provision.errors import ProvisionError
from meshproof.scenarios.preconditions import PreconditionError, QuorumLossError
from meshproof.scenarios.survival.cache import OutageCache
from meshproof.scenarios.survival.experiments import (
    Experiment,
    OutageSelection,
    TargetRegions,
    experiments_for,
    plan_experiments,
    unselected_outage_verdict,
)
from tests.topologies import aws_calico
from tests.unit.scenarios.survival.model import CENTRE, EAST, PLAN, REGIONS, WEST

DEFAULT, ALL = (plan_experiments(PLAN, OutageMode, all_outages=flag) for flag in (False, True))
PODS = Experiment("pods-east", OutageMode.PODS, region=EAST)


@pytest.mark.parametrize("number", range(1, 15))
def test_every_requirement_has_an_experiment(number):
    requirement = load_catalogue().get(f"DB-SURV-{number:03}")
    assert experiments_for(requirement.id, ALL)
    assert bool(experiments_for(requirement.id, DEFAULT)) is (number not in (6, 7, 8, 9, 13, 14))


@pytest.mark.parametrize(
    ("modes", "names"),
    [
        (OutageMode, ["isolation-primary", "power-primary"]),
        ({OutageMode.PODS, OutageMode.ISOLATION, OutageMode.SHUTDOWN}, ["isolation-primary", "pods-primary"]),
        ({OutageMode.PODS}, ["pods-primary"]),
    ],
)
def test_default_is_a_partition_and_the_loss_of_the_primary_region(modes, names):
    assert [experiment.name for experiment in plan_experiments(PLAN, modes, all_outages=False)] == names


def test_regions_fail_in_turn():
    names = [f"{mode}-{region}" for mode in ("pods", "power") for region in REGIONS]
    assert [experiment.name for experiment in experiments_for("DB-SURV-001", ALL)] == names


def test_names_are_unique():
    names = [experiment.name for experiment in plan_experiments(PLAN, OutageMode, all_outages=True)]
    assert len(set(names)) == len(names)


def test_omits_unsupported_modes():
    possible = plan_experiments(PLAN, {OutageMode.PODS}, all_outages=True)
    assert {experiment.mode for experiment in possible} == {OutageMode.PODS}
    assert experiments_for("DB-SURV-002", possible) == ()


def test_quorum_loss_by_pods_is_opt_in():
    default, extended = (
        plan_experiments(PLAN, {OutageMode.PODS}, all_outages=everything) for everything in (False, True)
    )
    assert experiments_for("DB-SURV-006", default) == ()
    assert [experiment.name for experiment in experiments_for("DB-SURV-006", extended)] == ["pods-two-regions"]


def test_targets_depend_on_primary():
    two = Experiment("two-regions", OutageMode.POWER, TargetRegions.OTHERS)
    assert two.regions(PLAN, CENTRE) == (EAST, WEST)
    assert len(two.regions(aws_calico("large", regions=4).plan, CENTRE)) == 2
    assert Experiment("isolation", OutageMode.ISOLATION, TargetRegions.PRIMARY).regions(PLAN, WEST) == (WEST,)


def outage(name, origin=0.0):
    return Outage(name, "postgresql", "17", OutageMode.PODS, (EAST,), EAST, origin, 0.0, (), (), ())


def experiments(folder, run, selected=()):
    return OutageCache(folder, selected, lambda _experiments: nullcontext(run))


def test_experiment_runs_once(tmp_path):
    executed = []

    def run(experiment):
        executed.append(experiment.name)
        return outage(experiment.name)

    assert experiments(tmp_path, run).read(PODS) == experiments(tmp_path, run).read(PODS)
    assert executed == ["pods-east"]


def test_first_read_runs_all_experiments(tmp_path):
    executed = []

    def run(experiment):
        executed.append(experiment.name)
        if experiment is ALL[0]:
            raise OSError("the API refused")
        return outage(experiment.name)

    cache = experiments(tmp_path, run, ALL[:3])
    assert cache.read(ALL[2]).name == ALL[2].name
    assert cache.read(ALL[1]).name == ALL[1].name
    assert executed == [experiment.name for experiment in ALL[:3]]


def test_failure_is_not_retried(tmp_path):
    def fail(experiment):
        raise OSError("the API refused")

    for _ in range(2):
        with pytest.raises(RequirementInconclusive, match="pods-east could not be run: the API refused"):
            experiments(tmp_path, fail).read(PODS)
        fail = outage


def test_failed_precondition_skips_remaining_experiments(tmp_path):
    def fail_precondition(experiment):
        raise PreconditionError("the database was unhealthy")

    with pytest.raises(RequirementInconclusive):
        experiments(tmp_path, fail_precondition, ALL).read(PODS)
    with pytest.raises(RequirementInconclusive, match="was unhealthy"):
        experiments(tmp_path, lambda experiment: outage(experiment.name)).read(ALL[-1])


def test_a_refusal_skips_no_other_experiment(tmp_path):
    def run(experiment):
        if experiment is DEFAULT[0]:
            raise QuorumLossError("quorum is lost by shop")
        return outage(experiment.name)

    cache = experiments(tmp_path, run, DEFAULT)
    assert cache.read(DEFAULT[1]).name == DEFAULT[1].name
    with pytest.raises(RequirementInconclusive, match="quorum is lost by shop"):
        cache.read(DEFAULT[0])


FLEET = Fleet(PLAN, "attach", (), frozenset(), outage_modes=frozenset({OutageMode.PODS, OutageMode.ISOLATION}))


@pytest.mark.parametrize(
    ("selection", "names"),
    [
        (OutageSelection(names=(f"pods-{WEST}",)), [f"pods-{WEST}"]),
        (OutageSelection(names=("pods-primary",)), ["pods-primary"]),
        (OutageSelection(everything=True, names=("pods-two-regions",)), ["pods-two-regions"]),
        (OutageSelection(region=WEST), [f"isolation-{WEST}", f"pods-{WEST}"]),
        (OutageSelection(everything=True, region=WEST), [f"pods-{WEST}", f"isolation-{WEST}"]),
    ],
)
def test_one_outage_or_region_runs_alone(selection, names):
    assert [experiment.name for experiment in selection.experiments(FLEET)] == names


@pytest.mark.parametrize(
    "selection",
    [
        OutageSelection(names=(f"power-{WEST}",)),
        OutageSelection(region="mars"),
        OutageSelection(False, ("pods-primary",), WEST),
    ],
)
def test_unknown_outage_or_region_is_an_error(selection):
    with pytest.raises(ProvisionError, match=f"(?s)no such.*{WEST}"):
        selection.experiments(FLEET)


@pytest.mark.parametrize(
    ("modes", "reason"),
    [
        ({OutageMode.PODS}, "needs outages.partition_image and --outage isolation-primary in the same run"),
        ({OutageMode.PODS, OutageMode.ISOLATION}, "needs --outage isolation-primary in the same run"),
    ],
)
def test_a_narrow_run_names_the_missing_outage(modes, reason):
    fleet = Fleet(PLAN, "attach", (), frozenset(), outage_modes=frozenset(modes))
    assert unselected_outage_verdict("DB-SURV-002", fleet).observed == reason
