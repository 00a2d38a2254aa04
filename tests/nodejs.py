"""Node.js for the tests of the Allure report. Debian 12's is too old, so a bare machine gets conda-forge's."""

import asyncio
import os
import shutil
from contextlib import suppress

from filelock import FileLock

from reporting.allure.program import require_node
from reporting.errors import ReportError
from storage.cache import cache_directory

VERSION = "22"


def path_with_node() -> str:
    """Return a PATH that has a supported Node.js and npm, installing them in the cache if necessary."""
    with suppress(ReportError):
        require_node()
        if shutil.which("npm"):
            return os.environ["PATH"]
    prefix = cache_directory() / f"nodejs-{VERSION}"
    with FileLock(prefix.with_suffix(".lock")):
        if not (prefix / "installed").exists():
            asyncio.run(_install(prefix))
            (prefix / "installed").touch()
    return f"{prefix / 'bin'}{os.pathsep}{os.environ['PATH']}"


async def _install(prefix):
    from rattler import Gateway, VirtualPackage, install, solve

    channel, cache = os.environ.get("MESHPROOF_CONDA_CHANNEL") or "conda-forge", cache_directory() / "conda"
    records = await solve([channel], [f"nodejs {VERSION}.*"], Gateway(cache), virtual_packages=VirtualPackage.detect())
    await install(records, prefix, cache_dir=cache, show_progress=False)
