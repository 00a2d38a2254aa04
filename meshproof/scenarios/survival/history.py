"""Record the operation history of an experiment in memory and in a write-ahead JSON Lines file.

An operation has one line for its invocation and one for its completion. If the runner crashes, operations without a
completion are indeterminate.
"""

import json
import os
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import replace
from datetime import timedelta
from itertools import takewhile
from pathlib import Path
from typing import Any

from meshproof.model.facts.operation import READS, Operation, OperationResult, OperationType
from meshproof.polling import poll
from meshproof.probes.database.interface import OperationResponse

POLL_INTERVAL_S = 0.2


class HistoryRecorder:
    """A thread-safe log of the SQL clients' operations in one experiment, kept in memory and in a file."""

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_CLOEXEC, 0o600)
        self._lock = threading.Lock()
        self._operations: list[Operation] = []
        self._last_acks: dict[tuple[str, str, bool], Operation] = {}
        self._pending: dict[int, Operation] = {}
        self._number = 0

    def invoke(
        self, client: int, region: str, op_type: OperationType, key: str, value: Callable[[int], tuple[int, ...]]
    ) -> Operation:
        """Record and return an operation about to be sent. `value` makes its arguments from its unique number."""
        with self._lock:
            self._number += 1
            number, now = self._number, time.monotonic()
            invocation = self._pending[number] = Operation(
                number=number,
                client=client,
                region=region,
                op_type=op_type,
                key=key,
                value=value(number),
                output=(),
                invoked=now,
                completed=now,
                result=OperationResult.UNKNOWN,
            )
            self._write(
                sent=number, client=client, region=region, op_type=op_type, key=key, value=invocation.value, at=now
            )
        return invocation

    def complete(self, invocation: Operation, response: OperationResponse, node_region: str = "") -> Operation:
        """Record the response to an invoked operation, and return the completed operation.

        `node_region` is the region of the database node to which the client was connected.
        """
        with self._lock:
            completion = replace(
                invocation,
                completed=time.monotonic(),
                output=response.values,
                result=response.result,
                code=response.code,
                message=response.message,
                node=response.node,
                node_region=node_region,
            )
            outcome = {name: getattr(completion, name) for name in COMPLETION_FIELDS}
            self._write(done=completion.number, at=completion.completed, **outcome)
            del self._pending[completion.number]
            self._operations.append(completion)
            if completion.result is OperationResult.OK:
                self._last_acks[completion.region, completion.data, completion.op_type in READS] = completion
        return completion

    def close(self) -> None:
        """Close the history's JSON Lines file."""
        os.close(self._file)

    def _write(self, **line: Any) -> None:
        # One unbuffered write per line, so that the line survives a crash of this process.
        os.write(self._file, json.dumps(line, separators=(",", ":")).encode() + b"\n")

    def operations(self) -> tuple[Operation, ...]:
        """Return the completed operations in order of invocation."""
        with self._lock:
            return tuple(sorted(self._operations, key=lambda operation: operation.number))

    def pending(self) -> list[Operation]:
        """Return the operations that were invoked and have not completed; their result is UNKNOWN."""
        with self._lock:
            return list(self._pending.values())

    def completed_since(self, since: float) -> list[Operation]:
        """Return the operations that completed since a monotonic time (s), the latest first."""
        with self._lock:
            return list(takewhile(lambda operation: operation.completed >= since, reversed(self._operations)))

    def last_acks(self, regions: Collection[str]) -> list[Operation]:
        """Return the latest acknowledged read and write of each table and canary, for each of these regions."""
        with self._lock:
            return [operation for operation in self._last_acks.values() if operation.region in regions]

    def min_acknowledged(self, regions: Collection[str], since: float) -> int:
        """Count each region's successful reads, and its successful writes, and return the lowest of these counts.

        Only operations invoked since `since` (s, monotonic) count, and canary queries do not.
        """
        counts = Counter(
            (op.region, op.op_type in READS)
            for op in self.completed_since(since)
            if op.result is OperationResult.OK and op.invoked >= since and not op.is_canary
        )
        return min((counts[region, reads] for region in regions for reads in (True, False)), default=0)

    def seconds_since_write(self, regions: Collection[str], since: float) -> float:
        """Return the seconds since the last acknowledged write in `regions`, or since `since` if that is later."""
        ack_times = [op.completed for op in self.last_acks(regions) if op.op_type not in READS]
        return time.monotonic() - max([since, *ack_times])

    def wait(self, until: Callable[[], bool], within: timedelta) -> bool:
        """Poll `until` and return True once it holds, or False after `within`."""
        return poll(until, within=within, wait=POLL_INTERVAL_S)


COMPLETION_FIELDS = ("result", "output", "code", "message", "node", "node_region")
"""The fields of an operation that its completion sets."""
