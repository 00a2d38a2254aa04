"""Programs from conda-forge that tests need."""

import asyncio
import os
import sysconfig
from pathlib import Path

from filelock import FileLock
lazy from rattler import Gateway, VirtualPackage, install, solve

from meshproof.storage.cache import cache_directory


def path_with(package: str, version: str) -> str:
    """Return a PATH that has the package's programs, installing it in the cache if necessary."""
    return f"{prefix_of(package, version) / 'bin'}{os.pathsep}{os.environ['PATH']}"


def python_prefix() -> Path:
    """Return a folder with this release of Python that can be copied to a Debian machine, whose own is too old."""
    return prefix_of("python", sysconfig.get_python_version())


def prefix_of(package: str, version: str) -> Path:
    """Return the folder of the package and its dependencies, installing them in the cache if necessary."""
    prefix = cache_directory() / f"{package}-{version}"
    with FileLock(prefix.with_suffix(".lock")):
        if not (prefix / "installed").exists():
            asyncio.run(_install(f"{package} {version}.*", prefix))
            (prefix / "installed").touch()
    return prefix


async def _install(spec, prefix):
    channel, cache = os.environ.get("MESHPROOF_CONDA_CHANNEL") or "conda-forge", cache_directory() / "conda"
    records = await solve([channel], [spec], Gateway(cache), virtual_packages=VirtualPackage.detect())
    await install(records, prefix, cache_dir=cache, show_progress=False)
