"""Render the intended, predicted and observed open ports of each pair of peers as a table for auditors."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from meshproof.analysis.policy.conformance.flows import group_by_peers, observed_flows
from meshproof.analysis.policy.conformance.observed import FlowResult, ObservedFlow, intent_of, is_intended
from meshproof.analysis.policy.conformance.predicted import PolicyPredictor, shared_predictor
from meshproof.model.facts import Enforcement, Policies
from meshproof.model.formatting import format_list, pluralize
from meshproof.model.plan import Plan

_NO_PORTS = "none"
_HEADER = (
    "| from | to | intended | predicted | observed | probes |",
    "| --- | --- | --- | --- | --- | --- |",
)


def render_access_table(plan: Plan, policies: Policies, enforcement: Enforcement) -> str:
    """Render a Markdown table of the intended, predicted and observed open ports per peer pair, mismatches first."""
    predictor = shared_predictor(policies, plan, enforcement.participants)
    flows = [flow for flow in observed_flows(enforcement) if flow.direct]
    rows = [_row(plan, predictor, pair, group) for pair, group in group_by_peers(flows).items()]
    differing = [row for row in rows if row.differs]
    return "\n".join(
        [
            f"# Network access: {plan.name}",
            "",
            f"{pluralize(len(flows), 'probe')} between {len(enforcement.participants)} endpoints. "
            "Each row covers only the ports that were probed.",
            "",
            *_ipv6_note(enforcement),
            *_section("Mismatches", differing),
            *_section("Consistent", [row for row in rows if not row.differs]),
        ]
    )


@dataclass(frozen=True)
class _Row:
    """The intended, predicted and observed open ports from one source to one target; "" where unknown."""

    source: str
    target: str
    intended: str
    predicted: str
    observed: str
    probes: str

    @property
    def differs(self) -> bool:
        """Whether the intended, predicted and observed ports, where known, disagree."""
        return len({self.intended, self.predicted, self.observed} - {""}) > 1

    def __str__(self) -> str:
        cells = (
            self.source,
            self.target,
            self.intended or "unspecified",
            self.predicted or "unknown",
            self.observed,
            self.probes,
        )
        return f"| {' | '.join(cells)} |"


def _row(plan: Plan, predictor: PolicyPredictor, pair: tuple[str, str], group: list[ObservedFlow]) -> _Row:
    intent = intent_of(plan)
    specified = [(flow, allowed) for flow in group if (allowed := is_intended(intent, flow)) is not None]
    decided = [(flow, decision) for flow in group if (decision := predictor.decide(flow)) is not None]
    return _Row(
        *pair,
        intended=format_open_ports(flow for flow, allowed in specified if allowed) if specified else "",
        predicted=format_open_ports(flow for flow, decision in decided if decision.allowed) if decided else "",
        observed=format_open_ports(flow for flow in group if flow.result is FlowResult.PASSED),
        probes=f"{len(group)}{_inconclusive_note(group)}",
    )


def _ipv6_note(enforcement: Enforcement) -> Iterator[str]:
    if enforcement.ipv6 is not None:
        pods = f"Pods of {format_list(enforcement.ipv6)} have" if enforcement.ipv6 else "No pod has"
        probed = any(participant.family == 6 for participant in enforcement.participants)
        yield from (f"{pods} IPv6 addresses. IPv6 {'has its own rows' if probed else 'was not probed'}.", "")


def _section(title: str, rows: list[_Row]) -> Iterator[str]:
    if rows:
        yield from (f"## {title}", "", *_HEADER, *map(str, rows), "")


def _inconclusive_note(group: list[ObservedFlow]) -> str:
    inconclusive = sum(flow.result is not FlowResult.PASSED and bool(flow.uncertainty) for flow in group)
    return f", {inconclusive} inconclusive" if inconclusive else ""


def format_open_ports(flows: Iterable[ObservedFlow]) -> str:
    """Format the flows' protocols and ports as "TCP 8080, 26257; UDP 53", or "none"."""
    ports: defaultdict[str, set[int]] = defaultdict(set)
    for flow in flows:
        ports[flow.trial.protocol].add(flow.trial.port)
    parts = (
        f"{protocol} {', '.join(map(str, sorted(numbers)))}" if any(numbers) else protocol
        for protocol, numbers in sorted(ports.items())
    )
    return "; ".join(parts) or _NO_PORTS
