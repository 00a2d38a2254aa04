"""Check that removing a VPC peering disconnects only its own pair of regions."""

from meshproof import Finding, PathRef, Plan, RegionRef, Verdict, conclude, gap_findings, not_tested, requirement
from meshproof.analysis.underlay.nodes import (
    PeeringLoss,
    PeeringPhase,
)
from meshproof.model.facts import (
    ProbeOutcome,
)
from meshproof.model.measurements import format_counts
from meshproof.scenarios.peering_loss import PeeringOutage
from meshproof.storage.evidence import Evidence


@requirement("NET-UNDR-008", tested_if="the provider can remove a peering, which only a lab can", disruptive=True)
def test_peering_loss_disconnects_only_its_pair(plan: Plan, peerings: PeeringOutage, evidence: Evidence) -> Verdict:
    if not peerings.is_supported:
        reason = "needs a lab: this provider cannot remove a peering"
        return not_tested("removing a peering disconnects only its own pair of regions", reason, opt_in=True)
    a, b = (region.name for region in plan.regions[:2])
    loss = peerings.measure_loss(a, b)

    evidence.json("pings.json", loss)
    return check_peering_lost(plan, loss)


def check_peering_lost(plan: Plan, loss: PeeringLoss) -> Verdict:
    """Verify that removing a peering disconnects only its own pair of regions (NET-UNDR-008)."""
    disconnected = {(loss.a, loss.b), (loss.b, loss.a)}
    pings = {(ping.phase, ping.source, ping.target): ping for ping in loss.pings}
    violations: list[Finding] = []
    gaps = gap_findings(loss.gaps)
    for phase in PeeringPhase:
        for a, b in plan.ordered_pairs():
            pair, subject = (a.name, b.name), PathRef(RegionRef(a.name), RegionRef(b.name) + f", {phase.value}")
            ping = pings.get((phase, *pair))
            if ping is None or ping.outcome is ProbeOutcome.INCONCLUSIVE:
                gaps.append(Finding(subject, "a conclusive ping", ping.detail if ping else "not probed"))
                continue
            replied = ping.outcome is ProbeOutcome.OPEN
            should_reply = phase is not PeeringPhase.WITHOUT or pair not in disconnected
            if replied == should_reply:
                continue
            if phase is PeeringPhase.BEFORE:
                gaps.append(Finding(subject, "a reply to the control ping", "no reply"))
            elif replied:
                cause = "traffic bypasses the peering through a gateway or a third region"
                violations.append(Finding(subject, "no reply", "a reply", cause))
            else:
                cause = (
                    "connectivity did not recover after the peering was restored"
                    if phase is PeeringPhase.AFTER
                    else "traffic transits the peering of another pair"
                )
                violations.append(Finding(subject, "a reply", "no reply", cause))
    return conclude(
        expected=f"removing the peering of {loss.a} and {loss.b} disconnects only that pair on the underlay",
        examined=len(loss.pings),
        what="cross-region pings",
        measured=format_counts(f"{ping.outcome.value} {ping.phase.value}" for ping in loss.pings),
        violations=violations,
        gaps=gaps,
    )
