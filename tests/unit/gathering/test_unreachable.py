"""When a run goes on without a cluster, and what it then sends to it."""

from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import pytest
from urllib3.exceptions import ConnectTimeoutError

from meshproof.cli.commands import doctor
from meshproof.cli.main import main
from meshproof.fixtures.guard import guard_of
from meshproof.gathering import unreachable
from meshproof.gathering.leftovers import leftover_objects
from meshproof.gathering.live import LiveSource
from meshproof.gathering.monitor import ChangeTracker
from meshproof.gathering.on_demand import journal_probes
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ClusterUnreachable, ProbeError
from meshproof.model.fleet import ClusterHandle, Fleet
from meshproof.model.resources import KubeResource
from meshproof.model.unreachable import UnreachableCluster
from meshproof.probes.observers import region_liveness
from meshproof.probes.observers.region_liveness import judge_replies
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.provision.errors import ProvisionError
from meshproof.provision.provider import resolve_environment
from meshproof.storage.run_folder import begin_run
from meshproof.storage.unreachable import add_unreachable
from tests.topologies import aws_calico

PLAN = aws_calico("demo").plan
A, B, C = (region.name for region in PLAN.regions)
FLEET = Fleet(PLAN, "attach", tuple(ClusterHandle(name, "", name) for name in (A, B, C)), frozenset())
LOST = UnreachableCluster(A, silent=("DNS",), asked_from=(B, C))
UP = UnreachableCluster(A, answering=("DNS",), asked_from=(B, C))


@pytest.fixture(autouse=True)
def servers(monkeypatch):
    """The function that answers the requests of each region."""
    servers = {name: Mock(return_value=Mock(status=200, data=b"{}", headers={})) for name in (A, B, C)}
    monkeypatch.setattr("meshproof.kube.cluster.Transport", lambda _, name: Mock(request=servers[name], proxy=None))
    return servers


@pytest.mark.parametrize(
    ("from_b", "from_c", "lost"),
    [
        pytest.param({(A, "DNS"): False, (C, "DNS"): True}, {}, True, id="silent beside a control"),
        pytest.param({(A, "DNS"): False, (B, "DNS"): True}, {}, True, id="two regions"),
        pytest.param({(A, "DNS"): False, (B, "DNS"): True, (C, "DNS"): False}, {}, False, id="control fails"),
        pytest.param({(A, "DNS"): None, (C, "DNS"): True}, {}, False, id="not asked"),
        pytest.param({(A, "DNS"): False, (C, "DNS"): True}, {(A, "DNS"): True}, False, id="one pair is cut"),
        pytest.param({(A, "DNS"): False, (C, "DNS"): True, (A, "nodes"): True}, {}, False, id="DNS is denied"),
        pytest.param({(A, "database"): False, (C, "database"): True}, {}, False, id="clients are denied"),
        pytest.param({}, {}, False, id="no probes"),
    ],
)
def test_only_controlled_silence_of_all_parts_is_a_loss(from_b, from_c, lost):
    assert judge_replies(A, {B: from_b, C: from_c}).lost is lost


@pytest.mark.parametrize(
    ("outcome", "answers", "lost"),
    [("open", True, False), ("refused", True, False), ("dropped", False, True), ("inconclusive", False, False)],
)
def test_a_region_that_refuses_a_connection_is_alive(monkeypatch, outcome, answers, lost):
    pods = tuple(
        ProbePod(region.name, "node", "meshproof", "probe", False, region.pod_cidrs[0][1], 40000)
        for region in PLAN.regions
    )

    def run_operation(_cluster, _pod, operation):
        if "batches" not in operation:
            return {"answers": [{"outcome": "inconclusive"}]}
        ((address, _, _),) = operation["batches"][0]["targets"]
        is_in_a = address in (str(pods[0].address), str(PLAN.region(A).dns_address))
        return {"batches": [{"columns": {"outcome": {"values": [outcome if is_in_a else "open"], "index": [0]}}}]}

    monkeypatch.setattr(region_liveness, "run_operation", run_operation)
    monkeypatch.setattr(region_liveness, "read_configuration", lambda _: Mock(peerings=()))
    found = region_liveness.ask_other_regions(Clusters(FLEET, "run"), ProbeSet("run", "meshproof", "", pods), A)
    assert (bool(found.answering), found.lost) == (answers, lost)


