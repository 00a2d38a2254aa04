"""Evidence files of a check, with the checksums by which reports refer to them."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from kube.redaction import redact
from storage.run_folder import Run
from storage.serialization import to_json

MEDIA_TYPES = {
    ".csv": "text/csv",
    ".gz": "application/gzip",
    ".json": "application/json",
    ".log": "text/plain",
    ".md": "text/markdown",
    ".pcap": "application/vnd.tcpdump.pcap",
    ".png": "image/png",
    ".svg": "image/svg+xml",
    ".txt": "text/plain",
}


@dataclass(frozen=True)
class EvidenceRecord:
    """A file that a verdict rests on.

    Attributes:
        path: relative to the run's folder.
        sha256: of its content, in hex.
        media_type: as in MEDIA_TYPES.
    """

    path: str
    sha256: str
    media_type: str


class Evidence:
    """The evidence of one check. Names carry a known suffix, which says what the file is.

    `publish` is called with the path and media type of each file.
    """

    def __init__(self, run: Run, nodeid: str, publish: Callable[[Path, str], None]) -> None:
        self._run = run
        self._publish = publish
        self._folder = run.evidence / folder_name(nodeid)
        self.records: list[EvidenceRecord] = []

    def text(self, name: str, text: str) -> None:
        """Keep a text, with credentials masked."""
        self.data(name, redact(text).encode())

    def json(self, name: str, data: object) -> None:
        """Keep data as JSON: dataclasses, mappings and lists of them, addresses, times."""
        self.text(name, to_json(data))

    def data(self, name: str, content: bytes) -> None:
        """Keep bytes as they are."""
        if Path(name).suffix not in MEDIA_TYPES or Path(name).name != name:
            raise ValueError(f"evidence {name!r}: a plain file name ending in one of {', '.join(MEDIA_TYPES)}")
        self._folder.mkdir(parents=True, exist_ok=True)
        (self._folder / name).write_bytes(content)
        self._attach(self._folder / name)

    def shared(self, path: Path) -> None:
        """Point at a file in the run's folder that the verdicts of several checks rest on."""
        self._attach(path)

    def _attach(self, target: Path) -> None:
        record = describe_file(self._run, target)
        self.records.append(record)
        self._publish(target, record.media_type)


def describe_file(run: Run, path: Path) -> EvidenceRecord:
    """A file of the run's folder as evidence."""
    digest = hashlib.sha256(path.read_bytes()).hexdigest()
    return EvidenceRecord(str(path.relative_to(run.folder)), digest, MEDIA_TYPES[path.suffix])


def folder_name(nodeid: str) -> str:
    """A folder name for a check: readable, and different for different checks."""
    readable = re.sub(r"[^\w.-]+", "_", nodeid.removeprefix("suites/")).strip("_")
    if len(readable) <= 120:
        return readable
    return f"{readable[:110]}-{hashlib.sha256(nodeid.encode()).hexdigest()[:8]}"
