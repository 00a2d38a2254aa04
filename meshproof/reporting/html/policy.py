"""Compare intended and observed access by role, so that the table does not grow with the clusters."""

from collections import defaultdict
from dataclasses import dataclass
from typing import get_args

from meshproof.analysis.policy.conformance.access_table import format_open_ports
from meshproof.analysis.policy.conformance.flows import flows_by_intent
from meshproof.analysis.policy.conformance.observed import (
    PROPAGATION_MODES,
    FlowResult,
    ObservedFlow,
    role_of,
)
from meshproof.model.facts import Enforcement, Participant, PeerKind, ProbeMode
from meshproof.model.formatting import format_list
from meshproof.model.plan import DATABASE, PolicyPlan
from meshproof.reporting.html.cells import Cell, Decisions, Observation
from meshproof.reporting.model import Compliance, Mark, worst_mark

_AS_INTENDED = "as intended"

_PEERS = {
    PeerKind.NO_ROLE: "pods without a role",
    PeerKind.NODE: "nodes",
    PeerKind.DNS: "cluster DNS",
    PeerKind.OUTSIDE: "external host",
    PeerKind.API_SERVER: "API server",
}


@dataclass(frozen=True)
class AccessRow:
    """A row of the HTML report's access table: the intended and the observed open ports between two kinds of peer.

    `conclusive` counts the probes that passed, or that prove a denial.
    """

    source: str
    target: str
    intended: str
    observed: str
    probes: int
    conclusive: int
    result: Cell


def access_rows(intent: PolicyPlan, enforcement: Enforcement, compliance: Compliance) -> list[AccessRow]:
    """Return the rows of the table of intended and observed access for the probed flows, mismatches first."""
    groups: defaultdict[tuple[str, str], dict[bool, list[ObservedFlow]]] = defaultdict(lambda: {True: [], False: []})
    for allowed in (True, False):
        for flow in flows_by_intent(enforcement, intent)[allowed]:
            if (mode := flow.trial.mode) not in PROPAGATION_MODES:
                suffix = "" if mode in (ProbeMode.DIRECT, ProbeMode.NODE) else f" ({mode.value})"
                suffix += " (IPv6)" if flow.source.family == 6 else ""
                groups[_peer(flow.source) + suffix, _peer(flow.target)][allowed].append(flow)
    rows = [_row(peers, flows[True], flows[False], compliance) for peers, flows in groups.items()]
    return sorted(rows, key=lambda row: (get_args(Mark).index(row.result.mark), row.result.text == _AS_INTENDED))


def database_ports(intent: PolicyPlan, enforcement: Enforcement) -> tuple[str, list[str]]:
    """Return the database pods' ports that accepted a probe, as text ("TCP 26257"), and the probes' source peers."""
    flows = flows_by_intent(enforcement, intent)
    passed = [
        flow
        for flow in (*flows[True], *flows[False])
        if flow.result is FlowResult.PASSED
        and flow.trial.mode not in PROPAGATION_MODES
        and role_of(flow.target) == DATABASE
    ]
    return format_open_ports(passed), sorted({_peer(flow.source) for flow in passed})


def _peer(participant: Participant) -> str:
    return role_of(participant) or _PEERS.get(participant.kind, participant.kind.value)


def _row(
    peers: tuple[str, str], allow: list[ObservedFlow], deny: list[ObservedFlow], compliance: Compliance
) -> AccessRow:
    flows = allow + deny
    passed = [flow for flow in flows if flow.result is FlowResult.PASSED]
    conclusive = sum(map(_is_conclusive, flows))
    results = [
        _compare(part, Decisions.of(compliance, _evaluated_by(part[0], allowed=allowed)), allowed=allowed)
        for part, allowed in ((deny, False), (allow, True))
        if part
    ]
    remarks = dict.fromkeys(result.text for result in results if result.text != _AS_INTENDED)
    result = Cell(worst_mark(result.mark for result in results), "; ".join(remarks) or _AS_INTENDED)
    return AccessRow(*peers, _ports(allow, deny), _ports(passed, deny), len(flows), conclusive, result)


def _evaluated_by(flow: ObservedFlow, *, allowed: bool) -> tuple[str, ...]:
    """Return the ids of the requirements that cover a probed flow. `allowed` is whether policy should let it pass."""
    from_database, to_database = (role_of(end) == DATABASE for end in (flow.source, flow.target))
    if allowed and from_database:
        return ("NET-POL-009",) if flow.target.kind is PeerKind.DNS else ("NET-POL-005",)
    if allowed:
        return ("NET-POL-012",) if to_database else ("NET-POL-001",)
    if from_database and flow.trial.mode is not ProbeMode.SPOOFED:
        return ("NET-POL-007",) if to_database else ("NET-POL-013",)
    return ("NET-POL-011",)


def _is_conclusive(flow: ObservedFlow) -> bool:
    return flow.result is FlowResult.PASSED or not flow.uncertainty


def _ports(flows: list[ObservedFlow], deny: list[ObservedFlow]) -> str:
    local = flows and not any(flow.cross_region for flow in flows) and any(flow.cross_region for flow in deny)
    return format_open_ports(flows) + (" (same region)" if local else "")


def _compare(flows: list[ObservedFlow], decisions: Decisions, *, allowed: bool) -> Cell:
    wrong, what = (FlowResult.BLOCKED, "blocked") if allowed else (FlowResult.PASSED, "not denied")
    if mismatches := [flow for flow in flows if flow.result is wrong]:
        cell = decisions.cell(Observation(_describe(mismatches, what), deviates=True), _regions(mismatches))
        return Cell(cell.mark, _describe(mismatches, "inconclusive")) if cell.mark == "undecided" else cell
    inconclusive = [flow for flow in flows if not _is_conclusive(flow)]
    text = _AS_INTENDED if len(inconclusive) < len(flows) else ""
    cell = decisions.cell(Observation(text, incomplete=bool(inconclusive)), _regions(flows))
    if cell.mark == "undecided" or not text:
        return Cell(cell.mark, _describe(inconclusive, "inconclusive"))
    return cell


def _regions(flows: list[ObservedFlow]) -> set[str]:
    return {end.region for flow in flows for end in (flow.source, flow.target)}


def _describe(flows: list[ObservedFlow], what: str) -> str:
    pairs = format_list(sorted({f"{flow.source.region} → {flow.target.region}" for flow in flows}), 2)
    return f"{len(flows)} {what}: {format_list(dict.fromkeys(flow.port_label for flow in flows))} ({pairs})"
