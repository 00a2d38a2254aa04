"""Which two paths can have one fault in common, and when the control plane contradicts the probes."""

from dataclasses import fields

import pytest

from meshproof.judge.diagnosis.contradictions import MeshFacts, find_contradictions
from meshproof.judge.diagnosis.overlap import End, Extent
from tests.cases.edges.edits import edited
from tests.cases.edges.test_edges import healthy


def extent(text):
    """Parse "a12 b": from the nodes 1 and 2 of the region a to all of b."""
    return Extent(tuple(End(word[0], frozenset(word[1:])) for word in text.split()))


@pytest.mark.parametrize(
    ("one", "other", "shared"),
    [
        ("", "a1", True),
        ("a", "a1", True),
        ("a1", "a2", False),
        ("a1", "b1", False),
        ("a1 a2", "a2 b1", True),
        ("a1 b1", "b a", True),
        ("a1 b1", "a1 b2", True),
        ("a1 b1", "a b2", False),
        ("a1 b1", "a1 c1", False),
    ],
)
def test_shared_path(one, other, shared):
    assert extent(one).shares_path(extent(other)) is extent(other).shares_path(extent(one)) is shared


LOST = "reachability.probes[source=0..3][target=3..6] {outcome=dropped}"
DOWN = "routing.sessions[0] {state=Idle}; routing.sessions[2] {state=Idle}"


@pytest.mark.parametrize(
    ("name", "edits", "number"),
    [
        ("calico", LOST, 1),
        ("calico", "reachability.probes[source=0..2][target=3..6] {outcome=dropped}", 1),
        ("calico", f"{LOST}; routing.sessions removed; forwarding.routes removed", 0),
        ("calico", f"{LOST}; reachability.agents[3:6] {{error=killed}}", 0),
        ("calico", "routing.sessions[0] {state=Idle}", 0),
        ("calico", f"{DOWN}; reachability.probes[source=0..3] removed", 1),
        ("calico", f"{DOWN}; routing.routes[3] {{as_path=[64514, 64513]}}", 1),
        ("calico", f"{DOWN}; routing.routes[3] {{as_path=[64514, 64513], best=false}}", 2),
        ("cilium", LOST, 1),
        ("cilium", f"{LOST}; federation.health[3] {{reachable=false}}; federation.remotes[0] {{ready=false}}", 1),
        ("cilium", "federation.remotes[:6] {ready=false}", 2),
        ("cilium", "federation.remotes[:6] {ready=false, cached=true}", 0),
    ],
)
def test_contradictions(name, edits, number):
    world = edited(healthy(name), edits)
    observed = MeshFacts(*(getattr(world, field.name) for field in fields(MeshFacts)))
    assert len(find_contradictions(world.plan, observed)) == number
