"""Turn the verdicts and records of a watch into the results and evidence that the reports are made from."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from meshproof.model.catalogue import Catalogue
from meshproof.model.facts import Outage
from meshproof.model.fleet import Fleet
from meshproof.model.plan import GateScope
from meshproof.model.subjects import locate
from meshproof.model.verdict import Verdict
from meshproof.model.waivers import apply_waivers
from meshproof.reporting.aggregation import MAX_FINDINGS, CheckResult, aggregate_results
from meshproof.reporting.gate import Gate
from meshproof.reporting.outages import REPORTS, write_report
from meshproof.storage.evidence import EvidenceRecord, describe_file
from meshproof.storage.facts import OUTAGE_PREFIX, facts_file, write_facts
from meshproof.storage.manifest import write_manifest
from meshproof.storage.run_folder import Run
from meshproof.storage.selection import SelectedCheck


def write_records(run: Run, fleet: Fleet, records: Sequence[Outage]) -> tuple[EvidenceRecord, ...]:
    """Write the plan, and each record with its timeline and tables."""
    write_facts(run.fleet, fleet)
    paths = []
    for record in records:
        path = facts_file(run.facts, OUTAGE_PREFIX + record.name)
        write_facts(path, record)
        paths += [*write_report(fleet.plan, record, run.folder / REPORTS), path]
    write_manifest(run.folder, run.id, run.started)
    return tuple(describe_file(run, path) for path in paths)


def watch_gate(
    run: Run, fleet: Fleet, catalogue: Catalogue, verdicts: Mapping[str, Verdict], evidence: tuple[EvidenceRecord, ...]
) -> Gate:
    """Return the gate over exactly the requirements in `verdicts`, with the file's waivers for them."""
    today = run.started.date()
    waivers = tuple(waiver for waiver in fleet.plan.waivers if waiver.requirement in verdicts)
    checks = []
    for requirement, found in verdicts.items():
        remedied = catalogue.get(requirement).with_remedy(found, fleet.plan.cni)
        verdict, applied = apply_waivers(requirement, remedied, waivers, today)
        checks.append(replace(_result(requirement, verdict), evidence=evidence, waivers=applied))
    selected = [SelectedCheck(check.nodeid, check.requirement, needs_environment=True) for check in checks]
    verified = replace(catalogue, requirements=catalogue.select(verdicts), questions=())
    results = aggregate_results(verified, selected, checks, lost={}, fleet=fleet, narrowed=False)
    return Gate(results, "must", GateScope(), waivers, today)


def _result(requirement: str, verdict: Verdict) -> CheckResult:
    subjects = tuple(dict.fromkeys(finding.subject for finding in verdict.findings))
    return CheckResult(
        nodeid=f"suites/survival/watch.py::{requirement}",
        requirement=requirement,
        phase="call",
        verdict=verdict.outcome,
        reason=verdict.observed,
        seconds=0.0,
        expected=verdict.expected,
        cause=verdict.cause or "",
        remedy=verdict.remedy or "",
        warnings=verdict.warnings,
        subjects=subjects,
        locations=tuple(dict.fromkeys(map(locate, subjects))),
        gap_reason=verdict.findings[0].reason if verdict.findings else None,
        examined=verdict.examined,
        findings=verdict.findings[:MAX_FINDINGS],
    )
