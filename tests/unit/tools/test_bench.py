"""Tests for benchmark selection, reports and usage errors."""

from __future__ import annotations

import pytest

from tools import bench


def test_each_metric_has_one_experiment() -> None:
    assert [key for experiment in bench.EXPERIMENTS for key in experiment.keys] == list(bench.METRICS)


def test_json_has_medians_and_host() -> None:
    results = {"aws-calico": bench.ProfileResults({"lab_up_s": [4.0, 2.5, 3.0], "probes_per_s": [6000.4]})}
    data = bench.as_data(results, {"cores": 2})
    assert data == {"lab_up_s": 3.0, "probes_per_s": 6000, "profiles": {}, "growth": {}, "machine": {"cores": 2}}


def test_reports_profiles_and_stages() -> None:
    size = bench.LabSize(regions=2, nodes=3, per_node=4)
    results = {
        "aws-calico": bench.ProfileResults({"lab_up_s": [3.0]}, {size: {"facts_s": [1.0, 3.0], "execs": [90.0]}}),
        "azure-cilium": bench.ProfileResults({"lab_up_s": [5.0]}),
    }
    data = bench.as_data(results, {})
    assert (data["lab_up_s"], data["profiles"]) == (3.0, {"azure-cilium": {"lab_up_s": 5.0}})
    point = {"regions": 2, "nodes": 6, "pods": 24, "facts_s": 2.0, "execs": 90}
    assert data["growth"] == {"aws-calico": [point]}
    assert "| 2       | 6     | 24   | 2.0     | 90.0  |" in bench.as_markdown(results, {})


def test_later_profiles_skip_redundant_metrics() -> None:
    keys = {key for experiment in bench.select_experiments(None, first=False) for key in experiment.keys}
    assert keys == set(bench.METRICS) - {"agent_vs_exec", "suite_n0_s", "history_s", "history_mb"}
    assert [experiment.keys for experiment in bench.select_experiments(["suite_n0_s"], first=False)] == [
        ("suite_n0_s",)
    ]


def test_table_shows_budget_status() -> None:
    samples = {"lab_up_s": [3.5], "lab_down_s": [0.2], "probes_per_s": [12_000.0], "mesh_27_s": [1.0]}
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in bench.as_table(samples).splitlines()]
    met = {row[0]: row[-1] for row in rows[2:]}
    assert met == {"lab_up_s": "NO", "lab_down_s": "yes", "probes_per_s": "yes", "mesh_27_s": "-"}


@pytest.mark.parametrize("arguments", [["--only", "lab_upp"], ["--runs", "0"], ["--fast"], ["--profile", "gcp"]])
def test_usage_error_is_one_line(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as raised:
        bench.main(arguments)
    assert raised.value.code == 4
    assert len(capsys.readouterr().err.splitlines()) == 1
