"""Samples of DNS servers: which paths are taken, and what the real agent and the checks make of faulty servers."""

from contextlib import ExitStack
from dataclasses import replace
from ipaddress import IPv4Address
from itertools import count
from unittest.mock import Mock

import dns.message
import dns.rcode
import pytest

from meshproof.analysis.reachability.localization import check_samples
from meshproof.model.facts import COCKROACHDB, Gap, SampleKind, ServiceSample
from meshproof.model.verdict import Outcome
from meshproof.probes.observers import service_samples
from meshproof.probes.observers.dns.resolution import list_dns, service_paths
from meshproof.probes.observers.service_samples import ServicePath, sample_paths
from meshproof.probes.runtime.measurements import MeasurementCache
from meshproof.suites.dns.test_config import test_upstreams_respond
from meshproof.suites.dns.test_resolution import (
    test_local_and_external_names_resolve,
    test_nonexistent_names_return_nxdomain,
)
from tests.topologies import aws_calico
from tests.unit.analysis.dns.dns_world import perfect_dns
from tests.unit.probes.agent.test_dns import serving
from tests.unit.probes.observers.dns.test_observer import FakeDnsCluster

pytestmark = pytest.mark.slow

LAB = aws_calico("demo", engine=COCKROACHDB, nodes=5)
HERE, THERE, _ = (region.name for region in LAB.regions)
NODES = [(region.name, node.name) for region in LAB.regions for node in region.nodes]
RESOLVER, SERVER, UPSTREAM = SampleKind.RESOLVER, SampleKind.SERVER, SampleKind.UPSTREAM
CLEAN, DEAD, LOSSY = ((0, 96),), ((16, 16), (32, 32)), ((11, 60), (24, 118))


def test_covers_every_node_server_and_upstream():
    servers = perfect_dns(LAB).servers
    by_region = {
        region.name: replace(
            list_dns(FakeDnsCluster(LAB, region), LAB.plan),
            servers=tuple(server for server in servers if server.region == region.name),
        )
        for region in LAB.regions
    }
    paths = list(service_paths(LAB.plan, by_region, NODES))
    assert [path.sample.source for path in paths if path.sample.kind is RESOLVER] == NODES
    for server in servers:
        own = [path.sample for path in paths if path.address == server.address and path.batch == "dns-udp"]
        over_tcp = [path.sample.source for path in paths if path.address == server.address and path.batch == "dns-tcp"]
        assert over_tcp == [node for node in NODES if node[0] == server.region][:2]
        assert (len({sample.source for sample in own}), len({sample.zone for sample in own})) == (2, 3)
        upstreams = [
            path
            for path in paths
            if path.sample.kind is UPSTREAM and path.sample.source == (server.region, server.node)
        ]
        assert len({path.sample.zone for path in upstreams}) == 2


def test_agent_counts_lost_and_failed_queries(pod, monkeypatch):
    monkeypatch.setattr(service_samples, "TIMEOUT_S", 1.0)
    names, numbers = [], count()

    def answer(query, code=dns.rcode.NXDOMAIN):
        names.append(query.question[0].name)
        reply = dns.message.make_response(query)
        reply.set_rcode(code)
        return reply

    handlers = {
        "healthy": answer,
        "lossy": lambda query: answer(query) if next(numbers) % 5 else None,
        "failing": lambda query: answer(query, dns.rcode.SERVFAIL),
    }
    with ExitStack() as stack:
        paths = [
            ServicePath(
                ServiceSample((HERE, node), RESOLVER, "the resolver", THERE),
                "dns-udp",
                IPv4Address("127.0.0.1"),
                stack.enter_context(serving(handler)),
                "absent-*.example",
            )
            for node, handler in handlers.items()
        ]
        samples = sample_paths(lambda operation: pod.run(operation).operations[0], paths)
    assert [sample.error for sample in samples] == ["", "dropped", "SERVFAIL"]
    assert samples[0].rounds == CLEAN
    assert len(set(names)) == len(names), "no query is answered from a cache"
    assert [finding.subject for finding in check_samples(LAB.plan, samples)[0]] == [f"{HERE}/lossy", f"{HERE}/failing"]


def samples_of(kind, target, *rounds, zone=""):
    return [
        ServiceSample((HERE, f"n{n}"), kind, target, zone, outcomes, "dropped") for n, outcomes in enumerate(rounds)
    ]


