"""The result of comparing two runs."""

from collections import Counter
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum

from meshproof.model.facts.objects import Purpose
from meshproof.model.formatting import format_time, pluralize

ABSENT = "absent"
UNKNOWN = "unknown"
CONFIGURATION = "configuration"


class Category(StrEnum):
    """What a change of a result or a measurement concerns, in the order of the reports."""

    VERDICTS = "verdicts"
    COVERAGE = "coverage"
    NODES = "nodes"
    SESSIONS = "sessions"
    ROUTES = "routes"
    MTU = "mtu"
    LATENCY = "latency"
    POLICIES = "policies"
    VERSIONS = "versions"
    CERTIFICATES = "certificates"


@dataclass(frozen=True)
class Change:
    """One difference of a result or a measurement. A value is "absent" if the subject does not exist in that run.

    Attributes:
        subject: a requirement id for verdicts and coverage, otherwise an object or a path.
        regression: the change is known to be for the worse.
    """

    category: Category
    subject: str
    before: str
    after: str
    regression: bool = False


class Action(StrEnum):
    """What happened to an object."""

    CHANGED = "changed"
    CREATED = "created"
    DELETED = "deleted"
    EDITED = "edited"
    """No earlier copy is stored, so only `managedFields` shows the edit."""
    UNSEEN = "deleted or out of scope"


@dataclass(frozen=True)
class FieldEdit:
    """A field, or a line of a text, with both values. A value can be "absent", and the earlier one "unknown"."""

    path: str
    before: str
    after: str

    def __str__(self) -> str:
        return (
            f"{self.path} is {self.after}" if self.before == UNKNOWN else f"{self.path}: {self.before} -> {self.after}"
        )


@dataclass(frozen=True)
class Edit:
    """A change of one configuration object.

    Attributes:
        region: "" for an object of no cluster, such as the environment file.
        name: with its namespace, if it has one.
        fields: the likeliest to matter first.
        manager: the client that made the change, by `managedFields`; "" if unknown.
        is_manager_certain: False if it is only known to be the last to have edited the object, at `time`.
        owner: the Helm release, GitOps tool or operator's resource that the object belongs to; or "".
        is_suspect: the change can account for a failure of this run.
        undo: a shell script that restores the earlier values; or "". meshproof never runs it.
        undo_note: what to know before running it or, without one, what to do instead.
    """

    region: str
    kind: str
    name: str
    purpose: Purpose
    action: Action
    fields: tuple[FieldEdit, ...] = ()
    manager: str = ""
    time: datetime | None = None
    is_manager_certain: bool = True
    owner: str = ""
    is_suspect: bool = False
    undo: str = ""
    undo_note: str = ""

    @property
    def subject(self) -> str:
        """The cluster and the object."""
        return f"{self.region}: {self.kind} {self.name}".removeprefix(": ").rstrip()

    @property
    def text(self) -> str:
        """The object and what happened to it, with the first field and a count of the others."""
        if self.action not in (Action.CHANGED, Action.EDITED):
            return f"{self.subject} was {self.action}"
        first, *others = self.fields
        return f"{self.subject}, {first}" + (f" (and {pluralize(len(others), 'more field')})" if others else "")

    @property
    def author(self) -> str:
        """Who made the change and when, such as "by kubectl-patch on 7 January at 16:31 UTC"; "" if unknown."""
        if not self.manager:
            return ""
        when = f" on {format_time(self.time)}" if self.time else ""
        return f"{'' if self.is_manager_certain else 'last edited '}by {self.manager}{when}"

    @property
    def attribution(self) -> str:
        """The `author` as the end of a sentence such as "OBJECT was changed"."""
        return self.author if self.is_manager_certain or not self.author else f"({self.author})"

    def __str__(self) -> str:
        return "; ".join(filter(None, (self.text, self.author)))


@dataclass(frozen=True)
class Drift:
    """The changes since an earlier run.

    Attributes:
        baseline: the id of the earlier run.
        changes: those of results and measurements, regressions first.
        not_compared: the facts that only one run has, or that have gaps, each with the reason.
        edits: the changes of configuration, the likeliest cause of a failure first; None if it was not compared.
        objects_not_compared: the parts of the configuration that a run could not read, each with the reason.
        has_baseline_failed: the earlier run, which was then given by name, is known not to have passed.
    """

    baseline: str
    changes: tuple[Change, ...] = ()
    not_compared: tuple[str, ...] = ()
    baseline_start: datetime | None = None
    edits: tuple[Edit, ...] | None = None
    objects_not_compared: tuple[str, ...] = ()
    has_baseline_failed: bool = False

    @property
    def summary(self) -> str:
        """A one-line summary of the changes, such as "3 changes since ID (configuration 1, routes 2)"."""
        partial = "; some facts were not compared" if self.not_compared or self.objects_not_compared else ""
        counts = Counter[str](change.category for change in self.changes) + Counter(
            {CONFIGURATION: len(self.edits or ())}
        )
        if not counts:
            return f"No drift since {self.baseline}{partial}"
        parts = ", ".join(f"{name} {counts[name]}" for name in (CONFIGURATION, *Category) if counts[name])
        return f"{pluralize(counts.total(), 'change')} since {self.baseline} ({parts}){partial}"
