"""NET-ROUTE-020 distinguishes missing identities from those that are still propagating."""

from dataclasses import replace
from datetime import timedelta

import pytest

from meshproof.analysis.parsers.cilium import ListedIdentity
from meshproof.model.plan import mesh_name
from meshproof.model.verdict import Outcome
from meshproof.probes.observers.cilium.federation import missing_identities
from meshproof.suites.routing.test_sync import test_identities_are_synchronized
from tests.unit.analysis.cilium_world import perfect_cilium

WORLD = perfect_cilium()
PLAN = replace(WORLD.plan, budgets=replace(WORLD.plan.budgets, convergence=timedelta(0)))
LOCAL, REMOTE = PLAN.regions[:2]


def listings(local, remote):
    return {
        (region.name, "node"): [ListedIdentity(number, mesh_name(LOCAL)) for number in numbers]
        for region, numbers in ((LOCAL, local), (REMOTE, remote))
    }


@pytest.mark.parametrize(
    ("local", "remote", "missing"),
    [
        pytest.param([1, 2], [1], (2,), id="still missing"),
        pytest.param([1, 2], [1, 9], (2,), id="a stale identity evens the count"),
        pytest.param([1, 2, 3], [1, 2], (), id="arrived, and the next is propagating"),
        pytest.param([1], [1], (), id="deleted meanwhile"),
        pytest.param([1, 2], [], None, id="the agent is not read again"),
        pytest.param([], [1], None, id="the allocating cluster is not read again"),
    ],
)
def test_second_sample_decides(local, remote, missing):
    result = missing_identities(PLAN, listings([1, 2], [1]), lambda: listings(local, remote))
    assert result.get((REMOTE.name, "node", mesh_name(LOCAL))) == missing


def test_consistent_agents_are_sampled_once():
    assert not any(missing_identities(PLAN, listings([1], [1]), pytest.fail).values())


@pytest.mark.parametrize(
    ("missing", "outcome"), [((7,), Outcome.VIOLATED), (None, Outcome.INCONCLUSIVE), ((), Outcome.MET)]
)
def test_verdict_for_shorter_list(missing, outcome):
    first, *rest = WORLD.federation.identities
    identities = (replace(first, identities=first.identities - 1, missing=missing), *rest)
    federation = replace(WORLD.federation, identities=identities)
    assert test_identities_are_synchronized(PLAN, WORLD.inventory, federation).outcome is outcome
