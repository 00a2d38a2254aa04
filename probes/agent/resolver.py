"""Names: any question to any server, and what the own resolver makes of them."""

from __future__ import annotations

import socket
import struct
import time
from typing import Any

from probes.agent.batch import Batch, Loop
from probes.agent.dns_messages import dns_question, read_answer
from probes.agent.dns_probes import DnsBatch, DnsOverTcp
from probes.agent.outcomes import DROPPED, INCONCLUSIVE, OPEN
from probes.agent.tcp import TcpBatch

RESOLV_CONF = "/etc/resolv.conf"


class UdpQuestions(DnsBatch):
    """Questions of any kind over UDP."""

    def build(self, index: int, attempt: int) -> bytes:
        """The question."""
        return dns_question(index & 0xFFFF, self.targets[index][2], self.targets[index][3])

    def understand(self, data: bytes, ancillary: Any) -> tuple[int, int, str, dict[str, Any]] | None:
        """The whole answer, with the time since it was first asked for."""
        index = struct.unpack_from("!H", data)[0] if len(data) >= 12 else None
        if index not in self.sent:
            return None
        answer = read_answer(data, index)
        if answer is None:
            return None
        answer["seconds"] = time.monotonic() - self.sent[index][0]
        return index, len(self.sent[index]) - 1, OPEN, {"answer": answer}


class DnsConversation(DnsOverTcp):
    """A question of any kind and its answer over TCP."""

    def request(self, index: int, target: Any) -> bytes:
        """The question."""
        question = dns_question(index & 0xFFFF, target[2], target[3])
        return struct.pack("!H", len(question)) + question

    def understand(self, index: int, target: Any, heard: bytes) -> tuple[str, dict[str, Any]] | None:
        """The whole answer."""
        if len(heard) < 2 or len(heard) < 2 + struct.unpack_from("!H", heard)[0]:
            return None
        answer = read_answer(heard[2:], index & 0xFFFF)
        return (INCONCLUSIVE, {"detail": "not a DNS answer"}) if answer is None else (OPEN, {"answer": answer})


class TcpQuestions(TcpBatch):
    """Questions over TCP, timed from the first packet of the connection to the last byte of the answer."""

    def succeed(self, fd: int, outcome: str, columns: dict[str, Any]) -> None:
        """Add the time."""
        if "answer" in columns:
            columns["answer"]["seconds"] = time.monotonic() - self.live[fd][2]
        super().succeed(fd, outcome, columns)

    def expire(self, fd: int) -> None:
        """Whether or not the connection was opened: nobody answered."""
        self.end(fd, DROPPED, detail="no answer within %g s" % self.timeout)


def dns(operation: dict[str, Any], end: float) -> dict[str, Any]:
    """All questions at once; the answers in their order."""
    questions = operation["queries"]
    batches: dict[str, Batch] = {}
    places: list[tuple[str, int]] = []
    for protocol in ("udp", "tcp"):
        spec = dict(operation, kind=protocol, targets=[each for each in questions if each[4] == protocol])
        batches[protocol] = UdpQuestions(spec) if protocol == "udp" else TcpQuestions(spec, DnsConversation())
    numbers = {"udp": 0, "tcp": 0}
    for question in questions:
        places.append((question[4], numbers[question[4]]))
        numbers[question[4]] += 1
    Loop().run([batch for batch in batches.values() if batch.targets], end)
    answers = []
    for protocol, number in places:
        batch = batches[protocol]
        answer = batch.columns["answer"][number] or {"seconds": batch.timeout}
        outcome, detail = batch.outcome[number] or INCONCLUSIVE, batch.columns["detail"][number] or ""
        answers.append(dict(answer, outcome=outcome, detail=detail, sends=batch.columns["sends"][number] or 1))
    return {"answers": answers}


def resolve(operation: dict[str, Any], end: float) -> dict[str, Any]:
    """What the C library says to names. It cannot be broken off, so that what is late is left behind."""
    import threading  # few plans need it, and the agent starts in milliseconds

    names = operation["names"]
    found: dict[str, dict[str, Any]] = {}
    until = min(end, time.monotonic() + operation.get("timeout", 10.0))

    def look_up(name: str) -> None:
        started = time.monotonic()
        try:
            rows = socket.getaddrinfo(name, None, socket.AF_INET, socket.SOCK_STREAM)
            answer: dict[str, Any] = {"addresses": [row[4][0] for row in rows], "error": ""}
        except OSError as error:
            answer = {"addresses": [], "error": error.strerror or str(error)}
        found[name] = dict(answer, seconds=time.monotonic() - started)

    threads = [threading.Thread(target=look_up, args=(name,), daemon=True) for name in dict.fromkeys(names)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, until - time.monotonic()))
    late = {"addresses": [], "error": "no answer in time", "seconds": operation.get("timeout", 10.0)}
    try:
        with open(RESOLV_CONF, encoding="utf-8", errors="replace") as file:
            configuration = file.read()
    except OSError:
        configuration = ""
    return {"names": [found.get(name, late) for name in names], "configuration": configuration}
