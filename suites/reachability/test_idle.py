"""Verify idle connections and the nodes' connection tracking (NET-POD-020, NET-POD-021)."""

from meshproof import Finding, NodeRef, Plan, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.reachability.localization import localize_connections
from meshproof.analysis.reachability.node_pairs import path_layer, unanswered
from meshproof.model.facts import (
    Conntrack,
    IdleConnections,
)
from meshproof.model.formatting import pluralize
from meshproof.model.measurements import format_values

MAX_TABLE_USE = 0.8
SOAK_TOLERANCE_S = 1.0


@requirement("NET-POD-020")
def test_idle_connections_survive(plan: Plan, idle: IdleConnections) -> Verdict:
    """Verify that connections still work after the time for which they were idle (NET-POD-020)."""
    tested = {each.pair: each for each in idle.samples if each.seconds is not None and (each.survived or each.control)}
    violations = []
    for on_host in (True, False):
        cells = {pair: (not each.survived, 1) for pair, each in tested.items() if pair.on_host == on_host}
        for place in localize_connections(cells):
            found = [tested[pair] for pair in place.pairs]
            violations.append(
                Finding(
                    place.name,
                    "idle connections to stay usable",
                    f"connections between {'nodes' if on_host else 'pods'} were "
                    f"{'reset' if all(each.reset for each in found) else 'silently dropped'} after "
                    f"{min(each.seconds or 0 for each in found):.0f} s idle on {pluralize(len(found), 'node pair')}; "
                    "new ones work",
                    "conntrack, a NAT gateway or a stateful firewall expires idle flows",
                    path_layer(on_host),
                )
            )
    shortest = min((each.seconds or 0 for each in tested.values()), default=0)
    pods = {each.pair: each.pair in tested for each in idle.samples if not each.pair.on_host}
    untested = sum(each.pair.on_host and each.pair not in tested for each in idle.samples)
    gaps = gap_findings(idle.gaps, "idle connections") + unanswered(plan, pods, "no connection could be opened")
    if tested and plan.soak and shortest < (soak := plan.soak.total_seconds()) - SOAK_TOLERANCE_S:
        gaps.append(Finding("idle connections", f"to be idle for {soak:.0f} s", f"some were idle for {shortest:.0f} s"))
    return conclude(
        expected="a connection that has been idle since the start of the run still works",
        examined=len(tested),
        what="pairs of pods or nodes",
        measured=f"idle for {shortest:.0f} s; longer timeouts are not tested without --soak",
        violations=violations,
        gaps=gaps,
        warnings=[f"no connection could be opened for {untested} pairs of nodes"] if untested else (),
    )


@requirement("NET-POD-021")
def test_conntrack_outlasts_keepalive(plan: Plan, conntrack: Conntrack) -> Verdict:
    """Verify that each node tracks an idle connection beyond the keepalive, and has room for more (NET-POD-021)."""
    keepalive = plan.budgets.keepalive.total_seconds()
    violations = []
    for table in conntrack.tables:
        node = NodeRef(table.region, table.node)
        if table.timeout <= keepalive:
            violations.append(
                Finding(
                    node,
                    f"a timeout above the keepalive interval of {keepalive:.0f} s",
                    f"nf_conntrack_tcp_timeout_established is {table.timeout} s (tcp_loose={table.loose:d})",
                    "the node forgets an idle connection before its next keepalive, and NAT and policy then drop it",
                )
            )
        if table.limit and table.entries > MAX_TABLE_USE * table.limit:
            violations.append(
                Finding(
                    node,
                    f"a conntrack table that is at most {MAX_TABLE_USE:.0%} full",
                    f"{table.entries} of {table.limit} conntrack entries in use",
                    "a full table drops new connections",
                )
            )
    fullest = max((table.entries / table.limit for table in conntrack.tables if table.limit), default=0)
    return conclude(
        expected=f"conntrack keeps idle flows for over {keepalive:.0f} s, and is at most {MAX_TABLE_USE:.0%} full",
        examined=len(conntrack.tables) + conntrack.untracked,
        what="nodes",
        measured=f"{format_values((table.timeout for table in conntrack.tables), 'timeout in s:')}; "
        f"at most {fullest:.1%} full; {conntrack.untracked} without conntrack",
        violations=violations,
        gaps=gap_findings(conntrack.gaps),
    )
