"""The start-up stages of a lab."""

from meshproof.lab.runtime.stages import Stage, StageRecord, milestones, record


def test_failure_is_final(tmp_path):
    file = tmp_path / "stages"
    for seconds, stage in enumerate((Stage.FABRIC, Stage.FAILED, Stage.API)):
        record(file, StageRecord(stage, seconds, ""))
    assert [milestone.stage for milestone in milestones(file)] == [Stage.FABRIC, Stage.API, Stage.FAILED]
