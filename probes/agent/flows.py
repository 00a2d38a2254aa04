"""Count lost TCP segments on many flows, and hold idle connections.

The kernels at both ends acknowledge, retransmit and count, so a process that is short of CPU changes no result.
"""

from __future__ import annotations

import socket
import struct
import time
from typing import Container, Sequence

from meshproof.probes.agent.background import Daemon, start_daemon
from meshproof.probes.agent.linux import RESET_ON_CLOSE
from meshproof.probes.agent.sockets import family_of, hold_path
from meshproof.probes.agent.source_ports import ephemeral_ports, failing_runs, neighbour_ports, spread_ports
from meshproof.probes.messages import (
    FlowCounts,
    FlowLossRequest,
    FlowLossResult,
    HoldIdleRequest,
    IdleResult,
    IdleState,
    Target,
)

TCP_STATE = struct.Struct("=B23xI24xII40xI16xQQ8xII4xI8xQQ32xI")
TCP_STATE_FIELDS = (
    *("state", "unacked", "last_data_ms", "last_ack_ms", "retransmits", "acked", "received"),
    *("unsent", "min_rtt_us", "data_segments", "busy_us", "window_limited_us", "duplicates"),
)
"""The fields of struct tcp_info (linux/tcp.h, Linux 4.19) that `TCP_STATE` selects."""

TCP_SYN_SENT, TCP_CLOSE = 2, 7
FLOW_TICK = 0.01  # seconds; ACKs raise no event, so TCP_INFO is polled
PORT_SETS = 8  # further targets share them, because a bound port is not available to other clients


def tcp_state(sock: socket.socket) -> dict[str, int]:
    """Return the `TCP_STATE_FIELDS` of a socket's TCP_INFO. Those that the kernel lacks are 0."""
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_STATE.size)
    return dict(zip(TCP_STATE_FIELDS, TCP_STATE.unpack(info.ljust(TCP_STATE.size, b"\0"))))


def send_segments(sock: socket.socket, data: bytes, size: int) -> None:
    """Send data in packets of `size` bytes. MSG_EOR keeps the kernel from merging them."""
    for offset in range(0, len(data), size):
        sock.send(data[offset : offset + size], socket.MSG_EOR)


