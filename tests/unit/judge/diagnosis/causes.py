"""Run the root cause analysis on verdicts, as a report does."""

from meshproof.judge.diagnosis.overlap import Topology
from meshproof.judge.diagnosis.root_cause import (
    LocatedFinding,
    divide_findings,
    find_root_causes,
)
from meshproof.model.catalogue import load_catalogue
from meshproof.model.subjects import locate


def causes_of(verdicts, topology=None):
    """Return the root causes for verdicts by requirement id."""
    findings = {
        entry: [LocatedFinding(violation, locate(violation.subject)) for violation in verdicts[entry.id].violations]
        for entry in load_catalogue().select(verdicts)
    }
    return find_root_causes(divide_findings(findings, topology or Topology()))
