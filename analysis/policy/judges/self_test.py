"""Self-test the policy analysis on a published sample policy with known defects (NET-POL-018)."""

from __future__ import annotations

from analysis.core.verdict import Finding, Verdict, conclude
from analysis.policy.sample import SAMPLE, SampleAnalysis, analyse_sample


def judge_sample(result: SampleAnalysis | None = None) -> Verdict:
    """Verify that the analysis finds all rules of the sample dead and its pods isolated (NET-POL-018)."""
    result = result or analyse_sample()
    subject = f"{SAMPLE.name} of the published guide"
    return conclude(
        expected="the published sample policy evaluates to deny-all: every rule dead, DNS blocked",
        examined=result.rules,
        what="rules of the sample",
        measured=result.summary,
        violations=()
        if result.isolates_everything
        else [
            Finding(
                subject,
                "all rules dead, all ingress and egress denied, DNS blocked",
                result.summary,
                "the policy analysis of this meshproof version is unreliable",
            )
        ],
        warnings=(f"{subject}: {result.summary}",) if result.isolates_everything else (),
    )
