"""The observer asks few nodes at a time, leaves nothing behind, and takes no silence for a fault."""

import json
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address

import pytest

from meshproof.kube.cluster import MAX_CONCURRENT_EXECS
from meshproof.kube.errors import ApiError
from meshproof.model.facts import AgentHealth, Probe, ProbeEndpoint, ProbeOutcome, ProbeProtocol, ReachabilityMatrix
from meshproof.model.plan import REFLECTOR_LABEL
from meshproof.model.verdict import GapReason
from meshproof.probes.observers.calico import node_status
from tests.paths import ROOT
from tests.unit.probes.observers.test_observers import calico_node, named

STATUS = json.loads((ROOT / "tests/cases/real_calico/node-status.json").read_text())["status"]
STORED, SERVED = (f"/apis/{group}/caliconodestatuses" for group in ("crd.projectcalico.org/v1", "projectcalico.org/v3"))
REGION = "us-east-1"


@pytest.fixture
def calico(make_cluster, make_mesh, monkeypatch):
    """Return a function that builds the mesh of one cluster, whose last node is the route reflector."""
    monkeypatch.setattr(node_status, "FIRST_TIMEOUT", timedelta(0))
    monkeypatch.setattr(node_status, "BUSY_TIMEOUT", timedelta(0))
    monkeypatch.setattr(node_status, "list_database_pods", lambda *_: [{"spec": {"nodeName": "n1"}}])

    def build(size=2, status=STATUS, collections=None):
        nodes = [named(f"n{n}", labels={REFLECTOR_LABEL: "true"} if n == size - 1 else {}) for n in range(size)]
        objects = {"/api/v1/nodes": nodes, "/api/v1/pods": [calico_node(f"p{n}", f"n{n}") for n in range(size)]}
        cluster = make_cluster(REGION, objects | ({STORED: []} if collections is None else collections))

        def create(path, body):
            cluster.created.append((path, body))
            cluster.collections[f"{path}/{body['metadata']['name']}"] = body | {"status": status}

        cluster.create = create
        return make_mesh(cluster), cluster

    return build


def requested(cluster):
    return [body["spec"]["node"] for _, body in cluster.created]


def test_fewer_than_ten_requests_are_concurrent():
    assert MAX_CONCURRENT_EXECS < 10


@pytest.mark.parametrize(("served", "used"), [([STORED], STORED), ([SERVED], SERVED), ([SERVED, STORED], STORED)])
def test_reads_each_node_once_and_deletes_the_objects(calico, served, used):
    mesh, cluster = calico(collections={path: [] for path in served})
    facts = node_status.observe_node_statuses(mesh)
    assert (len(facts.sessions), facts.gaps, facts.unsampled) == (10, (), ())
    assert sorted(cluster.deleted) == sorted(f"{used}/{body['metadata']['name']}" for _, body in cluster.created)
    assert [body["spec"]["updatePeriodSeconds"] for _, body in cluster.created] == [0, 0]


def test_deletes_only_old_objects_of_runs(calico):
    old, new = "2020-01-01T00:00:00Z", datetime.now(UTC).isoformat()
    ages = {"meshproof-old": old, "meshproof-new": new, "theirs": old}
    mesh, cluster = calico(0, collections={STORED: [named(name, creationTimestamp=at) for name, at in ages.items()]})
    node_status.observe_node_statuses(mesh)
    assert cluster.deleted == [f"{STORED}/meshproof-old"]


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"collections": {}}, GapReason.UNSUPPORTED),
        ({"collections": {STORED: ApiError(REGION, "GET", 403, "forbidden")}}, GapReason.FORBIDDEN),
        ({"status": {"lastUpdated": None}}, GapReason.UNSUPPORTED),
        ({"status": STATUS | {"agent": {"birdV4": {"state": "Ready"}}}}, GapReason.UNSUPPORTED),
        ({"status": STATUS | {"agent": {"birdV4": {"state": "NotReady"}}}}, None),
        ({"status": STATUS | {"routes": {"routesV4": [{"destination": "x"}]}}}, None),
    ],
)
def test_a_missing_status_is_a_gap(calico, options, reason):
    mesh, cluster = calico(**options)
    facts = node_status.observe_node_statuses(mesh)
    assert (facts.sessions, {gap.reason for gap in facts.gaps}) == ((), {reason})
    assert len(cluster.deleted) == len(cluster.created)


def failing_probe(node):
    ends = (
        ProbeEndpoint(REGION, node, "a", IPv4Address("192.0.2.1")),
        ProbeEndpoint("elsewhere", "m", "b", IPv4Address("192.0.2.2")),
    )
    probes = (Probe(1, 0, ProbeProtocol.TCP, 80, ProbeOutcome.DROPPED),)
    return ReachabilityMatrix(ends, probes, (AgentHealth(0, True), AgentHealth(1, True)))


def test_samples_a_large_cluster_and_adds_the_suspects(calico):
    mesh, cluster = calico(40)
    unsampled = node_status.observe_node_statuses(mesh).unsampled
    assert {"n39", "n1"} < set(requested(cluster))
    assert len(unsampled) == 40 - len(requested(cluster)) == 30
    mesh.reachability = lambda: failing_probe(unsampled[0][1])
    assert node_status.observe_node_statuses(mesh).unsampled == unsampled[1:]


def test_a_large_mesh_asks_only_suspects_for_routes(calico):
    mesh, cluster = calico(node_status.MAX_NODES_FOR_ROUTES + 1, STATUS | {"routes": {}})
    mesh.reachability = lambda: failing_probe("n1")
    facts = node_status.observe_node_statuses(mesh)
    assert [body["spec"]["node"] for _, body in cluster.created if "Routes" in body["spec"]["classes"]] == ["n1"]
    assert (facts.gaps_in("sessions"), facts.gaps[0].reason) == ([], GapReason.UNSUPPORTED)
