"""The default tier on a mesh whose policy selects no test pod."""

import yaml

from tests.lab.access import assert_run_tests_what_doctor_predicts


def test_a_run_tests_what_doctor_predicts(lab, install, meshproof, tmp_path):
    declared = yaml.safe_load(lab.folder.environment.read_text())["flows"]
    # Only a real database pod can show that this flow is closed.
    flows = [each for each in declared if each["name"] != "database-to-resolver"]
    file = install("probes", scope={"exclude": ["database.access"]}, flows=flows)
    assert_run_tests_what_doctor_predicts(meshproof, file, tmp_path)
