"""Truncated output is a transport error, regardless of the exit status."""

from contextlib import nullcontext
from dataclasses import replace
from datetime import timedelta
from unittest.mock import MagicMock, Mock

import pytest

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError, ExecFailed, ProbeError
from meshproof.kube.exec import ExecResult, run_to_completion
from meshproof.kube.retries import ATTEMPTS, RequestPolicy
from meshproof.model.facts import Database
from meshproof.probes.observers.formation import database
from meshproof.probes.observers.mtu.encapsulation import _EncapsulationObserver
from meshproof.probes.runtime.agent_client import run_agent

WITHIN = timedelta(seconds=10)
LOG = [f"2026-01-01T00:00:0{second}.000000000Z {text}\n" for second, text in enumerate(["down", "up", "down", "up"])]


@pytest.fixture
def api(make_api):
    with make_api() as double:
        double.objects["/api/v1/namespaces/a/pods/b"] = {"metadata": {}, "status": {"phase": "Running"}}
        yield double


@pytest.fixture
def cluster(api, tmp_path):
    cluster = Cluster(api.handle(tmp_path))
    yield cluster
    cluster.close()


def shell(pod, script, keep=None):
    def run(command):
        result = pod.exec("", "", command, within=WITHIN)
        return replace(result, stdout=result.stdout[:keep])

    return run_to_completion("east/pod", ["/bin/sh", "-c", script, "sh", "argument"], run)


def test_script_keeps_arguments_output_and_exit_code(pod):
    assert shell(pod, 'printf "$1"; echo why >&2; exit 3 # comment') == ExecResult(3, b"argument", b"why\n")


@pytest.mark.parametrize("keep", [0, 2, 4, 8, -1])
def test_truncated_output_is_an_error(pod, keep):
    with pytest.raises(ExecFailed, match=r"east/pod: incomplete output .*exit code 0"):
        shell(pod, "echo one; echo two", keep)


def test_killed_script_is_an_error(pod):
    with pytest.raises(ExecFailed, match="exit code 137"):
        shell(pod, "echo one; sh -c 'kill -9 $$'")


def test_cluster_exec_detects_truncation(api, cluster):
    api.behave = api.finish(0, b"one\n")
    with pytest.raises(ExecFailed, match="incomplete output"):
        cluster.exec("a", "b", ["sh", "-c", "echo one; echo two"], within=WITHIN)


def read_log(cluster, last, lines):
    cluster._text = lambda _path, query: last if query.get("tailLines") == "1" else "".join(lines)
    return cluster.text("/log")


@pytest.mark.parametrize("lines", [[], LOG[:1], LOG[:2], [*LOG[:2], LOG[2][:-2]]])
@pytest.mark.usefixtures("no_backoff")
def test_truncated_log_is_an_error(cluster, lines):
    with pytest.raises(ApiError, match="truncated"):
        read_log(cluster, LOG[2], lines)


def test_log_may_be_empty_grow_or_rotate(cluster):
    assert read_log(cluster, "", []) == ""
    assert read_log(cluster, LOG[2], LOG[:3]) == "down\nup\ndown\n"
    assert read_log(cluster, LOG[2], LOG[3:]) == "up\n"


def test_take_counters_is_not_retried(api, cluster):
    api.exec_status = 500
    with pytest.raises(ExecFailed):
        run_agent(cluster, "a", "b", [{"op": "take_counters", "name": "listeners"}], within=WITHIN)
    assert len(api.execs) == 1


@pytest.mark.parametrize("second", ["", "the relay ended"])
@pytest.mark.usefixtures("no_backoff")
def test_database_facts_from_a_failed_tunnel_are_discarded(monkeypatch, second):
    facts, mesh = [Database(str(number)) for number in range(ATTEMPTS)], MagicMock(cancelled=False, regions=("a",))
    mesh.cluster().policy = RequestPolicy()
    monkeypatch.setattr(
        database, "open_database", Mock(side_effect=[Mock(observe=Mock(return_value=f)) for f in facts])
    )
    monkeypatch.setattr(database.Tunnels, "failure", Mock(side_effect=["the relay ended", *[second] * ATTEMPTS]))
    with pytest.raises(ProbeError, match=second) if second else nullcontext():
        assert database.observe_database(mesh, MagicMock()) == facts[1]


def test_send_failure_is_not_packet_loss():
    survey, packet = _EncapsulationObserver(MagicMock(fleet=MagicMock(full_mesh_limit=100)), MagicMock()), Mock()
    errors = survey._send_errors({packet.sender: ExecFailed("the stream broke")}, [packet])
    assert survey._injection_result(packet, errors, {packet.pod: set()}, {}).arrived is None
