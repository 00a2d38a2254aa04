"""The log of API requests, and the leftovers that a run derives from it."""

import re
from contextlib import closing, suppress
from unittest.mock import Mock

import pytest

from meshproof.gathering.leftovers import leftover_databases, leftover_objects
from meshproof.gathering.live import LiveSource
from meshproof.kube.errors import ApiError, ApiUnreachable, ExecFailed
from meshproof.kube.exec import ExecResult
from meshproof.model.fleet import Fleet
from meshproof.model.resources import ResourceEvent
from meshproof.probes.database import temporary
from meshproof.probes.database.interface import DatabaseError
from meshproof.probes.runtime.agent_client import read_result
from meshproof.probes.runtime.clusters import Clusters
from meshproof.provision.outages import OutageError, lease
from meshproof.storage.run_folder import begin_run
from meshproof.storage.run_log import log_to_run, read_events
from tests.topologies import aws_calico

PODS = "/api/v1/namespaces/a/pods"
SERVICES = "/api/v1/namespaces/a/services"
POD = {"metadata": {"name": "p"}, "spec": "a body"}


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.setattr("time.sleep", lambda _: None)
    run = begin_run(tmp_path, "test")
    with log_to_run(run):
        yield run


@pytest.fixture
def api(make_api):
    with make_api() as double:
        double.objects = dict.fromkeys((PODS, f"{PODS}/p", SERVICES, f"{SERVICES}/p"), POD)
        yield double


@pytest.fixture
def clusters(api, tmp_path):
    fleet = Fleet(aws_calico("double").plan, "double", (api.handle(tmp_path),), frozenset())
    with closing(Clusters(fleet, "run")) as clusters:
        yield clusters


@pytest.fixture
def cluster(clusters):
    return clusters.cluster(clusters.regions[0])


@pytest.fixture
def left(run, clusters):
    return lambda: "".join(leftover_objects(read_events(run, ResourceEvent), clusters)).partition(" (in ")[0]


def test_requests_retries_and_changes_are_logged_without_bodies(run, api, cluster):
    api.responses = {f"{PODS}/p": [(503, {"message": "busy"})]}
    cluster.get(f"{PODS}/p")
    cluster.create(PODS, POD)
    text = run.log.read_text()
    assert re.search(rf"DEBUG .* GET {PODS}/p: 503 busy \([\d.]+ s\)\n.* INFO .* retrying in .*\n.*/p: 200 ", text)
    assert re.search(rf"INFO .* POST {PODS}: 20", text)
    assert "a body" not in text


def test_an_object_is_left_until_it_or_its_owner_is_deleted(run, api, cluster, left):
    cluster.create(PODS, POD)
    cluster.create(SERVICES, {"metadata": {"name": "p", "ownerReferences": [{"kind": "Pod", "name": "p"}]}})
    api.responses = {f"{PODS}/p": [(403, {})]}
    with pytest.raises(ApiError):
        cluster.delete(f"{PODS}/p")
    assert left() == "pods a/p; services a/p"
    cluster.delete(f"{PODS}/p")
    before = run.log.read_text()
    assert left() == ""
    assert run.log.read_text() == before, "no request is needed"


@pytest.mark.parametrize(
    ("created", "read", "expected"),
    [(409, 200, ""), (504, 200, "pods a/p"), (201, 404, ""), (201, 403, "pods a/p"), (201, 503, "pods a/p")],
)
def test_an_object_is_left_unless_its_absence_is_known(api, cluster, left, created, read, expected):
    api.responses = {PODS: [(created, POD)], f"{PODS}/p": [(read, POD)] * 9}
    with suppress(ApiError):
        cluster.create(PODS, POD)
    assert left() == expected


@pytest.mark.parametrize(("taken", "deleted", "is_left"), [(201, 200, False), (201, 403, True), (409, 200, False)])
def test_a_lease_that_was_not_released_is_left_for_heal(run, api, clusters, taken, deleted, is_left):
    held = {"metadata": {"resourceVersion": "1"}, "spec": {"holderIdentity": "run" if taken == 201 else "another"}}
    api.objects[lease.PATH] = held
    api.responses = {lease.PATH: [(404, {}), (taken, held), (200, held), (200, held), (deleted, {})]}
    with suppress(OutageError), lease.DisruptionLease(clusters.fleet.clusters, "run").held():
        pass
    remedies = [line.partition("; ")[2] for line in leftover_objects(read_events(run, ResourceEvent), clusters)]
    assert remedies == (["run `meshproof heal FILE`"] if is_left else [])


def test_only_a_failed_renewal_of_the_lease_is_logged(run, api, clusters):
    held = {"metadata": {}, "spec": {"holderIdentity": "run"}}
    api.responses = {lease.PATH: [(200, held), (200, held), (404, {})]}
    (handle,) = clusters.fleet.clusters
    lease.DisruptionLease([handle], "run")._keep_renewing(handle, Mock(wait=Mock(side_effect=[False, False, True])))
    assert "does not hold the Lease" in run.log.read_text()
    assert lease.PATH not in run.log.read_text()


def test_the_first_request_of_a_run_waits_for_a_server_that_restarts(run, clusters):
    source = LiveSource(Mock())
    attempt = Mock(side_effect=[*[ApiUnreachable("east", "GET /", 0, "connection refused")] * 5, "answer"])
    with closing(source.clusters(run, clusters.fleet)) as of_run:
        assert of_run.cluster(of_run.regions[0]).policy.call(attempt) == "answer"


def test_the_lease_of_an_environment_that_has_ended_is_no_error(run, monkeypatch):
    source = LiveSource(Mock())
    monkeypatch.setattr(source, "failure", Mock())
    source._lease.callback(Mock(side_effect=OutageError("an outage may still be active")))
    source.close(run)
    assert "ERROR" not in run.log.read_text()


def test_a_database_is_left_unless_it_was_refused_or_dropped(run):
    for name, code in {"denied": "42501", "timed_out": "", "dropped": ""}.items():
        with pytest.raises(DatabaseError), temporary.creating(name):
            raise DatabaseError("failed", code)
    temporary.dropped("dropped")
    left = leftover_databases(read_events(run, ResourceEvent))
    assert list(left) == ["SQL database timed_out; remove it with DROP DATABASE"]


def test_output_in_place_of_the_agents_result_is_kept(run):
    with pytest.raises(ExecFailed):
        read_result("p", ExecResult(0, b"Please login as the user ubuntu", b""))
    assert "Please login as the user ubuntu" in run.log.read_text()
