"""Check SQL and health endpoint access from every region."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from meshproof import ObjectRef, PodRef, RegionRef, requirement
from meshproof.analysis.formation.members import database_of, database_region_gaps, host_of, planned_members
from meshproof.analysis.formation.membership import OK, check_read_after_write
from meshproof.analysis.formation.refusals import explain_refusal
from meshproof.model.facts import (
    Database,
    Gateway,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.measurements import format_groups
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Verdict, conclude

LICENCE_WARNING_DAYS = 30

_NO_ANSWER = "the Service has no Ready endpoint, or traffic to it is blocked"
_NO_SESSION = "the server answered, but is starting, is draining or has lost quorum"


@requirement("DB-FORM-011")
def test_read_after_write_across_regions(plan: Plan, database: Database) -> Verdict:
    return check_read_after_write(plan, database)


@requirement("DB-FORM-018")
def test_sql_endpoints_are_reachable(plan: Plan, database: Database) -> Verdict:
    """DB-FORM-018: verify that every region's SQL endpoint accepts connections."""
    public = database_of(plan).public_service
    gateways = [gateway for gateway in database.gateways if host_of(gateway.endpoint).partition(".")[0] == public]
    gateways = gateways or list(database.gateways)  # database.access.addresses may replace the Services
    violations: list[Finding] = []
    gaps = gap_findings(database.gaps, "gateways") or database_region_gaps(
        plan, (gateway.region for gateway in gateways), "a connection to its SQL endpoint"
    )
    for gateway in (gateway for gateway in gateways if not gateway.node):
        subject, expected = ObjectRef(gateway.region, gateway.endpoint), "an SQL connection"
        if refusal := explain_refusal(gateway.detail):
            gaps.append(Finding(subject, expected, refusal))
        else:
            cause = _NO_SESSION if "SQLSTATE" in gateway.detail else _NO_ANSWER
            violations.append(Finding(subject, expected, gateway.detail or "no response", cause))
    return conclude(
        expected=f"{public}:{database_of(plan).sql_port} accepts SQL connections in every region",
        examined=len(gateways),
        what="SQL endpoints",
        measured=format_groups(((gateway.endpoint, gateway.node) for gateway in gateways), "node"),
        violations=violations,
        gaps=gaps,
        warnings=[
            f"a client in {gateway.region} was served by {gateway.node} in {gateway.node_region}"
            for gateway in gateways
            if gateway.node and gateway.node_region not in ("", gateway.region)
        ],
    )


@requirement("DB-FORM-012")
def test_every_region_reads_and_writes(plan: Plan, database: Database) -> Verdict:
    """DB-FORM-012: verify that clients in every region can read and write."""
    violations: list[Finding] = []
    gaps = gap_findings(database.gaps, "gateways")
    operations: tuple[tuple[str, Callable[[Gateway], bool | None]], ...] = (
        ("reads", lambda gateway: gateway.read),
        ("writes", lambda gateway: gateway.written),
    )
    for region in plan.regions:
        gateways = [gateway for gateway in database.gateways if gateway.region == region.name]
        detail = next((gateway.detail for gateway in gateways if gateway.detail), "")
        for operation, outcome in operations:
            outcomes = {outcome(gateway) for gateway in gateways}
            subject = "clients in " + RegionRef(region.name)
            if True in outcomes:
                continue
            if refusal := explain_refusal(detail):
                gaps.append(Finding(subject, f"successful {operation}", refusal))
            elif False in outcomes:
                violations.append(Finding(subject, f"successful {operation}", detail or f"all {operation} failed"))
            elif not gaps:
                gaps.append(Finding(subject, f"results of {operation}", detail or "not attempted"))
    return conclude(
        expected="clients in every region can read and write",
        examined=len({gateway.region for gateway in database.gateways}),
        what="regions",
        measured=format_groups(
            ((each.region, each.node) for each in database.gateways if each.written), "wrote on node"
        ),
        violations=violations,
        gaps=gaps,
        warnings=list(_licence_warnings(database)),
    )


def _licence_warnings(database: Database) -> Iterator[str]:
    """Warn before throttling. The grace periods are those of the vendor's licensing FAQ."""
    yield from (f"the cluster announces licence throttling: {notice}" for notice in database.licence_notices)
    if database.licence_expiry == 0:
        yield "no licence is set: releases since November 2024 throttle a new cluster after 7 days"
    elif database.licence_expiry and (days := database.licence_expiry / 86400) < LICENCE_WARNING_DAYS:
        when = f"expires in {days:.1f} days" if days > 0 else f"expired {-days:.1f} days ago"
        yield f"the licence {when}: a Trial licence throttles 7 days after expiry, and a Free one after 30"


@requirement("DB-FORM-019")
def test_health_endpoints_return_200(plan: Plan, database: Database) -> Verdict:
    """DB-FORM-019: verify the liveness and readiness endpoints of every database pod."""
    probed = {(response.region, response.pod) for response in database.health}
    gaps = gap_findings(database.gaps, "health")
    if not gaps:
        gaps = [
            Finding(str(member), "a health check result", "not probed")
            for member in planned_members(plan, database.pods)
            if (member.region, member.pod) not in probed
        ]
    return conclude(
        expected=f"the health endpoints of every database pod return {OK} over HTTPS",
        examined=len(database.health),
        what="health checks",
        measured=format_groups(((response.path, response.status) for response in database.health), "HTTP"),
        violations=[
            Finding(
                PodRef(response.region, response.pod),
                f"{OK} at {response.path}",
                response.describe(),
                None if response.status is None else "the node is starting, is draining or has lost quorum",
            )
            for response in database.health
            if response.status != OK
        ],
        gaps=gaps,
        warnings=[f"{x.region}/{x.pod}{x.path}: {x.describe()}" for x in database.health if x.first and x.status == OK],
    )
