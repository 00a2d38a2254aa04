"""Recordings with an edit, for a rule of diagnosis that no recorded run reaches. They have no manifest."""

from pathlib import Path

import pytest

from tests.cases.replays import replay_in_process

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent


def test_a_fault_between_regions_does_not_explain_a_component_within_one(tmp_path):
    """This is setup/aws-calico/setup-peering, edited so that calico-kube-controllers of us-east-1 is not Ready."""
    report = replay_in_process(HERE / "peering-missing+controllers-unready", tmp_path)

    causes = (report["root_cause"], *report["other_causes"])
    assert [cause["requirement"] for cause in causes] == ["NET-UNDR-011", "MESH-CP-001"]
