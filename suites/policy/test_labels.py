"""Verify the labels by which policies select database pods (NET-POL-002)."""

from collections.abc import Mapping

from meshproof import PodRef, RegionRef, requirement
from meshproof.analysis.policy.conformance.intent import database_pods, intent_of
from meshproof.model.facts import (
    Policies,
    PolicyEndpoint,
)
from meshproof.model.facts.findings import gap_findings
from meshproof.model.formatting import format_list
from meshproof.model.measurements import format_counts
from meshproof.model.plan import DATABASE, Plan
from meshproof.model.suggestions import did_you_mean
from meshproof.model.verdict import Finding, Verdict, conclude, not_applicable, not_tested


@requirement("NET-POL-002")
def test_database_pods_have_region_label(plan: Plan, policies: Policies) -> Verdict:
    """Verify that database pods and their templates have the role and region labels (NET-POL-002)."""
    intent = intent_of(plan)
    if not any(role.name == DATABASE for role in intent.roles):
        return not_tested("database pods have a region label", "needs the policy section", opt_in=True)
    if not intent.region_label:
        return not_applicable("database pods have a region label", "policy.region_label is empty")
    pods = {(pod.region, pod.name): pod for pod in database_pods(plan, policies)}
    violations: list[Finding] = []
    gaps = gap_findings(policies.gaps, "endpoints")
    templates: dict[tuple[str, tuple[str, ...]], list[str]] = {}
    for pod in pods.values():
        expected = intent.labels(DATABASE, pod.region)
        if mismatches := _label_mismatches(expected, dict(pod.labels)):
            cause = "the pod has not been recreated from the current template"
            violations.append(
                Finding(
                    PodRef(pod.region, pod.name),
                    _format_labels(expected),
                    format_list(mismatches),
                    cause if _template_matches(pod, expected) else None,
                )
            )
        if pod.database_controller not in ("", "StatefulSet"):
            continue  # an operator's custom resource has no template of a known form
        if pod.template_labels is None:
            gaps.append(
                Finding(PodRef(pod.region, pod.name), "a readable pod template", "its template could not be read")
            )
        elif mismatches := _label_mismatches(expected, dict(pod.template_labels)):
            templates.setdefault((pod.region, tuple(mismatches)), []).append(pod.name)
    violations += [
        Finding(
            f"the template of {format_list(sorted(names))} in " + RegionRef(region),
            _format_labels(intent.labels(DATABASE, region)),
            format_list(mismatches),
            "labels that are not in the template are lost when a pod is recreated",
        )
        for (region, mismatches), names in templates.items()
    ]
    regions = {pod.region for pod in pods.values()}
    if not gaps:
        gaps += [
            Finding("database pods of " + RegionRef(region.name), "to be listed", "no pod has a planned name")
            for region in plan.regions
            if region.name not in regions
        ]
    return conclude(
        expected="database pods and any StatefulSet templates have the labels "
        f"{format_list(intent.labels(DATABASE, ''))} as planned",
        examined=len(pods),
        what="database pods",
        measured=format_counts(
            f"{intent.region_label}={dict(pod.labels).get(intent.region_label)}" for pod in pods.values()
        ),
        violations=violations,
        gaps=gaps,
    )


def _template_matches(pod: PolicyEndpoint, expected: Mapping[str, str]) -> bool:
    return pod.template_labels is not None and not _label_mismatches(expected, dict(pod.template_labels))


def _label_mismatches(expected: Mapping[str, str], actual: Mapping[str, str]) -> list[str]:
    return [
        f"{key}={actual[key]}" if key in actual else f"no label {key}{did_you_mean(key, actual)}"
        for key, value in expected.items()
        if actual.get(key) != value
    ]


def _format_labels(labels: Mapping[str, str]) -> str:
    return format_list(f"{key}={value}" for key, value in labels.items())
