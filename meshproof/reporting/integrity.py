"""SHA256SUMS of a run folder, in the format of sha256sum(1), and its signature by `ssh-keygen -Y`."""

import hashlib
import os
import re
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path

from meshproof.model.formatting import format_list
from meshproof.reporting.errors import ReportError
from meshproof.storage.files import write_files
from meshproof.storage.run_folder import ENVIRONMENT, has_environment_state

CHECKSUMS = "SHA256SUMS"
SIGNATURE = "SHA256SUMS.sig"
NAMESPACE = "meshproof"
"""The signature's namespace. It prevents the reuse of a signature that the same key made for another purpose."""

ALLURE_PAGE = "allure/index.html"
"""The path of the Allure report. `meshproof report` builds it after the run, so no checksum covers it."""

UPLOAD = ".upload"
"""The file in which `meshproof nightly` notes the URL of the run's copy. It is empty while the upload is due."""


def render_checksums(folder: Path, pending: Mapping[Path, bytes]) -> bytes:
    """Return SHA256SUMS for the folder as it will be once the `pending` files are written. Raises OSError.

    The files of an environment that is still up are left out: they change, and its keys must not be uploaded.
    """
    digests = _digests(folder, environment=not has_environment_state(folder))
    for path, content in pending.items():
        if not (name := os.path.relpath(path.resolve(), folder.resolve())).startswith("../"):
            digests[name] = hashlib.sha256(content).hexdigest()
    return os.fsencode("".join(f"{digest}  {name}\n" for name, digest in sorted(digests.items()) if digest))


def listed_digests(folder: Path) -> dict[str, str]:
    """Return the hex digests in SHA256SUMS by relative path. Raises ReportError if it is missing or malformed."""
    entries = [re.fullmatch(rb"([0-9a-f]{64})  (.+)", line) for line in _read_checksums(folder).splitlines()]
    listed = {os.fsdecode(entry[2]): entry[1].decode() for entry in entries if entry}
    if not listed or len(listed) != len(entries):
        raise ReportError(f"{folder / CHECKSUMS} is malformed; restore an unmodified copy")
    return listed


def covers_environment(names: Iterable[str]) -> bool:
    """Return whether any of the paths from SHA256SUMS (`names`) is in the run folder's environment/ directory."""
    return any(name.startswith(f"{ENVIRONMENT}/") for name in names)


def verify_checksums(folder: Path) -> list[str]:
    """Verify a run folder against SHA256SUMS, and return the relative paths of the listed files.

    Raises ReportError if a file was modified, removed or added.
    """
    listed = listed_digests(folder)
    try:
        found = _digests(folder, environment=covers_environment(listed))
    except OSError as error:
        raise ReportError(f"cannot read {error.filename}: {error.strerror}") from None
    problems = {
        "modified": {name for name in listed.keys() & found.keys() if listed[name] != found[name]},
        "missing": listed.keys() - found.keys(),
        "added": found.keys() - listed.keys(),
    }
    if lines := [f"  {label:<8}  {format_list(sorted(names), 10)}" for label, names in problems.items() if names]:
        raise ReportError("\n".join([f"{folder} does not match its {CHECKSUMS}", *lines]))
    return list(listed)


def sign_checksums(folder: Path, key: Path) -> None:
    """Sign an unmodified run with a private SSH key, or a public key that ssh-agent holds. Raises ReportError."""
    verify_checksums(folder)
    signature = _ssh_keygen(folder, f"cannot sign with {key}", "sign", "-f", key)
    try:
        write_files({folder / SIGNATURE: signature.encode()})
    except OSError as error:
        raise ReportError(f"cannot write {folder / SIGNATURE}: {error.strerror}") from None


def verify_signature(folder: Path, allowed_signers: Path) -> str:
    """Return ssh-keygen's description of the signer. Raises ReportError unless an allowed key signed the checksums."""
    if not (folder / SIGNATURE).is_file():
        raise ReportError(f"{folder} is not signed: it has no {SIGNATURE}")
    files = ("-f", allowed_signers, "-s", folder / SIGNATURE)
    principals = _ssh_keygen(folder, f"not signed by a key in {allowed_signers}", "find-principals", *files)
    return _ssh_keygen(folder, "invalid signature", "verify", *files, "-I", principals.splitlines()[0]).strip()


def _read_checksums(folder: Path) -> bytes:
    try:
        return (folder / CHECKSUMS).read_bytes()
    except OSError as error:
        raise ReportError(f"{folder / CHECKSUMS}: {error.strerror}; name the folder of a finished run") from None


def _digests(folder: Path, *, environment: bool) -> dict[str, str | None]:
    """Return the SHA-256 hex digests of a run folder's files, by relative path.

    The directory environment/ is included only with `environment`. Symlinks and special files are never read, and have
    None.
    """
    digests: dict[str, str | None] = {}
    for path in sorted(folder.rglob("*")):
        name = path.relative_to(folder).as_posix()
        if not environment and name.startswith(f"{ENVIRONMENT}/"):
            continue
        if path.is_symlink() or not (path.is_file() or path.is_dir()):
            digests[name] = None
        elif path.is_file() and name not in (CHECKSUMS, SIGNATURE, ALLURE_PAGE, UPLOAD):
            with path.open("rb") as file:
                digests[name] = hashlib.file_digest(file, "sha256").hexdigest()
    return digests


def _ssh_keygen(folder: Path, failure: str, *arguments: str | Path) -> str:
    command = ["ssh-keygen", "-n", NAMESPACE, "-Y", *arguments]
    try:
        result = subprocess.run(command, input=_read_checksums(folder), capture_output=True, check=False)
    except OSError as error:
        raise ReportError(f"cannot run ssh-keygen: {error.strerror}; install OpenSSH 8.2 or later") from None
    if result.returncode:
        reason = result.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise ReportError(f"{folder}: {failure}: {reason}")
    return result.stdout.decode(errors="replace")
