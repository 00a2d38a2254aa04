"""Measure the path MTU (PMTU) with unfragmentable UDP and ICMP probes, and detect PMTU black holes."""

from __future__ import annotations

import errno
import socket
import time
from typing import Any

from meshproof.probes.agent.batch import Batch, EventLoop
from meshproof.probes.agent.datagrams import DatagramBatch
from meshproof.probes.agent.icmp import IcmpBatch
from meshproof.probes.agent.linux import IP_MTU, IP_MTU_DISCOVER, IP_PMTUDISC_DO, IP_PMTUDISC_PROBE
from meshproof.probes.agent.netlink import RTM_GETLINK, dump, lookup_route, parse_link
from meshproof.probes.agent.outcomes import DROPPED, INCONCLUSIVE, OPEN, REFUSED, IcmpError
from meshproof.probes.agent.protocols import GreetingExchange
from meshproof.probes.agent.tcp import TcpBatch
from meshproof.probes.agent.udp import UdpBatch
from meshproof.probes.messages import LocalMtus, MtuRequest, MtuResult, PathMtuResult, PmtuLimit

IP_HEADER, TRANSPORT_HEADER = 20, 8  # UDP and ICMP echo alike
TCPI_OPT_TIMESTAMPS, TIMESTAMPS_SIZE = 1, 12
LARGEST_PACKET = 65535  # the loopback MTU is one byte larger
SIZES_PER_ROUND = 16  # per target
MIN_PMTU_TIMEOUT = 0.3  # seconds; lower bound of the RTT-based timeout
LOCAL, FRAGMENTATION, SILENCE = "local", "fragmentation-needed", "silence"
UNKNOWN_LIMIT: PmtuLimit = {
    "largest": None,
    "refused": None,
    "refusal": None,
    "refused_by": None,
    "reported": None,
    "detail": "",
}


class PmtuBatch(DatagramBatch):
    """Datagrams with DF set. A target is [address, port, identity, IP packet size, IP_MTU_DISCOVER mode].

    IP_PMTUDISC_PROBE enforces only the device MTU; IP_PMTUDISC_DO also enforces the route MTU and the cached PMTU.
    """

    refusal: dict[int, tuple[str, str | None, int | None]]
    local_mtu = 0

    def open(self, loop: EventLoop) -> None:
        """Reset the recorded rejections and open the socket."""
        self.refusal = {}
        super().open(loop)

    def body(self, index: int, attempt: int) -> bytes:
        """Return the payload of a probe attempt: its token, padded to the probe's IP packet size."""
        return super().body(index, attempt).ljust(self.targets[index][3] - IP_HEADER - TRANSPORT_HEADER, b"\0")

    def send(self, index: int) -> None:
        """Send a probe's next datagram, or record that the local kernel rejected it as too large.

        A failed send is retried, because sendto also reports the errors of earlier probes.
        """
        attempt = len(self.sent[index])
        datagram = self.build(index, attempt)
        self.sock.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, self.targets[index][4])
        now = time.monotonic()
        for last in (False, False, False, True):
            try:
                self.sock.sendto(datagram, tuple(self.targets[index][:2]))
            except BlockingIOError:
                break
            except OSError as error:
                if error.errno == errno.ENOBUFS:
                    break  # dropped on egress: treat as packet loss
                self.local_mtu = 0
                self.read_errors()
                if self.local_mtu:
                    self.refuse(index, LOCAL, None, self.local_mtu)
                    return
                if last:
                    self.finish(index, INCONCLUSIVE, detail="send: %s" % error.strerror)
                    return
            else:
                break
        self.sent[index].append(now)
        self.due.append((now + self.interval, index))

    def on_too_large(self, quoted: bytes, address: Any, icmp_error: IcmpError) -> None:
        """Record the MTU from a local EMSGSIZE or a router's ICMP error."""
        if not icmp_error.offender:
            self.local_mtu = icmp_error.mtu
            return
        index = self.match_quote(quoted, address)
        if index is not None:
            self.refuse(index, FRAGMENTATION, icmp_error.offender, icmp_error.mtu or None)

    def refuse(self, index: int, reason: str, reporter: str | None, mtu: int | None) -> None:
        """Record that a probe was rejected as too large."""
        if self.outcome[index] is None:
            self.refusal[index] = (reason, reporter, mtu)
            self.finish(index, REFUSED)

    def find_pending(self, address: Any) -> int | None:
        """Return the index of the largest pending probe to (address, port), or None; for an ambiguous ICMP error."""
        pending = [
            index
            for index in self.sent
            if self.outcome[index] is None and tuple(self.targets[index][:2]) == tuple(address[:2])
        ]
        return max(pending, key=lambda index: int(self.targets[index][3]), default=None)


