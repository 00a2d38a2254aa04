"""The fault injection model: a fault is a sequence of reversible steps, and may wait for their effect.

Each fault names the requirement that it must violate and those that may fail as a consequence. Any other failing
requirement is a false alarm. See docs/internals/fault-injection.md.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any, Protocol

from meshproof.lab.admin import FaultError, LabAdmin
from meshproof.lab.topology import LabRegion, LabTopology
from meshproof.model.layer import Layer
from meshproof.model.setup import SetupStep
from meshproof.model.verdict import Finding
from tests.trials.faults.expectations import HARM_SHOWN_BY, HARMLESS

PLANTED_TABLE = ("inet", "planted")
"""Family and name of the nftables table for injected filters."""


class Step(Protocol):
    """One reversible change to a lab. An optional attribute `node`, `location` or `region` says where it is made."""

    def apply(self, admin: LabAdmin) -> Any:
        """Make the change and return the state that `heal` needs. Raises `FaultError` if the change is rejected."""
        ...

    def heal(self, admin: LabAdmin, saved: Any) -> None:
        """Revert a completed `apply`, given its return value."""
        ...


@dataclass(frozen=True)
class Patch:
    """Merge-patch an API object, and verify that the API server kept every field of the patch."""

    region: str
    path: str
    patch: dict[str, Any]

    def apply(self, admin: LabAdmin) -> dict[str, Any]:
        """Patch the object and return its previous content. Raises FaultError."""
        before = admin.get(self.region, self.path)
        if before is None:
            raise FaultError(f"{self.region}: cannot patch {self.path}: not found")
        admin.patch(self.region, self.path, self.patch)
        if not _contains(admin.get(self.region, self.path), self.patch):
            raise FaultError(f"{self.region}: {self.path} does not reflect the patch {self.patch}")
        return before

    def heal(self, admin: LabAdmin, saved: dict[str, Any]) -> None:
        """Restore the object."""
        admin.replace(self.region, self.path, saved)


def _contains(value: Any, patch: Any) -> bool:
    """Return whether a value has all fields of a patch. The API server may have added defaults."""
    if isinstance(patch, dict):
        return all(_contains((value or {}).get(key), part) for key, part in patch.items())
    if isinstance(patch, list):
        return len(value or ()) == len(patch) and all(map(_contains, value or (), patch, strict=False))
    return bool(value == patch)


@dataclass(frozen=True)
class Create:
    """Create an API object."""

    region: str
    collection: str
    manifest: dict[str, Any]

    def apply(self, admin: LabAdmin) -> None:
        """Create the object."""
        admin.create(self.region, self.collection, self.manifest)

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the object."""
        admin.delete(self.region, f"{self.collection}/{self.manifest['metadata']['name']}")


@dataclass(frozen=True)
class Delete:
    """Delete an API object."""

    region: str
    path: str

    def apply(self, admin: LabAdmin) -> dict[str, Any]:
        """Delete the object and return it. Raises FaultError."""
        before = admin.get(self.region, self.path)
        if before is None:
            raise FaultError(f"{self.region}: cannot delete {self.path}: not found")
        admin.delete(self.region, self.path)
        return before

    def heal(self, admin: LabAdmin, saved: dict[str, Any]) -> None:
        """Recreate the object without its status and server-set metadata, unless a controller has done so."""
        if admin.get(self.region, self.path):
            return
        manifest = {key: value for key, value in saved.items() if key != "status"}
        manifest["metadata"] = {
            key: value
            for key, value in saved["metadata"].items()
            if key in ("name", "namespace", "labels", "annotations")
        }
        admin.create(self.region, self.path.rpartition("/")[0], manifest)


@dataclass(frozen=True)
class NftFilter:
    """Load an nftables table whose chains and sets are given in `body`."""

    location: str
    body: str

    def apply(self, admin: LabAdmin) -> None:
        """Load the nftables table `inet planted`, with `body` as its content, at the step's location."""
        ruleset = f"table {' '.join(PLANTED_TABLE)} {{\n{self.body}\n}}\n"
        admin.run(self.location, ["nft", "-f", "-"], text=ruleset)

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the nftables table `inet planted` at the step's location, if it exists."""
        admin.run(self.location, ["nft", "delete", "table", *PLANTED_TABLE], check=False)


@dataclass(frozen=True)
class RunCommand:
    """Run one command to inject a fault and another to revert it."""

    location: str
    inject: tuple[str, ...]
    revert: tuple[str, ...]

    def apply(self, admin: LabAdmin) -> None:
        """Run the command `inject`."""
        admin.run(self.location, self.inject)

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Run the command `revert`, ignoring its exit code."""
        admin.run(self.location, self.revert, check=False)


Confirm = Callable[[LabAdmin], bool]
"""Returns True once a fault has taken effect. Must not use the suite's probes."""


