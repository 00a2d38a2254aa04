"""Pagination, compression and watches against a real API server."""

from contextlib import closing
from datetime import timedelta

import pytest

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ApiError
from meshproof.kube.transport import Transport
from meshproof.kube.view import PODS, SERVICES
from meshproof.model.fleet import ClusterHandle
from meshproof.polling import poll

IN_DEFAULT = "/api/v1/namespaces/default/services"


@pytest.fixture
def cluster(lab):
    region = next(iter(lab.state.api))
    with closing(Cluster(ClusterHandle(region, str(lab.folder.admin_kubeconfig), region), {"kube-system"})) as cluster:
        yield cluster


@pytest.fixture
def requests(monkeypatch):
    """The query and the content encoding of each request."""
    seen, send = [], Transport.request

    def record(self, method, path, query=None, *arguments, **options):
        response = send(self, method, path, query, *arguments, **options)
        seen.append((dict(query or {}), response.headers.get("Content-Encoding")))
        return response

    monkeypatch.setattr(Transport, "request", record)
    return seen


def names(items):
    return [item["metadata"]["name"] for item in items]


def test_pages_add_up_to_one_snapshot(cluster, requests):
    listed = cluster.list_pages(PODS, limit="2")
    assert len(requests) >= len(listed.items) / 2 > 1
    whole = cluster.get(PODS, resourceVersion=listed.version, resourceVersionMatch="Exact")
    assert names(listed.items) == names(whole["items"])


def test_view_follows_changes_with_one_list(cluster, requests):
    # The server compresses only responses above 128 kB.
    metadata = {"name": "viewed", "annotations": {"padding": "x" * 200_000}}
    cluster.create(IN_DEFAULT, {"metadata": metadata, "spec": {"clusterIP": "None"}})
    try:
        since = cluster.view.mark(SERVICES)
        assert "viewed" in names(cluster.items(SERVICES))
        assert poll(lambda: sum("watch" in query for query, _ in requests) > 1, within=timedelta(seconds=30))
    finally:
        cluster.delete(f"{IN_DEFAULT}/viewed")
    assert poll(lambda: "viewed" not in names(cluster.items(SERVICES)), within=timedelta(seconds=30))
    assert names(change.before for change in cluster.view.changes(SERVICES, since) if not change.after) == ["viewed"]
    assert [encoding for query, encoding in requests if "limit" in query] == ["gzip"]


def test_expired_version_ends_a_watch(cluster):
    # The cache of a custom resource begins after its definition was created.
    path = "/apis/crd.projectcalico.org/v1/ippools"
    with pytest.raises(ApiError, match="410"):
        list(cluster.watch_once(path, since="1", period=timedelta(seconds=5)))
