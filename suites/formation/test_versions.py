"""Verify that all database nodes run the same version from the same pinned image (DB-FORM-009)."""

from collections import Counter
from collections.abc import Iterator

from meshproof import Finding, ObjectRef, Plan, PodRef, Verdict, conclude, gap_findings, requirement
from meshproof.analysis.formation.members import current_nodes, describe_database_node, pod_templates
from meshproof.analysis.parsers.images import image_digest, image_tag
from meshproof.model.facts import (
    Database,
    Workloads,
)
from meshproof.model.formatting import format_list, grouped

OFFICIAL_IMAGE = "cockroachdb/cockroach"
"""All its release tags start with "v"."""


@requirement("DB-FORM-009")
def test_all_nodes_run_one_version(plan: Plan, database: Database, workloads: Workloads) -> Verdict:
    """Verify node versions and image tags."""
    versions = grouped((node.version, node) for node in current_nodes(plan, database) if node.version)
    majority = max(versions, key=lambda version: len(versions[version]), default="")
    violations = [
        Finding(
            format_list(describe_database_node(plan, node) for node in nodes),
            f"{majority}, as on the other nodes",
            version,
        )
        for version, nodes in versions.items()
        if version != majority
    ]
    violations += _image_findings(workloads)
    unreported = [node for node in database.nodes if not node.version and node.live is not False]
    gaps = gap_findings(database.gaps, "nodes") + gap_findings(workloads.gaps, "stateful_sets", "pods")
    gaps += [Finding(describe_database_node(plan, node), "a version", "version not reported") for node in unreported]
    return conclude(
        expected="all nodes run the same version, from the same pinned image",
        examined=sum(map(len, versions.values())) and len(pod_templates(workloads)),
        what="StatefulSets" if workloads.stateful_sets else "database pods",
        measured=f"version {majority}",
        violations=violations,
        gaps=gaps,
    )


def _image_findings(workloads: Workloads) -> Iterator[Finding]:
    images: dict[str, str] = {
        ObjectRef(sts.region, f"StatefulSet {sts.name}"): sts.image for sts in workloads.stateful_sets
    }
    images |= {PodRef(pod.region, pod.name): pod.image for pod in workloads.pods}
    uses: Counter[str] = Counter(images.values())
    # An invalid tag is never the reference, even if it is the most common.
    reference = max(uses, key=lambda image: (_has_valid_tag(image), uses[image]), default="")
    for image, users in grouped((image, user) for user, image in images.items()).items():
        subject = format_list(users)
        if not _has_valid_tag(image):
            tag = image_tag(image)
            cause = f"{OFFICIAL_IMAGE} has no tag {tag}: release tags start with v"
            yield Finding(subject, f"image tag v{tag}", image, cause)
        elif image_tag(image) in ("", "latest") and not image_digest(image):
            yield Finding(subject, "a pinned image", image, "each pull may fetch a different version")
        elif image != reference:
            yield Finding(subject, f"image {reference}, as elsewhere", image)


def _has_valid_tag(image: str) -> bool:
    official = image.partition("@")[0].partition(":")[0].endswith(OFFICIAL_IMAGE)
    return not (official and image_tag(image)[:1].isdigit())
