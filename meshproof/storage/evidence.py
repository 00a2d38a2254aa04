"""Evidence files of a check, with the checksums by which reports refer to them."""

import hashlib
import re
from dataclasses import dataclass
from pathlib import Path

from meshproof.kube.redaction import redact
from meshproof.storage.files import write_files
from meshproof.storage.run_folder import Run
from meshproof.storage.serialization import to_json

MEDIA_TYPES = {
    ".csv": "text/csv",
    ".gz": "application/gzip",
    ".json": "application/json",
    ".log": "text/plain",
    ".md": "text/markdown",
    ".pcap": "application/vnd.tcpdump.pcap",
    ".pcapng": "application/x-pcapng",
    ".png": "image/png",
    ".svg": "image/svg+xml",
    ".txt": "text/plain",
}


@dataclass(frozen=True)
class EvidenceRecord:
    """A reference to an evidence file: its path relative to the run folder, hex digest and media type."""

    path: str
    sha256: str
    media_type: str


class Evidence:
    """Writes the evidence files of one check. File names must end in a suffix from MEDIA_TYPES."""

    def __init__(self, run: Run, nodeid: str) -> None:
        self._run = run
        self._folder = run.evidence / folder_name(nodeid)
        self.records: list[EvidenceRecord] = []

    def text(self, name: str, text: str) -> None:
        """Save text, with credentials redacted."""
        self.data(name, redact(text).encode())

    def json(self, name: str, data: object) -> None:
        """Save a value as JSON, with credentials redacted."""
        self.text(name, to_json(data))

    def data(self, name: str, content: bytes) -> None:
        """Save bytes without redaction. Raises ValueError if the name has a directory or an unknown suffix."""
        if Path(name).suffix not in MEDIA_TYPES or Path(name).name != name:
            raise ValueError(f"evidence {name!r}: expected a plain file name ending in {', '.join(MEDIA_TYPES)}")
        self._folder.mkdir(parents=True, exist_ok=True)
        write_files({self._folder / name: content})
        self.shared(self._folder / name)

    def shared(self, path: Path) -> None:
        """Add an existing file of the run folder to this check's evidence. Several checks may share one file."""
        record = describe_file(self._run, path)
        self.records = [*(earlier for earlier in self.records if earlier.path != record.path), record]


def describe_file(run: Run, path: Path) -> EvidenceRecord:
    """Return the evidence record of a file in the run folder."""
    digest = hashlib.sha256(path.read_bytes()).hexdigest()
    return EvidenceRecord(str(path.relative_to(run.folder)), digest, MEDIA_TYPES[path.suffix])


def folder_name(nodeid: str) -> str:
    """Convert a pytest node id to a unique directory name of at most 120 characters."""
    readable = re.sub(r"[^\w.-]+", "_", nodeid.removeprefix("suites/")).strip("_")
    return f"{readable[:110]}-{hashlib.sha256(nodeid.encode()).hexdigest()[:8]}"
