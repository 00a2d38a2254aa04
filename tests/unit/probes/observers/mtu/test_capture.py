"""Test the BPF capture filter in the kernel, packet dissection and pcap encoding."""

import base64
import secrets
import socket
import struct
from base64 import b64decode
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from unittest.mock import Mock

import pytest

from meshproof.model.cni import Encapsulation, Encryption
from meshproof.probes.agent.capture import attach_filter
from meshproof.probes.observers.mtu.capture import (
    SNAP_BYTES,
    capture_filter,
    ciphertext_filter,
    dissect,
    encode_pcap,
    header_filter,
)
from meshproof.probes.observers.mtu.crafted_packets import (
    IP_IN_IP,
    UDP,
    build_udp_packet,
    encapsulate,
    internet_checksum,
)
from meshproof.probes.observers.mtu.encapsulation import _EncapsulationObserver, _RawCapture

PODS = (IPv4Network("192.168.0.0/18"), IPv4Network("192.168.64.0/18"))
POD, OTHER_POD = IPv4Address("192.168.0.66"), IPv4Address("192.168.64.70")
NODE, OTHER_NODE = IPv4Address("10.0.1.11"), IPv4Address("10.1.1.11")
PORT = 20257
RECORDED = Path(__file__).parent / "pcap"
SECRET = b"password=hunter2;" * 20
SEGMENT = struct.pack("!HHIIBBHHH", 40000, 5432, 1, 1, 8 << 4, 0x18, 500, 0, 0) + b"\1" * 12
MAC = "66:00:00:01:00:02"
INNER = build_udp_packet(POD, OTHER_POD, PORT, b"mark")


def outer(protocol, body, source=NODE, destination=OTHER_NODE, *, fragment=0):
    fields = (0x45, 0, 20 + len(body), 0, fragment, 64, protocol)
    addresses = source.packed + destination.packed
    checksum = internet_checksum(struct.pack("!BBHHHBBH", *fields, 0) + addresses)
    return struct.pack("!BBHHHBBH", *fields, checksum) + addresses + body


def over_udp(port, payload, **options):
    return outer(UDP, struct.pack("!HHHH", port, port, 8 + len(payload), 0) + payload, **options)


def encapsulated(encapsulation, port=4789, packet=INNER, vni=4096):
    payload = encapsulate(encapsulation, packet, vni=vni, mac=MAC)
    return outer(IP_IN_IP, payload) if encapsulation is Encapsulation.IPIP else over_udp(port, payload)


@pytest.fixture
def program():
    return capture_filter(PODS, [PORT])


@pytest.fixture
def apply_filter(program):
    """Return a function that filters a packet in the kernel and returns the captured bytes, or None."""
    sender, receiver = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    attach_filter(receiver, program)
    receiver.setblocking(False)

    def send(packet):
        try:
            sender.send(packet)
            return receiver.recv(2048)
        except BlockingIOError, PermissionError:
            return None

    with sender, receiver:
        yield send


@pytest.mark.parametrize("encapsulation", [Encapsulation.VXLAN, Encapsulation.GENEVE, Encapsulation.IPIP])
def test_captures_probes_in_any_tunnel(apply_filter, encapsulation):
    assert apply_filter(encapsulated(encapsulation, 6081 if encapsulation is Encapsulation.GENEVE else 4789))


def test_captures_probes_with_wrong_port_and_vni(apply_filter):
    assert apply_filter(encapsulated(Encapsulation.VXLAN, port=8473, vni=77))


@pytest.mark.slow
def test_geneve_options_are_skipped(apply_filter):
    plain = encapsulate(Encapsulation.GENEVE, INNER, vni=6, mac=MAC)
    packet = over_udp(6081, bytes([2]) + plain[1:8] + bytes(8) + plain[8:])
    assert apply_filter(packet)
    assert dissect(packet).inner_source == POD


@pytest.mark.parametrize("program", [capture_filter(PODS, [PORT], crafted=False)])
def test_can_exclude_crafted_packets(apply_filter):
    probe = bytearray(INNER)
    probe[20:22] = struct.pack("!H", 40000)
    assert not apply_filter(encapsulated(Encapsulation.VXLAN))
    assert apply_filter(encapsulated(Encapsulation.VXLAN, packet=bytes(probe)))


