"""Fabrics whose routers have no IPv4 address, and announce IPv4 routes with IPv6 next hops (RFC 8950)."""

from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network, IPv6Address

from meshproof.analysis.parsers.bird import parse_routes
from meshproof.model.facts import FibRoute, Forwarding
from meshproof.model.verdict import Outcome
from meshproof.storage.facts import read_facts, write_facts
from meshproof.suites.routing.test_routes import check_node_routes as check_native_routes
from tests.cases.harness import judge
from tests.cases.tool_output.test_tool_output import Recording

BIRD = """BIRD 3.1.8 ready.
Table master4:
10.2.0.0/24          unicast [fabric 08:06:35.000 from fd00:1::2] * (100) [AS65002i]
\tvia fd00:1::1 on eth0
\tbgp_path: 65002
\tbgp_next_hop: fd00:1::1 fe80::1
"""


def test_bird_listing_is_read():
    (route,) = parse_routes(BIRD)
    assert (route.prefix, route.as_path, route.next_hop) == (IPv4Network("10.2.0.0/24"), (65002,), None)


def test_default_route_reaches_a_gateway(tmp_path):
    mesh, hops = Recording("real-calico-3.33-unencapsulated"), ((IPv6Address("fe80::1"), "eth0"),)
    default = IPv4Network("0.0.0.0/0")
    routes = tuple(FibRoute(node.region, node.name, default, "unicast", "bgp", hops) for node in mesh.inventory.nodes)
    write_facts(tmp_path / "forwarding.json", Forwarding(routes, ()))
    forwarding = read_facts(tmp_path / "forwarding.json", Forwarding)
    assert check_native_routes(mesh.plan, mesh.inventory, forwarding).outcome is Outcome.MET


def test_dummy_address_is_no_public_hop():
    mesh = Recording("real-calico")
    traces = tuple(replace(trace, hops=(IPv4Address("192.0.0.8"), *trace.hops)) for trace in mesh.underlay.traces)
    mesh.underlay = replace(mesh.underlay, traces=traces)
    assert judge("NET-UNDR-007", mesh.plan, mesh)[0] == "met"
