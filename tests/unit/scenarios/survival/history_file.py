"""Parse a write-ahead history file, as someone would after a crash."""

import json
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from meshproof.model.facts.operation import Operation, OperationResult, OperationType
from meshproof.scenarios.survival.history import COMPLETION_FIELDS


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
