"""A run as the comparison sees it: from its folder, from a recording, or from what the history has kept of it."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path
from typing import Self

from meshproof.analysis.drift.compare import FAMILIES, Snapshot
from meshproof.analysis.drift.derived import with_derived
from meshproof.kube.stored import stored_policies
from meshproof.model.facts import CloudNetworks, Database, Policies
from meshproof.model.facts.objects import Objects
from meshproof.model.fleet import Fleet
from meshproof.model.verdict import Outcome
from meshproof.reporting.errors import ReportError
from meshproof.reporting.history import History, Night
from meshproof.reporting.history.night import objects_file
from meshproof.reporting.loader import COMPLIANCE_JSON, FinishedRun, load_run
from meshproof.storage.facts import FactReader, read_optional
from meshproof.storage.manifest import verify_manifest


@dataclass(frozen=True)
class Comparable:
    """One side of a comparison.

    Attributes:
        start: None for a recording without a manifest.
        verdicts: empty for a recording.
        folder: with fleet.json and the facts; None if it is gone or damaged.
        objects_file: the stored configuration, which the history keeps longer than the folder.
    """

    id: str
    start: datetime | None
    verdicts: Mapping[str, Outcome] = field(default_factory=dict)
    folder: Path | None = None
    objects_file: Path | None = None
    has_outages: bool = False
    has_failed: bool = False

    @classmethod
    def of(cls, run: FinishedRun) -> Self:
        """Return a finished run. A replay has the time of its recording."""
        info, verdicts = run.compliance.run, {row.id: row.verdict for row in run.compliance.requirements}
        start, file = (info.replay_of or info).start, objects_file(run.folder)
        return cls(info.id, start, verdicts, run.folder, file, bool(run.compliance.outages), not run.compliance.passed)

    @classmethod
    def load(cls, folder: Path) -> Self:
        """Return the run or the recording in a folder. Raises ReportError if it is neither, or is damaged."""
        if (folder / COMPLIANCE_JSON).exists():
            return cls.of(load_run(folder))
        if not (folder / "fleet.json").is_file():
            raise ReportError(f"{folder}: expected the folder of a finished run, or a recording")
        try:
            manifest = verify_manifest(folder)
        except (OSError, ValueError) as error:
            raise ReportError(f"{folder} is damaged: {error}; restore an unmodified copy") from None
        name, start = (manifest.run, manifest.start) if manifest else (folder.name, None)
        return cls(name, start, folder=folder.resolve(), objects_file=objects_file(folder.resolve()))

    @classmethod
    def recall(cls, history: History, night: Night) -> Self:
        """Return a run of the history, with its folder if that is still there and intact."""
        intact = None
        with suppress(ReportError):
            intact = (folder := history.folder_of(night)) and load_run(folder).folder
        return cls(night.id, night.start, night.verdicts, intact, history.objects_of(night), bool(night.outages))

    @cached_property
    def fleet(self) -> Fleet | None:
        """The environment; None without a folder, or if the setup failed."""
        return read_optional(self.folder / "fleet.json", Fleet) if self.folder else None

    @cached_property
    def stored_objects(self) -> Objects | None:
        """The configuration that the run has stored at its start; None if it has stored none."""
        return read_optional(self.objects_file, Objects) if self.objects_file else None

    @cached_property
    def objects(self) -> Objects | None:
        """All the configuration that the run knows. Without `stored_objects`, that is only its policies."""
        objects = self.stored_objects
        if objects is None and self.fleet and (policies := self._read("policies", Policies)):
            objects = stored_policies(policies, self.fleet.plan, self.start or datetime.now(UTC))
        if objects is None:
            return None
        return with_derived(objects, self._read("networks", CloudNetworks), self._read("database", Database))

    @property
    def snapshot(self) -> Snapshot:
        """The verdicts and the measurements."""
        fleet = self.fleet
        facts: dict[str, object] = {name: self._read(name, kind) for name, (kind, _) in FAMILIES.items() if fleet}
        return Snapshot(
            run=self.id,
            verdicts=self.verdicts,
            plan=fleet.plan if fleet else None,
            facts={family: observed for family, observed in facts.items() if observed},
            kubernetes={entry.region: entry.version for entry in (fleet.identities if fleet else ()) if entry.version},
        )

    def _read[F](self, family: str, kind: type[F]) -> F | None:
        return FactReader(self.folder / "facts").read(family, kind) if self.folder else None
