"""Tests for the policy deletion judge (NET-POL-017)."""

from functools import partial
from itertools import product

import pytest

from analysis.core.plan import CLIENT
from analysis.core.verdict import Outcome
from analysis.facts import PolicyRemoval
from analysis.policy.judges.removal import judge_removal
from tests.unit.analysis.policy.judges.policy_world import (
    EAST,
    PARTICIPANTS,
    PLAN,
    REGIONS,
    SQL,
    WEST,
    passed,
    policies,
    role,
    stopped,
    stranger,
)

HEALTHY = (passed, stopped, passed)
uncontrolled = partial(stopped, control=False)


def judged(stages, target, regions=REGIONS):
    """Judge one flow with the given stages, along with healthy flows between all regions."""
    pairs = [(stranger(local), role(remote, CLIENT)) for local, remote in product(regions, repeat=2)]
    trials = (
        (*(healthy(*pair, SQL) for pair in pairs), stage(stranger(EAST), target, SQL))
        for healthy, stage in zip(HEALTHY, stages, strict=True)
    )
    return judge_removal(PLAN, policies(), PolicyRemoval(PARTICIPANTS, *trials)).outcome


@pytest.mark.parametrize(
    ("stages", "outcome"),
    [
        (HEALTHY, Outcome.MET),
        ((passed, stopped, stopped), Outcome.VIOLATED),
        ((stopped, stopped, stopped), Outcome.VIOLATED),
        ((passed, passed, passed), Outcome.INCONCLUSIVE),
        ((passed, uncontrolled, passed), Outcome.INCONCLUSIVE),
        ((passed, stopped, uncontrolled), Outcome.INCONCLUSIVE),
    ],
)
def test_before_during_and_after(stages, outcome):
    assert judged(stages, stranger(WEST)) is outcome


def test_denial_by_existing_policy_is_inconclusive():
    assert judged((stopped, stopped, stopped), role(WEST)) is Outcome.INCONCLUSIVE


def test_every_pair_of_regions_must_be_probed():
    assert judged(HEALTHY, stranger(WEST), REGIONS[1:]) is Outcome.INCONCLUSIVE
