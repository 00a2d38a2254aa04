"""Helpers for tests that use the account of `meshproof rbac`. See the fixture `install`."""

import json

from meshproof.kube.errors import ProbeError

NAMESPACE = "access-test"


def refusal(request, *arguments, **options):
    try:
        request(*arguments, **options)
    except ProbeError as error:
        return str(error)
    return ""


def assert_run_tests_what_doctor_predicts(meshproof, file, reports):
    doctor = meshproof("doctor", file, "--json")
    run = meshproof("run", file, "-n", "0", "--port-scan", "none", "--reports", reports)

    assert doctor.returncode == 0, doctor.stdout + doctor.stderr
    assert run.returncode == 0, run.stdout + run.stderr
    predicted = {row["id"]: row["prediction"] for row in json.loads(doctor.stdout)["requirements"]}
    for row in json.loads((reports / "latest/compliance.json").read_text())["requirements"]:
        actual = "tested" if row["verdict"] in ("met", "waived") else row["verdict"]
        assert predicted[row["id"]] in (actual, "conditional"), row["id"]
