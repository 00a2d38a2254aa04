"""Protocol numbers and ports agree with an independent source: the C library's headers, or Scapy."""

import socket
from pkgutil import resolve_name

import pytest

from meshproof.analysis.policy import cilium, model
from meshproof.analysis.policy.calico import evaluation as calico
from meshproof.analysis.policy.calico.rules import PROTOCOL_NUMBERS
from meshproof.analysis.underlay.nodes import PORTS
from meshproof.analysis.underlay.security_groups import evaluation as groups
from meshproof.analysis.underlay.security_groups import flow_sets
from meshproof.model.facts import PortRole
from meshproof.suites.mtu.test_encapsulation import PROTOCOL_NAMES

SCAPY_SPELLINGS = {
    "dest-unreach": "DestinationUnreachable",
    "router-solicitation": "RouterSelection",
    "MLD": "MulticastListener",
    "-": "",
    " ": "",
}


@pytest.mark.parametrize(
    ("name", "number"),
    [
        *model._IANA.items(),
        *((name.upper(), number) for name, number in PROTOCOL_NUMBERS.items()),
        *((name, getattr(flow_sets, name)) for name in ("ICMP", "IPIP", "TCP", "UDP", "ESP")),
        *((name.replace("-in-", ""), number) for number, name in PROTOCOL_NAMES.items()),
    ],
)
def test_ip_protocol(name, number):
    not_on_every_platform = {"VRRP": 112, "UDPLITE": 136}
    assert number == (not_on_every_platform.get(name) or getattr(socket, f"IPPROTO_{name}"))


def test_tunnel_ports():
    from scapy.contrib.geneve import GENEVE  # slow to load
    from scapy.layers.inet import UDP
    from scapy.layers.vxlan import VXLAN

    ports = groups.VXLAN_PORT, groups.CILIUM_VXLAN_PORT, groups.GENEVE_PORT
    assert [UDP(sport=1, dport=port).guess_payload_class(b"") for port in ports] == [VXLAN, VXLAN, GENEVE]
    assert calico.VXLAN_PORT == groups.VXLAN_PORT


def test_ports_of_the_control_plane_are_failsafe_in_calico():
    roles = PortRole.SSH, PortRole.API_SERVER, PortRole.ETCD, PortRole.BGP, PortRole.TYPHA
    assert {("TCP", port) for role in roles for port in PORTS[role]} < calico.FAILSAFE[model.Direction.INGRESS]


@pytest.mark.parametrize(
    ("ours", "table", "newer_than_scapy"),
    [
        (cilium._ICMP_TYPES, "inet:icmptypes", [42, 43]),
        (cilium._ICMPV6_TYPES, "inet6:icmp6types", [157, 158, 160, 161]),
    ],
)
def test_icmp_types(ours, table, newer_than_scapy):
    """The newer types are those of RFC 6775 and RFC 8335."""
    theirs = resolve_name(f"scapy.layers.{table}")
    known = list(ours.items())[: -len(newer_than_scapy)]
    assert list(ours.values())[len(known) :] == newer_than_scapy
    for name, number in known:
        expected = theirs[number]
        for spellings in SCAPY_SPELLINGS.items():
            expected = expected.replace(*spellings)
        assert expected.lower() in (name.lower() + suffix for suffix in ("", "request", "message"))
