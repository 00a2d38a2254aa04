"""The result of comparing two runs."""

from collections import Counter
from dataclasses import dataclass
from enum import StrEnum

from meshproof.model.formatting import pluralize


class Category(StrEnum):
    """What a change concerns, in the order of the reports."""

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
    """One difference. A value is "absent" if the subject does not exist in that run.

    Attributes:
        subject: a requirement id for verdicts and coverage, otherwise an object or a path.
        regression: the change is known to be for the worse.
    """

    category: Category
    subject: str
    before: str
    after: str
    regression: bool = False


@dataclass(frozen=True)
class Drift:
    """The changes since an earlier run, regressions first.

    Attributes:
        baseline: the id of the earlier run.
        not_compared: the facts that only one run has, or that have gaps, each with the reason.
    """

    baseline: str
    changes: tuple[Change, ...] = ()
    not_compared: tuple[str, ...] = ()

    @property
    def summary(self) -> str:
        """A one-line summary of the changes, such as "3 changes since ID (verdicts 1, routes 2)"."""
        partial = "; some facts were not compared" if self.not_compared else ""
        if not self.changes:
            return f"No drift since {self.baseline}{partial}"
        counts = Counter(change.category for change in self.changes)
        parts = ", ".join(f"{category} {counts[category]}" for category in Category if counts[category])
        return f"{pluralize(len(self.changes), 'change')} since {self.baseline} ({parts}){partial}"
