"""The user's cache of downloaded programs."""

import os
from pathlib import Path


def cache_directory() -> Path:
    """Return $MESHPROOF_CACHE, or meshproof/ in the XDG cache directory. It may not exist yet."""
    default = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "meshproof"
    return Path(os.environ.get("MESHPROOF_CACHE") or default).absolute()