@pytest.mark.parametrize(("service", "answering"), [("NOERROR", ("DNS",)), ("NXDOMAIN", ())])
def test_a_zone_that_is_not_forwarded_shows_nothing_of_its_region(monkeypatch, service, answering):
    def run_operation(_cluster, _pod, operation):
        if "batches" in operation:
            return {"batches": [{"columns": {"outcome": {"values": ["inconclusive"], "index": [0]}}}]}
        name = operation["queries"][0][2]
        return {"answers": [{"outcome": "open", "code": "NXDOMAIN" if name.startswith("absent-") else service}]}

    monkeypatch.setattr(region_liveness, "run_operation", run_operation)
    monkeypatch.setattr(region_liveness, "read_configuration", lambda _: Mock(peerings=()))
    pod = ProbePod(B, "node", "meshproof", "probe", False, PLAN.region(B).pod_cidrs[0][1], 40000)
    found = region_liveness.ask_other_regions(Clusters(FLEET, "run"), ProbeSet("run", "meshproof", "", (pod,)), A)
    assert found.answering == answering


def at_start():
    return list(unreachable.find_unreachable(FLEET, Mock()))


def during_run(is_active=lambda: True):
    found = []
    options = {"probe_set": lambda: None, "is_active": is_active, "say": Mock(), "give_up": found.append}
    unreachable.ClusterWatch(Clusters(FLEET, "run"), **options).examine(A)
    return found


def silence(monkeypatch, evidence, seconds):
    def contact(handle):
        away = timedelta(seconds=seconds if handle.region == A else 0)
        return Mock(handle=handle, responds=lambda within=timedelta(0): within >= away)

    monkeypatch.setattr(unreachable, "Contact", contact)
    monkeypatch.setattr(unreachable, "ask_from_new_pods", lambda *_: [evidence])


@pytest.mark.parametrize(
    ("find", "evidence", "seconds", "given_up"),
    [
        (at_start, LOST, 1, False),
        (at_start, LOST, 20, True),
        (at_start, UP, 20, False),
        (at_start, UnreachableCluster(A), 20, False),
        (at_start, UP, 40, True),
        (during_run, LOST, 20, True),
        (during_run, UP, 80, False),
        (during_run, UP, 100, True),
    ],
)
def test_a_restart_is_waited_out_unless_the_region_is_lost(monkeypatch, find, evidence, seconds, given_up):
    silence(monkeypatch, evidence, seconds)
    assert find() == [replace(evidence, during_run=find is during_run)] * given_up


def test_a_region_that_is_lost_at_the_same_time_is_not_asked(monkeypatch):
    monkeypatch.setattr(
        unreachable, "Contact", lambda handle: Mock(handle=handle, responds=lambda _: handle.region == C)
    )
    ask = Mock(return_value=LOST)
    monkeypatch.setattr(unreachable, "ask_other_regions", ask)
    pods = ProbeSet("run", "meshproof", "", tuple(ProbePod(name, "n", "meshproof", "p", False) for name in (A, B, C)))
    options = {"probe_set": lambda: pods, "is_active": lambda: True, "say": Mock(), "give_up": Mock()}
    unreachable.ClusterWatch(Clusters(FLEET, "run"), **options).examine(A)
    assert [pod.region for pod in ask.call_args.args[1].pods] == [A, C]


def test_the_runs_own_outage_is_no_loss(monkeypatch):
    silence(monkeypatch, LOST, 100)
    assert during_run(is_active=Mock(side_effect=[True, False])) == []


def test_wrong_credentials_are_left_to_the_provider(servers):
    servers[A].return_value.status = 401
    assert at_start() == []


@pytest.mark.parametrize("status", [500, 504])
def test_a_server_without_its_etcd_does_not_respond(servers, status):
    def answer(_method, path, *_, **__):
        return Mock(status=200 if path == "/version" else status, data=b"{}", headers={})

    servers[A].side_effect = answer
    with closing(unreachable.Contact(FLEET.cluster(A))) as contact:
        assert not contact._try(Cluster(FLEET.cluster(A)))


def test_a_contact_tries_again(servers, monkeypatch):
    monkeypatch.setattr(unreachable, "RETRY_INTERVAL", timedelta(0))
    servers[A].side_effect = [ConnectTimeoutError(), servers[A].return_value]
    assert unreachable.Contact(FLEET.cluster(A)).responds(timedelta(minutes=1))


