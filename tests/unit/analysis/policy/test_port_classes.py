"""Port partitioning, and the ports that complete policy sets allow between regions."""

from itertools import pairwise, permutations

import pytest

from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.model import Endpoint, Engine, Flow, PolicySnapshot, Protocol
from meshproof.analysis.policy.port_classes import partition_ports
from tests.unit.analysis.policy.vectors import RawVector, build_vector_world, set_vectors

PORTS = (26257, 8080)
SAMPLED_PORTS = [("TCP", port) for port in (22, 53, 8080, 26257, 26258)] + [("UDP", 53), ("UDP", 26257)]
VECTORS = [*set_vectors(Engine.CALICO), *set_vectors(Engine.CILIUM)]


@pytest.mark.parametrize("vector", VECTORS, ids=[vector.id for vector in VECTORS])
def test_policy_set_vectors(vector: RawVector) -> None:
    evaluator = Evaluator(vector.world)
    expect = vector.fields["expect"]
    for pair, expected in expect["open"].items():
        source, target = (f"{cluster}-db-0" for cluster in pair.split("->"))
        opened = [port for port in SAMPLED_PORTS if allowed(evaluator, source, target, port[1], Protocol(port[0]))]
        assert [f"{protocol}/{port}" for protocol, port in opened] == expected
    exact = all(
        allowed(evaluator, f"{a}-db-0", f"{b}-db-0", port, protocol) is (protocol is Protocol.TCP and port in PORTS)
        for a, b in permutations("abc", 2)
        for protocol in Protocol
        for port, _ in partition_ports(vector.world, PORTS)
    )
    assert exact is expect["exact_between_regions"]
    assert allowed(evaluator, "a-db-0", "a-db-1", 26257) is (expect["intra_region_26257"] == "allow")
    assert allowed(evaluator, "a-db-0", "a-dns", 53, Protocol.UDP) is (expect["dns_from_db"] == "allow")
    assert allowed(evaluator, "b-plain", "a-db-0", 26257) is (expect["unlabelled_remote_to_26257"] == "allow")


def test_ranges_partition_port_space() -> None:
    ranges = partition_ports(build_vector_world(CILIUM_SET))
    assert ranges[0][0] == 1
    assert ranges[-1][1] == 65535
    assert all(lower[1] + 1 == upper[0] for lower, upper in pairwise(ranges))
    assert {(53, 53), (8080, 8080), (26257, 26257)} <= set(ranges)


def test_decision_is_constant_within_range() -> None:
    world = build_vector_world(CILIUM_SET)
    evaluator = Evaluator(world)
    source, target = get_endpoint(world, "a-client"), get_endpoint(world, "a-db-0")
    for first, last in partition_ports(world):
        decisions = {
            evaluator.decide(Flow(source, target, Protocol.TCP, port)).allowed
            for port in (first, (first + last) // 2, last)
        }
        assert len(decisions) == 1


def get_endpoint(world: PolicySnapshot, name: str) -> Endpoint:
    return next(endpoint for endpoint in world.endpoints if endpoint.name == name)


def allowed(evaluator: Evaluator, source: str, target: str, port: int, protocol: Protocol = Protocol.TCP) -> bool:
    endpoints = get_endpoint(evaluator.snapshot, source), get_endpoint(evaluator.snapshot, target)
    return evaluator.decide(Flow(*endpoints, protocol, port)).allowed


CILIUM_SET = {"engine": "cilium", "policies": ["cil-a", "cil-b"]}
