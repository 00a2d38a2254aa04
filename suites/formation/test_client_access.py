"""Check SQL access from every region."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from meshproof import Finding, ObjectRef, Plan, RegionRef, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.formation.connections import stand_in_remark
from meshproof.analysis.formation.members import database_of, database_region_gaps, host_of, region_of_node
from meshproof.analysis.formation.refusals import explain_rejection
from meshproof.analysis.service.health import check_canaries
from meshproof.model.advice import NextCheck
from meshproof.model.facts import (
    CrossRegionRead,
    Database,
    Gateway,
    NodeRole,
)
from meshproof.model.formatting import format_list
from meshproof.model.measurements import format_durations, format_groups
from meshproof.model.verdict import Findings, Unplanned

LICENCE_WARNING_DAYS = 30

_NO_ANSWER = "the Service has no Ready endpoint, or traffic to it is blocked"
_NO_SESSION = "the server answered, but is starting, is draining or has lost quorum"


@requirement("DB-FORM-018")
def test_sql_endpoints_are_reachable(plan: Plan, database: Database) -> Verdict:
    """Verify that every region's SQL endpoint accepts connections."""
    public = {database_of(plan).public_service_in(region.name) for region in plan.regions}
    gateways = _gateways_through(database, public)
    gaps = gap_findings(database.gaps, "gateways") or database_region_gaps(
        plan, (gateway.region for gateway in gateways), "a connection to its SQL endpoint"
    )
    found = Findings(gaps=gaps)
    for gateway in gateways:
        found.add(_check_sql_connection(plan, gateway))
    return conclude(
        expected=f"{'/'.join(sorted(public))}:{database_of(plan).sql_port} accepts SQL connections in every region",
        examined=len(gateways),
        what="SQL endpoints",
        measured=format_groups(((gateway.endpoint, gateway.node) for gateway in gateways), "node"),
        violations=found.violations,
        gaps=found.gaps,
        remarks=list(_remotely_served_clients(gateways)),
    )


def _gateways_through(database: Database, services: set[str]) -> list[Gateway]:
    gateways = [gateway for gateway in database.gateways if host_of(gateway.endpoint).partition(".")[0] in services]
    return gateways or list(database.gateways)  # database.access.addresses may replace the Services


def _check_sql_connection(plan: Plan, gateway: Gateway) -> Findings:
    if gateway.node:
        return Findings()
    subject, expected = ObjectRef(gateway.region, gateway.endpoint), "an SQL connection"
    if refusal := explain_rejection(gateway.detail, gateway.code):
        return Findings(gaps=[Finding(subject, expected, refusal)])
    observed = gateway.detail or "no response"
    if gateway.code:
        advice = NextCheck("Read the log of a database pod in this region.")
        return Findings(violations=[Finding(subject, expected, observed, cause=_NO_SESSION, advice=advice)])
    return Findings(violations=[_unanswered(plan, Finding(subject, expected, observed), gateway)])


def _remotely_served_clients(gateways: Sequence[Gateway]) -> Iterator[str]:
    for gateway in gateways:
        if gateway.node and gateway.node_region not in ("", gateway.region):
            yield f"a client in {gateway.region} was served by {gateway.node} in {gateway.node_region}"


def _unanswered(plan: Plan, finding: Finding, gateway: Gateway) -> Finding:
    """Add the likely cause to a finding about an unanswered SQL Service, such as SNAT outside `clusterCIDR`."""
    cidrs = plan.region(gateway.region).pod_cidrs
    if len(cidrs) == 1:
        return replace(finding, cause=_NO_ANSWER)
    return replace(
        finding,
        cause=f"{_NO_ANSWER}: kube-proxy masquerades pods outside its `clusterCIDR`, which policy then denies",
        advice=NextCheck(
            f"Check that the Service has a Ready endpoint, and that kube-proxy's `clusterCIDR` covers "
            f"{format_list(cidrs)}."
        ),
    )


