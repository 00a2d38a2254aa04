"""Record the operation history of an experiment in memory and in a write-ahead JSON Lines file.

An operation has one line for its invocation and one for its completion. If the runner crashes, operations without a
completion are indeterminate.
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

from analysis.history.operation import READS, Operation, OperationResult, OperationType

if TYPE_CHECKING:
    from probes.database.interface import OperationResponse

POLL_INTERVAL_S = 0.2
"""The polling interval when no operation completes: a condition may depend on elapsed time alone."""


class HistoryRecorder:
    """The thread-safe history of all clients in an experiment."""

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_CLOEXEC, 0o644)
        self._changed = threading.Condition()
        self._operations: list[Operation] = []
        self._number = 0

    def invoke(
        self, client: int, region: str, op_type: OperationType, key: str, value: Callable[[int], tuple[int, ...]]
    ) -> Operation:
        """Record an invocation before it is sent. `value` builds the arguments from the unique operation number."""
        with self._changed:
            self._number += 1
            number, now = self._number, time.monotonic()
            invocation = Operation(
                number, client, region, op_type, key, value(number), (), now, now, OperationResult.UNKNOWN
            )
            self._write(
                sent=number, client=client, region=region, op_type=op_type, key=key, value=invocation.value, at=now
            )
        return invocation

    def complete(self, invocation: Operation, response: OperationResponse) -> Operation:
        """Record a completion and return the completed operation."""
        with self._changed:
            completion = replace(
                invocation,
                completed=time.monotonic(),
                output=response.values,
                result=response.result,
                code=response.code,
                message=response.message,
                node=response.node,
            )
            outcome = {name: getattr(completion, name) for name in COMPLETION_FIELDS}
            self._write(done=completion.number, at=completion.completed, **outcome)
            self._operations.append(completion)
            self._changed.notify_all()
        return completion

    def close(self) -> None:
        """Close the file."""
        os.close(self._file)

    def _write(self, **line: Any) -> None:
        # One unbuffered write per line, so that the line survives a crash of this process.
        os.write(self._file, json.dumps(line, separators=(",", ":")).encode() + b"\n")

    def operations(self) -> tuple[Operation, ...]:
        """Return the completed operations in order of invocation."""
        with self._changed:
            return tuple(sorted(self._operations, key=lambda operation: operation.number))

    def min_acknowledged(self, regions: Collection[str], since: float) -> int:
        """Count successful reads and writes invoked since `since` in each region, and return the lowest count."""
        counts = Counter(
            (operation.region, operation.op_type in READS)
            for operation in self._succeeded(regions)
            if operation.invoked >= since
        )
        return min((counts[region, reads] for region in regions for reads in (True, False)), default=0)

    def min_write_attempts(self, regions: Collection[str], since: float) -> int:
        """Count completed writes invoked since `since` in each region, and return the lowest count."""
        with self._changed:
            counts = Counter(op.region for op in self._operations if op.op_type not in READS and op.invoked >= since)
        return min((counts[region] for region in regions), default=0)

    def seconds_since_write(self, regions: Collection[str], since: float) -> float:
        """Return the seconds since the last acknowledged write in `regions`, or since `since` if that is later."""
        ack_times = [op.completed for op in self._succeeded(regions) if op.op_type not in READS]
        return time.monotonic() - max([since, *ack_times])

    def wait(self, until: Callable[[], bool], within: timedelta) -> bool:
        """Wait for a condition, evaluating it after every completion; return False on timeout."""
        deadline = time.monotonic() + within.total_seconds()
        while not until():
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                return False
            with self._changed:
                self._changed.wait(min(remaining, POLL_INTERVAL_S))
        return True

    def _succeeded(self, regions: Collection[str]) -> list[Operation]:
        with self._changed:
            return [op for op in self._operations if op.result is OperationResult.OK and op.region in regions]


COMPLETION_FIELDS = ("result", "output", "code", "message", "node")
"""The fields of an operation that its completion sets."""


def read_history(path: Path) -> tuple[Operation, ...]:
    """Parse a possibly truncated history file into operations, in order of invocation."""
    operations: dict[int, Operation] = {}
    last = 0.0
    for text in path.read_text(encoding="utf-8").splitlines():
        line: dict[str, Any] = {}
        with suppress(ValueError):  # a power loss can truncate the last line
            line = json.loads(text)
        last = line.get("at", last)
        if number := line.get("sent"):
            fields = (
                number,
                line["client"],
                line["region"],
                OperationType(line["op_type"]),
                line["key"],
                tuple(line["value"]),
            )
            operations[number] = Operation(
                *fields, (), last, float("inf"), OperationResult.UNKNOWN, message=NO_COMPLETION
            )
        elif number := line.get("done"):
            outcome = {name: line[name] for name in COMPLETION_FIELDS}
            outcome |= {"result": OperationResult(line["result"]), "output": tuple(line["output"])}
            operations[number] = replace(operations[number], completed=last, **outcome)
    return tuple(replace(op, completed=min(op.completed, last)) for op in operations.values())


NO_COMPLETION = "no completion recorded"
