"""The identity of a run and the layout of its folder."""

import errno
import json
import os
import re
import secrets
import shutil
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from meshproof.private_files import hand_back, ignore_in_git

MIN_FREE_BYTES = 5_000_000
"""The free disk space that a run needs: about the size of the smallest complete run."""

ENVIRONMENT = "environment"
"""The provider's directory in a run folder. Only logs remain in it after teardown."""

_RUN_ID = re.compile(r"[0-9]{8}T[0-9]{6}Z-([\w.-]+)-[0-9a-f]{6}")


@dataclass(frozen=True)
class Run:
    """A run of the suites. Everything it writes is below `folder`.

    Attributes:
        id: the folder's name: UTC time stamp, environment, and a short random id.
        folder: the absolute path of the run's directory.
        started: when the run's main process began, in UTC.
    """

    id: str
    folder: Path
    started: datetime

    @property
    def facts(self) -> Path:
        """The directory of the gathered facts, with one JSON file per family."""
        return self.folder / "facts"

    @property
    def evidence(self) -> Path:
        """The directory of the evidence files, with one subdirectory per check."""
        return self.folder / "evidence"

    @property
    def selection(self) -> Path:
        """The directory in which each pytest process lists its checks, to map a crashed check to its requirement."""
        return self.folder / "selection"

    @property
    def fleet(self) -> Path:
        """The path of fleet.json, which describes the fleet once the environment is up."""
        return self.folder / "fleet.json"

    @property
    def probes(self) -> Path:
        """The path of probes.json, which lists the deployed probe pods."""
        return self.folder / "probes.json"

    @property
    def retries(self) -> Path:
        """The directory in which each process stores its number of retried API requests and execs."""
        return self.folder / "retries"

    @property
    def log(self) -> Path:
        """The path of run.log, which all processes of the run append to."""
        return self.folder / "run.log"

    @property
    def events(self) -> Path:
        """The path of events.jsonl, which logs bugs and created and deleted resources for the run's summary."""
        return self.folder / "events.jsonl"

    @property
    def display_path(self) -> str:
        """The relative or absolute path of the folder, whichever is shorter."""
        return min(os.path.relpath(self.folder), str(self.folder), key=len)


def begin_run(reports: Path, environment: str) -> Run:
    """Create a run folder under the absolute path `reports`, and point the `latest` symlink at it.

    A run describes the network's weaknesses, so only its owner can open the folder, and Git ignores it.

    Raises:
        OSError: the directory is not writable, or its file system is nearly full.
    """
    started = datetime.now(UTC)
    name = f"{started:%Y%m%dT%H%M%SZ}-{environment}-{secrets.token_hex(3)}"
    run = Run(name, reports / name, started)
    is_first = not reports.exists()
    for folder in (run.folder, run.facts, run.evidence, run.selection):
        folder.mkdir(mode=0o700, parents=True)
    point_latest_at(run.folder)  # even on a full disk: the previous result must not pass for that of this run
    usage = shutil.disk_usage(reports)
    if usage.total and usage.free < MIN_FREE_BYTES:  # FUSE file systems may report no size
        raise OSError(errno.ENOSPC, f"the disk is full ({usage.free // 1000} kB free)")
    ignore_in_git(run.folder)
    if is_first:  # an existing directory may hold the user's own files
        ignore_in_git(reports)
    return run


def hand_back_run(folder: Path) -> None:
    """Under sudo, give a finished run to the user who ran it. The state of a lab that is still up stays root's."""
    state = folder / ENVIRONMENT if has_environment_state(folder) else None
    hand_back([*(path for path in folder.rglob("*") if not (state and path.is_relative_to(state))), folder])


def environment_of(name: str) -> str | None:
    """Return the environment in a run's id; None if `name` is not the id of a run."""
    if not (match := _RUN_ID.fullmatch(name)):
        return None
    try:
        start_of(name)
    except ValueError:
        return None
    return match[1]


def start_of(run_id: str) -> datetime:
    """Return the second in which a run started."""
    return datetime.fromisoformat(run_id.partition("-")[0])


def list_runs(reports: Path, environment: str) -> list[Path]:
    """Return the folders that `begin_run` created for an environment, newest first."""
    folders = [path for path in reports.glob("*") if environment_of(path.name) == environment and not path.is_symlink()]
    return sorted(folders, key=lambda path: (path.name.partition("-")[0], path.stat().st_mtime_ns), reverse=True)


def has_environment_state(folder: Path) -> bool:
    """Return whether a run folder holds the state and private keys of an environment that was not torn down."""
    return any(path.name != "logs" for path in (folder / ENVIRONMENT).glob("*"))


def point_latest_at(folder: Path) -> None:
    """Atomically point the sibling symlink `latest` at a run folder."""
    link = folder.parent / f".latest-{secrets.token_hex(4)}"
    link.symlink_to(folder.name)
    link.replace(folder.parent / "latest")


def count_retries(run: Run) -> int:
    """Return the number of API requests and execs that all processes of the run retried."""
    return sum(json.loads(path.read_bytes()) for path in run.retries.glob("*.json"))
