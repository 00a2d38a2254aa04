"""The agent's one-way marks, crafted packets and packet captures."""

import base64
import json
import secrets
import socket
import struct
import threading
from ipaddress import IPv4Network

import pytest

from meshproof.probes.agent.background import control_address
from meshproof.probes.observers.mtu.capture import capture_filter

pytestmark = pytest.mark.slow

LOOPBACK = "127.0.0.1"


def send_operation(port, *payloads, protocol=17, copies=1):
    packets = [[LOOPBACK, port, base64.b64encode(payload).decode()] for payload in payloads]
    return {
        "op": "send",
        "protocol": protocol,
        "source": LOOPBACK,
        "packets": packets,
        "copies": copies,
        "interval": 0.001,
    }


def wait_operation(listeners, prefix, count, timeout=5.0):
    return {"op": "wait_marks", "name": listeners["name"], "prefix": prefix, "count": count, "timeout": timeout}


def test_marks_are_recorded_without_reply(pod, listeners):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.connect((LOOPBACK, listeners["udp"]))
        client.send(b"mark run.one")
        client.send(b"anything else")
        assert client.recv(2048).endswith(b"anything else")
    seen = pod.run(wait_operation(listeners, "run.", 1)).operations[0]["seen"]
    assert seen["marked"] == {"run.one": 1}
    assert seen["udp"] == {LOOPBACK: 1}


def test_wait_marks_returns_on_last_mark(pod, listeners):
    waiting = threading.Thread(
        target=lambda: results.append(pod.run(wait_operation(listeners, "late.", 2)).operations[0])
    )
    results = []
    pod.run(send_operation(listeners["udp"], b"mark late.1", b"mark other.1"))
    waiting.start()
    pod.run(send_operation(listeners["udp"], b"mark late.2"))
    waiting.join()
    assert set(results[0]["seen"]["marked"]) == {"late.1", "late.2", "other.1"}


def test_wait_marks_times_out(pod, listeners):
    result = pod.run(wait_operation(listeners, "never.", 1, timeout=0.05)).operations[0]
    assert result["seen"]["marked"] == {}


def test_client_that_is_slow_to_send_its_command_is_answered_and_delays_no_other(pod, listeners):
    with socket.socket(socket.AF_UNIX) as slow:
        slow.connect(control_address(listeners["name"]))
        assert "seen" in pod.run({"op": "counters", "name": listeners["name"]}).operations[0]
        slow.sendall(b"counters")
        assert "seen" in json.load(slow.makefile())


def test_sends_every_copy(pod, listeners):
    result = pod.run(send_operation(listeners["udp"], b"mark m.a", b"mark m.b", copies=3)).operations[0]
    assert result["errors"] == ["", ""]
    assert pod.run(wait_operation(listeners, "m.b", 1)).operations[0]["seen"]["marked"] == {"m.a": 3, "m.b": 3}


def test_reports_send_errors(pod):
    packets = [["255.255.255.255", 9, ""]]
    result = pod.run({"op": "send", "protocol": 17, "source": LOOPBACK, "packets": packets, "copies": 1, "interval": 0})
    assert result.operations[0]["errors"] != [""]


def test_batch_uses_given_mark(pod):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind((LOOPBACK, 0))
        pod.probe("udp", [LOOPBACK, server.getsockname()[1], "x"], timeout=0.05, mark="0011223344556677")
        assert server.recv(64).startswith(bytes.fromhex("0011223344556677"))


@pytest.fixture
def may_capture():
    try:
        socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0).close()
    except PermissionError:
        pytest.skip("capturing needs CAP_NET_RAW")


@pytest.mark.needs_root
@pytest.mark.usefixtures("may_capture")
def test_capture_applies_filter(pod, listeners):
    # No other test sends to 127.66.0.0/16.
    name = f"capture-{secrets.token_hex(4)}"
    program = capture_filter([IPv4Network("127.66.0.0/16")], [1])
    operation = {
        "op": "capture",
        "name": name,
        "lifetime": 20,
        "toward": [LOOPBACK],
        "filter": program,
        "max_packets": 8,
    }
    assert pod.run(operation).operations[0]["toward"] == {LOOPBACK: "lo"}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.sendto(b"to be seen", ("127.66.0.1", 9))
        client.sendto(b"not to be seen", (LOOPBACK, 9))
    result = pod.run({"op": "stop", "name": name}).operations[0]
    packets = [base64.b64decode(data) for _seconds, _interface, _outgoing, data in result["packets"]]
    assert {packet[22:26] for packet in packets if packet[9] == 17} == {struct.pack("!HH", 9, 8 + len(b"to be seen"))}
    assert not any(b"to be seen" in packet for packet in packets)
    assert {struct.unpack_from("!4s", packet, 16)[0][1] for packet in packets if packet[9] == 17} == {66}
    assert result["lost"] == 0
    assert "error" in pod.run({"op": "stop", "name": name}).operations[0]


@pytest.mark.needs_root
@pytest.mark.usefixtures("may_capture")
def test_full_capture_counts_lost_packets(pod):
    name = f"capture-{secrets.token_hex(4)}"
    program = capture_filter([IPv4Network("127.67.0.0/16")], [1])
    pod.run({"op": "capture", "name": name, "lifetime": 20, "toward": [LOOPBACK], "filter": program, "max_packets": 2})
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        for _ in range(3):
            client.sendto(b"x", ("127.67.0.1", 9))
    result = pod.run({"op": "stop", "name": name}).operations[0]
    assert len(result["packets"]) == 2
    assert result["lost"] > 0
