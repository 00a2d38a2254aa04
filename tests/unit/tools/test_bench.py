"""Tests for the benchmark's report, relay and usage errors."""

import asyncio
import json
import socket
from contextlib import closing, nullcontext
from datetime import timedelta
from pathlib import Path
from pkgutil import resolve_name
from unittest.mock import Mock

import pytest

from tests.paths import ROOT
from tests.trials import bench
from tests.trials.bench_commands import count_pod_creations
from tests.trials.bench_relay import start_relay
from tests.unit.probes.request_counter import WRAPPERS


def test_report_has_the_median_and_the_samples() -> None:
    results = bench.Bench("aws-calico", {"init_cpu_s": [5, 6]})
    assert bench.as_markdown(bench.as_data(results, {})).endswith("| init_cpu_s | its CPU time | 5.5 | 5, 6 |\n")


def test_report_names_failed_requirements() -> None:
    verdicts = {"A": "met", "B": "violated", "C": "not-tested", "D": "inconclusive"}
    failed = bench.failed_verdicts({"requirements": [{"id": name, "verdict": verdicts[name]} for name in verdicts]})
    report = bench.as_markdown(bench.as_data(bench.Bench("aws-calico", {"suites_s": [1.0]}, failed), {}))
    assert report.endswith("failed: B (violated), D (inconclusive).\n")


def test_a_run_keeps_the_stored_results_and_compares_medians(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stored, written = ROOT / "reports/bench.json", tmp_path / "reports/bench.json"
    written.parent.mkdir()
    stored.copy(written)
    samples = [{"down_healthy_s": 80}, *({"down_region_s": seconds} for seconds in (90, 96, 300))]
    monkeypatch.setattr(bench, "ROOT", tmp_path)
    monkeypatch.setattr(bench, "describe_host", lambda: {"cpu": "test"})
    monkeypatch.setattr(bench, "signal", Mock())
    monkeypatch.setattr(bench.Bench, "_lab", lambda _: nullcontext(("lab", None)))
    monkeypatch.setattr(bench.bench_down, "measure_down", lambda *_: samples)

    assert bench.main(["--only", "down"]) == 0

    metrics = json.loads(written.read_text())["metrics"]
    assert metrics["down_region_growth"] == {"median": 1.2, "samples": [1.2]}
    assert metrics.keys() >= json.loads(stored.read_text())["metrics"].keys()


@pytest.mark.parametrize(
    "other", [{"dry_run": "All"}, {"code": "403"}, {"subresource": "binding"}, {"resource": "services"}]
)
def test_only_created_pods_are_counted(other: dict[str, str]) -> None:
    line = (
        'apiserver_request_total{{code="{code}",component="apiserver",dry_run="{dry_run}",group="",'
        'resource="{resource}",scope="resource",subresource="{subresource}",verb="POST",version="v1"}} 7\n'
    )
    created = {"code": "201", "dry_run": "", "resource": "pods", "subresource": ""}
    assert count_pod_creations(line.format_map(created) + line.format_map(created | other)) == 7


@pytest.mark.parametrize("name", WRAPPERS)
def test_counted_functions_exist(name: str) -> None:
    assert callable(resolve_name(name))


def test_relay_forwards_both_directions_and_end_of_stream() -> None:
    def exchange(server: socket.socket, port: int) -> None:
        with socket.create_connection(("127.0.0.1", port)) as client, server.accept()[0] as peer:
            for sender, receiver in ((client, peer), (peer, client)):
                sender.sendall(b"data")
                sender.shutdown(socket.SHUT_WR)
                assert receiver.recv(5, socket.MSG_WAITALL) == b"data"

    async def relay_to(server: socket.socket) -> None:
        relay = await start_relay("127.0.0.1", 0, server.getsockname()[1], timedelta(milliseconds=2))
        with closing(relay):
            await asyncio.to_thread(exchange, server, relay.sockets[0].getsockname()[1])

    with socket.create_server(("127.0.0.1", 0)) as server:
        asyncio.run(relay_to(server))


@pytest.mark.parametrize("arguments", [["--only", "suite"], ["--runs", "0"], ["--fast"], ["--profile", "gcp"]])
def test_usage_error_is_one_line(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as raised:
        bench.main(arguments)
    assert raised.value.code == 4
    assert len(capsys.readouterr().err.splitlines()) == 1
