"""Compare intended and observed access by role, so that the table does not grow with the clusters."""

from collections import defaultdict
from dataclasses import dataclass

from meshproof.analysis.policy.conformance.access_table import format_open_ports
from meshproof.analysis.policy.conformance.flows import flows_by_intent, working_paths
from meshproof.analysis.policy.conformance.observed import (
    PROPAGATION_MODES,
    FlowResult,
    ObservedFlow,
    WorkingPaths,
    role_of,
)
from meshproof.model.facts import Enforcement, Participant, PeerKind, ProbeMode
from meshproof.model.formatting import format_list
from meshproof.model.plan import DATABASE, PolicyPlan
from meshproof.reporting.html.matrices import Cell

_PEERS = {
    PeerKind.NO_ROLE: "pods without a role",
    PeerKind.NODE: "nodes",
    PeerKind.DNS: "cluster DNS",
    PeerKind.OUTSIDE: "external host",
    PeerKind.API_SERVER: "API server",
}


@dataclass(frozen=True)
class AccessRow:
    """The probed ports that should be open, and that were open, from one kind of peer to another."""

    source: str
    target: str
    intended: str
    observed: str
    probes: int
    result: Cell


def access_rows(intent: PolicyPlan, enforcement: Enforcement) -> list[AccessRow]:
    """Return the rows for all probes that the intent specifies: mismatches, then allowed and denied access."""
    groups: defaultdict[tuple[str, str], dict[bool, list[ObservedFlow]]] = defaultdict(lambda: {True: [], False: []})
    for allowed in (True, False):
        for flow in flows_by_intent(enforcement, intent)[allowed]:
            if (mode := flow.trial.mode) not in PROPAGATION_MODES:
                suffix = "" if mode in (ProbeMode.DIRECT, ProbeMode.NODE) else f" ({mode.value})"
                suffix += " (IPv6)" if flow.source.family == 6 else ""
                groups[_peer(flow.source) + suffix, _peer(flow.target)][allowed].append(flow)
    rows = [_row(peers, flows[True], flows[False], working_paths(enforcement)) for peers, flows in groups.items()]
    return sorted(rows, key=lambda row: ("failed", "unknown", "ok").index(row.result.status))


def database_ports(intent: PolicyPlan, enforcement: Enforcement) -> tuple[str, list[str]]:
    """Return the ports of the database pods that accepted a probe ("TCP 26257"), and the peers that sent these."""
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


def _row(peers: tuple[str, str], allow: list[ObservedFlow], deny: list[ObservedFlow], paths: WorkingPaths) -> AccessRow:
    passed = [flow for flow in (*allow, *deny) if flow.result is FlowResult.PASSED]
    return AccessRow(*peers, _ports(allow, deny), _ports(passed, deny), len(allow + deny), _compare(allow, deny, paths))


def _ports(flows: list[ObservedFlow], deny: list[ObservedFlow]) -> str:
    local = flows and not any(flow.cross_region for flow in flows) and any(flow.cross_region for flow in deny)
    return format_open_ports(flows) + (" (same region)" if local else "")


def _compare(allow: list[ObservedFlow], deny: list[ObservedFlow], paths: WorkingPaths) -> Cell:
    failed = [flow for flow in allow if flow.result is not FlowResult.PASSED]
    mismatches = {
        "not denied": [flow for flow in deny if flow.result is FlowResult.PASSED],
        "blocked": [
            flow for flow in failed if flow.result is FlowResult.BLOCKED and flow.target.healthy and paths.is_open(flow)
        ],
    }
    if any(mismatches.values()):
        return Cell("failed", "; ".join(_describe(flows, what) for what, flows in mismatches.items() if flows))
    if undecided := failed + [flow for flow in deny if flow.uncertainty]:
        return Cell("unknown", _describe(undecided, "inconclusive"))
    return Cell("ok", "as intended")


def _describe(flows: list[ObservedFlow], what: str) -> str:
    pairs = format_list(sorted({f"{flow.source.region} → {flow.target.region}" for flow in flows}), 2)
    return f"{len(flows)} {what}: {format_list(dict.fromkeys(flow.port_label for flow in flows))} ({pairs})"