def test_no_reachable_cluster_is_an_error(servers):
    for server in servers.values():
        server.side_effect = ConnectTimeoutError()
    handles = tuple(replace(cluster, request_timeout=timedelta(0)) for cluster in FLEET.clusters)
    with pytest.raises(ProvisionError, match="3 of 3 clusters cannot be used"):
        unreachable.find_unreachable(replace(FLEET, clusters=handles), Mock())


def test_what_one_process_gives_up_gets_no_request_and_no_outage(servers, tmp_path):
    run = begin_run(tmp_path, "demo")
    clusters = LiveSource(resolve_environment("lab:aws-calico")).clusters(run, FLEET)
    cluster = clusters.cluster(A)
    add_unreachable(run, LOST)

    for request in (cluster.ping, lambda: cluster.items("/api/v1/pods"), lambda: cluster.exec("ns", "pod", ["true"])):
        with pytest.raises(ClusterUnreachable, match=f"{A} is lost"):
            request()
    assert clusters.each_reachable(lambda cluster: cluster.get("/version")) == [(B, {}), (C, {})]
    assert (servers[A].call_count, clusters.retries) == (0, 0)
    assert guard_of(run, FLEET, Mock())._refusal() == str(LOST)


def test_no_repetition_waits_for_an_abandoned_cluster():
    tracker, now = ChangeTracker(PLAN, A, "run", Mock()), datetime.now(UTC)
    tracker.set_connected(now, connected=False)
    tracker.abandon(now, [B])
    assert tracker.changes[0].end > now
    tracker.abandon(now, [A])
    assert tracker.changes[0].end == now


def test_objects_in_an_unreachable_cluster_may_remain():
    created = Mock(resource=KubeResource(A, "/api/v1/namespaces/meshproof/pods/probe"), deleted=False)
    (line,) = leftover_objects([created], Clusters(replace(FLEET, unreachable=(LOST,)), "run"))
    assert line.startswith(f"up to 1 object in {A}, which is unreachable")


def test_an_earlier_runs_pods_stay_in_its_journal(servers, tmp_path, monkeypatch):
    monkeypatch.setenv("MESHPROOF_HOME", str(tmp_path))
    earlier = journal_probes(FLEET, "earlier")
    own = journal_probes(replace(FLEET, unreachable=(LOST,)), "own")
    assert [[rollback.region for rollback in journal.read().rollbacks] for journal in (earlier, own)] == [[A], [B, C]]
    servers[A].assert_not_called()


def test_asking_during_the_setup_spares_the_runs_own_pods(tmp_path, monkeypatch):
    monkeypatch.setenv("MESHPROOF_HOME", str(tmp_path))
    monkeypatch.setattr(unreachable.preflight, "check", Mock())
    monkeypatch.setattr("meshproof.probes.runtime.deploy.create_probe_pods", Mock(side_effect=ProbeError))
    monkeypatch.setattr("meshproof.probes.runtime.deploy.remove", Mock())
    own = journal_probes(FLEET, "own")
    assert unreachable.ask_from_new_pods(FLEET, [A]) == [UnreachableCluster(A)]
    assert len(own.read().rollbacks) == 3


def test_lasting_probes_start_again_once_without_a_region():
    pods = tuple(ProbePod(region, "node", "meshproof", "probe", on_host=False) for region in (A, B))
    rest = ProbeSet("run", "meshproof", "", pods).without(A, ProbeError())
    assert (rest.pods, rest.generation, rest.without(A, ProbeError())) == (pods[1:], 1, rest)


@pytest.mark.slow
@pytest.mark.parametrize(("cluster", "code"), [(LOST, 1), (UP, 11)])
def test_doctor_examines_the_other_clusters(servers, monkeypatch, tmp_path, capsys, cluster, code):
    (file := tmp_path / "lab.yaml").write_text(resolve_environment("lab:aws-calico").to_yaml())
    monkeypatch.setattr(doctor, "connect_reachable", lambda *_, **__: replace(FLEET, unreachable=(cluster,)))
    monkeypatch.setattr(doctor, "check_admission", lambda *_: ())
    for server in servers.values():
        server.return_value.data = b'{"status": {"allowed": true}, "metadata": {}, "items": [], "gitVersion": "v1.33"}'
    assert main(["doctor", str(file)]) == code
    output = capsys.readouterr().out
    assert f"NOT READY: {cluster}" in output
    assert (output.count("required RBAC permissions"), servers[A].call_count) == (2, 0)
