"""Name the temporary SQL databases, so that a run never drops a user's database or that of a concurrent run."""

import re
import secrets
import time
from contextlib import AbstractContextManager
from datetime import timedelta

from meshproof.analysis.history.outcome import DEFINITE_FAILURES
from meshproof.model import resources
from meshproof.model.facts.database import TEMPORARY_PREFIX
from meshproof.probes.database.interface import DatabaseError

MAX_AGE = timedelta(days=1)
"""The age at which a temporary database counts as left by a killed run. No run lasts this long."""

_NAME = re.compile(TEMPORARY_PREFIX + r"(\d{10})_[0-9a-f]{16}")


def unique_name() -> str:
    """Return a new name for a temporary SQL database: meshproof_tmp_UNIXTIME_RANDOM."""
    return f"{TEMPORARY_PREFIX}{int(time.time()):010}_{secrets.token_hex(8)}"


def creating(name: str) -> AbstractContextManager[None]:
    """Return a context manager in which to run CREATE DATABASE for `name`.

    The run reports that database as left behind unless `dropped` is called for it later.
    """
    return resources.creating(resources.SqlDatabase(name), is_refusal=_is_refusal)


def dropped(name: str) -> None:
    """Record that the temporary database `name` was dropped, so that the run does not report it as left behind."""
    resources.record_deletion(resources.SqlDatabase(name))


def _is_refusal(error: BaseException) -> bool:
    return isinstance(error, DatabaseError) and error.code in DEFINITE_FAILURES


def is_temporary(name: str) -> bool:
    """Return whether a SQL database's name has the form of meshproof's temporary databases."""
    return bool(_NAME.fullmatch(name))


def is_abandoned(name: str) -> bool:
    """Return whether a SQL database's name is that of a temporary one created more than `MAX_AGE` ago."""
    match = _NAME.fullmatch(name)
    return match is not None and time.time() - int(match[1]) > MAX_AGE.total_seconds()
