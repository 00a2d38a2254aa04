"""Test the detection of zone configurations that confine replicas to too few regions."""

import pytest

from meshproof.analysis.formation.placement import find_restricting_zone
from meshproof.model.facts import ZoneConfiguration

DEFAULT = """ALTER RANGE default CONFIGURE ZONE USING
\trange_min_bytes = 134217728,
\tnum_replicas = 3,
\tconstraints = '[]',
\tlease_preferences = '[]'"""
EVERYWHERE = "constraints = '{+region=a: 1, +region=b: 1, +region=c: 1}'"


@pytest.mark.parametrize(
    ("settings", "target"),
    [
        ({}, ""),
        ({"RANGE default": "num_replicas = 1, constraints = '[]'"}, "RANGE default"),
        ({"DATABASE shop": "num_replicas = 1"}, "DATABASE shop"),
        ({"DATABASE shop": "constraints = '[+region=a]'"}, "DATABASE shop"),
        ({"DATABASE shop": "constraints = '{+region=a: 2, +region=b: 1}'"}, "DATABASE shop"),
        ({"DATABASE shop": "constraints = '{+region=a: 1}'"}, ""),
        ({"DATABASE shop": f"num_replicas = 5, num_voters = 5, {EVERYWHERE}, voter_constraints = '[+region=a]'"}, ""),
        ({"DATABASE shop": f"num_replicas = 1, {EVERYWHERE}", "TABLE shop.public.orders": "num_replicas = 3"}, ""),
        ({"DATABASE bank": "num_replicas = 1"}, ""),
    ],
)
def test_most_specific_setting_applies(settings, target):
    zones = [ZoneConfiguration(name, statement) for name, statement in ({"RANGE default": DEFAULT} | settings).items()]
    assert find_restricting_zone("shop.orders", 3, zones) == target