@dataclass(frozen=True)
class Fault:
    """A catalogue entry: how to break a lab and which verdicts to expect.

    Attributes:
        name: kebab case, unique within a profile.
        summary: one sentence for `proof.md`.
        layer: the layer that root cause analysis should report.
        requirement: id of the requirement that must be violated.
        steps: applied in order, healed in reverse.
        confirm: polled until the fault has taken effect; not needed if it does so as soon as its steps succeed.
        follows: ids of the requirements that may be violated or inconclusive as a consequence.
        database: whether the fault needs a running database.
        place: if set, the violations must name this node, link or direction, and no other. "*" stands for the
            generated part of a pod's name.
        options: additional command-line options for the meshproof run against this fault.
        flows: entries that the run's environment file has under `flows`, besides the lab's own.
        waived: ids of the requirements that the run's environment file waives, because the safety guard would refuse
            their checks' disruption.
        hop: if set, where a packet trace must locate the fault: a node, "REGION/POD" or "network".
        names: regular expressions that the first root cause in the report must match; see `incidents`.
        left_out: the step of the mesh set-up that the fault leaves out or mistypes; see `setup`.
        parts: the independent faults that it consists of; see `together`.
    """

    name: str
    summary: str
    layer: Layer
    requirement: str
    steps: tuple[Step, ...]
    confirm: Confirm = lambda _admin: True
    follows: frozenset[str] = field(default_factory=frozenset)
    database: bool = False
    place: str = ""
    options: tuple[str, ...] = ()
    flows: tuple[dict[str, object], ...] = ()
    waived: tuple[str, ...] = ()
    hop: str = ""
    names: tuple[str, ...] = ()
    left_out: SetupStep | None = None
    parts: tuple[Fault, ...] = ()

    @property
    def harm(self) -> tuple[str, ...]:
        """The ids of the requirements whose violation must fail a default run, as proof that the fault does real harm.

        `HARM_SHOWN_BY` lists them for the faults whose own `requirement` may give only an advisory; others have none.
        """
        return tuple(harm for harm, names in HARM_SHOWN_BY.items() if self.name in names.split())

    @property
    def is_harmful(self) -> bool:
        """Whether a meshproof run with the default --gate level must fail while this fault is injected."""
        return not any(self.name in names.split() for names in HARMLESS.values())

    @property
    def must_violate(self) -> tuple[str, ...]:
        """The ids of the requirements that a run must report as violated under this fault: `requirement` and `harm`."""
        return tuple(dict.fromkeys((self.requirement, *self.harm)))

    @property
    def regions(self) -> frozenset[str]:
        """The regions in which the fault's steps act; empty if any step has no fixed region."""
        regions = frozenset(map(_region_of, self.steps))
        return frozenset() if "" in regions else regions

    def nodes(self, lab: LabTopology) -> frozenset[str]:
        """Return the names of the nodes on which the steps act; none if a step acts on anything else."""
        nodes = frozenset(_node_of(step, lab) for step in self.steps)
        return frozenset() if "" in nodes else nodes

    def is_placed(self, violations: Sequence[Finding]) -> bool:
        """Return whether the reported violations name the place where the fault was injected.

        If `place` is set, all violations must have the same subject, and that subject must match `place`. Otherwise
        they must mention one of the fault's `regions`, if it has any.
        """
        if self.place:
            subjects = {finding.subject for finding in violations}
            return len(subjects) == 1 and fnmatchcase(subjects.pop(), self.place)
        text = " ".join(f"{finding.subject} {finding.observed}" for finding in violations)
        return not self.regions or any(region in text for region in self.regions)


def _region_of(step: Step) -> str:
    if node := getattr(step, "node", None):
        return str(node.region)
    if location := getattr(step, "location", ""):
        return location.partition("/")[0] if "/" in location else ""
    region = getattr(step, "region", "")
    return region.name if isinstance(region, LabRegion) else region


def _node_of(step: Step, lab: LabTopology) -> str:
    if node := getattr(step, "node", None):
        return str(node.name)
    location = getattr(step, "location", "")
    for node in (node for region in lab.regions for node in region.nodes):
        if location in (f"{node.region}/{node.name}", f"{node.region}/{node.alias}"):
            return node.name
    return ""


def together(*faults: Fault) -> Fault:
    """Return a fault "A+B" that plants independent faults at once. Each must be reported as a cause of its own."""
    return Fault(
        name="+".join(fault.name for fault in faults),
        summary="; and ".join(fault.summary for fault in faults),
        layer=faults[0].layer,
        requirement=faults[0].requirement,
        steps=tuple(step for fault in faults for step in fault.steps),
        confirm=lambda admin: all(fault.confirm(admin) for fault in faults),
        follows=frozenset(name for fault in faults for name in (fault.requirement, *fault.follows)),
        database=any(fault.database for fault in faults),
        options=tuple(option for fault in faults for option in fault.options),
        flows=tuple({flow["name"]: flow for fault in faults for flow in fault.flows}.values()),
        waived=tuple(requirement for fault in faults for requirement in fault.waived),
        names=faults[0].names,
        parts=faults,
    )


class PlantedFault:
    """Applies a fault and tracks its completed steps, so that they can be reverted even if a later step fails."""

    def __init__(self, fault: Fault, admin: LabAdmin) -> None:
        self.fault = fault
        self._admin = admin
        self._applied: list[tuple[Step, Any]] = []

    def apply(self) -> None:
        """Apply the steps in order.

        Raises:
            FaultError: a step failed. `heal` reverts the earlier steps, but not the failed one.
        """
        for step in self.fault.steps:
            self._applied.append((step, step.apply(self._admin)))

    def heal(self) -> None:
        """Revert the applied steps in reverse order, then raise `FaultError` if any of them failed."""
        errors = []
        while self._applied:
            step, saved = self._applied[-1]
            try:
                step.heal(self._admin, saved)
            except FaultError as error:
                errors.append(str(error))
            self._applied.pop()  # last, so that an interrupted step is reverted again
        if errors:
            raise FaultError(f"{self.fault.name} could not be healed: {'; '.join(errors)}")
