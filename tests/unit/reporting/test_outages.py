"""What people are told of an outage besides verdicts: what the network showed, and whether recovery took too long."""

import csv
from dataclasses import replace

import pytest

from analysis.core.fleet import OutageMode
from analysis.facts import Moment, NameSample, PathSample, RouteSample
from analysis.survival.downtime import overdue
from analysis.survival.network import Fact, lapses
from reporting.figures.outage_timeline import draw
from reporting.outages import network_as_csv
from tests.unit.analysis.survival.outage_samples import BEGUN, HEALED, MEANWHILE, PLAN, A, B, C, moved, outage, without

LATE = HEALED + PLAN.budgets.rejoin.total_seconds() + 1


def seconds(sample, values):
    """A sample each second, of these values."""
    return tuple(sample(BEGUN - 2 + second, value) for second, value in enumerate(values))


SEEN = replace(
    outage(OutageMode.ISOLATION),
    paths=seconds(lambda at, well: PathSample(at, B, A, well), [True, True, True, False, False, True]),
    routes=seconds(lambda at, routes: RouteSample(at, B, A, routes), [3, 3, 3, 3, 1, 0])
    + seconds(lambda at, routes: RouteSample(at, B, C, routes), [2] * 6),
    names=seconds(lambda at, told: NameSample(at, B, A, *told), [("NOERROR", 1)] * 4 + [("SERVFAIL", 0)] * 2)
    + seconds(lambda at, told: NameSample(at, C, A, *told), [("NXDOMAIN", 0)] * 6),
)


def test_what_the_network_lost_is_told_on_one_clock():
    assert {lapse.fact: (lapse.region, lapse.remote, lapse.since, lapse.until) for lapse in lapses(SEEN)} == {
        Fact.PATHS: (B, A, 1.0, 3.0),
        Fact.ROUTES: (B, A, 2.0, None),
        Fact.NAMES: (B, A, 2.0, None),
    }


def test_the_table_has_every_look_at_the_network():
    rows = list(csv.DictReader(network_as_csv(SEEN).splitlines()))
    assert len(rows) == len(SEEN.paths) + len(SEEN.routes) + len(SEEN.names)
    last = {(row["fact"], row["region"], row["remote"]): (row["at_s"], row["got"], row["seen"]) for row in rows}
    assert last["names", B, A] == ("3.000", "nothing", "SERVFAIL, 0 A records")
    assert last["names", C, A] == ("3.000", "some", "NXDOMAIN, 0 A records")
    assert last["routes", B, C] == ("3.000", "all", "2 routes")


def test_the_figure_shows_names_below_paths_and_routes_and_what_there_is_to_remark():
    figure = draw(PLAN, replace(SEEN, remarks=("the machine was busy",)))
    assert figure.index(">Paths<") < figure.index(">Routes<") < figure.index(">Names<")
    assert "SERVFAIL" in figure
    assert "the machine was busy" in figure


@pytest.mark.parametrize(
    ("made", "late"),
    [
        (outage(), False),
        (outage(OutageMode.ISOLATION), False),
        (outage(OutageMode.POWER, (B, C), away=dict.fromkeys((A, B, C), MEANWHILE)), False),
        (without(outage(), Moment.WHOLE), True),
        (moved(outage(), Moment.WHOLE, LATE), True),
        (outage(away={A: MEANWHILE, B: MEANWHILE}), True),
        (outage(away={B: (BEGUN, BEGUN + 35)}), True),
        (outage(OutageMode.POD_EACH, (A, B, C), away={B: MEANWHILE}), True),
    ],
)
def test_recovery_is_overdue_once_a_budget_is_over(made, late):
    assert overdue(PLAN, made) is late
