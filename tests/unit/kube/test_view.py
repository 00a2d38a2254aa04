"""Tests for paginated lists, the view of a cluster and the rate limit."""

import json
import threading
from contextlib import closing
from ipaddress import IPv4Network
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from meshproof.kube import rate_limit
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError, ApiUnreachable
from meshproof.kube.objects import ObjectList, trim
from meshproof.kube.view import MAX_AGE, PODS, WATCH_PERIOD, Informer
from meshproof.model.fleet import ClusterHandle
from tests.trials.bench_tenants import ApiDouble, tenant_objects
from tests.unit.probes.gather_snapshot import gather

GONE = ApiError("east", "GET", 410, "too old resource version")
DOWN = ApiUnreachable("east", "GET", 0, "timed out")


def pod(name, uid="1", version="1"):
    return {"metadata": {"namespace": "a", "name": name, "uid": uid, "resourceVersion": version}}


class Server:
    """Scripted lists and watches, with a clock."""

    def __init__(self):
        self.pods = [pod("a")]
        self.now = 0.0
        self.lists = 0
        self.error = None
        self.waiting = SimpleQueue()
        self.informer = Informer(self, PODS, trim, clock=lambda: self.now)

    def list_pages(self, _path, _transform):
        self.lists += 1
        if self.error:
            raise self.error
        return ObjectList(self.pods, "1")

    def watch_once(self, _path, *, since, period):
        watch = SimpleNamespace(since=since, thread=threading.current_thread(), events=SimpleQueue())
        self.waiting.put(watch)
        for event in iter(watch.events.get, None):
            if isinstance(event, Exception):
                raise event
            yield event


@pytest.fixture
def server():
    server = Server()
    assert server.informer.items() == [pod("a")]
    server.watch = server.waiting.get(timeout=30)
    yield server
    server.informer.stop()
    server.watch.events.put(None)
    while not server.waiting.empty():
        server.waiting.get().events.put(None)


def test_watch_keeps_the_view_current(server):
    periods = [("ADDED", pod("b", version="2")), ("DELETED", pod("a", version="3")), ("BOOKMARK", pod("", version="9"))]
    for event in periods:
        server.now += WATCH_PERIOD.total_seconds()
        server.watch.events.put(event)
        server.watch.events.put(None)
        server.watch = server.waiting.get(timeout=30)
    assert (server.informer.items(), server.lists, server.watch.since) == ([pod("b", version="2")], 1, "9")
    assert [(change.before, change.after) for change in server.informer.changes(since=6)] == [(pod("a"), None)]


@pytest.mark.parametrize("end", [GONE, DOWN, ApiError("east", "GET", 403, "forbidden"), None])
def test_lists_again_after_the_watch_breaks(server, end):
    server.watch.events.put(end)
    server.watch.thread.join()
    server.pods = [pod("a", uid="2")]
    assert server.informer.items() == server.pods
    changes = [(change.before, change.after) for change in server.informer.changes(since=0)]
    assert changes == [(pod("a"), None), (None, pod("a", uid="2"))]


@pytest.mark.parametrize(("periods", "denied"), [(0, True), (1, False)], ids=["no permission", "restart"])
def test_only_a_refusal_of_the_first_watch_is_a_missing_permission(server, periods, denied):
    for _ in range(periods):
        server.now += WATCH_PERIOD.total_seconds()
        server.watch.events.put(None)
        server.watch = server.waiting.get(timeout=30)
    server.watch.events.put(ApiError("east", "GET", 403, "forbidden"))
    server.watch.thread.join()
    assert server.informer.watch_denied is denied


def test_silent_server_is_an_error_until_it_returns(server):
    server.now += MAX_AGE.total_seconds()
    server.error = DOWN
    with pytest.raises(ApiUnreachable):
        server.informer.items()
    server.error = None
    assert server.informer.items() == [pod("a")]
    server.watch.events.put(("DELETED", pod("a")))
    server.watch.thread.join()
    assert server.informer.items() == [pod("a")], "late events of the former watch are ignored"


@pytest.fixture
def api(tmp_path, monkeypatch):
    monkeypatch.setattr("meshproof.kube.cluster.PAGE_SIZE", 50)
    api = ApiDouble(tenant_objects(120, iter(IPv4Network("192.168.0.0/18"))))
    with api.serving(tmp_path / "kubeconfig"):
        yield api


@pytest.fixture
def cluster(api, tmp_path):
    with closing(Cluster(ClusterHandle("east", str(tmp_path / "kubeconfig"), "double"), {"team-0"})) as cluster:
        yield cluster


def test_pages_are_compressed_and_reduced(api, cluster):
    pods = cluster.items(PODS)
    assert ["env" in pod["spec"]["containers"][0] for pod in pods] == [True] * 60 + [False] * 60
    assert cluster.items(PODS, labelSelector="app=team-0-0") == pods[:10]
    assert [size < 50_000 for *_, size in api.requests] == [True] * 3
    cluster.items(PODS, labelSelector="app=team-1-0")
    assert len(api.requests) == 4, "only the server has these pods whole"


def test_expired_continue_token_restarts_the_list(cluster, monkeypatch):
    errors, get = [GONE], cluster.get

    def expiring(path, **query):
        if "continue" in query and errors:
            raise errors.pop()
        return get(path, **query)

    monkeypatch.setattr(cluster, "get", expiring)
    assert len(cluster.list_pages(PODS).items) == 120
    errors += [GONE, GONE]
    with pytest.raises(ApiError, match="410"):
        cluster.list_pages(PODS)


@pytest.mark.slow
def test_observers_share_one_list_and_leave_other_teams_alone(api, tmp_path):
    facts = gather(Path(__file__).parents[2] / "recordings/real-calico", tmp_path / "kubeconfig")
    assert sum(path == PODS and query.keys() == {"limit"} for _, path, query, _ in api.requests) == 3
    assert {method for method, *_ in api.requests} == {"GET"}
    assert "team-" not in facts["policies"]
    inventory = json.loads(facts["inventory"])
    assert (inventory["services"], len(inventory["other_pods"])) == ([], 120)
    assert {pod["region"] for pod in inventory["pods"]} == {"us-east-2", "us-west-1"}, "outside their pod CIDRs"


def test_rate_limit_delays_requests_after_the_burst(monkeypatch):
    delays = []
    monkeypatch.setattr(rate_limit, "time", SimpleNamespace(monotonic=lambda: sum(delays), sleep=delays.append))
    bucket = rate_limit.TokenBucket(rate=4, burst=3)
    for _ in range(5):
        bucket.acquire()
    assert delays == [0.25, 0.25]
