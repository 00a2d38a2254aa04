"""Verify that clients in every region can connect to the database, read and write (DB-FORM)."""

from __future__ import annotations

from meshproof import Finding, Plan, RegionRef, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.formation.refusals import explain_refusal
from meshproof.model.facts import (
    Database,
)
from meshproof.model.formatting import format_megabytes
from meshproof.model.layer import Layer
from meshproof.model.measurements import format_values


@requirement("NET-MTU-010", needs=["database"])
def test_large_rows_cross_between_regions(plan: Plan, database: Database) -> Verdict:
    """Verify that large rows cross regions intact, with small rows as the control."""
    reads = {read.written_in: read for read in database.large_rows}
    controls = {(read.written_in, read.read_in) for read in database.cross_region_reads if read.seen}
    violations: list[Finding] = []
    warnings: list[str] = []
    gaps = gap_findings(database.gaps, "large_rows")
    for region in plan.regions:
        read = reads.get(region.name)
        if read is None:
            if not gaps:
                gaps.append(Finding("written in " + RegionRef(region.name), "a write of a large row", "not attempted"))
            continue
        subject = "written in " + RegionRef(read.written_in) + ", read in " + RegionRef(read.read_in)
        error = read.detail or "the row is missing or differs"
        if refusal := explain_refusal(error):
            gaps.append(Finding(subject, "an intact large row", refusal))
        elif not read.seen and (read.written_in, read.read_in) not in controls:
            gaps.append(Finding(subject, "an intact large row", f"{error}; the small control row also failed"))
        elif read.repetition and read.seen:
            warnings.append(f"{subject}: {read.repetition.describe('intact')}")
        elif read.repetition and read.repetition.control_failure:
            gaps.append(Finding(subject, "an intact large row", read.repetition.describe(error)))
        elif not read.seen:
            violations.append(
                Finding(
                    subject,
                    f"an intact row of {format_megabytes(read.size)}",
                    read.repetition.describe(error) if read.repetition else f"{error}; the small control row passed",
                    "full-size packets are dropped (PMTU black hole), or throughput is too low",
                    Layer.MTU,
                )
            )
    return conclude(
        expected="a large row written in one region is read intact in another",
        examined=len(reads),
        what="large rows",
        measured=format_values(f"{read.size} bytes" for read in reads.values()),
        violations=violations,
        gaps=gaps,
        warnings=warnings,
    )
