"""Mesh control plane: the stores, and what they hold."""

import pytest

from analysis.control_plane.datastore import judge_store_members, judge_store_port_apart, judge_stores_own


@pytest.mark.requirement("MESH-CP-003")
def test_stores_hold_their_own_state(plan, facts, require):
    require(judge_stores_own(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-013")
def test_stores_share_no_port(plan, facts, require):
    require(judge_store_port_apart(plan, facts.inventory, facts.federation))


@pytest.mark.requirement("MESH-CP-019")
def test_servers_are_members_with_a_majority_to_spare(plan, facts, require):
    require(judge_store_members(plan, facts.inventory))
