"""Run batches of ICMP, TCP, UDP, SCTP and DNS probes concurrently: the agent's "probe" operation."""

from __future__ import annotations

import time

from meshproof.probes.agent.batch import Batch, EventLoop
from meshproof.probes.agent.dns_probes import DnsBatch, DnsOverTcp
from meshproof.probes.agent.icmp import IcmpBatch
from meshproof.probes.agent.protocols import ConnectOnly, GreetingExchange, LineExchange
from meshproof.probes.agent.sctp import SctpBatch
from meshproof.probes.agent.tcp import TcpBatch
from meshproof.probes.agent.udp import AnyReplyBatch, UdpBatch, UdpFragmentBatch
from meshproof.probes.messages import BatchSpec, ProbeRequest, ProbeResult


def make_batch(spec: BatchSpec) -> Batch:
    """Create the batch for the spec's `kind`."""
    kind = spec["kind"]
    if kind == "tcp":
        return TcpBatch(spec, GreetingExchange())
    if kind == "line":
        return TcpBatch(spec, LineExchange())
    if kind == "connect":
        return TcpBatch(spec, ConnectOnly())
    if kind == "dns-tcp":
        return TcpBatch(spec, DnsOverTcp())
    if kind == "sctp":
        return SctpBatch(spec, GreetingExchange())
    if kind == "datagram":
        return AnyReplyBatch(spec)
    return {"icmp": IcmpBatch, "udp": UdpBatch, "udp-fragments": UdpFragmentBatch, "dns-udp": DnsBatch}[kind](spec)


def probe(operation: ProbeRequest, deadline: float) -> ProbeResult:
    """Run the probe `batches` concurrently, and return the result of each. Only `kind` and `targets` are required.

    - `kind`: see `make_batch`.
    - `targets`: [[address, port, expected listener identity or DNS name], ...]. For datagrams, all of one IP family.
    - `window`: the maximum of probes in flight. `timeout`: per probe. `source`, `source_port`: what to bind.
    - `max_failures`: after that many, the remaining probes are inconclusive. `ttl`: the IP header's TTL.
    - `start_after`: the seconds before the batch sends its first probe.
    - `overflow_at`, IPv4 only: adds `batch.full_timestamp_option`.
    - `connected`, with one target: batches can share the source port, and each gets only the errors that quote its
      own addresses and ports.
    - TCP only: `spacing`, the least time between the starts of two connections, in seconds.
    - Datagrams only: `tries`, spread over the timeout; `mark`, 8 bytes in hex that replace the nonce;
      `any_sender`, the indexes of targets whose reply counts from any address and port, as it disproves a denial.
    - DNS over UDP only: `forms`, [[record type, whether to use EDNS], ...], which the queries take in turn.

    Columns: `outcome`, `detail`, `sends`, `answer`, `ttl` (of an echo reply), `offender` (sender of an ICMP error),
    `icmp` (its type and code), `peer` (the source address at the listener, which reveals SNAT), `other_sender` (of
    a reply that was discarded) and, for "connect", `syn_lost` (only a retransmitted SYN was answered).
    """
    batches = [make_batch(spec) for spec in operation["batches"]]
    started = time.monotonic()
    EventLoop().run(batches, deadline)
    return {"batches": [batch.result() for batch in batches], "seconds": time.monotonic() - started}
