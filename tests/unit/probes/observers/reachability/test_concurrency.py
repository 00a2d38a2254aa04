"""Many nodes probe at once, within a rate between regions, and one slow node still stands out."""

from collections import Counter
from dataclasses import replace
from random import Random
from threading import Barrier
from types import SimpleNamespace

import pytest

from meshproof.analysis.reachability.performance import plan_pairs
from meshproof.kube import rate_limit
from meshproof.model.facts import NodePair
from meshproof.model.verdict import Outcome
from meshproof.probes.observers.reachability import performance
from meshproof.probes.observers.reachability.loss import observe_loss
from meshproof.probes.observers.reachability.matrix import observe_reachability
from meshproof.probes.observers.reachability.performance import SourceGroups, links_have_room, read_transfer, with_peers
from meshproof.probes.runtime.traffic import BURST_S, TrafficLimit
from meshproof.suites.reachability import test_performance as checks
from tests.unit.probes import serial_requests
from tests.unit.probes.serial_requests import RTT_S, HealthyMesh, transfer_round

pytestmark = pytest.mark.slow

FLOOR = 1_250_000
SMALL = round(performance.WINDOWS * FLOOR * RTT_S)


def pairs_of(*sizes):
    return plan_pairs((region, str(n)) for region, size in zip("abc", sizes, strict=False) for n in range(size))


def paced_bytes(limit):
    """Return the bytes that the nodes have waited for, within regions too."""
    return sum(len(call.args[1]) * call.args[2] for call in limit.wait.call_args_list)


@pytest.mark.parametrize("observe", [observe_reachability, observe_loss])
def test_no_node_waits_for_the_result_of_another(observe):
    mesh = HealthyMesh(12)
    everyone, respond = Barrier(36, timeout=30), mesh.respond
    mesh.respond = lambda *request: (everyone.wait(), respond(*request))[1]
    assert not observe(mesh, mesh.probe_set).gaps
    assert mesh.probe_rate.wait.call_count == 36


@pytest.mark.parametrize("nodes", [20, 500])
def test_rate_between_two_regions_does_not_depend_on_the_nodes(monkeypatch, nodes):
    delays = []
    monkeypatch.setattr(rate_limit, "time", SimpleNamespace(monotonic=lambda: sum(delays)))
    limit = TrafficLimit(1000, delays.append)
    for _ in range(nodes):
        limit.wait("a", "aabbcc", 100)
    assert nodes * 200 / (sum(delays) + BURST_S) == pytest.approx(1000)


def test_traffic_within_a_region_and_the_opposite_direction_do_not_wait(monkeypatch):
    monkeypatch.setattr(rate_limit, "time", SimpleNamespace(monotonic=lambda: 0))
    limit = TrafficLimit(1000, pytest.fail)
    for source, target, size in (("a", "a", 10**9), ("a", "b", 500), ("b", "a", 500)):
        limit.wait(source, [target], size)


@pytest.mark.parametrize(
    ("nodes", "has_room", "sizes"),
    [
        pytest.param(2, [True] * 2, [1, 1], id="a lab"),
        pytest.param(40, [True] * 4, [3, 6, 12, 19], id="room on the links"),
        pytest.param(40, [True, True, False, True, True], [3, 6, 12, 6, 6], id="a narrow link"),
        pytest.param(500, [True] * 5, [8, 16, 32, 64, 64], id="the most"),
    ],
)
def test_groups_of_sources_follow_the_links(nodes, has_room, sizes):
    groups, taken = SourceGroups(pairs_of(nodes, nodes)), []
    for room in has_room:
        taken.append(len({pair.source for pair in groups.take() if pair.source[0] == "a"}))
        groups.grow() if room else groups.shrink()
    assert taken == sizes


@pytest.mark.parametrize(("mbps", "most_mb"), [(40, 810), (64, 810), (90, 420), (150, 470), (1000, 365)])
def test_transfers_that_share_a_narrow_link_meet_the_budget(monkeypatch, mbps, most_mb):
    noise, sent = Random(1), []

    def send(self, _purpose, goals, least, _seconds, windows):
        size = max(self.size(pair, least, windows) for pair in goals)  # all pairs have the same RTT here
        sources = Counter(regions for regions, _ in {(pair.regions, pair.source) for pair in goals})
        shares = {pair: mbps * 125_000 / sources[pair.regions] * noise.uniform(0.8, 1.2) for pair in goals}
        sent.append(size * len(goals))
        local = {pair: 1e8 for pair in goals if len(set(pair.regions)) == 1}
        return {pair: read_transfer(pair, [transfer_round(size, rate)]) for pair, rate in (shares | local).items()}

    monkeypatch.setattr(performance.Transfers, "_send", send)
    mesh = HealthyMesh(40)
    facts = performance.observe_performance(mesh, mesh.probe_set)
    assert checks.test_throughput_of_every_node(mesh.fleet.plan, facts).outcome is Outcome.MET
    assert sum(sent) <= most_mb * 1e6


