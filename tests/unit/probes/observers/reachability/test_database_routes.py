"""The route lookups for the database's pods."""

from ipaddress import IPv4Address
from unittest.mock import Mock

from meshproof.model.verdict import Outcome
from meshproof.probes.observers.database_pods import MemberPod
from meshproof.probes.observers.reachability import database
from meshproof.suites.reachability.test_gray_failures import test_kernel_selects_route_to_database
from tests.topologies import aws_calico

NODES = {("east", "a"): IPv4Address("10.0.0.2"), ("west", "b"): IPv4Address("10.1.0.2")}


def route(origin, address, _port):
    """As Linux answers on a node whose pod traffic is tunnelled."""
    if origin and origin.startswith("10."):
        return "blackhole"  # EINVAL for a martian source
    return "via 10.0.0.1 dev eth0" if address.startswith("10.") else "via 10.1.0.2 dev tunl0"


def test_host_network_database_is_not_compared_with_pods(monkeypatch):
    def run(_purpose, pairs, operations, _within, size):
        for pair in pairs:
            (request,) = operations(Mock(region=pair.source[0], node=pair.source[1]), [pair])
            yield [pair], [{"routes": [route(*lookup) for lookup in request["lookups"]]}]

    prober = Mock(gaps=[], run=run, nodes=lambda **_: list(NODES), failed=lambda *_: False)
    prober.pod = lambda node: Mock(address=IPv4Address("192.168.0.5") + 256 * list(NODES).index(node))
    members = [MemberPod(r, "db", "db-0", "", ip, (), node=n, host_network=True) for (r, n), ip in NODES.items()]
    monkeypatch.setattr(database, "PairProber", lambda *_: prober)
    monkeypatch.setattr(database, "_members", lambda *_: members)
    routes = database.observe_database_routes(Mock(fleet=Mock(plan=aws_calico("lab").plan)), Mock())
    assert test_kernel_selects_route_to_database(routes).outcome is Outcome.MET
