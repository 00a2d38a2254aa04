"""The error that commands print without a traceback."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from meshproof.model.errors import MeshproofError
from meshproof.storage.files import describe_write_error


class ReportError(MeshproofError):
    """A run folder cannot be read, or a report cannot be written. The message says where, why and what to do."""


@contextmanager
def write_errors(target: Path) -> Iterator[None]:
    """Raise ReportError, with a remedy, for an OSError while the block writes `target`."""
    try:
        yield
    except OSError as error:
        raise ReportError(describe_write_error(error, target)) from error