class Flow:
    """A TCP connection to an agent's sink listener that sends `segments` packets, and keeps to one ECMP path."""

    def __init__(self, target: Target, segments: int, port: int = 0) -> None:
        self.target, self.segments = target, segments
        self.sock = socket.socket(family_of(target[0]), socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
        self.syn_retransmits: int | None = None
        self.delivered = False
        self.since = time.monotonic()
        self.held = hold_path(self.sock)
        if port:
            self.prefer_port(port)
        self.sock.connect_ex((target[0], target[1]))
        self.port = self.sock.getsockname()[1]

    def prefer_port(self, port: int) -> None:
        """Bind a source port, which flows to other targets may share."""
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            self.sock.bind(("", port))
        except OSError:
            pass  # it is in use, so the kernel chooses another

    def advance(self, timeout: float) -> bool:
        """Send the segments once connected; return whether to keep waiting for the handshake or the ACKs.

        The handshake and the ACKs each have `timeout` seconds.
        """
        in_time = time.monotonic() < self.since + timeout  # read first: the process may be descheduled at any point
        state = tcp_state(self.sock)
        if state["state"] in (TCP_SYN_SENT, TCP_CLOSE):
            return in_time and state["state"] == TCP_SYN_SENT
        if self.syn_retransmits is None:
            self.syn_retransmits = state["retransmits"]
            return self.send(self.segments)
        self.delivered = not (state["unacked"] or state["unsent"])
        return in_time and not self.delivered

    def send(self, segments: int) -> bool:
        """Send `segments` one-byte packets, and restart the timeout. Return False after a socket error."""
        try:
            send_segments(self.sock, bytes(segments), 1)
        except OSError:
            return False
        self.since = time.monotonic()
        return True

    def retransmits(self) -> int:
        """Return the number of data segments that were sent again.

        If the sender's own host drops a segment, TCP repeats it without counting a retransmission.
        """
        state = tcp_state(self.sock)
        return max(state["retransmits"] - (self.syn_retransmits or 0), state["data_segments"] - self.segments)


def run_flows(flows: list[Flow], timeout: float) -> None:
    """Advance the flows until each has been acknowledged, has failed or has timed out."""
    while flows:
        flows = [flow for flow in flows if flow.advance(timeout)]
        time.sleep(FLOW_TICK if flows else 0)


def open_flows(targets: Sequence[Target], count: int, segments: int) -> list[list[Flow]]:
    """Open `count` flows to each target, from ports across the ephemeral range."""
    port_sets = [spread_ports(ephemeral_ports(), count) for _ in targets[:PORT_SETS]]
    groups = []
    for index, target in enumerate(targets):
        groups.append([Flow(target, segments, port) for port in port_sets[index % PORT_SETS]])
    return groups


def open_neighbours(group: list[Flow]) -> list[Flow]:
    """If some but not all flows to a target failed, open and return more, from source ports near the failed ones."""
    worked = {flow.port: flow.delivered for flow in group}
    if all(worked.values()) or not any(worked.values()):
        return []
    return [Flow(group[0].target, 1, port) for port in neighbour_ports(ephemeral_ports(), worked)]


def flow_loss(operation: FlowLossRequest, _deadline: float) -> FlowLossResult:
    """Open `flows` connections to each sink listener in `targets`, [address, port], and send `segments` packets.

    Each flow sends that many packets. If some flows to a target fail within `timeout`, they get as much time again.
    Returns for each target: the number of `delivered` flows; that of `delayed` ones, which lost a SYN or needed the
    extra time; `stuck`, the source ports of those that still fail; the data packets `sent` and `lost` by the flows that
    were in time; and `held`, whether the flows kept to one ECMP path each.
    The source ports cover the ephemeral range; `LossSample` describes the `failing_ports`.
    """
    timeout = operation["timeout"]
    groups = open_flows(operation["targets"], operation["flows"], operation["segments"])
    flows = [flow for group in groups for flow in group]
    run_flows(flows, timeout)
    lost = count_lost_segments(flows, timeout)
    late = [flow for group in groups for flow in late_flows(group, lost)]
    neighbours = [open_neighbours(group) for group in groups]
    further = [flow for group in neighbours for flow in group]
    run_flows(late + further, 2 * timeout)
    for flow in flows + further:
        flow.sock.close()
    held = all(flow.held for flow in flows)
    return {"targets": [count_flows(group, neighbours[index], lost, held) for index, group in enumerate(groups)]}


def count_lost_segments(flows: list[Flow], timeout: float) -> dict[Flow, int]:
    """Return the number of lost data segments of each flow that was delivered in time."""
    resent = {flow: flow.retransmits() for flow in flows if flow.delivered}
    # A retransmission is no loss if the receiver reports it as a duplicate (RFC 2883). That report can be queued for
    # long, but it arrives before the acknowledgement of one more packet.
    run_flows([flow for flow in resent if resent[flow] and flow.send(1)], timeout)
    return {flow: max(0, count - tcp_state(flow.sock)["duplicates"]) for flow, count in resent.items()}


def late_flows(group: list[Flow], in_time: Container[Flow]) -> list[Flow]:
    """Return the flows in `group` that missed the timeout and get more time; [] if all of them missed it.

    `group` has the flows to one target.
    """
    failed = [flow for flow in group if flow not in in_time]
    return failed if len(failed) < len(group) else []


def count_flows(group: list[Flow], neighbours: list[Flow], lost: dict[Flow, int], held: bool) -> FlowCounts:
    """Return the counts of delivered, delayed and stuck flows and of lost packets for one target of `flow_loss`."""
    in_time = [flow for flow in group if flow in lost]
    late = late_flows(group, lost)
    recovered = sum(flow.delivered for flow in late)
    runs = failing_runs({flow.port: flow.delivered for flow in group + neighbours})
    return {
        "flows": len(group),
        "held": held,
        "delivered": len(in_time) + recovered,
        "delayed": sum(bool(flow.syn_retransmits) for flow in in_time) + recovered,
        "stuck": [flow.port for flow in late if not flow.delivered],
        "failing_ports": [(run[0], run[-1], len(run)) for run in runs if len(run) > 1],
        "sent": sum(flow.segments + lost[flow] for flow in in_time),
        "lost": sum(lost[flow] for flow in in_time),
    }


class IdleConnections(Daemon):
    """A daemon that tests whether idle TCP connections survive: two to each of `targets`, without keepalives."""

    def __init__(self, spec: HoldIdleRequest) -> None:
        super().__init__(spec)
        self.timeout = spec["timeout"]
        self.groups = [[Flow(target, 1), Flow(target, 1)] for target in spec["targets"]]
        self.opened = time.monotonic()
        self.results: list[IdleResult] | None = None

    def handle_command(self, connection: socket.socket, command: bytes) -> None:
        """Reply with the daemon's state. If the command is the first "check", test the idle connections before that."""
        if command == b"check" and self.results is None:
            self.results = self.check()
        super().handle_command(connection, command)

    def check(self) -> list[IdleResult]:
        """Send a byte on each idle connection, and on new ones for comparison; return the result for each target."""
        states = [[tcp_state(flow.sock) for flow in group] for group in self.groups]
        awaited = [group if self.may_answer(before) else [] for group, before in zip(self.groups, states)]
        controls = [[Flow(flow.target, 1) for flow in group] for group in awaited]
        run_flows([flow for group in awaited + controls for flow in group], self.timeout)
        results: list[IdleResult] = []
        for group, before, control in zip(self.groups, states, controls):
            idle = [min(state["last_data_ms"], state["last_ack_ms"]) / 1000 for state in before if state["acked"]]
            survived = any(flow.delivered for flow in group)
            results.append(
                {
                    "idle": min(idle, default=0.0 if survived else None),
                    "survived": survived,
                    "reset": any(tcp_state(flow.sock)["state"] == TCP_CLOSE for flow in group),
                    "control": any(flow.delivered for flow in control),
                }
            )
            for flow in group + control:
                flow.sock.close()
        return results

    def may_answer(self, states: list[dict[str, int]]) -> bool:
        """Return whether to wait for a target: it has accepted a connection, or the timeout has not yet passed."""
        is_recent = time.monotonic() - self.opened < self.timeout
        return is_recent or any(state["acked"] for state in states)

    def state(self) -> IdleState:
        """Return the `age` of the connections in seconds and, once they were checked, a result for each of `targets`.

        A result has `idle`, the seconds without traffic (None if no connection was established); `survived` and
        `reset`, whether an idle connection still worked or was reset; and `control`, whether a new connection worked.
        """
        return {"age": time.monotonic() - self.opened, "targets": self.results}


def hold_idle(operation: HoldIdleRequest, deadline: float) -> IdleState:
    """Start the daemon `name`, which holds idle connections to `targets`, unless it is running."""
    state: IdleState = start_daemon(IdleConnections, operation, deadline)
    return state
