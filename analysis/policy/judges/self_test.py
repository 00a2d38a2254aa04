"""Self-test the policy analysis on a published sample policy with known defects (NET-POL-018)."""

from __future__ import annotations

from analysis.core.verdict import Finding, Verdict, conclude
from analysis.policy.sample import SAMPLE, Reading, read_sample


def judge_sample(result: Reading | None = None) -> Verdict:
    """Verify that the analysis finds all rules of the sample dead and its pods isolated (NET-POL-018)."""
    result = result or read_sample()
    subject = f"{SAMPLE.name} of the published guide"
    return conclude(
        expected="the published sample policy evaluates to deny-all: every rule dead, DNS blocked",
        examined=result.rules,
        what="rules of the sample",
        violations=()
        if result.isolates_everything
        else [
            Finding(
                subject,
                "all rules dead, all ingress and egress denied, DNS blocked",
                result.sentence,
                "the policy analysis of this meshproof version is unreliable",
            )
        ],
        warnings=(f"{subject}: {result.sentence}",) if result.isolates_everything else (),
    )
