"""Record and read a lab's start-up stages in an append-only JSON Lines file."""

import json
import os
from dataclasses import asdict, dataclass
from enum import Enum
from pathlib import Path


class Stage(str, Enum):
    """The start-up stages in order, and the failure state."""

    FABRIC = "fabric"
    """The underlay's namespaces, links and routes exist."""

    API = "api"
    """Every API server is ready, and has the lab's objects."""

    READY = "ready"
    """Routing has converged, DNS resolves and the pods are Ready."""

    FAILED = "failed"
    """A component failed, and the container is exiting."""


@dataclass(frozen=True)
class StageRecord:
    """A stage, the seconds from launch until it was reached, and the error if it is FAILED."""

    stage: Stage
    seconds: float
    error: str = ""


def record(file: Path, milestone: StageRecord) -> None:
    """Append a stage record to the file as a JSON line, in one write so that writers do not interleave."""
    line = json.dumps(asdict(milestone)) + "\n"
    descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
    try:
        os.write(descriptor, line.encode())
    finally:
        os.close(descriptor)


def milestones(file: Path) -> tuple[StageRecord, ...]:
    """Return the stage records in the file, with any failure last; () if the file does not exist."""
    try:
        text = file.read_text()
    except FileNotFoundError:
        return ()
    complete = text[: text.rfind("\n") + 1].splitlines()
    records = (StageRecord(Stage(line["stage"]), line["seconds"], line["error"]) for line in map(json.loads, complete))
    # A failure is final, although the readiness task can still append a stage while the lab stops.
    return tuple(sorted(records, key=lambda record: record.stage is Stage.FAILED))
