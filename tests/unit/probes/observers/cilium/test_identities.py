"""NET-ROUTE-020 tells an identity that never arrives from one that is on its way."""

from dataclasses import replace
from datetime import timedelta

import pytest

from analysis.control_plane.sync import judge_known_identities
from analysis.core.plan import mesh_name
from analysis.core.verdict import Outcome
from analysis.parsers.cilium import ListedIdentity
from probes.observers.cilium.identities import missing_identities
from tests.unit.analysis.cilium_world import perfect_cilium

WORLD = perfect_cilium()
PLAN = replace(WORLD.plan, budgets=replace(WORLD.plan.budgets, convergence=timedelta(0)))
HOME, REMOTE = PLAN.regions[:2]


def listings(home, remote):
    return {
        (region.name, "node"): [ListedIdentity(number, mesh_name(HOME)) for number in numbers]
        for region, numbers in ((HOME, home), (REMOTE, remote))
    }


@pytest.mark.parametrize(
    ("home", "remote", "missing"),
    [
        pytest.param([1, 2], [1], (2,), id="still missing"),
        pytest.param([1, 2], [1, 9], (2,), id="a stale identity evens the count"),
        pytest.param([1, 2, 3], [1, 2], (), id="arrived, and the next is on its way"),
        pytest.param([1], [1], (), id="deleted meanwhile"),
        pytest.param([1, 2], [], None, id="the agent is not read again"),
        pytest.param([], [1], None, id="the allocating cluster is not read again"),
    ],
)
def test_a_second_reading_decides(home, remote, missing):
    found = missing_identities(PLAN, listings([1, 2], [1]), lambda: listings(home, remote))
    assert found.get((REMOTE.name, "node", mesh_name(HOME))) == missing


def test_agents_that_agree_are_read_once():
    assert not any(missing_identities(PLAN, listings([1], [1]), pytest.fail).values())


@pytest.mark.parametrize(
    ("missing", "outcome"), [((7,), Outcome.VIOLATED), (None, Outcome.INCONCLUSIVE), ((), Outcome.MET)]
)
def test_the_verdict_on_a_shorter_list(missing, outcome):
    first, *rest = WORLD.federation.identities
    identities = (replace(first, identities=first.identities - 1, missing=missing), *rest)
    federation = replace(WORLD.federation, identities=identities)
    assert judge_known_identities(PLAN, WORLD.inventory, federation).outcome is outcome
