"""Test the checks on sampled node pairs and shared rows, and that the number of probes grows linearly."""

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import cache
from ipaddress import IPv4Network
from typing import Any

import pytest

from meshproof.model.facts import FibRoute, Forwarding, ProbeOutcome
from meshproof.model.facts.shared_rows import RowCollector, SharedRows, changed_rows
from meshproof.model.verdict import Outcome, Verdict
from meshproof.provision.lab_options import MESH_PROFILES
from meshproof.storage.serialization import from_json, to_json
from meshproof.suites.reachability.test_matrix import check_between_clusters
from meshproof.suites.underlay.test_encapsulation import test_underlay_carries_tunnel_packets
from meshproof.suites.underlay.test_nodes import (
    test_nodes_ping_across_regions,
    test_required_ports_are_unfiltered,
)
from tests.unit.analysis import test_cilium_faults, test_faults
from tests.unit.analysis.cilium_world import perfect_cilium
from tests.unit.analysis.judges import FaultCase, verdicts
from tests.unit.analysis.large_world import LargeMesh, count_probes
from tests.unit.analysis.world import World, healthy_world

Lost = Callable[[str, str], bool]
"""Selects probes by the names of the source and target node."""

NODE = "crdb-westus-node7"
ROUTE = FibRoute("east", "a", IPv4Network("10.0.0.0/24"), "unicast", "bird")


@cache
def sampled(profile: str, nodes: int) -> tuple[LargeMesh, dict[str, Any]]:
    mesh = LargeMesh(profile, nodes, limit=1)
    return mesh, mesh.families()


@pytest.mark.slow
@pytest.mark.parametrize("profile", MESH_PROFILES)
def test_probes_grow_linearly(profile: str) -> None:
    small, large = (count_probes(sampled(profile, nodes)[1]) for nodes in (10, 20))
    assert all(small.values())
    assert {kind: large[kind] / small[kind] for kind in small if large[kind] > 2 * small[kind]} == {}


def judge_with(lost: Lost, *, omit: bool = False) -> list[Verdict]:
    """Run a judge of each kind of sampled probe, with the selected probes dropped or omitted."""
    mesh, facts = sampled("azure-cilium", 10)
    plan, inventory, ends = mesh.plan, facts["inventory"], facts["reachability"].endpoints

    def edit(family: str, part: str, nodes: Callable[[Any], tuple[str, str]], **failure: Any) -> Any:
        rows = ((row, lost(*nodes(row))) for row in getattr(facts[family], part))
        kept = tuple(replace(row, **failure) if hit else row for row, hit in rows if not (hit and omit))
        return replace(facts[family], **{part: kept})

    dropped = ProbeOutcome.DROPPED
    matrix = edit("reachability", "probes", lambda p: (ends[p.source].node, ends[p.target].node), outcome=dropped)
    underlay = edit("underlay", "port_probes", lambda p: (p.source.node, p.target.node), outcome=dropped)
    tunnels = edit("encapsulation", "crafted", lambda p: (p.from_host, p.node), arrived=False, reached=False)
    return [
        check_between_clusters(plan, inventory, matrix),
        test_nodes_ping_across_regions(plan, inventory, matrix),
        test_required_ports_are_unfiltered(plan, inventory, facts["configuration"], facts["routing"], underlay),
        test_underlay_carries_tunnel_packets(plan, inventory, tunnels),
    ]


def test_met_verdicts_state_their_coverage() -> None:
    for verdict in judge_with(lambda a, b: False):
        assert verdict.outcome is Outcome.MET
        assert "% of node pairs)" in verdict.observed


@pytest.mark.parametrize("lost", [lambda a, b: a == NODE and "eastus" in b, lambda a, b: b == NODE and "eastus" in a])
@pytest.mark.parametrize(("omit", "outcome"), [(False, Outcome.VIOLATED), (True, Outcome.INCONCLUSIVE)])
def test_one_direction_of_one_node_is_never_met(lost: Lost, omit: bool, outcome: Outcome) -> None:
    for verdict in judge_with(lost, omit=omit):
        assert verdict.outcome is outcome
        assert NODE in verdict.observed


def test_failed_region_pair_is_one_finding() -> None:
    for verdict in judge_with(lambda a, b: "eastus" in a and "westus" in b):
        (finding,) = verdict.findings
        assert finding.subject.replace("pods", "nodes").startswith("all 10 nodes of eastus -> all 10 nodes of westus")


def share(rows: Any, key: str = "prefix") -> Any:
    collector: RowCollector[Any] = RowCollector(lambda row: getattr(row, key), limit=0)
    for node in dict.fromkeys((row.region, row.node) for row in rows):
        collector.add(row for row in rows if (row.region, row.node) == node)
    return collector.rows()


def with_shared_rows(world: World) -> World:
    fib, federation = world.forwarding, world.federation
    sets = [
        replace(filter_set, members=members)
        for filter_set in fib.filter_sets
        for members in ((), *zip(filter_set.members))
    ]
    return replace(
        world,
        routing=replace(world.routing, routes=share(world.routing.routes)),
        forwarding=replace(fib, routes=share(fib.routes), filter_sets=share(sets, "members")),
        federation=replace(federation, nodes=share(federation.nodes, "name"), health=share(federation.health, "name")),
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("build", "cases"), [(healthy_world, test_faults.FAULTS), (perfect_cilium, test_cilium_faults.FAULTS)]
)
def test_shared_rows_give_the_same_verdicts(build: Callable[[], World], cases: list[FaultCase]) -> None:
    def summary(world: World) -> dict[str, Any]:
        return {
            name: (verdict.outcome, verdict.examined, Counter((f.subject, f.cause, f.layer) for f in verdict.findings))
            for name, verdict in verdicts(world).items()
        }

    def tables(world: World) -> tuple[Any, ...]:
        return world.routing.routes, world.forwarding, world.federation.nodes, world.federation.health

    healthy = build()
    for case in cases:
        if tables(world := case.inject(healthy)) != tables(healthy):
            assert summary(with_shared_rows(world)) == summary(world), case.name


def test_shared_rows_keep_duplicates_and_order_through_json() -> None:
    other = replace(ROUTE, kind="blackhole")
    rows = (ROUTE, other, other, replace(other, node="b"), replace(ROUTE, node="b"))
    restored = from_json(Forwarding, to_json(Forwarding(share(rows), ()))).routes
    assert isinstance(restored, SharedRows)
    assert len(restored) == len(rows)
    assert tuple(sorted(restored, key=lambda route: route.node)) == rows


def test_changed_rows_keep_all_routes_of_a_changed_prefix() -> None:
    same = (ROUTE, replace(ROUTE, node="b"), replace(ROUTE, node="b", prefix=IPv4Network("10.1.0.0/24")))
    added = replace(ROUTE, node="b", metric=5)
    new = share((*same, added, replace(ROUTE, node="joined"), replace(ROUTE, metric=7)))
    changed = changed_rows(same, new, lambda route: route.prefix, lambda route: route.metric != 7, {("east", "joined")})
    assert changed == ((same[1],), (same[1], added))
