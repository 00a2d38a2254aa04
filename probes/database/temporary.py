"""Name the temporary SQL databases, so that a run never drops a user's database or that of a concurrent run."""

import re
import secrets
import time
from datetime import timedelta

MAX_AGE = timedelta(days=1)
"""No run lasts this long, so an older database was left by one that was killed."""

_NAME = re.compile(r"meshproof_tmp_(\d{10})_[0-9a-f]{16}")


def unique_name() -> str:
    """Return meshproof_tmp_UNIXTIME_RANDOM."""
    return f"meshproof_tmp_{int(time.time()):010}_{secrets.token_hex(8)}"


def is_temporary(name: str) -> bool:
    """Return whether `unique_name` generated the name."""
    return bool(_NAME.fullmatch(name))


def is_abandoned(name: str) -> bool:
    """Return whether `unique_name` generated the name more than `MAX_AGE` ago."""
    match = _NAME.fullmatch(name)
    return match is not None and time.time() - int(match[1]) > MAX_AGE.total_seconds()
