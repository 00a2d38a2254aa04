"""Tell a bug of the agent from a failure of its environment, and describe it for the runner."""

from __future__ import annotations

from meshproof.probes.messages import AgentBug

BUG_MARK = b"\x1eBUG "

ENVIRONMENT_ERRORS = (OSError, MemoryError, ImportError)
"""Any other exception is a bug. An image's Python may have been built without `ssl` or `ctypes`."""


def describe_bug(error: Exception) -> AgentBug:
    """Return the type name, source location and traceback of `error`, the exception that is being handled."""
    import traceback  # slow to import and rarely needed

    frame = traceback.extract_tb(error.__traceback__)[-1]
    return {
        "exception": type(error).__name__,
        "location": "%s:%s" % (frame.filename.rpartition("/")[2], frame.lineno),
        "traceback": traceback.format_exc(),
    }
