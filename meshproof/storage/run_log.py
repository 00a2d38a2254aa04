"""The destinations of `meshproof.logs`: run.log, events.jsonl and the terminal.

The handlers get only meshproof's records. Those of libraries can hold headers and bodies.
"""

import logging
import os
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import TextIO

from meshproof.kube.redaction import redact, redact_log, register_variables
from meshproof.model.bugs import Bug
from meshproof.model.formatting import escape_controls
from meshproof.model.resources import ResourceEvent
from meshproof.private_files import open_private
from meshproof.storage.run_folder import Run
from meshproof.storage.serialization import from_json, to_json

MAX_TEXT = 8000
"""Characters of one message, or of one output that could not be parsed."""

MAX_OUTPUTS = 3
"""The most unparsed outputs logged per program and process. Other nodes usually print the same."""


class LogFormatter(logging.Formatter):
    """Formats a log record as "TIME LEVEL PROCESS MESSAGE", with credentials redacted.

    Continuation lines are indented, so that they cannot be mistaken for a new record.
    """

    def __init__(self, process: str) -> None:
        super().__init__()
        self._process = process
        self._outputs = Counter[str]()

    def format(self, record: logging.LogRecord) -> str:
        """Return the message, followed by any traceback or unparsed output."""
        parts = [_shorten(redact_log(record.getMessage()))]
        if record.exc_info:
            parts.append(_shorten(redact_log(self.formatException(record.exc_info)), limit=4 * MAX_TEXT))
        if unparsed := getattr(record, "unparsed", None):
            program, output = unparsed
            self._outputs[program] += 1
            if self._outputs[program] <= MAX_OUTPUTS:
                parts.append(_shorten(redact_log(output)))
        text = escape_controls("\n".join(parts)).rstrip().replace("\n", "\n    ")
        second = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
        return f"{second}.{int(record.msecs):03}Z {record.levelname:<7} {self._process:<4} {text}"


def _shorten(text: str, limit: int = MAX_TEXT) -> str:
    if len(text) <= limit:
        return text
    return f"{text[: limit // 2]}\n[{len(text) - limit} characters omitted]\n{text[-limit // 2 :]}"


class _EventFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return redact(to_json(vars(record)["event"], compact=True)).strip()


class _AppendingHandler(logging.Handler):
    """Appends each log record with one write(2), so processes can share the file and lose nothing when killed.

    Unlike `logging.FileHandler`, it never reopens the file after `close`, when the file's checksum may already exist.
    """

    def __init__(self, path: Path, formatter: logging.Formatter) -> None:
        super().__init__()
        self.setFormatter(formatter)
        self._file = open(path, "ab", buffering=0, opener=open_private)  # noqa: SIM115 - `close` closes it

    def emit(self, record: logging.LogRecord) -> None:
        with suppress(OSError, ValueError):  # a full disk or a closed log must not prevent a rollback
            self._file.write(f"{self.format(record)}\n".encode(errors="backslashreplace"))

    def close(self) -> None:
        assert self.lock is not None
        with self.lock:
            self._file.close()
        super().close()


class _TerminalHandler(logging.StreamHandler[TextIO]):
    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802
        """Do nothing. The default prints the record without redaction."""


@contextmanager
def _attached(handler: logging.Handler) -> Iterator[None]:
    register_variables(os.environ)
    logger = logging.getLogger("meshproof")
    level = logger.level
    logger.setLevel(logging.DEBUG)
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)
        handler.close()


def log_to_stream(stream: TextIO, level: str, process: str = "main") -> AbstractContextManager[None]:
    """Return a context in which meshproof's log records of `level` ("info") and above are written to `stream`."""
    handler = _TerminalHandler(stream)
    handler.setLevel(level.upper())
    handler.setFormatter(LogFormatter(process))
    return _attached(handler)


@contextmanager
def log_to_run(run: Run, process: str = "main") -> Iterator[None]:
    """Within the context, append all records to run.log, and their events to events.jsonl. Raises OSError."""
    events = _AppendingHandler(run.events, _EventFormatter())
    events.addFilter(lambda record: hasattr(record, "event"))
    with _attached(events), _attached(_AppendingHandler(run.log, LogFormatter(process))):
        yield


def read_events[E: (Bug, ResourceEvent)](run: Run, kind: type[E]) -> list[E]:
    """Return the events of one kind that the processes of a run have logged, oldest first."""
    events = []
    for line in run.events.read_bytes().splitlines() if run.events.exists() else ():
        with suppress(ValueError):  # of another kind, or truncated by a full disk
            events.append(from_json(kind, line))
    return events
