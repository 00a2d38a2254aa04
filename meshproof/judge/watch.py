"""Judge the verdicts of `meshproof watch`."""

from collections.abc import Mapping
from dataclasses import replace

from meshproof.judge.aggregation import aggregate_results
from meshproof.judge.gate import Gate
from meshproof.judge.results import CheckResult
from meshproof.judge.unreachable import with_unreachable
from meshproof.model.catalogue import Catalogue
from meshproof.model.decision import Context, decide_verdict
from meshproof.model.fleet import Fleet
from meshproof.model.plan import GateScope
from meshproof.model.verdict import Verdict
from meshproof.storage.evidence import EvidenceRecord
from meshproof.storage.run_folder import Run
from meshproof.storage.selection import SelectedCheck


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
        result = CheckResult(f"suites/survival/watch.py::{requirement}", requirement, verdict)
        checks.append(replace(result, evidence=evidence, waivers=applied))
    selected = [SelectedCheck(check.nodeid, check.requirement, needs_environment=True) for check in checks]
    reported, phases = with_unreachable(selected, checks, fleet.unreachable)
    verified = replace(catalogue, requirements=catalogue.select([phase.requirement for phase in phases]), questions=())
    results = aggregate_results(verified, reported, phases, lost={}, fleet=fleet, narrowed=False)
    return Gate(results, "must", GateScope(), waivers, today)
