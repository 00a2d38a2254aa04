"""Install and run the Allure version that package-lock.json pins."""

import hashlib
import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from filelock import FileLock

from meshproof.kube.redaction import redact
from meshproof.reporting.errors import ReportError
from meshproof.storage.cache import cache_directory

MIN_NODE_VERSION = 20
_TIMEOUT_S = 600
_LOCK_FILE = Path(__file__).with_name("package-lock.json")
_INSTALL_NODE = f"install Node.js {MIN_NODE_VERSION} or later with npm, or pass --no-allure"


def run_allure(arguments: Sequence[str], directory: Path) -> None:
    """Run Allure in a directory, after installing it unless it is cached. Raises ReportError or OSError."""
    require_node()
    installation = _install()
    command = ["node", str(installation / "node_modules/allure/cli.js"), *arguments]
    _run(command, directory, f"check the free disk space, or delete {installation} to reinstall Allure")


def require_node() -> None:
    """Raise ReportError unless a supported Node.js is on the PATH."""
    version = _run(["node", "--version"], None, _INSTALL_NODE).strip()
    if not (major := re.match(r"v(\d+)", version)) or int(major[1]) < MIN_NODE_VERSION:
        raise _error(f"Node.js is {version}", _INSTALL_NODE)


def _install() -> Path:
    target = cache_directory() / "allure" / hashlib.sha256(_LOCK_FILE.read_bytes()).hexdigest()[:12]
    if target.exists():  # without the lock, so that a read-only cache works
        return target
    target.parent.mkdir(parents=True, exist_ok=True)
    with FileLock(target.parent / "lock"), TemporaryDirectory(dir=target.parent) as scratch:
        if not target.exists():
            staging = Path(scratch, "allure")
            staging.mkdir()
            for source in (_LOCK_FILE, _LOCK_FILE.with_name("package.json")):
                shutil.copy(source, staging)
            remedy = "check the free disk space and npm's registry and proxy settings, or pass --no-allure"
            _run(["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"], staging, remedy)
            staging.rename(target)
    return target


def _run(command: Sequence[str], directory: Path | None, remedy: str) -> str:
    try:
        process = subprocess.run(command, cwd=directory, capture_output=True, errors="replace", timeout=_TIMEOUT_S)
    except FileNotFoundError:
        raise _error(f"{command[0]} is not on the PATH", _INSTALL_NODE) from None
    except subprocess.TimeoutExpired:
        raise _error(f"{command[0]} did not finish within {_TIMEOUT_S} s", remedy) from None
    if process.returncode:
        output = " ".join(redact(process.stderr or process.stdout).split())[:600]
        raise _error(f"{command[0]} exited with code {process.returncode}: {output}", remedy)
    return process.stdout


def _error(observed: str, remedy: str) -> ReportError:
    return ReportError(f"cannot build the Allure report\n  observed  {observed}\n  remedy    {remedy}")
