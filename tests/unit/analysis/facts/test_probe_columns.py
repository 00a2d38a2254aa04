"""Probes by column are the same probes, and those between ends that stand alike are found together."""

from __future__ import annotations

from dataclasses import replace
from itertools import product

import pytest

from analysis.facts import Probe, ProbeOutcome, ProbeProtocol, Scope, scope_of
from tests.unit.analysis.world import perfect

MATRIX = perfect(regions=2, nodes=2, pods_per_node=2).reachability
PROBES = tuple(MATRIX.probes)


def test_every_probe_is_among_those_like_it() -> None:
    found: list[Probe] = []
    for scope, protocol in product(Scope, ProbeProtocol):
        among = MATRIX.among(scope, protocol)
        assert len(among) == len(list(among))
        for probe in among:
            assert probe.protocol is protocol
            assert scope_of(MATRIX.endpoints[probe.source], MATRIX.endpoints[probe.target]) is scope
        found += among
    assert sorted(map(repr, found)) == sorted(map(repr, PROBES))


@pytest.mark.parametrize("scope", [Scope.BETWEEN_CLUSTERS, Scope.INSIDE_CLUSTER])
def test_lost_probes_are_told_from_those_that_came_through(scope: Scope) -> None:
    whole = MATRIX.among(scope, ProbeProtocol.TCP)
    assert (whole.lost, whole.opened) == ((), whole.pairs)

    gone = next(iter(whole))
    dropped = replace(gone, outcome=ProbeOutcome.DROPPED)
    holed = replace(MATRIX, probes=tuple(dropped if probe == gone else probe for probe in PROBES))
    among = holed.among(scope, ProbeProtocol.TCP)
    assert among.lost == (dropped,)
    assert among.pairs - among.opened == {(gone.source, gone.target)}


def test_a_pod_and_a_node_are_nothing_to_each_other() -> None:
    pod = next(endpoint for endpoint in MATRIX.endpoints if not endpoint.on_host)
    node = next(endpoint for endpoint in MATRIX.endpoints if endpoint.on_host)
    assert scope_of(pod, node) is scope_of(node, pod) is None
    assert scope_of(pod, replace(pod, name="neighbour")) is Scope.ON_ONE_NODE
