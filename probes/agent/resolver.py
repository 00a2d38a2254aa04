"""Query DNS servers directly, or resolve names through the pod's libc resolver."""

from __future__ import annotations

import socket
import struct
import time
from typing import Any

from meshproof.probes.agent.batch import DEFAULT_TIMEOUT, Batch, EventLoop
from meshproof.probes.agent.dns_messages import build_dns_query, parse_dns_response
from meshproof.probes.agent.dns_probes import DnsBatch, DnsOverTcp
from meshproof.probes.agent.outcomes import DROPPED, INCONCLUSIVE, OPEN
from meshproof.probes.agent.tcp import TcpBatch
from meshproof.probes.agent.threads import run_in_threads
from meshproof.probes.messages import (
    BatchSpec,
    DnsAnswer,
    DnsMessage,
    DnsRequest,
    DnsResult,
    Lookup,
    ResolveRequest,
    ResolveResult,
)

RESOLV_CONF = "/etc/resolv.conf"


class UdpQueryBatch(DnsBatch):
    """DNS queries of any record type over UDP."""

    def build(self, index: int, attempt: int) -> bytes:
        """Build a probe's DNS query, with EDNS, for the name and record type of its target."""
        return build_dns_query(index & 0xFFFF, self.targets[index][2], self.targets[index][3], edns=True)

    def parse_reply(self, data: bytes, ancillary: Any) -> tuple[int, int, str, dict[str, Any]] | None:
        """Return (probe index, attempt, OPEN, columns) with the parsed DNS response and its latency; or None.

        The latency counts from the first transmission.
        """
        index = struct.unpack_from("!H", data)[0] if len(data) >= 12 else None
        if index not in self.sent:
            return None
        response = parse_dns_response(data, index)
        if response is None:
            return None
        response["seconds"] = max(0.0, self.arrived - self.sent[index][0])
        return index, len(self.sent[index]) - 1, OPEN, {"answer": response}


class DnsQueryExchange(DnsOverTcp):
    """A DNS query of any record type over TCP."""

    def request(self, index: int, target: Any) -> bytes:
        """Build the length-prefixed DNS query, with EDNS, for the target's name and record type."""
        query = build_dns_query(index & 0xFFFF, target[2], target[3], edns=True)
        return struct.pack("!H", len(query)) + query

    def parse_reply(self, index: int, target: Any, received: bytes) -> tuple[str, dict[str, Any]] | None:
        """Return (outcome, columns) with the parsed DNS response; None while it is incomplete."""
        if len(received) < 2 or len(received) < 2 + struct.unpack_from("!H", received)[0]:
            return None
        response = parse_dns_response(received[2:], index & 0xFFFF)
        return (INCONCLUSIVE, {"detail": "not a DNS response"}) if response is None else (OPEN, {"answer": response})


class TcpQueryBatch(TcpBatch):
    """DNS queries over TCP, timed from the SYN to the last byte of the response."""

    def succeed(self, fd: int, outcome: str, columns: dict[str, Any]) -> None:
        """Record the outcome of a completed DNS query, with its latency in `seconds`."""
        if "answer" in columns:
            columns["answer"]["seconds"] = time.monotonic() - self.in_flight[fd][2]
        super().succeed(fd, outcome, columns)

    def expire(self, fd: int) -> None:
        """Count a timeout as a drop, even on an established connection."""
        self.close_probe(fd, DROPPED, detail="no answer within %g s" % self.timeout)


def dns(operation: DnsRequest, deadline: float) -> DnsResult:
    """Send the DNS `queries`, [[address, port, name, type, "udp" or "tcp"], ...].

    `timeout`, `tries` and `source` are optional, and mean the same as for a batch of the operation `probe`.
    Returns `answers` in the same order: `outcome`, `detail`, `sends`, `seconds` and the keys of `parse_dns_response`.
    """
    queries = operation["queries"]
    batches: dict[str, Batch] = {}
    positions: list[tuple[str, int]] = []
    for protocol in ("udp", "tcp"):
        targets: list[Any] = [row for row in queries if row[4] == protocol]  # these batches also read the record type
        spec: BatchSpec = {
            "kind": protocol,
            "targets": targets,
            "timeout": operation.get("timeout", DEFAULT_TIMEOUT),
            "tries": operation.get("tries", 1),
            "source": operation.get("source"),
        }
        batches[protocol] = UdpQueryBatch(spec) if protocol == "udp" else TcpQueryBatch(spec, DnsQueryExchange())
    counts = {"udp": 0, "tcp": 0}
    for query in queries:
        positions.append((query[4], counts[query[4]]))
        counts[query[4]] += 1
    EventLoop().run([batch for batch in batches.values() if batch.targets], deadline)
    responses: list[DnsAnswer] = []
    for protocol, index in positions:
        batch = batches[protocol]
        unanswered: DnsMessage = {"seconds": batch.timeout}
        response: DnsMessage = batch.columns["answer"][index] or unanswered
        outcome, detail = batch.outcome[index] or INCONCLUSIVE, batch.columns["detail"][index] or ""
        responses.append(
            {**response, "outcome": outcome, "detail": detail, "sends": batch.columns["sends"][index] or 1}
        )
    return {"answers": responses}


def resolve(operation: ResolveRequest, deadline: float) -> ResolveResult:
    """Resolve `names` concurrently; return the result for each, and resolv.conf as `configuration`.

    getaddrinfo cannot be cancelled, so lookups that exceed `timeout` are abandoned.
    """
    names = operation["names"]
    results: dict[str, Lookup] = {}
    until = min(deadline, time.monotonic() + operation.get("timeout", 10.0))

    def look_up(name: str) -> None:
        started = time.monotonic()
        lookup: Lookup = {"addresses": [], "error": "", "seconds": 0.0}
        try:
            rows = socket.getaddrinfo(name, None, socket.AF_INET, socket.SOCK_STREAM)
            lookup["addresses"] = [str(row[4][0]) for row in rows]
        except OSError as error:
            lookup["error"] = error.strerror or str(error)
        except UnicodeError:  # a label is empty or too long
            lookup["error"] = "not a valid DNS name"
        results[name] = {**lookup, "seconds": time.monotonic() - started}

    run_in_threads(look_up, dict.fromkeys(names), until)
    timed_out: Lookup = {"addresses": [], "error": "no answer in time", "seconds": operation.get("timeout", 10.0)}
    try:
        with open(RESOLV_CONF, encoding="utf-8", errors="replace") as file:
            configuration = file.read()
    except OSError:
        configuration = ""
    return {"names": [results.get(name, timed_out) for name in names], "configuration": configuration}
