"""Apply a reachability judge to both IP families of a dual-stack mesh."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from meshproof.model.facts import ReachabilityMatrix
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding, Outcome, Verdict


def judge_each_family(
    plan: Plan, matrix: ReachabilityMatrix, judge: Callable[[ReachabilityMatrix], Verdict]
) -> Verdict:
    """Return the worse of the IPv4 and IPv6 verdicts with the findings of both; for IPv4 only, the first."""
    ipv4 = judge(matrix)
    if not plan.dual_stack or ipv4.outcome is Outcome.NOT_APPLICABLE:
        return ipv4
    ipv6 = judge(matrix.ipv6 or ReachabilityMatrix((), (), ()))
    ipv6 = replace(ipv6, findings=_mark(ipv6.findings), gaps=_mark(ipv6.gaps))
    worse, better = sorted((ipv4, ipv6), key=lambda verdict: -verdict.outcome.rank)
    gaps = (*_gaps(ipv4), *_gaps(ipv6))
    violations = (each for each in (*ipv4.findings, *ipv6.findings) if each not in gaps)
    return replace(
        worse,
        observed="; ".join(f"{'IPv4' if each is ipv4 else 'IPv6'}: {each.observed}" for each in (worse, better)),
        findings=(*violations, *gaps),
        gaps=gaps if worse.outcome is Outcome.VIOLATED else (),
        examined=ipv4.examined + ipv6.examined,
        warnings=tuple(dict.fromkeys((*ipv4.warnings, *ipv6.warnings))),
    )


def _mark(findings: Iterable[Finding]) -> tuple[Finding, ...]:
    """Give IPv6 findings their own subjects, so that a waiver can cover one family."""
    return tuple(replace(each, subject=f"{each.subject} (IPv6)") for each in findings)


def _gaps(verdict: Verdict) -> tuple[Finding, ...]:
    return verdict.gaps if verdict.outcome is Outcome.VIOLATED else verdict.findings
