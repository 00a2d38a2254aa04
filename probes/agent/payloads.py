"""Exchange full-size segments with a server that is not a probe listener, without logging in."""

from __future__ import annotations

import socket
import time

from meshproof.probes.agent.flows import FLOW_TICK, TCP_CLOSE, send_segments, tcp_state
from meshproof.probes.agent.mtu import cached_mtu, local_mtus
from meshproof.probes.agent.netlink import RTM_GETLINK, dump, parse_link
from meshproof.probes.agent.repeats import repeat_if_cut_short
from meshproof.probes.agent.sockets import BUFFER
from meshproof.probes.agent.threads import run_in_threads
from meshproof.probes.agent.tls import CONNECT_TIMEOUT
from meshproof.probes.messages import PayloadOutcome, PayloadsRequest, PayloadsResult, PayloadTarget

DSACK_WAIT = 0.25  # seconds
SMALL_SEGMENTS, SMALL_SEGMENT_SIZE = 64, 4
CONTROL_MSS = 536  # bytes; every IPv4 path carries it (RFC 9293, 3.7.1)
MAX_RESPONSE = 20000  # bytes
SIZE_STEPS = 12


def payloads(operation: PayloadsRequest, deadline: float) -> PayloadsResult:
    """Exchange full-size TCP segments with all `targets` concurrently, with `timeout` for each wait.

    If an exchange stalls, up to three more follow: with a small MSS as the positive control, at full size, and with a
    small MSS again. A series that was cut short is repeated, and only the last one counts.
    Returns {"targets": [[`exchange_payload` result, ...], ...]}.
    """
    results: list[list[PayloadOutcome]] = [[] for _ in operation["targets"]]

    def attempt(index: int) -> None:
        target, timeout = operation["targets"][index], operation["timeout"]
        results[index] = repeat_if_cut_short(lambda: exchange_series(target, timeout), is_series_cut_short, deadline)

    run_in_threads(attempt, range(len(results)))
    return {"targets": results}


def exchange_series(target: PayloadTarget, timeout: float) -> list[PayloadOutcome]:
    """Alternate between the full and the small MSS for as long as only the full one stalls."""
    attempts: list[PayloadOutcome] = []
    for mss in (0, CONTROL_MSS, 0, CONTROL_MSS):
        attempts.append(exchange_payload(target, mss, timeout))
        if attempts[-1]["outcome"] != ("answered" if mss else "stalled"):
            break
    return attempts


def is_series_cut_short(attempts: list[PayloadOutcome]) -> bool:
    """Return whether the last exchange timed out, or was closed before a full-size segment was acknowledged."""
    last = attempts[-1]
    return last["acked"] < last["mss"] if last["outcome"] == "answered" else last["outcome"] != "refused"


def exchange_payload(target: PayloadTarget, mss: int, timeout: float) -> PayloadOutcome:
    """Connect to a target's `address` and `port`, and test whether large TCP segments get through.

    Three optional steps follow: send the `preamble` (hex) and wait for a byte, negotiate `tls`, and send the `request`
    (hex). The first large message starts with `SMALL_SEGMENTS` small packets, which sample the loss rate, and the rest
    is sent by `send_sizes`. The ClientHello is padded to `size` bytes.

    Returns:
        `outcome`: "unreachable", "refused", "stalled", or "answered", which includes an error message and a reset;
        the bytes `acked` and `received`; `unacked`, whether data was in flight at the end; the `mss`; the lowest RTT,
        `rtt_us`; the small packets `sent` and `lost`; the `lost_size` of `send_sizes`; the configured `route_mtu`; and
        the `path_mtu`, which is lower after an ICMP "fragmentation needed".
    """
    with socket.socket() as sock:
        sock.settimeout(CONNECT_TIMEOUT + 0.5)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if mss:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, mss)
        result: PayloadOutcome = {"outcome": "answered", "sent": 0, "lost": 0}
        try:
            sock.connect((target["address"], target["port"]))
        except OSError as error:
            return {**result, "outcome": "refused" if isinstance(error, ConnectionRefusedError) else "unreachable"}
        sock.settimeout(timeout)
        try:
            converse(sock, target, result, timeout)
        except socket.timeout:
            result["outcome"] = "stalled"
        except OSError:
            pass  # the server rejected the request
        state = tcp_state(sock)
        result["mss"] = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)
        result["rtt_us"] = state["min_rtt_us"]
        result["route_mtu"], result["path_mtu"] = read_mtus(target["address"])
        return {**result, "acked": state["acked"], "received": state["received"], "unacked": bool(state["unacked"])}


