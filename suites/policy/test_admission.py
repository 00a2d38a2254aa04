"""Verify that the API server accepts each policy without pruning fields (NET-POL-022)."""

from collections import Counter

from meshproof import Finding, ObjectRef, Verdict, conclude, gap_findings, requirement
from meshproof.model.facts import (
    Policies,
)
from meshproof.model.formatting import format_list
from meshproof.model.measurements import format_counts


@requirement("NET-POL-022", needs=["policy"])
def test_policies_pass_dry_run(policies: Policies) -> Verdict:
    """Verify that every policy passes a strict server-side dry run (NET-POL-022)."""
    violations, gaps = [], gap_findings(policies.gaps, "admissions", "objects")
    # Counted, because a Kubernetes and a Calico NetworkPolicy can have the same name.
    unchecked = Counter(
        (item.region, item.kind, item.namespace, item.name) for item in policies.objects if item.kind.endswith("Policy")
    )
    for admission in policies.admissions:
        name = f"{admission.namespace}/{admission.name}" if admission.namespace else admission.name
        subject = ObjectRef(admission.region, f"{admission.kind} {name}")
        unchecked[admission.region, admission.kind, admission.namespace, admission.name] -= 1
        if admission.accepted is None:
            gaps.append(Finding(subject, "a server-side dry run", admission.message or "not run"))
        elif not admission.accepted:
            cause = "the manifest is not valid for this API version"
            violations.append(Finding(subject, "to be accepted", f"rejected: {admission.message}", cause))
        elif admission.dropped:
            cause = "the API server silently prunes unknown or misspelt fields"
            dropped = f"{format_list(admission.dropped)} dropped"
            violations.append(Finding(subject, "all fields to be preserved", dropped, cause))
    for region, kind, _, name in unchecked.elements():
        gaps.append(Finding(ObjectRef(region, f"{kind} {name}"), "a server-side dry run", "not run"))
    return conclude(
        expected="the API accepts every policy object and drops none of its fields",
        examined=sum(admission.accepted is not None for admission in policies.admissions),
        what="policy objects",
        measured=format_counts((each.kind for each in policies.admissions if each.accepted), "accepted"),
        violations=violations,
        gaps=gaps,
    )
