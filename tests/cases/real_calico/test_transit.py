"""A fault between two clusters refutes an answer only if they no longer exchange routes directly."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from meshproof.analysis.routing.transit import refuted_questions
from tests.cases.real_calico.test_node_status import DefaultTier

EAST, WEST = "us-east-1", "us-west-1"
BOTH = ("routes", "survival")


@pytest.fixture
def mesh():
    """Both nodes of each cluster are route reflectors."""
    return DefaultTier("cases/real_faults/calico-probes-healthy")


def in_west(mesh, address):
    return any(node.internal_ip == address for node in mesh.inventory.nodes if node.region == WEST)


def refuted(mesh, requirement="NET-ROUTE-006"):
    return {violation.refutes for violation in mesh.verdict(requirement).violations}


@pytest.mark.parametrize(("nodes", "expected"), [(f"{EAST}-node-1", ()), (EAST, BOTH)])
def test_sessions_that_are_down(mesh, nodes, expected):
    sessions = mesh.routing.sessions
    kept = (
        session for session in sessions if not (session.node.startswith(nodes) and in_west(mesh, session.peer_address))
    )
    mesh.routing = replace(mesh.routing, sessions=tuple(kept))
    assert refuted(mesh) == {expected}


@pytest.mark.parametrize(("nodes", "expected"), [(f"{EAST}-node-1", set()), (EAST, {BOTH})])
def test_sessions_that_carry_no_routes(mesh, nodes, expected):
    routes = mesh.routing.routes
    kept = (route for route in routes if not (route.node.startswith(nodes) and in_west(mesh, route.learned_from)))
    mesh.routing = replace(mesh.routing, routes=tuple(kept))
    assert refuted(mesh) == expected


def test_a_missing_peering_needs_no_session_state(mesh):
    kept = (
        peering
        for peering in mesh.configuration.peerings
        if not (peering.region == EAST and in_west(mesh, peering.peer_ip))
    )
    mesh.configuration = replace(mesh.configuration, peerings=tuple(kept))
    assert refuted(mesh, "NET-ROUTE-007") == {BOTH}


@pytest.mark.parametrize(
    ("regions", "disconnected", "expected"),
    [("ab", "ab", ("routes",)), ("abc", "ab", BOTH), ("abcd", "ab", ("routes",)), ("abcd", "ab ac", BOTH)],
)
def test_survival_needs_a_path_without_each_other_region(regions, disconnected, expected):
    plan = SimpleNamespace(regions=[SimpleNamespace(name=name) for name in regions])
    assert refuted_questions(plan, ("a", "b"), set(map(tuple, disconnected.split()))) == expected