class UdpPmtuBatch(PmtuBatch, UdpBatch):
    """Path MTU probes over UDP. They measure only the forward path, because the listener's replies are small."""


class IcmpPmtuBatch(PmtuBatch, IcmpBatch):
    """Path MTU probes by ICMP echo, if UDP fails. Replies are full-sized, so the return path is measured too."""


class MssBatch(TcpBatch):
    """TCP probes that report the connection's MSS in the `answer` column.

    `options` has, by the target's index, the bytes of TCP options in every segment. The MSS excludes them.
    """

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.options: dict[int, int] = {}

    def succeed(self, fd: int, outcome: str, columns: dict[str, Any]) -> None:
        """Record the outcome of a completed probe, with the connection's MSS and the size of its TCP options."""
        index, sock = self.in_flight[fd][:2]
        negotiated = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 8)[5]  # tcpi_options
        self.options[index] = TIMESTAMPS_SIZE if negotiated & TCPI_OPT_TIMESTAMPS else 0
        segment = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)
        super().succeed(fd, outcome, dict(columns, answer=segment))


class PmtuSearch:
    """The state of the PMTU search for one target.

    The first round probes the floor, the local MTU and one byte more, which settles most paths. Later rounds narrow the
    interval, starting with any MTU that an ICMP error reported. A silent drop counts as the limit only if it repeats
    while the next smaller size still passes.
    """

    def __init__(self, target: tuple[str, int, int, str], local_mtu: int, floor: int) -> None:
        self.address, self.tcp_port, self.udp_port, self.identity = target
        self.local_mtu = local_mtu
        self.largest_passed: int | None = None
        self.smallest_failed = local_mtu + 1
        self.rejection: tuple[str, str | None, int | None] | None = None
        self.floor = min(floor, local_mtu)
        self.sizes = sorted({self.floor, local_mtu, local_mtu + 1})
        self.reported_mtus: set[int] = set()
        self.confirmed = False
        self.detail = ""

    def update(self, outcomes: dict[int, tuple[str, Any, str]]) -> None:
        """Narrow the PMTU interval with a round's {size: (outcome, rejection, detail)}, and choose the next sizes."""
        open_sizes = [size for size in self.sizes if outcomes[size][0] == OPEN]
        if not open_sizes and self.largest_passed is None:
            self.sizes = []
            self.detail = outcomes[self.floor][2] or "no reply to packets of %d bytes" % self.floor
            return
        if self.confirmed:
            self.sizes = []
            if self.largest_passed not in open_sizes:
                self.detail = "packets of %d bytes passed at first but failed on confirmation" % (
                    self.largest_passed or 0
                )
                self.largest_passed = None
            elif self.smallest_failed in open_sizes:
                self.detail = (
                    "packets of %d bytes passed only on confirmation: the path is lossy" % self.smallest_failed
                )
                self.largest_passed, self.rejection = self.smallest_failed, None
            return
        self.largest_passed = max([self.largest_passed or 0, *open_sizes])
        for size in reversed(self.sizes):
            outcome, refusal, detail = outcomes[size]
            if outcome != OPEN and self.largest_passed < size <= self.smallest_failed:
                self.smallest_failed, self.rejection = size, refusal
                self.detail = "" if refusal else detail
        self.sizes = self.next_sizes()

    def next_sizes(self) -> list[int]:
        """Return the sizes for the next round; none once the PMTU is known."""
        low, high = self.largest_passed or 0, self.smallest_failed
        if high - low <= 1:
            if high <= low or self.rejection is None or self.rejection[0] != SILENCE:
                return []
            self.confirmed = True
            return [low, high]
        reported = self.rejection[2] if self.rejection else None
        if reported is not None and reported not in self.reported_mtus and low <= reported < high:
            self.reported_mtus.add(reported)
            return [size for size in (reported, reported + 1) if low < size < high]
        step = max(1, (high - low) // (SIZES_PER_ROUND + 1))
        return list(range(low + step, high, step))

    def result(self) -> PmtuLimit:
        """Return the largest size that passed, the smallest that failed, and how and where it was rejected."""
        refused = self.largest_passed is not None and self.largest_passed < self.smallest_failed
        reason, reporter, mtu = self.rejection if refused and self.rejection else (None, None, None)
        return {
            "largest": self.largest_passed,
            "refused": self.smallest_failed if refused else None,
            "refusal": reason,
            "refused_by": reporter,
            "reported": mtu,
            "detail": self.detail,
        }


def mtu(operation: MtuRequest, deadline: float) -> MtuResult:
    """Measure PMTU and MSS concurrently for `targets`: [[address, TCP port, UDP port, identity], ...].

    Takes `floor` (the smallest size to probe), `timeout` and `tries`. Each of the returned `targets` has the keys of
    `PmtuSearch.result` and `local_mtus`, `by` ("udp" or "icmp"), `segment` (the MSS), `tcp_options` and `cached`
    (see `cached_mtu`). Sizes are in bytes.
    """
    targets = operation["targets"]
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 0) as sock:
        sock.bind((0, 0))
        sock.settimeout(max(0.001, deadline - time.monotonic()))
        devices = {link["index"]: link["mtu"] for link in map(parse_link, dump(sock, RTM_GETLINK, bytes(16)))}
        results: list[PathMtuResult] = [
            {
                **UNKNOWN_LIMIT,
                **local_mtus(sock, target[0], devices),
                "by": None,
                "segment": None,
                "tcp_options": 0,
                "cached": cached_mtu(target[0]),
            }
            for target in targets
        ]
    segments = MssBatch(
        {"kind": "tcp", "targets": [(t[0], t[1], t[3]) for t in targets], "timeout": operation["timeout"]},
        GreetingExchange(),
    )
    extra_batches: list[Batch] = [segments]
    for batch_class in (UdpPmtuBatch, IcmpPmtuBatch):
        searches = {
            index: PmtuSearch(
                targets[index],
                min(LARGEST_PACKET, result["route_mtu"] or result["interface_mtu"]),
                operation["floor"],
            )
            for index, result in enumerate(results)
            if result["interface_mtu"] and result.get("largest") is None
        }
        search_all(batch_class, operation, list(searches.values()), extra_batches, deadline)
        extra_batches = []
        for index, search in searches.items():
            udp_detail = results[index].get("detail")
            results[index] = {
                **results[index],
                **search.result(),
                "by": "udp" if batch_class is UdpPmtuBatch else "icmp",
            }
            if udp_detail and results[index]["detail"]:
                results[index]["detail"] = "UDP: %s; ICMP: %s" % (udp_detail, results[index]["detail"])
    for result, segment in zip(results, segments.columns["answer"]):
        result["segment"] = segment if isinstance(segment, int) else None
    for index, size in segments.options.items():
        results[index]["tcp_options"] = size
    return {"targets": results}


