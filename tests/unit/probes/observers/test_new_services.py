"""Polling the nodes and DNS servers for a new Service."""

from dataclasses import replace
from ipaddress import IPv4Address

import dns.message
import dns.rcode
import dns.rrset
import pytest

from meshproof.kube.errors import ApiError, PodGone
from meshproof.kube.view import ENDPOINT_SLICES, SERVICE_NAME_LABEL
from meshproof.model.facts import DnsServer, ServicePropagation
from meshproof.model.verdict import Outcome
from meshproof.probes.observers import new_services
from meshproof.probes.observers.new_services import Attempt, Follower, follow, follow_name
from meshproof.probes.runtime.deploy import pod_manifest, pod_path
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.suites.reachability import test_services as checks
from tests.unit.analysis.world import healthy_world
from tests.unit.probes.agent.test_dns import serving

KNOWN, UNKNOWN, CUT_OFF = Attempt("", ""), Attempt("dropped", ""), Attempt("dropped", "dropped")
LOOPBACK = IPv4Address("127.0.0.1")


def lose_pod(_number):
    raise PodGone("pod not found")


@pytest.mark.parametrize(
    ("ask", "outcome"),
    [
        (lambda number: KNOWN if number > 6 else UNKNOWN, Outcome.MET),
        (lambda number: KNOWN if number > 1 else CUT_OFF, Outcome.MET),
        (lambda _: UNKNOWN, Outcome.VIOLATED),
        (lambda _: CUT_OFF, Outcome.INCONCLUSIVE),
        (lose_pod, Outcome.INCONCLUSIVE),
    ],
    ids=["slow", "interrupted", "stale", "cut-off", "pod-deleted"],
)
def test_node_is_stale_only_after_the_budget_and_with_a_control(fake_clock, ask, outcome):
    world = healthy_world()
    state = ServicePropagation("us-east-1", "n1", "172.20.0.7:20257")
    followers = [Follower(state, lambda _: KNOWN), Follower(replace(state, node="n2"), ask)]
    results, gaps = follow(followers, world.plan.budgets.convergence)
    paths = replace(world.paths, propagation=tuple(results), gaps=tuple(gaps))
    verdict = checks.test_cluster_ips_respond(world.plan, paths)
    assert verdict.outcome is outcome
    assert verdict.observed.startswith("us-east-1/n2: stale Service rules") is (outcome is Outcome.VIOLATED)
    assert followers[0].attempts == 1


def answer_with_cached_nxdomain(query):
    """The first attempt came too early, and its names stay in the negative cache."""
    reply, name = dns.message.make_response(query), query.question[0].name
    if name[0] == b"kubernetes":
        reply.answer.append(dns.rrset.from_text(name, 5, "IN", "A", "172.20.0.1"))
    elif name[0] == b"_p1":
        reply.answer.append(dns.rrset.from_text(name, 5, "IN", "SRV", "0 100 20258 pod.test."))
    else:
        reply.set_rcode(dns.rcode.NXDOMAIN)
    return reply


@pytest.fixture
def one_server(make_mesh, make_cluster, monkeypatch):
    """The arguments of `follow_name`, up to the port."""
    cluster = make_cluster("us-east-1")
    fleet = make_mesh(cluster).fleet
    pod = ProbePod("us-east-1", "n1", "meshproof", "probe", False, LOOPBACK)
    monkeypatch.setattr(ProbePod, "self_check", None)
    probe_set = ProbeSet("run", "meshproof", "2999-01-01T00:00:00+00:00", (pod,))
    manifest = cluster.collections[pod_path(pod)] = pod_manifest(fleet, pod, probe_set.run, probe_set.expires)
    manifest["metadata"]["uid"] = "owner"
    return cluster, fleet.plan, probe_set, [DnsServer("us-east-1", "coredns-1", "n1", LOOPBACK, ready=True)]


@pytest.mark.parametrize(("has_slice", "may_list"), [(True, True), (False, True), (False, False)])
def test_unknown_service_is_looked_up_in_the_endpoint_slices(one_server, monkeypatch, has_slice, may_list):
    cluster = one_server[0]

    def follow_in_vain(followers, _budget):
        labels = {SERVICE_NAME_LABEL: cluster.created[-1][1]["metadata"]["name"] if has_slice else "other"}
        forbidden = ApiError(cluster.region, "GET endpointslices", 403, "forbidden")
        cluster.collections[ENDPOINT_SLICES] = [{"metadata": {"labels": labels}}] if may_list else forbidden
        return [replace(follower.state, failure="NXDOMAIN") for follower in followers], []

    monkeypatch.setattr(new_services, "follow", follow_in_vain)
    (result,), gaps = follow_name(*one_server, 53)
    assert (result.lacks_endpoint_slice, gaps) == (may_list and not has_slice, [])


def test_each_call_has_a_new_owned_name_and_avoids_the_negative_cache(one_server):
    cluster = one_server[0]
    with serving(answer_with_cached_nxdomain) as port:
        calls = [follow_name(*one_server, port) for _ in range(2)]
    assert [(result.failure, gaps) for (result,), gaps in calls] == [("", [])] * 2
    assert len({body["metadata"]["name"] for _, body in cluster.created}) == 2
    assert {body["metadata"]["ownerReferences"][0]["uid"] for _, body in cluster.created} == {"owner"}
