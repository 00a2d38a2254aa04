"""The history of one experiment while it comes about: on disk before anything is sent, and known to whoever waits.

The file has a line when an operation is sent, and another when its client has let go of it. Whoever reads the file of
a runner that died knows all that may have taken effect: what has no second line is unknown.
"""

from __future__ import annotations

import json
import os
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

from analysis.history.operation import READS, Act, Operation, Result

if TYPE_CHECKING:
    from probes.database.interface import Answer

LOOK_AGAIN_S = 0.2
"""How often a condition is looked at when no operation ends: silence is news, too."""


class History:
    """Operations of all clients of an experiment. Safe to use from many threads."""

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_CLOEXEC, 0o644)
        self._changed = threading.Condition()
        self._operations: list[Operation] = []
        self._number = 0

    # --- for clients --------------------------------------------------------------------------------------------------

    def invoke(
        self, client: int, region: str, act: Act, key: str, value: Callable[[int], tuple[int, ...]]
    ) -> Operation:
        """Write down that an operation is about to be sent; it is unknown until `complete` says otherwise.

        Args:
            client: who sends it.
            region: where the client is.
            act: what it does.
            key: to what.
            value: what is asked, made of the operation's number, which is like that of no other.
        """
        with self._changed:
            self._number += 1
            number, now = self._number, time.monotonic()
            sent = Operation(number, client, region, act, key, value(number), (), now, now, Result.UNKNOWN)
            self._write(sent=number, client=client, region=region, act=act, key=key, value=sent.value, at=now)
        return sent

    def complete(self, sent: Operation, answer: Answer) -> Operation:
        """Write down what came of it."""
        with self._changed:
            done = replace(
                sent,
                completed=time.monotonic(),
                answer=answer.answer,
                result=answer.result,
                code=answer.code,
                message=answer.message,
                node=answer.node,
            )
            outcome = {name: getattr(done, name) for name in OUTCOME}
            self._write(done=done.number, at=done.completed, **outcome)
            self._operations.append(done)
            self._changed.notify_all()
        return done

    def close(self) -> None:
        """Close the file."""
        os.close(self._file)

    def _write(self, **line: Any) -> None:
        # One write for each line: then it is in the kernel's hands, whatever becomes of this process.
        os.write(self._file, json.dumps(line, separators=(",", ":")).encode() + b"\n")

    # --- for whoever waits --------------------------------------------------------------------------------------------

    def operations(self) -> tuple[Operation, ...]:
        """All that have ended, in the order of invocation."""
        with self._changed:
            return tuple(sorted(self._operations, key=lambda operation: operation.number))

    def served(self, regions: Collection[str], since: float) -> int:
        """How many operations have succeeded since then for clients of each of those regions: of reads and of writes.

        The least of these counts; only operations that were sent since then are counted.
        """
        found = Counter(
            (operation.region, operation.act in READS)
            for operation in self._succeeded(regions)
            if operation.invoked >= since
        )
        return min((found[region, reads] for region in regions for reads in (True, False)), default=0)

    def tried(self, regions: Collection[str], since: float) -> int:
        """How many writes clients of each of those regions have sent since then and let go of; the least count."""
        with self._changed:
            found = Counter(each.region for each in self._operations if each.act not in READS and each.invoked >= since)
        return min((found[region] for region in regions), default=0)

    def quiet(self, regions: Collection[str], since: float) -> float:
        """For how long no write from those regions has been acknowledged (s), at most since then."""
        ends = [each.completed for each in self._succeeded(regions) if each.act not in READS]
        return time.monotonic() - max(since, *ends)

    def wait(self, until: Callable[[], bool], within: timedelta) -> bool:
        """Wait until that holds; it is asked whenever an operation has ended. False when time is over."""
        end = time.monotonic() + within.total_seconds()
        while not until():
            left = end - time.monotonic()
            if left <= 0:
                return False
            with self._changed:
                self._changed.wait(min(left, LOOK_AGAIN_S))
        return True

    def _succeeded(self, regions: Collection[str]) -> list[Operation]:
        with self._changed:
            return [each for each in self._operations if each.result is Result.OK and each.region in regions]


OUTCOME = ("result", "answer", "code", "message", "node")
"""Fields of an operation that are known once it has ended."""


def read_history(path: Path) -> tuple[Operation, ...]:
    """The operations in the file of an experiment that may have been cut short, in the order of invocation."""
    operations: dict[int, Operation] = {}
    last = 0.0
    for text in path.read_text(encoding="utf-8").splitlines():
        line: dict[str, Any] = {}
        with suppress(ValueError):  # the last line of a machine that lost its power
            line = json.loads(text)
        last = line.get("at", last)
        if number := line.get("sent"):
            asked = (number, line["client"], line["region"], Act(line["act"]), line["key"], tuple(line["value"]))
            operations[number] = Operation(*asked, (), last, float("inf"), Result.UNKNOWN, message=CUT_SHORT)
        elif number := line.get("done"):
            outcome = {name: line[name] for name in OUTCOME}
            outcome |= {"result": Result(line["result"]), "answer": tuple(line["answer"])}
            operations[number] = replace(operations[number], completed=last, **outcome)
    return tuple(replace(each, completed=min(each.completed, last)) for each in operations.values())


CUT_SHORT = "the history ends before the operation did"
