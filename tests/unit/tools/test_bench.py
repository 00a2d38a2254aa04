"""Tests for the benchmark's ratios, relay, baseline export and usage errors."""

import asyncio
import socket
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from pkgutil import resolve_name

import pytest

from tests.trials import bench
from tests.trials.bench_checkout import BenchError, count_pod_creations, export_baseline
from tests.trials.bench_down import down_ratios
from tests.trials.bench_relay import start_relay
from tests.unit.probes.request_counter import WRAPPERS


def test_ratio_is_below_one_for_an_improvement() -> None:
    results = bench.Bench(
        "aws-calico",
        before={"suites_s": [30.0, 50.0, 36.0], "events_exit": [0]},
        after={"suites_s": [12.0], "kubeadm_up_s": [91.0], "events_exit": [0]},
    )
    metrics = bench.as_data(results, {})["metrics"]
    assert {key: row["ratio"] for key, row in metrics.items() if "ratio" in row} == {"suites_s": 0.33}


def test_nothing_is_compared_without_a_baseline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bench.Checkout, "run", lambda *_: bench.Timing("", 7, 0, 0))
    results = bench.Bench("aws-calico", after={"test_s": [5, 6]})
    assert list(results.make("test")) == [(results.after, {"test_s": 7})]
    assert bench.as_markdown(bench.as_data(results, {})).endswith("| test_s | `make test` | 5.5 | 5, 6 |\n")


def test_runs_with_something_down_are_compared_by_their_medians() -> None:
    before = {"down_healthy_s": [100.0], "down_kubelet_s": [300.0, 400.0, 900.0]}
    before |= {"down_port_s": [200.0], "down_unplugged_s": [150.0]}
    after = {
        "down_port_s": [60.0],
        "down_unplugged_s": [75.0],
        "down_healthy_s": [80.0],
        "down_kubelet_s": [100.0],
        "down_kubelet_first_s": [4.0],
        "down_region_s": [96.0],
    }
    ratios = down_ratios(before, after)
    assert list(ratios.values()) == [0.8, 0.3, 0.5, 0.25, 0.01, 1.2]
    assert ratios.keys() | after.keys() <= bench.METRICS.keys()
    assert down_ratios({}, after) == {"down_region_growth": 1.2}


def test_report_names_changed_verdicts() -> None:
    changes = bench.changed_verdicts(
        {"A": "met", "B": "met", "C": "met"}, {"A": "met", "B": "violated", "D": "met", "E": "violated"}
    )
    report = bench.as_markdown(bench.as_data(bench.Bench("aws-calico", {}, {"suites_s": [1.0]}, changes), {}))
    assert report.endswith("baseline: B (met, now violated); C (met, now absent); E (absent, now violated).\n")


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


def test_missing_baseline_is_explained(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHPROOF_CACHE", str(tmp_path))
    with pytest.raises(BenchError, match=r"1111111 is not in .* --unshallow"):
        export_baseline("1" * 40)
    assert not list(tmp_path.iterdir())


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
