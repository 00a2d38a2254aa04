"""The agent client and the Kubernetes client, against API servers with exec v4 and v5."""

import gc
import json
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
import yaml

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError, DeadlineExceeded, ExecFailed, KubeconfigError, PodGone
from meshproof.kube.exec import ExecResult
from meshproof.model.fleet import ClusterHandle
from meshproof.probes.runtime.agent_bundle import _compile_program
from meshproof.probes.runtime.agent_client import (
    COMMAND,
    AgentCrashed,
    agent_program,
    column,
    framed,
    read_result,
    run_agent,
)

WITHIN = timedelta(seconds=5)
POD = "/api/v1/namespaces/meshproof/pods/alpha"
V4_ONLY = ("v4.channel.k8s.io",)
PLAN = {"deadline": 5.0, "control": None, "enter": None, "operations": [{"op": "kernel"}]}
REQUEST = framed(json.dumps(PLAN).encode())
PLAN_SIZE = len(b"\x1eDATA 1 %d\n" % len(REQUEST) + REQUEST)
RESULT = {"operations": [{"ok": 1}], "control_failure": ""}


def framed_result(result=RESULT):
    body = json.dumps(result).encode()
    return b"noise before\n\x1eRESULT %d " % len(body) + body + b"\n"


@pytest.fixture(params=[("v5.channel.k8s.io", *V4_ONLY), V4_ONLY], ids=["v5", "v4"])
def api(request, make_api):
    with make_api(request.param) as double:
        double.objects[POD] = {"metadata": {"name": "alpha"}, "status": {"phase": "Running"}}
        yield double


@pytest.fixture
def cluster(api, tmp_path):
    cluster = Cluster(api.handle(tmp_path))
    yield cluster
    cluster.close()


def agent(cluster, within=WITHIN):
    return run_agent(cluster, "meshproof", "alpha", [{"op": "kernel"}], within=within)


def test_reassembles_frames(api, cluster):
    api.behave = api.finish(0, framed_result(), frame=7)
    run = agent(cluster)
    assert run.operations == ({"ok": 1},)
    assert run.retries == 0


@pytest.fixture
def frequent_thread_switches():
    """Force frequent thread switches by yielding the GIL on every garbage collection."""

    def pause(_phase, _info):
        time.sleep(0)

    threshold = gc.get_threshold()
    gc.callbacks.append(pause)
    gc.set_threshold(50)
    yield
    gc.set_threshold(*threshold)
    gc.callbacks.remove(pause)


@pytest.mark.slow
def test_agent_program_is_thread_safe(frequent_thread_switches):
    for _ in range(5):
        _compile_program.cache_clear()
        with ThreadPoolExecutor(4) as threads:
            programs = set(threads.map(lambda _: agent_program(), range(4)))
        assert len(programs) == 1


def test_sends_program_and_request_on_stdin(api, cluster):
    received = []

    async def behave(socket):
        received.append(await api.read_stdin(socket, len(agent_program()) + PLAN_SIZE))
        await api.finish(0, framed_result())(socket)

    api.behave = behave
    agent(cluster)
    plan = json.loads(received[0][len(agent_program()) :].split(b"\n", 2)[2])
    assert plan == PLAN
    assert sum(map(len, api.execs[0][1])) < 1000, "the program must not be sent in the URL"


def test_preserves_binary_output(api, cluster):
    data = bytes(range(256)) * 50
    api.behave = api.finish(0, data, b"\xff\xfe", frame=1000)
    result = cluster.exec("meshproof", "alpha", ["cat"], within=WITHIN)
    assert (result.exit_code, result.stdout, result.stderr) == (0, data, b"\xff\xfe")


def test_nonzero_exit(api, cluster):
    api.behave = api.finish(3, b"", b"Traceback: boom")
    assert cluster.exec("meshproof", "alpha", ["false"], within=WITHIN).exit_code == 3
    with pytest.raises(AgentCrashed, match="exited with code 3: Traceback: boom"):
        agent(cluster)


@pytest.mark.usefixtures("no_backoff")
def test_retries_stream_without_status(api, cluster):
    attempts = []

    async def behave(socket):
        attempts.append(socket)
        if len(attempts) < 3:
            await socket.close()
        else:
            await api.finish(0, framed_result())(socket)

    api.behave = behave
    assert agent(cluster).retries == 2


@pytest.mark.usefixtures("no_backoff")
def test_fails_after_retries(api, cluster):
    async def behave(socket):
        await socket.send_bytes(b"\x01half a res")
        await socket.close()

    api.behave = behave
    with pytest.raises(ExecFailed, match="without a status"):
        agent(cluster)


def test_deleted_pod_is_not_retried(api, cluster):
    async def behave(socket):
        del api.objects[POD]
        await socket.close()

    api.behave = behave
    with pytest.raises(PodGone, match="no longer exists"):
        agent(cluster)
    assert len(api.execs) == 1


def test_missing_pod_raises_pod_gone(api, cluster):
    api.exec_status = 404
    del api.objects[POD]
    with pytest.raises(PodGone):
        agent(cluster)


def test_exec_defaults_to_first_container(api, cluster):
    api.containers = ["cockroachdb", "log-shipper"]
    assert cluster.exec("meshproof", "alpha", ["true"], within=WITHIN).exit_code == 0
    assert api.exec_container == "cockroachdb"


def test_refused_exec_includes_server_message(api, cluster):
    api.exec_status = 403
    with pytest.raises(ExecFailed, match="refused with 403: exec is not possible"):
        agent(cluster)


