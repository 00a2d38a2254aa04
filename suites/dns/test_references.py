"""Verify that new DNS pods would find the objects that they need (NET-DNS)."""

from dataclasses import replace

from meshproof import Verdict, requirement
from meshproof.analysis.references import check_references
from meshproof.model.facts import Presence, Reference, References
from meshproof.model.fleet import Capability, Fleet


@requirement("NET-DNS-004", supplementary=True)
def test_dns_pods_can_start_again(fleet: Fleet, references: References) -> Verdict:
    """Verify that no object is missing that a DNS pod needs at its next start (NET-DNS-004)."""
    # With probe pods, the check of the Corefile reports the loss of these.
    reported = fleet.plan.dns.config_maps if Capability.PROBE_PODS in fleet.effective_capabilities else ()

    def is_lost_configuration(reference: Reference, presence: Presence) -> bool:
        return presence is Presence.MISSING and reference.kind == "ConfigMap" and reference.name in reported

    workloads = [
        replace(workload, references=tuple(entry for entry in workload.references if not is_lost_configuration(*entry)))
        for workload in references.dns
    ]
    return check_references(workloads, references.gaps_in("dns"))
