"""Probes that are a DNS query for the addresses of a name."""

from __future__ import annotations

import struct
from typing import Any

from probes.agent.datagrams import DatagramBatch
from probes.agent.dns_messages import dns_question, read_answer
from probes.agent.outcomes import INCONCLUSIVE, OPEN
from probes.agent.protocols import Dialogue


class DnsOverTcp(Dialogue):
    """A query and an answer, each behind its length."""

    speaks_first = True

    def request(self, index: int, target: Any) -> bytes:
        """The query."""
        query = dns_question(index & 0xFFFF, target[2], "A")
        return struct.pack("!H", len(query)) + query

    def understand(self, index: int, target: Any, heard: bytes) -> tuple[str, dict[str, Any]] | None:
        """The whole answer."""
        if len(heard) < 2 or len(heard) < 2 + struct.unpack_from("!H", heard)[0]:
            return None
        answer = dns_answer(heard[2:], index & 0xFFFF)
        return (INCONCLUSIVE, {"detail": "not a DNS answer"}) if answer is None else (OPEN, {"answer": answer})


class DnsBatch(DatagramBatch):
    """A DNS query over UDP. The query's id is the probe."""

    def build(self, index: int, attempt: int) -> bytes:
        """The query."""
        return dns_question(index & 0xFFFF, self.targets[index][2], "A")

    def understand(self, data: bytes, ancillary: Any) -> tuple[int, int, str, dict[str, Any]] | None:
        """The answer; a repeated query has the same id, so the last one sent is taken for it."""
        if len(data) < 12:
            return None
        index = struct.unpack_from("!H", data)[0]
        answer = dns_answer(data, index)
        if answer is None or index not in self.sent:
            return None
        return index, len(self.sent[index]) - 1, OPEN, {"answer": answer}

    def whose(self, quoted: bytes, address: Any) -> int | None:
        """By the id."""
        if len(quoted) >= 2:
            index = struct.unpack_from("!H", quoted)[0]
            if index < len(self.targets):
                return int(index)
        return self.waiting_for(address)


def dns_answer(data: bytes, number: int) -> str | None:
    """The response code and the addresses ("NOERROR 172.20.0.1"); None when it is no answer to that query."""
    read = read_answer(data, number)
    if read is None:
        return None
    words = [read["code"], *(value for _owner, kind, _ttl, value in read["answers"] if kind == "A")]
    if read["malformed"]:
        words.append("(cut short)")
    return " ".join(words)
