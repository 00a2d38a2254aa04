"""Write to the log. `meshproof.storage.run_log` redacts the records and sends them to run.log and the terminal.

DEBUG is for reads. INFO is for phases, changes, retries and ignored errors. WARNING is for what a run could not gather,
parse or remove, and ERROR for what made it fail. Never log a body, a command's input or a value of a SQL statement.
"""

import logging
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

LEVELS = ("debug", "info", "warning", "error")

log = logging.getLogger("meshproof.runner")
log.addHandler(logging.NullHandler())  # otherwise `logging` prints warnings itself, without redaction

_muted = ContextVar("muted", default=False)


@dataclass
class LogEntry:
    """The line that `timed` will write. The block may set `result`, for example to an HTTP status."""

    result: str = "ok"


@contextmanager
def timed(action: str, *, change: bool = False) -> Iterator[LogEntry]:
    """Log an action with its result or error, and its duration.

    A `change` to the environment is also logged before it starts, in case the process does not live to see its end.
    """
    if _muted.get():
        yield LogEntry()
        return
    if change:
        log.debug("%s: started", action)
    entry = LogEntry()
    start = time.perf_counter()
    try:
        yield entry
    except BaseException as error:
        entry.result = describe_error(error)
        raise
    finally:
        level = logging.INFO if change else logging.DEBUG
        log.log(level, "%s: %s (%.3f s)", action, entry.result, time.perf_counter() - start)


@contextmanager
def muted() -> Iterator[None]:
    """Turn `timed` off in this thread, for a heartbeat that would fill the log. The caller must log any error."""
    token = _muted.set(True)
    try:
        yield
    finally:
        _muted.reset(token)


class ignore_errors(AbstractContextManager[object]):  # noqa: N801
    """A `contextlib.suppress` that logs the error as "ignored an error while ACTION"."""

    def __init__(self, action: str, *kinds: type[Exception]) -> None:
        self._action = action
        self._kinds = kinds

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> bool:
        if not isinstance(error, self._kinds):
            return False
        log.info("ignored an error while %s: %s", self._action, describe_error(error))
        return True


def log_unparsed(program: str, output: str | bytes, error: object) -> None:
    """Log a warning with a program's output that could not be parsed.

    Pass the whole output: the log masks credentials before it truncates, and could miss one that was cut off.
    """
    text = output if isinstance(output, str) else output.decode("utf-8", "replace")
    log.warning("cannot parse the output of %s: %s", program, error, extra={"unparsed": (program, text)})


def describe_error(error: BaseException) -> str:
    """Return the type of an exception, and its message if it has one."""
    return f"{type(error).__name__}: {error}".removesuffix(": ")
