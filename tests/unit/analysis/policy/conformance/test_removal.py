"""Tests for the policy deletion judge (NET-POL-017)."""

from functools import partial
from itertools import product

import pytest

from meshproof.model.facts import PolicyRemoval
from meshproof.model.plan import CLIENT
from meshproof.model.verdict import Outcome
from meshproof.suites.policy.test_propagation import check_removal
from tests.unit.analysis.policy.conformance.policy_world import (
    EAST,
    PARTICIPANTS,
    PLAN,
    REGIONS,
    SQL,
    WEST,
    blocked,
    no_role,
    passed,
    policies,
    role,
)

HEALTHY = (passed, blocked, passed)
uncontrolled = partial(blocked, control=False)


def run_judge(stages, target, regions=REGIONS):
    """Judge one flow with the given stages, along with healthy flows between all regions."""
    pairs = [(no_role(local), role(remote, CLIENT)) for local, remote in product(regions, repeat=2)]
    trials = (
        (*(healthy(*pair, SQL) for pair in pairs), stage(no_role(EAST), target, SQL))
        for healthy, stage in zip(HEALTHY, stages, strict=True)
    )
    return check_removal(PLAN, policies(), PolicyRemoval(PARTICIPANTS, *trials)).outcome


@pytest.mark.parametrize(
    ("stages", "outcome"),
    [
        (HEALTHY, Outcome.MET),
        ((passed, blocked, blocked), Outcome.VIOLATED),
        ((blocked, blocked, blocked), Outcome.VIOLATED),
        ((passed, passed, passed), Outcome.INCONCLUSIVE),
        ((passed, uncontrolled, passed), Outcome.INCONCLUSIVE),
        ((passed, blocked, uncontrolled), Outcome.INCONCLUSIVE),
    ],
)
def test_before_during_and_after(stages, outcome):
    assert run_judge(stages, no_role(WEST)) is outcome


def test_denial_by_existing_policy_is_inconclusive():
    assert run_judge((blocked, blocked, blocked), role(WEST)) is Outcome.INCONCLUSIVE


def test_every_pair_of_regions_must_be_probed():
    assert run_judge(HEALTHY, no_role(WEST), REGIONS[1:]) is Outcome.INCONCLUSIVE
