"""Atomic writes of private files, with credentials redacted. A path that ends in .gz is compressed with gzip."""

import errno
import gzip
import json
import secrets
import zlib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TypeGuard

from meshproof.kube.redaction import redact
from meshproof.private_files import hand_back, open_private


def write_json(path: Path, data: object) -> None:
    """Write plain data as indented JSON; see `write_text`."""
    write_text(path, json.dumps(data, indent=2) + "\n")


def write_text(path: Path, text: str, *, verbatim: bool = False) -> None:
    """Write UTF-8 text atomically. Credentials are redacted unless `verbatim`."""
    content = (text if verbatim else redact(text)).encode()
    if path.suffix == ".gz":
        content = gzip.compress(content, compresslevel=6, mtime=0)  # no timestamp: equal text has an equal checksum
    write_files({path: content})


def write_files(files: Mapping[Path, bytes], *, private: bool = True) -> None:
    """Write files verbatim, to temporary names first, so that a full disk (OSError) leaves all of them unchanged.

    They have mode 0600 if `private`, and otherwise follow the umask.
    """
    staged = {path: path.with_name(f".{path.name}.{secrets.token_hex(4)}") for path in files}
    try:
        for path, scratch in staged.items():
            with open(scratch, "wb", opener=open_private if private else None) as file:
                file.write(files[path])
        hand_back(staged.values())
        for path, scratch in staged.items():
            scratch.replace(path)
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from error
    finally:
        for scratch in staged.values():
            with suppress(OSError):
                scratch.unlink()


def is_disk_full(error: BaseException | None) -> TypeGuard[OSError]:
    """Return whether an error is due to a full file system, a quota or a file size limit."""
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def describe_write_error(error: OSError, target: Path) -> str:
    """Return the message, with a remedy, for a failed write. It names `target` unless the error names a file."""
    remedy = "free some disk space" if is_disk_full(error) else "check the path and its permissions"
    return f"cannot write {error.filename or target}: {error.strerror or error}; {remedy}"


def read_bytes(path: Path) -> bytes:
    """Read a file that `write_text` wrote, decompressed.

    Raises:
        OSError: the file cannot be read.
        ValueError: the gzip stream is truncated or corrupt.
    """
    content = path.read_bytes()
    try:
        return gzip.decompress(content) if path.suffix == ".gz" else content
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise ValueError(f"invalid gzip data: {error}") from error
