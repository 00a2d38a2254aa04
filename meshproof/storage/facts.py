"""The facts/ folder of a run or recording: one JSON file per family of facts, and one per outage."""

import hashlib
import json
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

from meshproof.logs import ignore_errors
from meshproof.model.errors import RequirementInconclusive, gap_reason
from meshproof.model.facts import Outage
from meshproof.model.facts.objects import OBJECTS
from meshproof.model.verdict import GapReason
from meshproof.storage.files import read_bytes, write_json, write_text
from meshproof.storage.serialization import from_json, to_json

OUTAGE_PREFIX = "outage-"

GATHERING = ".gathering"
"""Suffix of the marker file that exists while a process gathers a family."""

RECORDED = ("*.json", "*.json.gz", "*.failed")
"""The files that belong in a recording. NAME.failed holds the reason why NAME could not be gathered."""

_COMPRESSED = ("reachability", "enforcement", OBJECTS, OUTAGE_PREFIX)
"""The prefixes of the fact files that are compressed. Others are small."""

_parsed: dict[tuple[str, object], tuple[bytes, object]] = {}
"""By file name and type, the digest and the result of the last content. A time stamp can miss a quick replacement."""


def facts_file(folder: Path, name: str) -> Path:
    """Return the path of the JSON or gzip file of a fact family ("routing") or an outage ("outage-two-regions").

    In a recording, all of these files are compressed.
    """
    compressed = folder / f"{name}.json.gz"
    return compressed if name.startswith(_COMPRESSED) or compressed.exists() else folder / f"{name}.json"


def was_attempted(folder: Path, family: str) -> bool:
    """Return whether `folder` has the facts file of `family` ("routing"), or a record that gathering it failed."""
    return facts_file(folder, family).exists() or (folder / f"{family}.failed").exists()


def lock_path(folder: Path, family: str) -> Path:
    """Return the lock file that is held while a fact family waits to be gathered or is being gathered."""
    return folder / f".{family}.lock"


def write_facts(path: Path, facts: object) -> None:
    """Write a fact family or an outage record as JSON; compact and compressed if the path ends in .gz."""
    write_text(path, to_json(facts, compact=path.suffix == ".gz"))


def read_facts[F](path: Path, kind: type[F]) -> F:
    """Parse a facts or outage file as `kind`. The result is cached and shared until the file's content changes.

    Raises OSError, or ValueError if the content is invalid.
    """
    content = read_bytes(path)
    digest = hashlib.sha256(content).digest()
    known, facts = _parsed.get((path.name, kind), (b"", None))
    if known != digest:
        facts = from_json(kind, content)
        _parsed[path.name, kind] = digest, facts
    return cast(F, facts)


def read_outages(folder: Path) -> tuple[Outage, ...]:
    """Read all outages, in chronological order."""
    outages = [read_facts(path, Outage) for path in folder.glob(f"{OUTAGE_PREFIX}*.json.gz")]
    return tuple(sorted(outages, key=lambda outage: outage.origin))


def write_outage_state(folder: Path, name: str, state: str) -> None:
    """Put the state of a running outage in its marker file. It never raises: a full disk must not prevent healing."""
    with ignore_errors("writing the state of the outage", OSError):
        (folder / f"{OUTAGE_PREFIX}{name}{GATHERING}").write_text(f"outage {name}: {state}", encoding="utf-8")


def clear_outage_state(folder: Path, name: str) -> None:
    """Remove the marker file that holds the state of the running outage `name`, if it exists."""
    (folder / f"{OUTAGE_PREFIX}{name}{GATHERING}").unlink(missing_ok=True)


def read_outage_state(folder: Path) -> str:
    """Return the progress message of the running outage, as "outage NAME: STATE"; "" if none is running."""
    for marker in folder.glob(f"{OUTAGE_PREFIX}*{GATHERING}"):
        with suppress(FileNotFoundError):  # it has just ended
            return marker.read_text(encoding="utf-8")
    return ""


def remove_markers(folder: Path) -> None:
    """Delete the `.gathering` markers that an interrupted run's observers leave, so that `folder` stops changing."""
    for marker in folder.glob(f"*{GATHERING}"):
        marker.unlink(missing_ok=True)


def write_failure(path: Path, message: str, error: Exception) -> None:
    """Write to `path`, as JSON, why the facts of a family or an outage could not be gathered."""
    write_json(path, {"message": message, "gap_reason": gap_reason(error)})


def read_failure(path: Path) -> RequirementInconclusive:
    """Read a `.failed` file, and return its reason for missing facts as an exception for the caller to raise."""
    data = json.loads(path.read_text(encoding="utf-8"))
    reason = data["gap_reason"]
    return RequirementInconclusive(data["message"], GapReason(reason) if reason else None)


class FactReader:
    """A reader of the facts/ folder of a run whose gathering has ended. Each file is parsed only once."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._families: dict[str, Any] = {}

    def read[F](self, family: str, kind: type[F]) -> F | None:
        """Parse the facts file of `family` ("routing") as `kind`; None if missing or in another version's format."""
        if family not in self._families:
            self._families[family] = read_optional(facts_file(self._folder, family), kind)
        return cast(F | None, self._families[family])


def read_optional[F](path: Path, kind: type[F]) -> F | None:
    """Read a file that a report can do without; None if it is missing or invalid."""
    try:
        return read_facts(path, kind)
    except OSError, ValueError:
        return None
