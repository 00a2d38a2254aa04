"""Mesh control plane: datastore contents and k3s embedded etcd."""

import pytest

from meshproof.analysis.control_plane.datastore import (
    judge_datastore_contents,
    judge_etcd_port_conflicts,
    judge_etcd_quorum,
)


@pytest.mark.requirement("MESH-CP-003")
def test_datastores_hold_local_state(plan, facts, require):
    require(judge_datastore_contents(plan, facts.federation))


@pytest.mark.requirement("MESH-CP-013")
def test_no_etcd_port_conflict(plan, facts, require):
    require(judge_etcd_port_conflicts(plan, facts.inventory, facts.federation))


@pytest.mark.requirement("MESH-CP-019")
def test_etcd_tolerates_member_loss(plan, facts, require):
    require(judge_etcd_quorum(plan, facts.inventory))
