"""The default tier on a mesh whose policy selects no test pod."""

import json

from tests.lab.access import assert_run_tests_what_doctor_predicts


def test_a_run_tests_what_doctor_predicts(install, meshproof, tmp_path):
    # Only a real database pod can show that database-to-resolver is closed.
    file = install("probes", scope={"exclude": ["database.access", "NET-FLOW-002"]})
    assert_run_tests_what_doctor_predicts(meshproof, file, tmp_path)

    rows = {row["id"]: row for row in json.loads((tmp_path / "latest/compliance.json").read_text())["requirements"]}
    assert [rows[requirement]["verdict"] for requirement in ("NET-FLOW-001", "NET-FLOW-002")] == ["met", "inconclusive"]
    (check,) = rows["NET-FLOW-002"]["tests"]
    assert {finding["subject"].split()[0] for finding in check["findings"]} == {"database-to-resolver"}
