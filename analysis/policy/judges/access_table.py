"""Render the intended, predicted and observed open ports of each pair of peers as a table for auditors."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from analysis.core.formatting import count, listed
from analysis.core.plan import Plan
from analysis.facts import Enforcement, Policies
from analysis.policy.judges.flows import by_pair, flows_of
from analysis.policy.judges.intent import intent_of, meant
from analysis.policy.judges.observed import Fate, Tried
from analysis.policy.judges.predicted import Said

NOTHING = "none"
_HEADER = (
    "| from | to | intended | predicted | observed | probes |",
    "| --- | --- | --- | --- | --- | --- |",
)


def openings_table(plan: Plan, policies: Policies, enforcement: Enforcement) -> str:
    """Render all direct probes as Markdown, with mismatches first."""
    predictor = Said(plan, policies, enforcement.participants)
    flows = [flow for flow in flows_of(enforcement) if flow.direct]
    rows = [_row(plan, predictor, pair, group) for pair, group in by_pair(flows).items()]
    differing = [row for row in rows if row.differs]
    return "\n".join(
        [
            f"# Network access: {plan.name}",
            "",
            f"{count(len(flows), 'probe')} between {len(enforcement.participants)} endpoints. "
            "Each row covers only the ports that were probed.",
            "",
            *_over_ipv6(enforcement),
            *_told("Mismatches", differing),
            *_told("Consistent", [row for row in rows if not row.differs]),
        ]
    )


@dataclass(frozen=True)
class _Row:
    """A table row; an unspecified or unknown cell is empty."""

    source: str
    target: str
    meant: str
    said: str
    done: str
    tried: str

    @property
    def differs(self) -> bool:
        """Whether the known values of intended, predicted and observed disagree."""
        return len({self.meant, self.said, self.done} - {""}) > 1

    def __str__(self) -> str:
        cells = self.source, self.target, self.meant or "unspecified", self.said or "unknown", self.done, self.tried
        return f"| {' | '.join(cells)} |"


def _row(plan: Plan, predictor: Said, pair: tuple[str, str], group: list[Tried]) -> _Row:
    intent = intent_of(plan)
    specified = [(flow, allowed) for flow in group if (allowed := meant(intent, flow)) is not None]
    decided = [(flow, decision) for flow in group if (decision := predictor.decide(flow)) is not None]
    return _Row(
        *pair,
        meant=_ports(flow for flow, allowed in specified if allowed) if specified else "",
        said=_ports(flow for flow, decision in decided if decision.allowed) if decided else "",
        done=_ports(flow for flow in group if flow.fate is Fate.PASSED),
        tried=f"{len(group)}{_unclear(group)}",
    )


def _over_ipv6(enforcement: Enforcement) -> Iterator[str]:
    if enforcement.ipv6 is not None:
        pods = f"Pods of {listed(enforcement.ipv6)} have" if enforcement.ipv6 else "No pod has"
        yield from (f"{pods} IPv6 addresses. IPv6 was not probed.", "")


def _told(title: str, rows: list[_Row]) -> Iterator[str]:
    if rows:
        yield from (f"## {title}", "", *_HEADER, *map(str, rows), "")


def _unclear(group: list[Tried]) -> str:
    inconclusive = sum(flow.fate is not Fate.PASSED and bool(flow.doubt) for flow in group)
    return f", {inconclusive} inconclusive" if inconclusive else ""


def _ports(flows: Iterable[Tried]) -> str:
    """Format as "TCP 8080, 26257; UDP 53"."""
    ports: defaultdict[str, set[int]] = defaultdict(set)
    for flow in flows:
        ports[flow.trial.protocol].add(flow.trial.port)
    parts = (
        f"{protocol} {', '.join(map(str, sorted(numbers)))}" if any(numbers) else protocol
        for protocol, numbers in sorted(ports.items())
    )
    return "; ".join(parts) or NOTHING
