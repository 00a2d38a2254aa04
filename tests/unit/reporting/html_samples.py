"""Finished runs for the tests of compliance.html, built without running pytest."""

import shutil
from dataclasses import replace
from datetime import UTC, datetime
from ipaddress import IPv4Address
from pathlib import Path

from meshproof.judge.aggregation import aggregate_results
from meshproof.judge.gate import Gate
from meshproof.judge.results import CheckResult
from meshproof.model.catalogue import load_catalogue
from meshproof.model.facts import AgentHealth, Probe, ProbeEndpoint, ProbeOutcome, ProbeProtocol, ReachabilityMatrix
from meshproof.model.fleet import Fleet
from meshproof.model.plan import GateScope
from meshproof.model.subjects import RegionRef
from meshproof.model.verdict import Finding, Outcome, Verdict
from meshproof.reporting.compliance import Report, build_compliance
from meshproof.reporting.loader import FinishedRun
from meshproof.reporting.outages import REPORTS, write_report
from meshproof.storage.evidence import describe_file
from meshproof.storage.facts import facts_file, read_facts, read_optional, write_facts
from meshproof.storage.run_folder import Run
from meshproof.storage.selection import SelectedCheck
from tests.checks import decided

RECORDINGS = Path(__file__).parents[2] / "recordings"
PLAN = read_facts(RECORDINGS / "aws-calico/fleet.json", Fleet).plan
A, B, C = (region.name for region in PLAN.regions)


def finished_run(folder, violated=None, *, problem=None, outage=None, **facts):
    """Return a run with the aws-calico recording's facts, or with none if there is a `problem`.

    `violated` maps requirement ids to the subject of their finding; all others are met.
    """
    run, catalogue, evidence = Run("run-1", folder, datetime.now(UTC)), load_catalogue(), ()
    if not problem:
        shutil.copytree(
            RECORDINGS / "aws-calico", folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns("manifest.json")
        )
    if outage:
        facts[f"outage-{outage.name}"] = outage
        evidence = tuple(describe_file(run, path) for path in write_report(PLAN, outage, folder / REPORTS))
    for family, value in facts.items():
        write_facts(facts_file(run.facts, family), value)
    ids = [requirement.id for requirement in catalogue.requirements]
    checks = [
        CheckResult(name, name, _violation(name, text))
        if (text := (violated or {}).get(name))
        else CheckResult(name, name, Verdict(Outcome.MET, "", "fine"), evidence=evidence)
        for name in (() if problem else ids)
    ]
    fleet, selected = read_optional(run.fleet, Fleet), [SelectedCheck(name, name, False) for name in ids]
    results = aggregate_results(catalogue, selected, checks, lost={}, fleet=fleet, narrowed=False, problem=problem)
    gate = Gate(results, "must", GateScope(), (), run.started.date())
    return FinishedRun(folder, build_compliance(Report(run, "prod", fleet, gate, gate.exit_code, problem)))


def _violation(requirement, text):
    finding = Finding(RegionRef("a"), "", text)
    verdict = decided(requirement, Verdict(Outcome.VIOLATED, text, text, (finding,), remedy=text))
    return replace(verdict, findings=(replace(verdict.findings[0], subject=text),))


def probe_matrix(nodes, broken=None, *, healthy=True, prefix="node"):
    """Return probes from every node to a few of each region. Node number `broken` of A does not reach B."""
    address = IPv4Address("192.0.2.1")
    ends = [ProbeEndpoint(region, f"{prefix}-{n}", "probe", address) for region in (A, B, C) for n in range(nodes)]
    probes = [
        Probe(source, target, ProbeProtocol.TCP, 80, ProbeOutcome.DROPPED)
        if source == broken and ends[target].region == B
        else Probe(source, target, ProbeProtocol.TCP, 80, ProbeOutcome.OPEN, 0.012)
        for source in range(len(ends))
        for target in (0, 1, nodes, nodes + 1, 2 * nodes, 2 * nodes + 1)
    ]
    agents = [AgentHealth(index, healthy or index != broken) for index in range(len(ends))]
    return ReachabilityMatrix(tuple(ends), tuple(probes), tuple(agents))
