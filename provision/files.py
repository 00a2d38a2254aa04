"""The user's state directory, and private files."""

import os
from pathlib import Path


def state_home() -> Path:
    """$MESHPROOF_HOME, or `meshproof` in the XDG state directory. It may not exist yet."""
    if home := os.environ.get("MESHPROOF_HOME"):
        return Path(home)
    return Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state") / "meshproof"


def labs_root() -> Path:
    """The directory with one subdirectory for each named lab."""
    return state_home() / "labs"


def write_secret(path: Path, content: bytes) -> None:
    """Write a file that only its owner can read, from its first byte on."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        os.fchmod(descriptor, 0o600)  # the file may be older than this call, and its mode wider
        file.write(content)
