"""Locate the user's state directory and write files with mode 0600."""

import os
from pathlib import Path


def state_home() -> Path:
    """Return $MESHPROOF_HOME, or `meshproof` in the XDG state directory. It may not exist yet."""
    if home := os.environ.get("MESHPROOF_HOME"):
        return Path(home)
    return Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state") / "meshproof"


def labs_root() -> Path:
    """Return the directory with one subdirectory for each named lab."""
    return state_home() / "labs"


def write_secret(path: Path, content: bytes) -> None:
    """Write a file that has mode 0600 before it has any content."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        os.fchmod(descriptor, 0o600)  # an existing file may have a wider mode
        file.write(content)
