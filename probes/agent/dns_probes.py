"""Probe the reachability of DNS servers with queries over UDP and TCP."""

from __future__ import annotations

import struct
from typing import Any

from meshproof.probes.agent.datagrams import DatagramBatch
from meshproof.probes.agent.dns_messages import build_dns_query, parse_dns_response
from meshproof.probes.agent.outcomes import INCONCLUSIVE, OPEN
from meshproof.probes.agent.protocols import Exchange
from meshproof.probes.messages import BatchSpec


class DnsOverTcp(Exchange):
    """A length-prefixed query and response (RFC 1035, section 4.2.2)."""

    sends_first = True

    def request(self, index: int, target: Any) -> bytes:
        """Build the length-prefixed query for the A record of the target's name."""
        query = build_dns_query(index & 0xFFFF, target[2], "A")
        return struct.pack("!H", len(query)) + query

    def parse_reply(self, index: int, target: Any, received: bytes) -> tuple[str, dict[str, Any]] | None:
        """Return (outcome, columns) with the DNS response's RCODE and addresses; None while it is incomplete."""
        if len(received) < 2 or len(received) < 2 + struct.unpack_from("!H", received)[0]:
            return None
        summary = summarize_dns_response(received[2:], index & 0xFFFF)
        return (INCONCLUSIVE, {"detail": "not a DNS response"}) if summary is None else (OPEN, {"answer": summary})


class DnsBatch(DatagramBatch):
    """DNS queries over UDP, with the probe index as query ID."""

    def __init__(self, spec: BatchSpec) -> None:
        super().__init__(spec)
        self.forms = spec.get("forms", [("A", False)])

    def build(self, index: int, attempt: int) -> bytes:
        """Build a probe's DNS query, with the next record type and EDNS setting in `forms`."""
        record_type, edns = self.forms[index % len(self.forms)]
        return build_dns_query(index & 0xFFFF, self.targets[index][2], record_type, edns)

    def parse_reply(self, data: bytes, ancillary: Any) -> tuple[int, int, str, dict[str, Any]] | None:
        """Return (probe index, latest attempt, OPEN, columns) for a DNS response; None if it matches no query.

        Retransmissions share a query ID, so the response is attributed to the latest one.
        """
        if len(data) < 12:
            return None
        index = struct.unpack_from("!H", data)[0]
        summary = summarize_dns_response(data, index)
        if summary is None or index not in self.sent:
            return None
        return index, len(self.sent[index]) - 1, OPEN, {"answer": summary}

    def match_quote(self, quoted: bytes, address: Any) -> int | None:
        """Return the index of the probe that an ICMP error quotes, by DNS query ID or else by address; or None."""
        if len(quoted) >= 2:
            index = struct.unpack_from("!H", quoted)[0]
            if index < len(self.targets):
                return int(index)
        return self.find_pending(address)


def summarize_dns_response(data: bytes, query_id: int) -> str | None:
    """Return the RCODE and addresses ("NOERROR 172.20.0.1"), or None if the query ID does not match."""
    response = parse_dns_response(data, query_id)
    if response is None:
        return None
    fields = [response["code"], *(value for _owner, kind, _ttl, value in response["answers"] if kind == "A")]
    if response["malformed"]:
        fields.append("(malformed)")
    return " ".join(fields)