@requirement("DB-FORM-011")
def test_every_region_reads_and_writes(plan: Plan, database: Database) -> Verdict:
    """Verify that clients in every region can write, at once read the other regions' writes, and run the canaries."""
    found = Findings(gaps=gap_findings(database.gaps, "gateways", "cross_region_reads"))
    for region in plan.regions:
        gateways = [gateway for gateway in database.gateways if gateway.region == region.name]
        found.add(_check_clients(region.name, gateways, _unplanned_primary(plan, database), has_gaps=bool(found.gaps)))
    reads = {(read.written_in, read.read_in): read for read in database.cross_region_reads}
    for source, target in plan.ordered_pairs():
        read = reads.get((source.name, target.name))
        subject = "written in " + RegionRef(source.name) + ", read in " + RegionRef(target.name)
        if read:
            found.add(_check_cross_region_read(subject, read))
        elif not found.gaps:
            found.gaps.append(Finding(subject, "a completed write and read", "not attempted"))
    found.add(check_canaries(plan, database.canaries))
    return conclude(
        expected="clients in every region can read and write, and a committed row is immediately visible in the others",
        examined=len(reads),
        what="cross-region reads",
        measured=format_durations((read.latency for read in reads.values()), "read after"),
        violations=found.violations,
        gaps=found.gaps,
        remarks=[*_licence_remarks(database), *filter(None, [stand_in_remark(plan)])],
    )


def _unplanned_primary(plan: Plan, database: Database) -> Unplanned | None:
    """Return an `Unplanned` marker if the database's primary is outside the planned regions, otherwise None.

    The run connects only to the planned regions, so it cannot write to such a primary.
    """
    regions = {region_of_node(plan, node) for node in database.nodes if node.role is NodeRole.PRIMARY}
    return Unplanned() if regions - {"", *(region.name for region in plan.regions)} else None


def _check_clients(region: str, gateways: Sequence[Gateway], primary: Unplanned | None, *, has_gaps: bool) -> Findings:
    """Check that an SQL read and an SQL write succeeded through a region's `gateways`.

    A failed write is marked with `primary`, which is set if the database's primary is outside the planned regions.
    A missing result is reported as a gap (missing evidence), unless `has_gaps` is set or a gap was already found.
    """
    subject = "clients in " + RegionRef(region)
    detail, code = _first_error(gateways)
    results = _outcomes_by_operation(gateways)
    found = Findings()
    for operation, outcomes in results.items():
        if True in outcomes:
            continue
        if refusal := explain_rejection(detail, code):
            found.gaps.append(Finding(subject, f"successful {operation}", refusal))
        elif False in outcomes:
            observed, unplanned = detail or f"all {operation} failed", primary if operation == "writes" else None
            found.violations.append(Finding(subject, f"successful {operation}", observed, unplanned=unplanned))
        elif not has_gaps and not found.gaps:
            found.gaps.append(Finding(subject, f"results of {operation}", detail or "not attempted"))
    return found


def _first_error(gateways: Sequence[Gateway]) -> tuple[str, str]:
    """Return the message and the SQLSTATE of the first SQL connection with an error, or ("", "")."""
    return next(((gateway.detail, gateway.code) for gateway in gateways if gateway.detail), ("", ""))


def _outcomes_by_operation(gateways: Sequence[Gateway]) -> dict[str, set[bool | None]]:
    return {"reads": {gateway.read for gateway in gateways}, "writes": {gateway.written for gateway in gateways}}


def _check_cross_region_read(subject: str, read: CrossRegionRead) -> Findings:
    found = Findings()
    if read.seen is False:
        delay = f" {read.latency * 1000:.0f} ms after the commit" if read.latency is not None else ""
        cause = "the read is stale, or went to a different database cluster"
        found.violations.append(Finding(subject, "the committed row", f"row not found{delay}", cause=cause))
    elif read.seen is None:
        reason = "not attempted"
        if read.detail:
            reason = explain_rejection(read.detail, read.code) or read.detail
        found.gaps.append(Finding(subject, "a completed write and read", reason))
    return found


def _licence_remarks(database: Database) -> Iterator[str]:
    """Yield remarks if CockroachDB announces throttling, or its licence is missing, expired or about to expire.

    The grace periods are those of the vendor's licensing FAQ.
    """
    yield from (f"the cluster announces licence throttling: {notice}" for notice in database.licence_notices)
    if database.licence_expiry == 0:
        yield "no licence is set: releases since November 2024 throttle a new cluster after 7 days"
    elif database.licence_expiry and (days := database.licence_expiry / 86400) < LICENCE_WARNING_DAYS:
        when = f"expires in {days:.1f} days" if days > 0 else f"expired {-days:.1f} days ago"
        yield f"the licence {when}: a Trial licence throttles 7 days after expiry, and a Free one after 30"
