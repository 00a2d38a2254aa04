"""Recordings: `--record` saves the facts of a run, and `--replay` uses them as its source."""

from collections.abc import Collection
from dataclasses import replace
from functools import cached_property
from pathlib import Path

from pydantic import ValidationError

from meshproof.analysis.policy.conformance.scope import restrict_policies
from meshproof.gathering.source import Source
from meshproof.kube.config import invalid_field
from meshproof.model.errors import MeshproofError, RequirementInconclusive
from meshproof.model.facts import Outage, Policies
from meshproof.model.fleet import Fleet
from meshproof.model.verdict import GapReason
from meshproof.private_files import hand_back
from meshproof.probes.observers.observer import families
from meshproof.probes.observers.policy.probe_traffic import ProbeTraffic
from meshproof.provision.progress import Progress
from meshproof.storage.facts import OUTAGE_PREFIX, RECORDED, facts_file, read_facts, write_facts
from meshproof.storage.files import write_files, write_text
from meshproof.storage.manifest import Provenance, verify_manifest, write_manifest
from meshproof.storage.run_folder import Run
from meshproof.storage.serialization import to_json


class RecordingError(MeshproofError):
    """A recording is missing, modified or in an unsupported format."""


def read_recorded[F](path: Path, kind: type[F]) -> F:
    """Read a file of a recording. Raises OSError, or RecordingError if it does not have this version's format."""
    try:
        return read_facts(path, kind)
    except ValidationError as error:
        raise RecordingError(
            f"--replay: {path.name}: {invalid_field(error)}; "
            "replay it with the version of meshproof that wrote it, or record again"
        ) from None


class Recording:
    """A source of facts backed by the files of an earlier run. It contacts no cluster."""

    live = False

    def __init__(self, folder: Path) -> None:
        fleet = folder / "fleet.json"
        if not fleet.is_file():
            raise RecordingError(f"--replay {folder}: not a recording (expected fleet.json and facts/)")
        self._folder = folder
        try:
            self.provenance = Provenance(folder, verify_manifest(folder))
            self._fleet = read_recorded(fleet, Fleet)
            for path in folder.glob(f"facts/{OUTAGE_PREFIX}*.json.gz"):  # every report needs them, unlike a family
                read_recorded(path, Outage)
        except (OSError, ValueError) as error:
            problem = str(error).splitlines()[0]
            raise RecordingError(f"--replay {folder}: {problem}; replay an unmodified copy") from None
        for path in sorted(folder.glob("facts/*.json")):
            if path != (expected := facts_file(path.parent, path.stem)) and not expected.exists():
                raise RecordingError(
                    f"--replay {folder}: expected facts/{expected.name}, found {path.name}; compress it with gzip"
                )
        self.environment = self._fleet.plan.name
        self.title = f"{self.environment} ({self.provenance.label})"

    def open(self, run: Run, progress: Progress) -> Fleet:
        """Copy the recorded facts into the run folder, where the fact cache reads them."""
        files = _recorded_files(self._folder / "facts")
        write_files({run.facts / path.name: path.read_bytes() for path in files})
        self._omit_other_teams(facts_file(run.facts, "policies"))
        return self._fleet

    def _omit_other_teams(self, path: Path) -> None:
        """Remove other teams' policies from recorded facts, so that the verdicts are those of a live run."""
        try:
            policies = read_facts(path, Policies)
        except OSError, ValueError:
            return  # the checks that need the family report that
        restricted = restrict_policies(policies, self._fleet)
        if (restricted.objects, restricted.endpoints) != (policies.objects, policies.endpoints):
            write_facts(path, restricted)

    def close(self, run: Run) -> None:
        """Do nothing: a recording holds no resources."""

    def left_behind(self) -> tuple[str, ...]:
        """Return no leftovers: a recording creates nothing."""
        return ()

    def failure(self) -> None:
        """Return None: a recording cannot fail."""

    def cancel(self) -> None:
        """Do nothing: a recording runs no observer."""

    def settle(self, family: str, run: Run, fleet: Fleet) -> None:
        """Do nothing: a recording is static."""

    def probe_denial(self, run: Run, fleet: Fleet) -> str:
        """Describe the recorded network policy that denied the database clients, with the remedy; or return "".

        It is reported only if the role `client` names no namespace, and the policy admits clients from another one.
        """
        return self._client_denial

    @cached_property
    def _client_denial(self) -> str:
        try:
            policies = read_facts(facts_file(self._folder / "facts", "policies"), Policies)
        except OSError, ValueError:
            return ""
        obstacles = ProbeTraffic(self._fleet, policies).client_obstacles.values()
        return next((f"{obstacle.owner_action}: {obstacle.problem}" for obstacle in obstacles if obstacle.fatal), "")

    def prepare_repetition(self, names: Collection[str], run: Run, fleet: Fleet) -> None:
        """Do nothing: a recording is static."""

    def observe(self, family: str, run: Run, fleet: Fleet) -> object:
        """Raise RequirementInconclusive, because the recording lacks this fact family.

        A family that holds the history of the run (`covers_run`), such as crashes, is returned empty instead.
        """
        if families()[family].covers_run:
            return families()[family].kind()
        raise RequirementInconclusive(f"the recording {self._folder} has no {family} facts", GapReason.UNRECORDED)

    def observe_again(self, family: str, run: Run, fleet: Fleet) -> object:
        """Raise RequirementInconclusive: a recording has no present state."""
        raise RequirementInconclusive(f"a replay cannot observe the {family} facts again", GapReason.UNRECORDED)


def record(run: Run, fleet: Fleet, folder: Path) -> None:
    """Save the facts of a run for ``--replay``, compressed, without cluster and database access details."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    handles = tuple(replace(handle, kubeconfig="", context=handle.region) for handle in fleet.clusters)
    identities = tuple(replace(identity, server=None, user=None) for identity in fleet.identities)
    sanitized = replace(
        fleet, clusters=handles, identities=identities, state_dir=None, vantage_points=(), database=None
    )
    write_text(folder / "fleet.json", to_json(sanitized))
    (folder / "facts").mkdir(mode=0o700, exist_ok=True)
    hand_back([folder, folder / "facts"])
    for stale in _recorded_files(folder / "facts"):  # they would mask families missing from this run
        stale.unlink()
    for facts in _recorded_files(run.facts):
        if facts.suffix == ".json":
            write_text(folder / "facts" / f"{facts.name}.gz", facts.read_text("utf-8"), verbatim=True)
        else:
            write_files({folder / "facts" / facts.name: facts.read_bytes()})


def _recorded_files(facts: Path) -> list[Path]:
    return [path for pattern in RECORDED for path in facts.glob(pattern)]


def write_run_manifest(folder: Path, run: Run, source: Source) -> None:
    """Write the manifest of a run folder or recording. For a replay, it has the original run's id and start time."""
    if not isinstance(source, Recording):
        write_manifest(folder, run.id, run.started)
    elif original := source.provenance.manifest:
        write_manifest(folder, original.run, original.start)