@pytest.mark.parametrize("program", [capture_filter((), [PORT], plain=True)])
def test_cleartext_filter_matches_only_probes(apply_filter):
    assert apply_filter(INNER)
    assert apply_filter(encapsulated(Encapsulation.VXLAN))
    assert not apply_filter(outer(6, bytes(40), source=POD))


@pytest.mark.parametrize("program", [ciphertext_filter(Encryption.IPSEC, 0)])
def test_ipsec_filter_keeps_only_the_ip_header(apply_filter):
    esp = outer(50, bytes(64))
    assert apply_filter(esp) == esp[:20]
    assert len(apply_filter(encapsulated(Encapsulation.VXLAN, packet=esp))) == 20
    assert not apply_filter(encapsulated(Encapsulation.VXLAN))


@pytest.mark.parametrize("program", [ciphertext_filter(Encryption.WIREGUARD, 51871)])
def test_wireguard_filter_ignores_handshakes_and_other_ports(apply_filter):
    assert len(apply_filter(over_udp(51871, b"\4" + bytes(79)))) == 20
    assert not apply_filter(over_udp(51871, b"\1" + bytes(147)))
    assert not apply_filter(over_udp(53, b"\4" + bytes(79)))


def test_captures_replies(apply_filter):
    reply = bytearray(INNER)
    reply[20:24] = struct.pack("!HH", PORT, 40000)
    assert apply_filter(encapsulated(Encapsulation.VXLAN, packet=bytes(reply)))


def test_captures_any_outer_pod_address(apply_filter):
    assert apply_filter(outer(1, b"echo", source=POD))
    assert apply_filter(outer(6, SEGMENT, destination=OTHER_POD))


@pytest.mark.parametrize(
    "packet",
    [
        pytest.param(
            encapsulated(Encapsulation.VXLAN, packet=build_udp_packet(POD, OTHER_POD, 53, b"q")), id="other traffic"
        ),
        pytest.param(over_udp(123, bytes(48)), id="no tunnel"),
        pytest.param(outer(6, bytes(40)), id="between nodes"),
        pytest.param(outer(UDP, b"short"), id="truncated"),
        pytest.param(
            over_udp(4789, encapsulate(Encapsulation.VXLAN, INNER, vni=1, mac=MAC), fragment=100), id="later fragment"
        ),
        pytest.param(bytes([0x60]) + bytes(60), id="IPv6"),
        pytest.param(b"\x00\x01\x08\x00\x06\x04" + bytes(22), id="ARP"),
    ],
)
def test_rejects_unrelated_traffic(apply_filter, packet):
    assert apply_filter(packet) is None


def test_truncates_to_snapshot_length(apply_filter):
    assert len(apply_filter(build_udp_packet(POD, OTHER_POD, PORT, bytes(1400)))) == SNAP_BYTES


APPLICATION_PACKETS = [
    pytest.param(outer(6, SEGMENT + SECRET, source=POD), 52, id="TCP with options"),
    pytest.param(over_udp(53, SECRET, destination=POD), 28, id="UDP"),
    pytest.param(over_udp(53, b"hunter2", destination=POD), 28, id="UDP, shorter than a tunnel's headers"),
    pytest.param(over_udp(6081, b"", destination=POD), 28, id="empty datagram to Geneve's port"),
    pytest.param(outer(UDP, SECRET, source=POD, fragment=100), 20, id="later fragment"),
    pytest.param(outer(1, bytes(8) + SECRET, source=POD), 20, id="ICMP"),
    pytest.param(outer(132, SECRET, source=POD), 20, id="SCTP"),
    pytest.param(outer(IP_IN_IP, outer(6, SEGMENT + SECRET), source=POD), 20, id="a pod's own tunnel"),
]


@pytest.mark.parametrize(("packet", "kept"), APPLICATION_PACKETS)
def test_kernel_cuts_application_packets_after_their_headers(apply_filter, packet, kept):
    assert apply_filter(packet) == packet[:kept]


@pytest.mark.parametrize(
    "packet",
    [
        *(case.values[0] for case in APPLICATION_PACKETS),
        over_udp(PORT, SECRET, source=POD),
        over_udp(4789, encapsulate(Encapsulation.VXLAN, over_udp(PORT, SECRET), vni=1, mac=MAC), source=POD),
        outer(IP_IN_IP, over_udp(PORT, SECRET), source=POD),
    ],
    ids=range(len(APPLICATION_PACKETS) + 3),
)
def test_stored_packets_have_no_application_payload(apply_filter, packet):
    observer = Mock(**{"clusters.fleet.plan.pod_cidrs": PODS})
    raw = _RawCapture({}, [(1.0, apply_filter(packet))], set())
    (leaked,) = _EncapsulationObserver._leaked_packets(observer, raw, {b"a probe's mark"})
    assert b"hunter2" not in b64decode(encode_pcap([leaked]))
    assert POD in (dissect(leaked[1]).outer_source, dissect(leaked[1]).outer_destination)


