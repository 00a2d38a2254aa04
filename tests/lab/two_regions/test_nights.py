"""A series of nights with a real API server: a pass, an edit, two red nights, and the undo as it is printed."""

import json

import pytest

from tests.trials.faults.model import Patch
from tests.trials.remedies import RunPrinted

POOL = "/apis/crd.projectcalico.org/v1/ippools/default-ipv4-ippool"


@pytest.mark.changes_lab
def test_an_edit_is_named_until_it_is_undone(install, meshproof, admin, tmp_path, request):
    file, region = install("read-only", scope={"exclude": ["database.access"]}), admin.plan.regions[0].name

    def night(code, *options):
        run = meshproof("run", file, "--reports", tmp_path, *options)
        assert run.returncode == code, run.stdout + run.stderr
        return " ".join(run.stdout.split()), json.loads((tmp_path / "latest/compliance.json").read_text())

    _, passed = night(0)
    step = Patch(region, POOL, {"spec": {"ipipMode": "Never", "blockSize": 25}})
    saved = step.apply(admin)
    request.addfinalizer(lambda: step.heal(admin, saved))
    (screen, first), (_, second) = night(1, "-n", "2"), night(1)

    assert f"changed since the last pass: {region}: IPPool default-ipv4-ippool, spec.blockSize: 26 -> 25" in screen
    assert [report["drift"]["baseline"] for report in (first, second)] == [passed["run"]["id"]] * 2
    assert [report["failing_since"] for report in (first, second)] == [None, first["run"]["start"]]
    (edit,) = second["drift"]["edits"]
    assert [field["path"] for field in edit["fields"]] == ["spec.blockSize", "spec.ipipMode"]
    assert edit["manager"]
    assert second["drift"]["objects_not_compared"] == []

    RunPrinted(edit["undo"]).apply(admin)

    assert night(0)[1]["drift"]["edits"] == []
