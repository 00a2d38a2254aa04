"""Turn the verdicts and records of a watch into the results and evidence that the reports are made from."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from meshproof.model.catalogue import Catalogue
from meshproof.model.decision import Context, decide_verdict
from meshproof.model.facts import Outage
from meshproof.model.fleet import Fleet
from meshproof.model.plan import GateScope
from meshproof.model.verdict import Verdict
from meshproof.reporting.aggregation import CheckResult, aggregate_results
from meshproof.reporting.gate import Gate
from meshproof.reporting.outages import REPORTS, write_report
from meshproof.reporting.unreachable import with_unreachable
from meshproof.storage.evidence import EvidenceRecord, describe_file
from meshproof.storage.facts import OUTAGE_PREFIX, facts_file, write_facts
from meshproof.storage.fleet import write_fleet
from meshproof.storage.manifest import write_manifest
from meshproof.storage.run_folder import Run
from meshproof.storage.selection import SelectedCheck


def write_records(run: Run, fleet: Fleet, records: Sequence[Outage]) -> tuple[EvidenceRecord, ...]:
    """Write fleet.json and each record of `meshproof watch`, with its SVG timeline and CSV files.

    Return the evidence records of the files, except for fleet.json.
    """
    write_fleet(run, fleet)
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
    """Return the `Gate` that decides whether `meshproof watch` passes, from `verdicts` (by requirement id).

    Unreachable clusters count too, but no other requirement does. The environment file's waivers for `verdicts` apply.
    """
    today = run.started.date()
    waivers = tuple(waiver for waiver in fleet.plan.waivers if waiver.requirement in verdicts)
    checks = []
    for requirement, found in verdicts.items():
        verdict, applied = decide_verdict(found, Context(catalogue.get(requirement), waivers, today))
        result = CheckResult.of(f"suites/survival/watch.py::{requirement}", requirement, verdict)
        checks.append(replace(result, evidence=evidence, waivers=applied))
    selected = [SelectedCheck(check.nodeid, check.requirement, needs_environment=True) for check in checks]
    reported, phases = with_unreachable(selected, checks, fleet.unreachable)
    verified = replace(catalogue, requirements=catalogue.select([phase.requirement for phase in phases]), questions=())
    results = aggregate_results(verified, reported, phases, lost={}, fleet=fleet, narrowed=False)
    return Gate(results, "must", GateScope(), waivers, today)