@pytest.mark.parametrize(
    ("judge", "samples", "subjects"),
    [
        (
            test_local_and_external_names_resolve,
            samples_of(RESOLVER, "r", CLEAN, DEAD, LOSSY),
            [f"{HERE}/n1", f"{HERE}/n2"],
        ),
        (test_local_and_external_names_resolve, samples_of(RESOLVER, "r", LOSSY, LOSSY), [f"{HERE}: r"]),
        (test_local_and_external_names_resolve, samples_of(SERVER, "a", DEAD, CLEAN), [f"{HERE}/n0"]),
        (
            test_local_and_external_names_resolve,
            samples_of(RESOLVER, "r", LOSSY, CLEAN) + samples_of(SERVER, "a", LOSSY, LOSSY),
            [f"{HERE}: a"],
        ),
        (
            test_nonexistent_names_return_nxdomain,
            samples_of(SERVER, "a", CLEAN, CLEAN, zone=THERE) + samples_of(SERVER, "b", DEAD, DEAD, zone=THERE),
            [f"{HERE}: b"],
        ),
        (test_upstreams_respond, samples_of(UPSTREAM, "u", CLEAN, DEAD, zone=THERE), [f"{HERE}/n1"]),
    ],
)
def test_names_the_node_or_the_replica(judge, samples, subjects):
    verdict = judge(LAB.plan, replace(perfect_dns(LAB), samples=tuple(samples)))
    assert (verdict.outcome, [finding.subject for finding in verdict.findings]) == (Outcome.VIOLATED, subjects)


@pytest.mark.parametrize(
    ("samples", "remark"),
    [
        (samples_of(RESOLVER, "r", ((16, 16), (0, 192))), "16 of 16, then 0 of 192"),
        (samples_of(RESOLVER, "r", ((1, 94), (1, 190))), "1 of 94, then 1 of 190"),
        (samples_of(SERVER, "a", DEAD, DEAD), "no positive control"),
    ],
)
def test_unconfirmed_failures_are_remarks(samples, remark):
    verdict = test_local_and_external_names_resolve(LAB.plan, replace(perfect_dns(LAB), samples=tuple(samples)))
    assert (verdict.outcome, remark in verdict.remarks[0]) == (Outcome.MET, True)


@pytest.mark.parametrize(
    "judge", [test_local_and_external_names_resolve, test_nonexistent_names_return_nxdomain, test_upstreams_respond]
)
def test_a_node_without_samples_is_not_met(judge):
    gap = Gap(HERE, "samples from node n1", "the pod is gone", ("samples",))
    assert judge(LAB.plan, replace(perfect_dns(LAB), gaps=(gap,))).outcome is Outcome.INCONCLUSIVE


@pytest.mark.parametrize(
    ("refuses", "form"),
    [(lambda query: query.edns >= 0, "A with EDNS"), (lambda query: query.question[0].rdtype == 28, "AAAA")],
)
def test_sample_names_the_form_of_query_that_fails(pod, refuses, form):
    def answer(query):
        reply = dns.message.make_response(query)
        reply.set_rcode(dns.rcode.REFUSED if refuses(query) else dns.rcode.NOERROR)
        return reply

    with serving(answer) as port:
        path = ServicePath(ServiceSample((HERE, "n"), SERVER, "a"), "dns-udp", IPv4Address("127.0.0.1"), port, "a.test")
        (sample,) = sample_paths(lambda operation: pod.run(operation).operations[0], [path])
    assert sample.error == f"REFUSED, only for {form}"


def test_lost_syns_on_every_node_need_no_other_control():
    samples = [replace(sample, delayed=48) for sample in samples_of(SampleKind.DATABASE, "sql", DEAD, DEAD)]
    assert [finding.subject for finding in check_samples(LAB.plan, samples)[0]] == [f"{HERE}: sql"]


def test_only_samples_that_may_take_a_dead_path_are_left_out():
    by_region = {region.name: list_dns(FakeDnsCluster(LAB, region), LAB.plan) for region in LAB.regions}
    by_region = {
        name: replace(facts, servers=tuple(server for server in perfect_dns(LAB).servers if server.region == name))
        for name, facts in by_region.items()
    }
    here, there = ((name, by_region[name].servers[0].node) for name in (HERE, THERE))
    clusters = Mock(measurements=MeasurementCache(), dead_paths={(here, there)}, each_client=lambda *_: [])
    paths = list(service_paths(LAB.plan, by_region, NODES))
    left_out = [path.sample for path in paths if (here, there) in path.node_paths]
    assert {(sample.source[0], sample.kind, sample.zone) for sample in left_out} == {
        (HERE, SERVER, THERE),
        (HERE, UPSTREAM, THERE),
    }
    _, gaps = service_samples.sample_services(clusters, (), paths)
    assert {(gap.region, gap.node) for gap in gaps} == {sample.source for sample in left_out}
