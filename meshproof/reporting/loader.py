"""Read and validate the folder of a finished run."""

import hashlib
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from pydantic import ValidationError

from meshproof.model.fleet import Fleet
from meshproof.reporting.errors import ReportError
from meshproof.reporting.integrity import listed_digests
from meshproof.reporting.model import Compliance
from meshproof.storage.facts import FactReader, read_optional
from meshproof.storage.manifest import MANIFEST, verify_manifest

COMPLIANCE_JSON = "compliance.json"

_INPUTS = (COMPLIANCE_JSON, MANIFEST, "fleet.json", "facts/", "survival/")
"""Prefixes of the paths that reports are rendered from, besides the evidence."""


@dataclass(frozen=True)
class FinishedRun:
    """A run folder and its results: the input of every renderer."""

    folder: Path
    compliance: Compliance

    @cached_property
    def fleet(self) -> Fleet | None:
        """The environment and its plan; None if setup failed or fleet.json has another version's format."""
        return read_optional(self.folder / "fleet.json", Fleet)

    def facts[F](self, family: str, kind: type[F]) -> F | None:
        """Return the run's facts on `family` ("routing") as `kind`; None if missing or in another version's format."""
        return self._facts.read(family, kind)

    @cached_property
    def _facts(self) -> FactReader:
        return FactReader(self.folder / "facts")


def load_run(folder: Path) -> FinishedRun:
    """Read compliance.json and verify its SHA-256 digest and those of the plan, the facts and the evidence.

    Raises:
        ReportError: the run did not finish, or a file is missing, malformed or modified.
    """
    if not (folder / COMPLIANCE_JSON).is_file():
        raise ReportError(f"{folder}: no {COMPLIANCE_JSON}; name the folder of a finished run, such as reports/latest")
    try:
        run = FinishedRun(folder.resolve(), Compliance.model_validate_json((folder / COMPLIANCE_JSON).read_bytes()))
        for record in dict.fromkeys(record for row in run.compliance.requirements for record in row.evidence):
            _verify(run.folder, record.path, record.sha256)
        if (folder / MANIFEST).exists():  # absent after a failed setup, and in the replay of an unverified recording
            verify_manifest(folder)
        for name, digest in ({COMPLIANCE_JSON: ""} | listed_digests(folder)).items():
            if name.startswith(_INPUTS):
                _verify(run.folder, name, digest)
        if link := next((path for path in folder.iterdir() if path.is_symlink()), None):
            raise ValueError(f"{link.name} is a symbolic link")  # reports would be written through it
    except ValidationError as error:
        first = error.errors()[0]
        problem = ": ".join(filter(None, (".".join(map(str, first["loc"])), first["msg"])))
        raise ReportError(
            f"{folder / COMPLIANCE_JSON} is damaged or from another version ({problem}); "
            "restore it, or evaluate the facts again with `meshproof replay`"
        ) from None
    except (OSError, ValueError) as error:
        raise ReportError(f"{folder} is damaged: {error}; restore an unmodified copy") from None
    return run


def _verify(folder: Path, name: str, digest: str) -> None:
    path = folder / name
    if not path.is_file():
        raise ValueError(f"{name} is missing")
    if not path.resolve().is_relative_to(folder):  # reports embed the evidence
        raise ValueError(f"{name} is outside the run folder")
    if hashlib.sha256(path.read_bytes()).hexdigest() != digest:
        raise ValueError(f"checksum mismatch for {name}")
