"""A printed command must not change what works, whatever else the clusters or the environment file have."""

from dataclasses import replace

import pytest

from meshproof.model.advice import Fix, Kubectl
from meshproof.model.plan import RouteReflectors
from meshproof.probes.observers.calico.configuration import read_identity, read_peering
from meshproof.reporting.confirm import has_credential
from tests.unit.analysis.judges import verdicts
from tests.unit.analysis.world import RESOURCE_VERSION, healthy_world, network, remove_item, where

WORLD = healthy_world(nodes=2)
EAST, _, WEST = WORLD.plan.regions
REFLECTOR, WORKER = (node for node in WORLD.inventory.nodes if node.region == WEST.name)


def commands(world):
    advice = (finding.advice for verdict in verdicts(world).values() for finding in verdict.violations)
    printed = dict.fromkeys(command for fix in advice if isinstance(fix, Fix) for command in fix.commands)
    return [" ".join((command.region, *command.arguments, *command.stdin.split())) for command in printed]


def with_planned_west(**changes):
    *others, west = WORLD.plan.regions
    return replace(WORLD, plan=replace(WORLD.plan, regions=(*others, replace(west, **changes))))


def without_peer():
    return WORLD.edit("configuration", "peerings", remove_item, where(region=EAST.name, as_number=WEST.as_number))


@pytest.mark.parametrize(
    "mistake", [{"as_number": 64541}, {"route_reflectors": RouteReflectors(nodes=(WORKER.name,))}], ids=str
)
def test_a_mistake_in_the_file_brings_no_command_for_a_working_mesh(mistake):
    assert commands(with_planned_west(**mistake)) == []


@pytest.mark.parametrize("address", ["10.0.1.1", "fd00::10"])
def test_a_router_with_the_remote_asn_is_left_alone(address):
    spec = {"peerIP": address, "asNumber": WEST.as_number}
    other = read_peering(EAST.name, {"metadata": {"name": "router"}, "spec": spec})

    (command,) = commands(without_peer().add("configuration", "peerings", other))

    assert command.startswith(f"{EAST.name} create")
    assert f"peerIP: {REFLECTOR.internal_ip} asNumber: {WEST.as_number} keepOriginalNextHop: true" in command


@pytest.mark.parametrize(("as_number", "verb"), [(WEST.as_number, "patch"), (65000, "create")])
def test_a_peer_in_the_remote_subnet_is_reused_only_if_it_has_the_remote_asn(as_number, verb):
    spec = {"peerIP": str(WEST.node_cidrs[0][-2]), "asNumber": as_number, "keepOriginalNextHop": True}
    metadata = {"name": "without-node", "resourceVersion": RESOURCE_VERSION}
    other = read_peering(EAST.name, {"metadata": metadata, "spec": spec})

    (command,) = commands(without_peer().add("configuration", "peerings", other))

    assert command.startswith(f"{EAST.name} {verb}")
    assert str(REFLECTOR.internal_ip) in command


def test_a_reflector_gets_its_clients_before_it_leaves_the_node_mesh():
    world = WORLD.edit("configuration", "node_overrides", remove_item, where(region=WEST.name))
    world = world.edit(
        "configuration",
        "peerings",
        remove_item,
        lambda peering: peering.region == WEST.name and peering.peer_selector,
    )

    peering, annotation = commands(world)

    assert "peerSelector: route-reflector == 'true'" in peering
    assert annotation.startswith(f"{WEST.name} annotate node {REFLECTOR.name}")


def test_a_pool_that_is_wider_than_the_remote_cidr_is_not_patched():
    widen = lambda pool: replace(pool, cidr=network("172.16.0.0/12"), nat_outgoing=True)  # noqa: E731
    world = WORLD.edit("addressing", "pools", widen, where(region=EAST.name, cidr=WEST.service_cidr))
    assert commands(world) == []


@pytest.mark.parametrize(
    ("field", "bgp", "felix", "environment"),
    [
        ("serviceClusterIPs", {"serviceClusterIPs": [{"cidr": "fd00:96::/108"}]}, {}, {}),
        ("externalNodesList", {}, {"externalNodesList": ["fd00::/64"]}, {}),
        ("externalNodesList", {}, {}, {"FELIX_EXTERNALNODESCIDRLIST": "none"}),
    ],
)
def test_a_list_is_replaced_only_if_all_of_it_is_known(field, bgp, felix, environment):
    def printed(identity):
        identity = replace(identity, as_number=WEST.as_number)
        identity = replace(identity, bgp_resource_version=RESOURCE_VERSION, felix_resource_version=RESOURCE_VERSION)
        world = WORLD.edit("configuration", "identities", lambda _: identity, where(region=WEST.name))
        return [command for command in commands(world) if field in command]

    assert printed(read_identity(WEST.name, {}, {}, {}))
    assert printed(read_identity(WEST.name, bgp, felix, environment)) == []


def test_a_variable_that_overrides_the_tunnel_sources_gets_no_fix_of_the_object():
    identity = read_identity(WEST.name, {}, {}, {"FELIX_EXTERNALNODESCIDRLIST": str(EAST.node_cidrs[0])})
    world = WORLD.edit("configuration", "identities", lambda _: identity, where(region=WEST.name))

    (finding,) = verdicts(world)["NET-ROUTE-015"].violations

    assert not isinstance(finding.advice, Fix)
    assert finding.observed.startswith("FELIX_EXTERNALNODESCIDRLIST lists")


@pytest.mark.parametrize(
    ("line", "is_withheld"),
    [("credentials coredns correct-horse", True), ("credentials REDACTED", True), ("endpoint 10.0.0.1", False)],
)
def test_a_corefile_with_a_credential_is_not_printed(line, is_withheld):
    patch = f'{{"data": {{"Corefile": "example.org {{\\n  etcd {{\\n    {line}\\n  }}\\n}}\\n"}}}}'
    assert has_credential(Kubectl(EAST.name, ("patch", "configmap", "coredns", "-p", patch))) is is_withheld
