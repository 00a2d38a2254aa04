"""Deleting a NetworkPolicy restores connectivity."""

import pytest

from meshproof.analysis.policy.judges.removal import judge_removal


@pytest.mark.requirement("NET-POL-017")
@pytest.mark.needs("policy", "disruption")
@pytest.mark.disruptive
def test_policy_deletion_restores_connectivity(plan, facts, policy_removal, evidence, require):
    evidence.json("connections.json", policy_removal)
    require(judge_removal(plan, facts.policies, policy_removal))
