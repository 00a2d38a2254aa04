"""The simulated cloud's routing, NAT, source checks and security groups."""

import pytest

from meshproof.lab.topology import ADMIN_ADDRESS, EGRESS, UNAUTHORIZED_ADDRESS

GET_PUBLIC_ADDRESS = (
    f"import socket; print(socket.create_connection(('{EGRESS.address}', {EGRESS.port}), 3).recv(64).decode())"
)

CONNECT = """
import socket, sys
source, address, port = sys.argv[1:]
try:
    socket.create_connection((address, int(port)), 0.5, (source, 0))
    print("open")
except TimeoutError:
    print("dropped")
"""


def test_nodes_of_different_regions_reach_each_other(at):
    assert at("us-east-1/node-1", "ping", "-c1", "-W2", "10.1.1.11").returncode == 0


def test_source_check_drops_spoofed_address(at):
    # Outside all IP pools, so that the node does not SNAT it.
    at("us-east-1/node-2", "ip", "address", "add", "192.168.200.9/32", "dev", "lo")
    try:
        spoofed = at("us-east-1/node-2", "ping", "-I", "192.168.200.9", "-c1", "-W0.3", "10.0.1.10")
        control = at("us-east-1/node-2", "ping", "-c1", "-W2", "10.0.1.10")
    finally:
        at("us-east-1/node-2", "ip", "address", "delete", "192.168.200.9/32", "dev", "lo")

    assert (spoofed.returncode, control.returncode) == (1, 0)


def test_gateway_snats_to_public_address(at):
    assert at("us-east-2/node-2", "python3", "-c", GET_PUBLIC_ADDRESS).stdout.strip() == "198.18.1.11"


@pytest.mark.parametrize("address", ["192.168.0.70", "10.0.1.10"])
def test_internet_has_no_route_to_private_addresses(at, address):
    route = at("internet", "ip", "route", "get", address)

    assert route.returncode != 0
    assert "unreachable" in route.stderr


@pytest.mark.parametrize(
    ("source", "port", "outcome"),
    [
        (ADMIN_ADDRESS, 6443, "open"),
        (ADMIN_ADDRESS, 179, "dropped"),
        (UNAUTHORIZED_ADDRESS, 6443, "dropped"),
        (UNAUTHORIZED_ADDRESS, 22, "dropped"),
    ],
)
def test_security_group_allows_only_administrator(at, source, port, outcome):
    assert at("internet", "python3", "-c", CONNECT, str(source), "198.18.1.10", str(port)).stdout.strip() == outcome


def test_security_group_drops_unlisted_port(at):
    denied = at("us-east-1/node-2", "python3", "-c", CONNECT, "10.0.1.11", "10.0.1.10", "9099")
    allowed = at("us-east-1/node-2", "python3", "-c", CONNECT, "10.0.1.11", "10.0.1.10", "6443")

    assert (denied.stdout.strip(), allowed.stdout.strip()) == ("dropped", "open")


def test_peering_is_not_transitive(at):
    route = (str(EGRESS.address), "via", "169.254.100.1")
    connect = ("python3", "-c", CONNECT, "10.1.1.11", str(EGRESS.address), str(EGRESS.port))
    at("us-east-2/vpc", "ip", "route", "add", *route)
    try:
        via_peering = at("us-east-2/node-2", *connect)
    finally:
        at("us-east-2/vpc", "ip", "route", "delete", *route)
    control = at("us-east-2/node-2", *connect)

    assert (via_peering.stdout.strip(), control.stdout.strip()) == ("dropped", "open")


@pytest.mark.parametrize("location", ["us-east-1/node-1", "us-east-1/us-east-1-node-1"])
def test_exec_accepts_node_name_and_alias(at, location):
    assert "10.0.1.10/24" in at(location, "ip", "-br", "address", "show", "eth0").stdout