@pytest.mark.parametrize("program", [header_filter([(POD, range(40000, 40001))])])
def test_trace_cuts_packets_at_the_same_place(apply_filter):
    syn = outer(6, SEGMENT[:13] + b"\2" + SEGMENT[14:] + SECRET, source=POD)
    datagram = over_udp(40000, SECRET, source=POD)
    for packet in (syn, datagram):
        for wire in (
            packet,
            *(encapsulated(kind, packet=packet) for kind in (Encapsulation.VXLAN, Encapsulation.IPIP)),
        ):
            assert apply_filter(wire) == wire.removesuffix(SECRET)
    assert not apply_filter(outer(6, SEGMENT + SECRET, source=POD))


def test_rejects_too_many_cidrs():
    assert capture_filter([IPv4Network((10 << 24 | n << 16, 16)) for n in range(30)], [PORT])
    with pytest.raises(ValueError, match="too many pod CIDRs"):
        capture_filter([IPv4Network((10 << 24 | n << 16, 16)) for n in range(80)], [PORT])


def test_dissects_vxlan():
    packet = dissect(encapsulated(Encapsulation.VXLAN, port=8472, vni=2))
    assert (packet.outer_source, packet.outer_destination) == (NODE, OTHER_NODE)
    assert (packet.protocol, packet.port, packet.vni, packet.dont_fragment) == (17, 8472, 2, False)
    assert (packet.inner_source, packet.inner_destination) == (POD, OTHER_POD)
    assert packet.length == 20 + 8 + 8 + 14 + len(INNER)


def test_dissects_ipip():
    packet = dissect(encapsulated(Encapsulation.IPIP))
    assert (packet.protocol, packet.port, packet.vni) == (4, None, None)
    assert (packet.inner_source, packet.inner_destination) == (POD, OTHER_POD)


def test_dissects_unencapsulated_packet():
    packet = dissect(outer(UDP, struct.pack("!HHHH", 40000, PORT, 21, 0) + secrets.token_bytes(13), source=POD))
    assert (packet.outer_source, packet.inner_source, packet.vni) == (POD, None, None)


def test_dissects_df_bit():
    assert dissect(outer(1, b"echo", fragment=0x4000)).dont_fragment


@pytest.mark.parametrize(
    ("profile", "nodes", "pods", "port", "vni"),
    [
        ("aws-calico", "10.0.0.0/14", "192.168.0.0/16", 4789, 4096),
        ("azure-cilium", "10.0.0.0/14", "10.8.0.0/13", 8472, 2),
    ],
)
def test_dissects_recorded_packets(profile, nodes, pods, port, vni):
    """The files contain probes and their replies, captured on a node."""
    from scapy.utils import RawPcapReader

    with RawPcapReader(str(RECORDED / f"{profile}.pcap")) as reader:
        packets = [dissect(data) for data, _meta in reader]
    assert len(packets) == 4
    for packet in packets:
        assert (packet.protocol, packet.port, packet.vni) == (UDP, port, vni)
        assert packet.outer_source in IPv4Network(nodes)
        assert packet.outer_destination in IPv4Network(nodes)
        assert packet.inner_source in IPv4Network(pods)
        assert packet.inner_destination in IPv4Network(pods)
    request, reply = packets[:2]
    assert (request.inner_source, request.inner_destination) == (reply.inner_destination, reply.inner_source)


def test_rejects_non_ipv4_data():
    with pytest.raises(ValueError, match="not an IPv4 packet"):
        dissect(b"\x00\x01")


def test_pcap_preserves_timestamps_and_packets(tmp_path):
    from scapy.utils import RawPcapReader

    packet = encapsulated(Encapsulation.VXLAN)
    file = tmp_path / "wire.pcap"
    file.write_bytes(base64.b64decode(encode_pcap([(1_700_000_000.25, packet)])))
    with RawPcapReader(str(file)) as reader:
        ((data, meta),) = list(reader)
    assert data == packet
    assert (meta.sec, meta.usec) == (1_700_000_000, 250_000)
