"""Test the selection of probes by scope and protocol."""

from dataclasses import replace
from itertools import product

import pytest

from meshproof.model.facts import Probe, ProbeOutcome, ProbeProtocol, ProbeScope, scope_of
from tests.unit.analysis.world import healthy_world

MATRIX = healthy_world(regions=2, nodes=2, pods_per_node=2).reachability
PROBES = tuple(MATRIX.probes)


def test_selections_partition_probes() -> None:
    selected: list[Probe] = []
    for scope, protocol in product(ProbeScope, ProbeProtocol):
        selection = MATRIX.select(scope, protocol)
        assert len(selection) == len(list(selection))
        for probe in selection:
            assert probe.protocol is protocol
            assert scope_of(MATRIX.endpoints[probe.source], MATRIX.endpoints[probe.target]) is scope
        selected += selection
    assert sorted(map(repr, selected)) == sorted(map(repr, PROBES))


@pytest.mark.parametrize("scope", [ProbeScope.BETWEEN_CLUSTERS, ProbeScope.INSIDE_CLUSTER])
def test_separates_lost_from_open_probes(scope: ProbeScope) -> None:
    healthy = MATRIX.select(scope, ProbeProtocol.TCP)
    assert (healthy.lost, healthy.open_pairs) == ((), healthy.pairs)

    first = next(iter(healthy))
    dropped = replace(first, outcome=ProbeOutcome.DROPPED)
    degraded = replace(MATRIX, probes=tuple(dropped if probe == first else probe for probe in PROBES))
    selection = degraded.select(scope, ProbeProtocol.TCP)
    assert selection.lost == (dropped,)
    assert selection.pairs - selection.open_pairs == {(first.source, first.target)}


def test_pod_and_node_have_no_scope() -> None:
    pod = next(endpoint for endpoint in MATRIX.endpoints if not endpoint.on_host)
    node = next(endpoint for endpoint in MATRIX.endpoints if endpoint.on_host)
    assert scope_of(pod, node) is scope_of(node, pod) is None
    assert scope_of(pod, replace(pod, name="neighbour")) is ProbeScope.ON_ONE_NODE
