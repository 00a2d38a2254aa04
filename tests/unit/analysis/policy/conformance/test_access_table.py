"""Tests for the table of intended, predicted and observed access."""

from dataclasses import replace

from meshproof.analysis.policy.conformance.access_table import render_access_table
from meshproof.model.facts import PeerKind
from tests.unit.analysis.policy.conformance.policy_world import (
    EAST,
    OTHER_PORT,
    PLAN,
    REGIONS,
    WEST,
    enforcement,
    policies,
    policy_object,
    policy_spec,
    role,
    with_passed,
)

ROW = f"| database pods of {EAST} | database pods of {WEST} | TCP 8080, 26257 | TCP 8080, 26257 |"


def test_consistent_results_give_one_table():
    table = render_access_table(PLAN, policies(), enforcement())
    assert "Mismatches" not in table
    assert f"{ROW} TCP 8080, 26257 |" in table
    assert f"| database pods of {EAST} | DNS of {EAST} | TCP 53; UDP 53 |" in table
    assert f"| pods of {EAST} without a role | pods of {WEST} without a role | unspecified |" in table


def test_clusters_may_share_dns_address():
    participants = enforcement().participants
    shared = next(participant.address for participant in participants if participant.kind is PeerKind.DNS)
    same = tuple(
        replace(participant, address=shared) if participant.kind is PeerKind.DNS else participant
        for participant in participants
    )
    policy_facts = replace(
        policies(), objects=tuple(policy_object(region, with_local_dns(region)) for region in REGIONS)
    )
    table = render_access_table(PLAN, policy_facts, replace(enforcement(), participants=same))
    assert f"| database pods of {EAST} | DNS of {EAST} | TCP 53; UDP 53 | TCP 53; UDP 53 |" in table


def with_local_dns(region):
    """Return the region's policy with DNS egress limited to its own cluster."""
    spec = policy_spec(region)
    for rule in spec["egress"][:2]:
        rule["destination"] = rule["destination"] | {"nets": [str(PLAN.region(region).pod_cidr)]}
    return spec


def test_mismatches_come_first():
    table = render_access_table(PLAN, policies(), with_passed(enforcement(), role(EAST), role(WEST), OTHER_PORT))
    first = table.partition("## Consistent")[0]
    assert f"{ROW} TCP 8080, {OTHER_PORT}, 26257 |" in first
    assert first.count("\n| database") == 1


def test_unread_policies_give_no_prediction():
    table = render_access_table(PLAN, replace(policies(), endpoints=()), enforcement())
    assert "unknown" in table
    assert "Mismatches" not in table
