"""The table that an auditor reads: what is open between whom, with what differs on top."""

from dataclasses import replace

from analysis.facts import Party
from analysis.policy.judges.access_table import openings_table
from tests.unit.analysis.policy.judges.policy_world import (
    EAST,
    OTHER_PORT,
    PLAN,
    REGIONS,
    WEST,
    enforcement,
    opened,
    policies,
    policy_object,
    policy_spec,
    role,
)

ROW = f"| database pods of {EAST} | database pods of {WEST} | TCP 8080, 26257 | TCP 8080, 26257 |"


def test_where_all_agree_there_is_one_table():
    table = openings_table(PLAN, policies(), enforcement())
    assert "differ" not in table
    assert f"{ROW} TCP 8080, 26257 |" in table
    assert f"| database pods of {EAST} | DNS of {EAST} | TCP 53; UDP 53 |" in table
    assert f"| pods of {EAST} without a role | pods of {WEST} without a role | not spoken of |" in table


def test_clusters_may_have_their_dns_at_the_same_address():
    everybody = enforcement().participants
    shared = next(each.address for each in everybody if each.party is Party.DNS)
    same = tuple(replace(each, address=shared) if each.party is Party.DNS else each for each in everybody)
    said = replace(policies(), objects=tuple(policy_object(region, with_own_dns(region)) for region in REGIONS))
    table = openings_table(PLAN, said, replace(enforcement(), participants=same))
    assert f"| database pods of {EAST} | DNS of {EAST} | TCP 53; UDP 53 | TCP 53; UDP 53 |" in table


def with_own_dns(region):
    """The region's policy, which lets out to the DNS of its own cluster alone."""
    spec = policy_spec(region)
    for rule in spec["egress"][:2]:
        rule["destination"] = rule["destination"] | {"nets": [str(PLAN.region(region).pod_cidr)]}
    return spec


def test_what_differs_comes_first():
    table = openings_table(PLAN, policies(), opened(enforcement(), role(EAST), role(WEST), OTHER_PORT))
    first = table.partition("## As meant, as said")[0]
    assert f"{ROW} TCP 8080, {OTHER_PORT}, 26257 |" in first
    assert first.count("\n| database") == 1


def test_objects_that_nobody_read_say_nothing():
    table = openings_table(PLAN, replace(policies(), endpoints=()), enforcement())
    assert "not read" in table
    assert "differ" not in table
