"""A replay in the test's own process has the result of one through pytest and its plugins."""

from pathlib import Path

import pytest

from tests.cases.replays import replay_in_process, replay_with_pytest

EXIT_CODES = {
    "incidents/aws-calico/down-api-server-refuses": 11,
    "incidents/aws-calico/down-kubelet-hangs": 1,
    "incidents/azure-cilium/down-region-off": 1,
    "setup/azure-cilium/setup-mesh-ca": 1,
}


def result_of(report):
    """Return the verdicts, the causes, and the screen without its first line and the path of the report."""
    verdicts = {row["id"]: row["verdict"] for row in report["requirements"] if row["verdict"] in ("met", "violated")}
    screen = [line for line in report["screen"][1:] if not line.startswith("Report ")]
    return verdicts, report["root_cause"], report["other_causes"], screen


@pytest.mark.parametrize(("name", "exit_code"), EXIT_CODES.items())
def test_both_replays_agree(name, exit_code, tmp_path, fast_python):
    recording = Path(__file__).parent / name

    in_process = replay_in_process(recording, tmp_path / "first", exit_code)
    with_pytest = replay_with_pytest(recording, "", tmp_path / "second", exit_code)

    assert result_of(in_process) == result_of(with_pytest)
