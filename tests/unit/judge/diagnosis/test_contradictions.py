"""Detection of disagreements between control plane and data path."""

from dataclasses import replace

import pytest

from meshproof.judge.diagnosis.contradictions import Contradiction, MeshFacts, find_contradictions
from meshproof.model.facts import ProbeOutcome, ProbeProtocol
from tests.unit.analysis.cilium_world import perfect_cilium
from tests.unit.analysis.world import World, healthy_world, remove_item


def contradictions(world: World) -> tuple[Contradiction, ...]:
    return find_contradictions(
        world.plan,
        MeshFacts(
            world.inventory,
            world.addressing,
            world.reachability,
            world.routing,
            world.forwarding,
            world.federation,
        ),
    )


def between(world: World, local: str, peer: str, *protocols: ProbeProtocol):
    """Return a predicate for the pod probes from one region to another."""
    endpoints = world.reachability.endpoints

    def matches(probe) -> bool:
        source, target = endpoints[probe.source], endpoints[probe.target]
        return (
            (source.region, target.region) == (local, peer)
            and not source.on_host
            and (not protocols or probe.protocol in protocols)
        )

    return matches


def drop_probes(world: World, local: str, peer: str, *protocols: ProbeProtocol) -> World:
    return world.edit(
        "reachability",
        "probes",
        lambda probe: replace(probe, outcome=ProbeOutcome.DROPPED),
        between(world, local, peer, *protocols),
    )


@pytest.mark.parametrize("world", [healthy_world(), perfect_cilium()], ids=["calico", "cilium"])
def test_healthy_mesh_has_no_contradictions(world: World) -> None:
    assert contradictions(world) == ()


@pytest.mark.parametrize("world", [healthy_world(), perfect_cilium()], ids=["calico", "cilium"])
def test_packet_loss_with_healthy_control_plane(world: World) -> None:
    local, peer = world.plan.regions[0].name, world.plan.regions[1].name
    (result,) = contradictions(drop_probes(world, local, peer))
    assert result.subject == f"{local} -> {peer}"
    assert "has a route to every block" in result.control
    assert result.data.startswith(f"no pod in {local} can reach a pod in {peer}: 0/")
    assert "packet filter" in result.meaning


def test_loss_of_one_protocol() -> None:
    world = healthy_world()
    (result,) = contradictions(drop_probes(world, "us-east-1", "us-west-1", ProbeProtocol.UDP))
    assert result.data == "all UDP probes failed; other protocols work"


def test_loss_with_session_down_is_consistent() -> None:
    world = drop_probes(drop_probes(healthy_world(), "us-east-1", "us-west-1"), "us-west-1", "us-east-1")
    addresses = {node.internal_ip for node in world.inventory.nodes if node.region in ("us-east-1", "us-west-1")}
    world = world.edit(
        "routing",
        "sessions",
        lambda session: replace(session, state="Active"),
        lambda session: session.region in ("us-east-1", "us-west-1") and session.peer_address in addresses,
    )
    assert contradictions(world) == ()


def test_loss_without_route_is_consistent() -> None:
    world = drop_probes(healthy_world(), "us-east-1", "us-west-1")
    west = world.plan.region("us-west-1").pod_cidr
    world = world.edit(
        "forwarding",
        "routes",
        remove_item,
        lambda route: route.region == "us-east-1" and route.prefix.subnet_of(west),
    )
    assert contradictions(world) == ()


def test_reachability_without_session_indicates_stale_routes() -> None:
    world = healthy_world()
    addresses = {node.internal_ip: node.region for node in world.inventory.nodes}
    world = world.edit(
        "routing",
        "sessions",
        lambda session: replace(session, state="Active"),
        lambda session: {session.region, addresses.get(session.peer_address)} == {"us-east-1", "us-west-1"},
    )
    result = contradictions(world)
    assert [finding.subject for finding in result] == ["us-east-1 -> us-west-1", "us-west-1 -> us-east-1"]
    assert result[0].control == "no BGP session between the regions is established"
    assert "graceful restart" in result[0].meaning


def test_transit_through_third_region_is_consistent() -> None:
    world = healthy_world()
    addresses = {node.internal_ip: node.region for node in world.inventory.nodes}
    world = world.edit(
        "routing",
        "sessions",
        lambda session: replace(session, state="Active"),
        lambda session: {session.region, addresses.get(session.peer_address)} == {"us-east-1", "us-west-1"},
    ).edit(
        "routing",
        "routes",
        lambda route: replace(route, as_path=(64513, *route.as_path)),
        lambda route: route.from_bgp and len(route.as_path) == 1,
    )
    assert contradictions(world) == ()


def test_reachability_without_kvstore() -> None:
    world = perfect_cilium()
    local, peer = world.plan.regions[0], world.plan.regions[2]
    world = world.edit(
        "federation",
        "remotes",
        lambda remote: replace(remote, connected=False, ready=False),
        lambda remote: remote.region == local.name and remote.remote == peer.cluster_name,
    )
    (result,) = contradictions(world)
    assert result.control == f"no agent of {local.name} is connected to the kvstore of {peer.name}"
    assert result.data.startswith("pods are still reachable")


def test_ignores_unhealthy_probe_agents() -> None:
    world = drop_probes(healthy_world(), "us-east-1", "us-west-1")
    world = world.edit("reachability", "agents", lambda agent: replace(agent, loopback_ok=False))
    assert contradictions(world) == ()
