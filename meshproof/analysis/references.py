"""Judge whether the objects exist that pods need at their next start."""

from collections.abc import Sequence

from meshproof.model.advice import Kubectl, NextCheck
from meshproof.model.facts import Gap, Presence, Reference, WorkloadNeeds
from meshproof.model.formatting import format_list
from meshproof.model.subjects import ObjectRef
from meshproof.model.verdict import Finding, Setting, Verdict, conclude, not_tested

_FAULTS = {
    Presence.MISSING: "does not exist",
    Presence.LACKS_KEY: "has no key {key}",
    Presence.DELETING: "is being deleted",
}


def describe_fault(reference: Reference, presence: Presence) -> str:
    """Return what is known to be wrong with an object, such as "does not exist"; "" if nothing is."""
    return _FAULTS.get(presence, "").format(key=reference.key)


def check_references(workloads: Sequence[WorkloadNeeds], gaps: Sequence[Gap]) -> Verdict:
    """Verify that nothing is known to be missing that the next pods of `workloads` need.

    An object that the run could not see is a remark here, and limits the answer on survival.
    """
    expected = "no object is missing that a pod needs at its next start"
    if not workloads and not gaps:
        return not_tested(expected, "needs a run that has read the templates of Ready pods", opt_in=True)
    found = [(workload, *entry) for workload in workloads for entry in workload.references]
    violations: dict[tuple[str, str], Finding] = {}  # several volumes, keys and pods can need one object
    for workload, reference, presence in found:
        if fault := describe_fault(reference, presence):
            finding = _finding(workload, reference, fault)
            violations.setdefault((finding.subject, finding.observed), finding)
    seen = {(workload.region, str(reference)) for workload, reference, state in found if state is Presence.EXISTS}
    unseen = sorted({str(reference) for _, reference, presence in found if presence is Presence.UNSEEN})
    return conclude(
        expected=expected,
        examined=len(workloads),
        what="workloads",
        measured=f"objects seen to exist: {len(seen)}",
        violations=violations.values(),
        gaps=gaps,
        remarks=[f"not verified to exist, because the run may not read it: {format_list(unseen)}"] if unseen else [],
    )


def _finding(workload: WorkloadNeeds, reference: Reference, fault: str) -> Finding:
    path = "spec" if workload.kind == "Pod" else "spec.template"
    effect = f"needs {reference}, which {fault}"
    resources = (f"{workload.kind.lower()}s",)
    return Finding(
        ObjectRef(workload.region, str(reference)),
        "to exist, with the keys that pods refer to",
        f"{fault}, and a pod needs it at its next start",
        setting=Setting(workload.region, workload.kind, workload.name, path, effect, resources, workload.namespace),
        effects=(),
        controls=(),  # the traffic of running pods says nothing about their next start
        advice=NextCheck(
            f"Find out whether the {reference.kind} or the reference was changed. Until they agree, no pod can start.",
            Kubectl(workload.region, ("describe", reference.resource, reference.name), reference.namespace),
        ),
    )
