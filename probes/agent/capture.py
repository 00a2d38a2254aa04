"""Capture packets through a BPF filter, and send crafted packets."""

from __future__ import annotations

import socket
import struct
import time
from typing import Callable

from meshproof.probes.agent.background import Daemon, start_daemon
from meshproof.probes.agent.linux import SO_TIMESTAMPNS
from meshproof.probes.agent.netlink import lookup_route
from meshproof.probes.agent.sockets import BUFFER, CONTROL_TIMEOUT, require_protocol
from meshproof.probes.messages import BpfProgram, CaptureRequest, CaptureState, SendRequest, SendResult

ETH_P_ALL = 3
SOL_PACKET, PACKET_STATISTICS = 263, 6
SO_ATTACH_FILTER = 26
PACKET_OUTGOING = 4
MAX_SAMPLED = 200000
"""The number of packets after which sampling stops. It bounds the CPU time on a busy node."""
REJECT_ALL = [[6, 0, 0, 0]]


class PacketCapture(Daemon):
    """A packet capture on the egress interfaces for a set of addresses, or on `all_interfaces`."""

    def __init__(self, spec: CaptureRequest) -> None:
        super().__init__(spec)
        self.max_packets: int = spec["max_packets"]
        self.packets: list[tuple[float, str, bool, str]] = []
        self.lost = 0
        self.toward = {address: egress_interface(address) for address in spec["toward"]}
        self.destinations: set[str] = set()
        self.sampled = 0
        names, sample = sorted(set(self.toward.values())), spec.get("sample_filter")
        self.sockets = [self.open(name, spec["filter"], self.read_packets) for name in names]
        if spec.get("all_interfaces"):
            self.sockets.append(self.open("", spec["filter"], self.read_packets))
        # Separate sockets, so that sampled production traffic cannot displace captured packets.
        self.samplers = [self.open(name, sample, self.read_samples) for name in names if sample]

    def open(self, interface: str, program: BpfProgram, read: Callable[[socket.socket], None]) -> socket.socket:
        """Open and watch a packet socket with a BPF filter, on one interface or, for "", on all.

        The socket yields no packet that arrived before the filter was attached.
        """
        require_protocol("PACKET")
        protocol = 0 if interface else socket.htons(ETH_P_ALL)  # Python cannot bind to all interfaces later
        sock = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, protocol)
        discard_queued(sock)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        sock.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        attach_filter(sock, program)
        if interface:
            sock.bind((interface, ETH_P_ALL))
        self.watch(sock, lambda _mask: read(sock))
        return sock

    def read_packets(self, sock: socket.socket) -> None:
        """Store the queued packets as [Unix time, interface, outgoing, base64 from the IP header on]."""
        from binascii import b2a_base64

        while True:
            try:
                data, ancillary, _flags, address = sock.recvmsg(BUFFER, 128)
            except OSError:
                return
            if len(self.packets) >= self.max_packets:
                self.lost += 1
                continue
            stamps = [struct.unpack("ll", value) for _level, kind, value in ancillary if kind == SO_TIMESTAMPNS]
            seconds = stamps[0][0] + stamps[0][1] / 1e9 if stamps else time.time()
            outgoing = address[2] == PACKET_OUTGOING
            self.packets.append((seconds, address[0], outgoing, b2a_base64(data, newline=False).decode("ascii")))

    def read_samples(self, sock: socket.socket) -> None:
        """Record only the destination addresses of the queued outgoing packets."""
        while True:
            try:
                data, address = sock.recvfrom(20)
            except OSError:
                return
            self.sampled += 1
            if self.sampled > MAX_SAMPLED:
                attach_filter(sock, REJECT_ALL)
            if address[2] == PACKET_OUTGOING and len(data) == 20:
                self.destinations.add(socket.inet_ntoa(data[16:]))

    def state(self) -> CaptureState:
        """Return the captured `packets`, the egress interface `toward` each address, and the count `lost` to overflow.

        `destinations` has the destination addresses of the outgoing packets that match `sample_filter`.
        """
        for sock in self.samplers:
            self.read_samples(sock)
        for sock in self.sockets:
            self.read_packets(sock)
            self.lost += struct.unpack("II", sock.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))[1]
        return {
            "toward": self.toward,
            "packets": self.packets,
            "lost": self.lost,
            "destinations": sorted(self.destinations),
        }


def attach_filter(sock: socket.socket, program: BpfProgram) -> None:
    """Attach a classic BPF program, [[code, jt, jf, k], ...]. Raises OSError."""
    from array import array

    code = array("B", b"".join(struct.pack("=HBBI", *instruction) for instruction in program))
    sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(program), code.buffer_info()[0]))


def discard_queued(sock: socket.socket) -> None:
    """Make a packet socket reject everything, empty its queue and reset its counters."""
    attach_filter(sock, REJECT_ALL)
    try:
        while True:
            sock.recv(1)
    except BlockingIOError:
        sock.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8)


def egress_interface(address: str) -> str:
    """Return the egress interface for an address. Raises OSError if there is no route."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 0) as sock:
        sock.settimeout(CONTROL_TIMEOUT)
        hops = lookup_route(sock, address)["hops"]
    if not hops:
        raise OSError("no route to %s" % address)
    return socket.if_indextoname(hops[0][1])


def capture(operation: CaptureRequest, deadline: float) -> CaptureState:
    """Start a daemon that captures up to `max_packets` matching `filter` on the interfaces `toward` some addresses."""
    state: CaptureState = start_daemon(PacketCapture, operation, deadline)
    return state


def send(operation: SendRequest, deadline: float) -> SendResult:
    """Send `packets`, [[address, port, base64], ...], from `source`, `copies` times at `interval`.

    They are the payload of UDP if `protocol` is 17, otherwise of IP. Returns `errors`: one per packet, "" if sent.
    """
    from binascii import a2b_base64

    protocol = operation["protocol"]
    socket_type = socket.SOCK_DGRAM if protocol == socket.IPPROTO_UDP else socket.SOCK_RAW
    errors = [""] * len(operation["packets"])
    with socket.socket(socket.AF_INET, socket_type, protocol) as sock:
        sock.settimeout(max(0.001, deadline - time.monotonic()))
        if operation.get("source"):
            sock.bind((operation["source"], 0))
        for copy in range(operation["copies"]):
            if copy:
                time.sleep(operation["interval"])  # lets a full queue drain
            for index, (address, port, data) in enumerate(operation["packets"]):
                try:
                    sock.sendto(a2b_base64(data), (address, port))
                except OSError as error:
                    errors[index] = error.strerror or str(error)
    return {"errors": errors}