def test_exec_times_out(api, cluster):
    async def behave(socket):
        await socket.receive()
        while not socket.closed:
            await socket.receive()

    api.behave = behave
    cluster.policy.timeout = timedelta(0)
    with pytest.raises(DeadlineExceeded):
        cluster.exec("meshproof", "alpha", ["sleep"], within=timedelta(seconds=0.3), stdin=b"x")


@pytest.mark.parametrize(
    ("stdout", "message"),
    [
        (b"nothing framed", "without a result"),
        (b"\x1eRESULT 999 {}", "truncated"),
        (b"\x1eRESULT many {}", "without a result"),
    ],
)
def test_invalid_result_is_a_failed_exec(stdout, message):
    with pytest.raises(ExecFailed, match=message):
        read_result("alpha", ExecResult(0, stdout, b""))


def test_decodes_columns():
    batch = {
        "count": 3,
        "columns": {
            "outcome": {"values": ["open", "dropped"], "index": [0, 1, 0]},
            "ttl": {"values": [62], "index": None},
        },
    }
    assert column(batch, "outcome") == ["open", "dropped", "open"]
    assert column(batch, "ttl") == [62, 62, 62]


def test_falls_back_to_source_on_other_python(make_pod, monkeypatch):
    _compile_program.cache_clear()
    monkeypatch.setattr("meshproof.probes.runtime.agent_bundle.MAGIC_NUMBER", b"\0\0\0\0")
    monkeypatch.setattr("meshproof.probes.runtime.agent_bundle.compile", lambda *_, **__: "1/0", raising=False)
    try:
        assert make_pod().run({"op": "kernel"}).operations[0]["links"]
    finally:
        _compile_program.cache_clear()


def test_crash_names_the_exception(make_pod):
    with pytest.raises(AgentCrashed, match=r"the probe agent raised ValueError at \S*run\b"):
        make_pod().run({"op": "no such operation"})


# --- requests ---------------------------------------------------------------------------------------------------------


def test_lists_are_raw_json(api, cluster):
    api.objects["/api/v1/nodes"] = {"items": [{"metadata": {"name": "n"}, "strange": True}]}
    assert cluster.items("/api/v1/nodes") == [{"metadata": {"name": "n"}, "strange": True}]


def test_watch_resumes_until_version_expires(api, cluster):
    node = {"metadata": {"resourceVersion": "1"}}
    bodies = [node | {"items": [node]}, {"type": "DELETED", "object": node}, {"type": "ERROR", "object": {"code": 410}}]
    api.responses["/api/v1/nodes"] = [(200, body) for body in bodies]
    events = cluster.watch("/api/v1/nodes", within=WITHIN)
    assert [next(events), next(events)] == [("ADDED", node), ("DELETED", node)]
    with pytest.raises(ApiError, match="410"):
        next(events)


@pytest.mark.parametrize("response", [(302, {}), (200, [])])
@pytest.mark.usefixtures("no_backoff")
def test_rejects_redirect_and_non_object_body(api, cluster, response):
    api.responses["/api/v1/nodes"] = [response] * 4
    with pytest.raises(ApiError):
        cluster.items("/api/v1/nodes")


@pytest.mark.usefixtures("no_backoff")
def test_retries_transient_errors(api, cluster):
    api.objects["/api/v1/nodes"] = {"items": []}
    api.responses["/api/v1/nodes"] = [(503, {"message": "busy"}), (429, {"message": "slow down"})]
    assert cluster.items("/api/v1/nodes") == []
    assert cluster.policy.retries == 2


def test_does_not_retry_403(api, cluster):
    api.responses["/api/v1/nodes"] = [(403, {"message": "nodes is forbidden"})] * 2
    with pytest.raises(ApiError, match="us-east-1 returned 403: nodes is forbidden"):
        cluster.items("/api/v1/nodes")
    assert len(api.requests) == 1


def test_connection_error_is_unwrapped(api, tmp_path):
    handle = api.handle(tmp_path)
    path = tmp_path / "kubeconfig"
    path.write_text(path.read_text().replace(str(api.port), "1"))
    with pytest.raises(ApiError, match=r"did not respond: .*Connection refused") as caught:
        Cluster(handle).items("/api/v1/nodes")
    assert "Max retries" not in str(caught.value)


def test_rejects_insecure_skip_tls_verify(api, tmp_path):
    handle = api.handle(tmp_path)
    path = tmp_path / "kubeconfig"
    config = yaml.safe_load(path.read_text())
    config["clusters"][0]["cluster"] |= {"insecure-skip-tls-verify": True}
    path.write_text(yaml.safe_dump(config))
    with pytest.raises(KubeconfigError, match="certificates are always verified"):
        Cluster(handle)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (None, "does not exist"),
        ("apiVersion: v1\nkind: Config\ncontexts: []\n", "context 'us-east-1' cannot be used"),
        ("{ not: [yaml", "is not YAML"),
        ("", "has no contexts"),
    ],
)
def test_reports_unusable_kubeconfig(tmp_path, content, message):
    path = tmp_path / "kubeconfig"
    if content is not None:
        path.write_text(content)
    with pytest.raises(KubeconfigError, match=message) as caught:
        Cluster(ClusterHandle("us-east-1", str(path), "us-east-1"))
    assert str(path) in str(caught.value)


def test_boot_serves_one_request():
    stdin = agent_program() + framed(json.dumps(PLAN | {"operations": []}).encode())
    result = subprocess.run([sys.executable, *COMMAND[1:]], input=stdin, capture_output=True, timeout=20, check=True)
    assert read_result("alpha", ExecResult(0, result.stdout, result.stderr))["operations"] == []
