"""No outage may outlast `server.time_until_store_dead`, and a region has recovered only when its voters are back."""

from dataclasses import replace
from datetime import timedelta

import pytest

from meshproof.model.facts import Gap, Milestone
from meshproof.model.fleet import OutageMode
from meshproof.model.plan import Budgets, OutageSettings
from meshproof.model.preconditions import PreconditionError
from meshproof.model.verdict import Outcome
from meshproof.scenarios.survival.dead_stores import PlacementComparison, read_dead_store_time, require_no_dead_store
from meshproof.scenarios.survival.experiments import Experiment, TargetRegions, plan_experiments
from meshproof.suites.survival.test_failover import test_regions_rejoin_automatically as check_rejoin
from tests.unit.probes.database.cockroachdb.cluster_double import RELEASES, ClusterDouble
from tests.unit.probes.database.cockroachdb.conftest import certificates, database, plan, servers  # noqa: F401
from tests.unit.scenarios.survival.model import EAST, PLAN, REBALANCE_S, WEST, modelled, run_series

pytestmark = pytest.mark.slow

DEFAULTS = replace(PLAN, budgets=Budgets(), outages=OutageSettings(hold=None))
PODS = Experiment("pods", OutageMode.PODS, region=WEST)
FIVE_MINUTES = timedelta(minutes=5)


@pytest.mark.parametrize(
    ("change", "experiment", "remedy"),
    [
        ({"outages": OutageSettings(hold=timedelta(hours=1))}, PODS, "outages.hold or budgets.rto, or .* = '65m'"),
        ({"budgets": Budgets(rto=timedelta(minutes=1))}, PODS, "302 s.* is 300 s; shorten outages.hold or budgets.rto"),
        ({"outages": OutageSettings(hold=FIVE_MINUTES)}, replace(PODS, mode=OutageMode.ISOLATION), "outages.hold"),
        ({}, Experiment("two", OutageMode.POWER, TargetRegions.OTHERS), "shorten budgets.rejoin"),
    ],
    ids=["hold", "timer", "partition", "two regions"],
)
def test_a_long_outage_is_refused_before_any_pod_is_touched(tmp_path, change, experiment, remedy):
    with (
        modelled(tmp_path, plan=replace(DEFAULTS, **change), accepted=["all"]) as context,
        pytest.raises(PreconditionError, match=f"could declare the nodes dead.*{remedy}"),
    ):
        run_series(context, experiment)
    assert (context.outages.trials, context.outages.log) == ([], [])


@pytest.mark.parametrize("modes", [set(OutageMode), set(OutageMode) - {OutageMode.POWER}])
def test_the_default_outages_fit_the_default_setting(modes):
    experiments = plan_experiments(DEFAULTS, modes, all_outages=False)
    assert [len(require_no_dead_store(DEFAULTS, experiment, FIVE_MINUTES)) for experiment in experiments] == [1, 1]


def test_the_setting_that_the_refusal_names_is_enough():
    long = replace(DEFAULTS, outages=OutageSettings(hold=timedelta(hours=1)))
    assert require_no_dead_store(long, PODS, timedelta(minutes=65))


@pytest.mark.parametrize("mode", [OutageMode.SHUTDOWN, OutageMode.POD_EACH, OutageMode.ROUTING])
def test_an_outage_that_keeps_no_node_down_does_not_need_the_setting(mode):
    assert require_no_dead_store(DEFAULTS, replace(PODS, mode=mode), PreconditionError("unknown")) == []


def after_dead_stores(folder, *defects):
    """Return the record of an outage during which someone lowers the setting."""
    with modelled(folder, *defects) as context:
        model = context.database
        lose = model.lose

        def lose_and_lower(*fault):
            lose(*fault)
            model.dead_store_time = timedelta(seconds=5)

        model.lose = lose_and_lower
        return run_series(context, PODS)[0]


def test_voters_that_stay_in_two_regions_are_no_recovery(tmp_path):
    verdict = check_rejoin(PLAN, [after_dead_stores(tmp_path, "never rebalances")])
    assert verdict.outcome is Outcome.VIOLATED
    assert f"would no longer survive the loss of {EAST}" in verdict.observed
    assert "voters: 3 in us-east-1, 2 in us-east-2" in verdict.observed


def test_the_rejoin_lasts_until_the_voters_are_back(tmp_path):
    outage = after_dead_stores(tmp_path)
    assert outage.at(Milestone.RECOVERED) - outage.at(Milestone.HEALED) >= REBALANCE_S
    assert outage.misplaced == ""


def test_an_unknown_placement_is_inconclusive(tmp_path):
    def time_out(model):
        unknown = replace(model.read_placement(), placement=(), gaps=(Gap("", "ranges", "timed out", ("placement",)),))
        model.read_placement = lambda: unknown

    with modelled(tmp_path) as context:
        model, lose = context.database, context.database.lose
        model.lose = lambda *fault: (lose(*fault), time_out(model))
        verdict = check_rejoin(PLAN, run_series(context, PODS))
    assert verdict.outcome is Outcome.INCONCLUSIVE
    assert "the placement after the outage" in verdict.observed


def test_data_that_depended_on_a_region_before_does_not_prevent_the_recovery(tmp_path):
    with modelled(tmp_path, voters={"logs.lines": (1, 2, 3)}) as context:
        assert check_rejoin(PLAN, run_series(context, PODS)).outcome is Outcome.MET


@pytest.fixture
def cluster(tmp_path):
    return ClusterDouble(RELEASES[-1], tmp_path / "rows.sqlite")


@pytest.mark.parametrize(
    ("change", "refusal"),
    [
        ({"time_until_store_dead": "1m15s"}, "is 75 s"),
        ({"time_until_store_dead": "soon"}, "is unknown"),
        ({"time_until_store_dead": None}, "is unknown"),
        ({"settings_forbidden": True}, "is unknown.*VIEWCLUSTERSETTING"),
        ({"virtual": True, "system_login": False}, "is unknown"),
    ],
)
def test_the_adapter_reads_the_setting(cluster, database, change, refusal):  # noqa: F811
    assert read_dead_store_time(database) == FIVE_MINUTES
    vars(cluster).update(change)
    with pytest.raises(PreconditionError, match=refusal):
        require_no_dead_store(DEFAULTS, PODS, read_dead_store_time(database))


def test_the_gauges_of_a_fully_replicated_cluster_hide_voters_in_two_regions(cluster, database):  # noqa: F811
    comparison = PlacementComparison(PLAN, database, OutageMode.PODS)
    assert (comparison.problem(), comparison.gaps) == ("", ())
    cluster.declare_dead(7, 8, 9)
    cluster.refresh_gauges()
    assert database.unhealthy_reason() == ""
    assert comparison.problem() == (
        "6 ranges of meshproof, shop, system and timeseries would no longer survive the loss of us-east-1, "
        "such as range 1 (voters: 3 in us-east-1, 2 in us-east-2)"
    )
