"""Programs from conda-forge that tests need."""

import asyncio
import os

from filelock import FileLock

from meshproof.storage.cache import cache_directory


def path_with(package: str, version: str) -> str:
    """Return a PATH that has the package's programs, installing it in the cache if necessary."""
    prefix = cache_directory() / f"{package}-{version}"
    with FileLock(prefix.with_suffix(".lock")):
        if not (prefix / "installed").exists():
            asyncio.run(_install(f"{package} {version}.*", prefix))
            (prefix / "installed").touch()
    return f"{prefix / 'bin'}{os.pathsep}{os.environ['PATH']}"


async def _install(spec, prefix):
    from rattler import Gateway, VirtualPackage, install, solve

    channel, cache = os.environ.get("MESHPROOF_CONDA_CHANNEL") or "conda-forge", cache_directory() / "conda"
    records = await solve([channel], [spec], Gateway(cache), virtual_packages=VirtualPackage.detect())
    await install(records, prefix, cache_dir=cache, show_progress=False)