def cached_mtu(address: str) -> int | None:
    """Return the PMTU that the kernel assumes for an address, without sending a packet; None without a route."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        return None if sock.connect_ex((address, 9)) else sock.getsockopt(socket.IPPROTO_IP, IP_MTU)


def local_mtus(sock: socket.socket, address: str, devices: dict[int, int]) -> LocalMtus:
    """Return the MTUs of the egress interface and of the route to an address; None where there is none."""
    try:
        route = lookup_route(sock, address)
    except OSError as error:
        return {"interface_mtu": None, "route_mtu": None, "detail": "no route: %s" % error}
    mtus = [devices[index] for _gateway, index, _onlink in route["hops"] if index in devices]
    return {
        "interface_mtu": min(mtus) if mtus else None,
        "route_mtu": route["mtu"],
        "detail": "" if mtus else "the route has no egress interface: %s" % route["kind"],
    }


def search_all(
    batch_class: Any, operation: MtuRequest, searches: list[PmtuSearch], extra_batches: list[Batch], deadline: float
) -> None:
    """Run the PMTU searches until all have ended or the deadline passes. `extra_batches` join the first round.

    The RTTs of each round set the timeout of the next.
    """
    timeout, tries = operation["timeout"], operation["tries"]
    active = [search for search in searches if search.sizes]
    while active and time.monotonic() < deadline:
        rows = [(search, size) for search in active for size in search.sizes]
        port = "udp_port" if batch_class is UdpPmtuBatch else "tcp_port"
        batch = batch_class(
            {
                "kind": "udp" if batch_class is UdpPmtuBatch else "icmp",
                "targets": [
                    [
                        search.address,
                        getattr(search, port),
                        search.identity,
                        size,
                        IP_PMTUDISC_DO if size > search.local_mtu else IP_PMTUDISC_PROBE,
                    ]
                    for search, size in rows
                ],
                "timeout": timeout,
                "tries": tries,
            }
        )
        EventLoop().run([batch, *extra_batches], deadline)
        extra_batches = []
        outcomes: dict[int, dict[int, tuple[str, Any, str]]] = {}
        for index, (search, size) in enumerate(rows):
            outcome = batch.outcome[index]
            refusal = (SILENCE, None, None) if outcome == DROPPED else batch.refusal.get(index)
            outcomes.setdefault(id(search), {})[size] = (outcome, refusal, batch.columns["detail"][index] or "")
        for search in active:
            search.update(outcomes[id(search)])
        rtts = [rtt / 1e6 for rtt in batch.rtt if rtt is not None]
        timeout = min(operation["timeout"], max([MIN_PMTU_TIMEOUT, *(10 * rtt for rtt in rtts)]))
        active = [search for search in active if search.sizes]