def read_mtus(address: str) -> tuple[int, int]:
    """Return the configured MTU towards an address, and the one that the kernel has learned; 0 if unknown."""
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as netlink:
            links = map(parse_link, dump(netlink, RTM_GETLINK, bytes(16)))
            local = local_mtus(netlink, address, {link["index"]: link["mtu"] for link in links})
        return local["route_mtu"] or local["interface_mtu"] or 0, cached_mtu(address) or 0
    except OSError:
        return 0, 0


def converse(sock: socket.socket, target: PayloadTarget, result: PayloadOutcome, timeout: float) -> None:
    """Send the target's messages, and read the response up to its end or `MAX_RESPONSE`. Raises OSError."""
    request = bytes.fromhex(target.get("request", ""))
    if target.get("preamble"):
        sock.sendall(bytes.fromhex(target["preamble"]))
        sock.recv(1)
    if not target.get("tls"):
        send_sampled(sock, request, result, timeout)
    else:
        import ssl

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # only sizes matter, and no secret is sent
        # Servers ignore protocols that they do not know (RFC 7301, 3.2).
        context.set_alpn_protocols(["http/1.1", "h2"] + ["meshproof-%0240d" % n for n in range(target["size"] // 250)])
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        session = context.wrap_bio(incoming, outgoing)
        while True:
            try:
                session.do_handshake()
                break
            except ssl.SSLWantReadError:
                send_sampled(sock, outgoing.read(), result, timeout)
                data = sock.recv(BUFFER)
                if not data:
                    return
                incoming.write(data)
        if request:
            session.write(request)
        try:
            session.unwrap()
        except ssl.SSLWantReadError:
            pass  # close_notify is queued; a server may wait for it before it closes
        sock.sendall(outgoing.read())
    received = 0
    while request and received < target.get("response", MAX_RESPONSE):
        data = sock.recv(BUFFER)
        if not data:
            return
        received += len(data)


def send_sampled(sock: socket.socket, data: bytes, result: PayloadOutcome, timeout: float) -> None:
    """Send data. On a connection's first call, start with small packets, and count their loss in `result`."""
    if result["sent"]:
        sock.sendall(data)
        return
    head = SMALL_SEGMENTS * SMALL_SEGMENT_SIZE
    before = tcp_state(sock)
    send_segments(sock, data[:head], SMALL_SEGMENT_SIZE)
    state = await_acknowledgement(sock, timeout)
    if state["retransmits"] - state["duplicates"] > before["retransmits"] - before["duplicates"]:
        time.sleep(DSACK_WAIT)
        state = tcp_state(sock)
    result["lost"] = max(0, state["retransmits"] - state["duplicates"] - before["retransmits"])
    result["sent"] = SMALL_SEGMENTS + result["lost"]
    send_sizes(sock, data[head:], result, timeout)


def send_sizes(sock: socket.socket, data: bytes, result: PayloadOutcome, timeout: float) -> None:
    """Send the start of `data` as separate TCP segments of decreasing size, and the rest in one write.

    Queries travel as single segments too. A veth applies its MTU to those, but not to the GSO packet of a longer write.

    Raises:
        socket.timeout: a segment was not acknowledged. If a larger one arrived, `lost_size` is the lost one's size.
    """
    mss = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)
    start, offset = tcp_state(sock)["acked"], 0
    sizes = {}
    for step in range(SIZE_STEPS, 0, -1):
        segment = data[offset : offset + mss * step // SIZE_STEPS]
        if segment:
            sock.sendall(segment, socket.MSG_EOR)
            sizes[offset] = len(segment)
            offset += len(segment)
    if data[offset:]:
        sock.sendall(data[offset:])
    state = await_acknowledgement(sock, timeout)
    if is_in_flight(state):
        acked = state["acked"] - start
        result["lost_size"] = sizes.get(acked, 0) if acked else 0
        raise socket.timeout


def await_acknowledgement(sock: socket.socket, timeout: float) -> dict[str, int]:
    """Return the `tcp_state` once nothing is in flight, or after the timeout."""
    for _ in range(int(timeout / FLOW_TICK)):
        if not is_in_flight(tcp_state(sock)):
            break
        time.sleep(FLOW_TICK)
    return tcp_state(sock)


def is_in_flight(state: dict[str, int]) -> bool:
    """Return whether an open connection has data that the peer has not acknowledged."""
    return state["state"] != TCP_CLOSE and bool(state["unacked"] or state["unsent"])
