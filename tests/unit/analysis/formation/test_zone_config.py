"""Zone configurations as `SHOW ALL ZONE CONFIGURATIONS` words them, and whether they keep data in too few regions."""

import pytest

from analysis.facts import ZoneConfiguration
from analysis.formation.zone_config import narrowed_by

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
def test_the_nearest_setting_tells_whether_fewer_regions_are_asked_for(settings, target):
    zones = [ZoneConfiguration(whose, said) for whose, said in ({"RANGE default": DEFAULT} | settings).items()]
    assert narrowed_by("shop.orders", 3, zones) == target
