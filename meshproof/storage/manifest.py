"""The manifest of a recording: which run gathered it, and the SHA-256 digests of its plan and facts."""

import hashlib
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from meshproof.model.formatting import format_list
from meshproof.storage.facts import RECORDED
from meshproof.storage.files import write_text
from meshproof.storage.serialization import from_json, to_json

MANIFEST = "manifest.json"
_COVERED = ("fleet.json", *(f"facts/{pattern}" for pattern in RECORDED))


@dataclass(frozen=True)
class Manifest:
    """The manifest.json of a recording: the run that gathered its facts, and the checksums of its files.

    Attributes:
        run: the id of the live run that gathered the facts.
        start: when that run began, in UTC.
        sha256: hex digests, by path relative to the recording.
    """

    run: str
    start: datetime
    sha256: dict[str, str]


@dataclass(frozen=True)
class Provenance:
    """Where replayed facts come from: a folder, and its verified manifest if it has one."""

    folder: Path
    manifest: Manifest | None

    @property
    def label(self) -> str:
        """The notice in a replay's reports: "REPLAY of run ...", or "UNVERIFIED REPLAY ..." without a manifest."""
        if self.manifest is None:
            return f"UNVERIFIED REPLAY of {self.folder} (no {MANIFEST}: run, time and checksums unknown)"
        return f"REPLAY of run {self.manifest.run} from {self.manifest.start:%Y-%m-%d %H:%M} UTC"


def write_manifest(folder: Path, run: str, start: datetime) -> None:
    """Write the manifest of the plan and facts that are in `folder`."""
    write_text(folder / MANIFEST, to_json(Manifest(run, start, _digests(folder))))


def verify_manifest(folder: Path) -> Manifest | None:
    """Read the manifest of a recording and compare its digests; None if the recording has no manifest.

    Raises:
        ValueError: the manifest is malformed, or a file was changed, added or removed.
        OSError: a file cannot be read.
    """
    if not (folder / MANIFEST).exists():
        if (folder / "compliance.json").exists():
            raise ValueError(f"{MANIFEST} is missing")
        return None
    try:
        manifest = from_json(Manifest, (folder / MANIFEST).read_bytes())
    except ValueError:
        raise ValueError(f"{MANIFEST} is malformed") from None
    if changed := sorted({path for path, _ in manifest.sha256.items() ^ _digests(folder).items()}):
        raise ValueError(
            f"checksum mismatch for {format_list(changed)}: changed, added or removed after run {manifest.run}"
        )
    return manifest


def _digests(folder: Path) -> dict[str, str]:
    paths = sorted(path for pattern in _COVERED for path in folder.glob(pattern))
    return {path.relative_to(folder).as_posix(): hashlib.sha256(path.read_bytes()).hexdigest() for path in paths}