def test_every_pair_of_unequal_regions_is_in_one_group():
    groups = SourceGroups(pairs := pairs_of(1, 3, 90))
    assert Counter(pair for group in iter(groups.take, []) for pair in group) == Counter(pairs)


@pytest.mark.parametrize(
    ("is_slow", "has_room"),
    [
        pytest.param(lambda pair: False, True, id="healthy"),
        pytest.param(lambda pair: pair.target == ("b", "1"), True, id="one slow node"),
        pytest.param(lambda pair: pair.regions == ("b", "c"), False, id="one direction of one link"),
    ],
)
def test_links_have_room(is_slow, has_room):
    bandwidths = {pair: FLOOR * (1.5 if is_slow(pair) else 10) for pair in pairs_of(8, 8, 8)}
    samples = [read_transfer(pair, [transfer_round(SMALL, bandwidth)]) for pair, bandwidth in bandwidths.items()]
    assert links_have_room(samples, {}, FLOOR) is has_room


def test_standing_queue_is_not_taken_for_distance():
    pair = NodePair(("a", "1"), ("b", "1"))
    sample = read_transfer(pair, [transfer_round(SMALL)])
    assert links_have_room([sample], {pair: RTT_S * 1e6}, FLOOR)
    assert not links_have_room([sample], {pair: RTT_S * 1e6 / 2}, FLOOR)


def measure(mesh, is_slow):
    """Return the facts and the number of transfers by size, if those for which `is_slow(target, nth)` have 4 Mbit/s."""
    respond, sizes, tries = mesh.respond, Counter(), Counter()

    def transfer(pod, operation):
        sizes[operation["bytes"]] += 1
        tries[pod, target := operation["target"][2]] += 1
        bandwidth = 500_000 if is_slow(target, tries[pod, target]) else 1e8
        return {"rounds": [transfer_round(operation["bytes"], bandwidth)] * min(2, operation["rounds"])}

    mesh.respond = lambda pod, operations: (
        [transfer(pod, operation) for operation in operations]
        if operations[0]["op"] == "transfer"
        else respond(pod, operations)
    )
    return performance.observe_performance(mesh, mesh.probe_set), sizes


def test_one_slow_node_stands_out_among_concurrent_transfers():
    mesh = HealthyMesh(20)
    slow = mesh.probe_set.pods[27]
    facts, _ = measure(mesh, lambda target, _nth: target == slow.identity)
    verdict = checks.test_throughput_of_every_node(mesh.fleet.plan, facts)
    assert verdict.outcome is Outcome.VIOLATED
    assert [str(finding.subject) for finding in verdict.findings] == [f"any node -> {slow.node}"]


def test_repeated_transfers_are_taken_from_their_share_of_the_traffic(monkeypatch):
    mesh, spent = HealthyMesh(20), Counter()
    monkeypatch.setattr(performance.PairProber, "spend", lambda _, purpose, size: spent.update({purpose: size}))
    facts, _ = measure(mesh, lambda target, _nth: target == mesh.probe_set.pods[27].identity)
    repeated = sum(transfer.transfers * transfer.size for transfer in facts.transfers if transfer.transfers > 1)
    assert spent["throughput repeats"] >= repeated > 0


def test_node_that_is_busy_once_causes_no_larger_transfers():
    mesh = HealthyMesh(20)
    facts, sizes = measure(mesh, lambda target, nth: target == mesh.probe_set.pods[27].identity and nth == 1)
    assert checks.test_throughput_of_every_node(mesh.fleet.plan, facts).outcome is Outcome.MET
    assert sizes == {SMALL: 610}
    assert paced_bytes(mesh.transfer_rate) >= 610 * SMALL


def test_unreachable_node_causes_no_larger_transfers():
    mesh = HealthyMesh(20)
    mesh.dead_paths = frozenset((pod.node_key, mesh.probe_set.pods[27].node_key) for pod in mesh.probe_set.pods)
    assert measure(mesh, lambda *_: False)[1] == {SMALL: 590}


@pytest.mark.parametrize("rtt", [0.001, 0.03, 0.06, 0.1, 0.15, 0.4])
@pytest.mark.parametrize(("is_slow", "outcome"), [(False, Outcome.MET), (True, Outcome.VIOLATED)])
def test_transfers_grow_with_the_distance_within_the_traffic_limit(monkeypatch, rtt, is_slow, outcome):
    monkeypatch.setattr(serial_requests, "RTT_S", rtt)
    mesh = HealthyMesh(4)
    facts, _ = measure(mesh, lambda *_: is_slow)
    assert checks.test_throughput_of_every_node(mesh.fleet.plan, facts).outcome is outcome
    assert facts.sent_bytes <= mesh.fleet.plan.traffic_limit


def test_late_round_trip_repeats_its_pair_and_a_few_peers():
    pairs = pairs_of(40, 40)
    suspect, hosts = pairs[0], replace(pairs[2], on_host=True)
    repeated = with_peers({suspect}, [hosts, *pairs])
    assert {pair.regions for pair in repeated} == {suspect.regions}
    assert repeated[:2] == [hosts, suspect]
    assert len(repeated) == 2 + performance.MAX_REPEATED_PEERS
