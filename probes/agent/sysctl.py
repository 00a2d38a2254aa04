"""Read sysctl values from /proc/sys, and other small files."""

from __future__ import annotations

from meshproof.probes.messages import ReadRequest, ReadResult

MAX_FILE_SIZE = 1 << 16


def read_files(operation: ReadRequest, _deadline: float) -> ReadResult:
    """Return the `contents` of `files`, up to 64 KiB each; None for an unreadable file."""
    contents: list[str | None] = []
    for path in operation["files"]:
        try:
            with open(path, "rb") as file:
                contents.append(file.read(MAX_FILE_SIZE).decode("utf-8", "replace"))
        except OSError:
            contents.append(None)
    return {"contents": contents}
