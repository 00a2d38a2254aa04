"""Resubmit each policy as a server-side dry run to detect rejected or pruned fields.

The last-applied configuration is used if present, since the stored object no longer has the pruned fields.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from http import HTTPStatus
from typing import Any

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import ApiError
from meshproof.model.facts import Admission, Gap, Policies, PolicyObject
from meshproof.probes.observers.policy.kinds import RESUBMITTED
from meshproof.probes.runtime.mesh import Mesh
from meshproof.probes.runtime.permissions import OTHER_POLICIES

LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
_VALIDATION_ERRORS = frozenset({HTTPStatus.BAD_REQUEST, HTTPStatus.UNPROCESSABLE_ENTITY})


def dry_run_policies(mesh: Mesh, objects: Iterable[PolicyObject]) -> Policies:
    """Dry-run each policy in its cluster. An error other than a validation failure becomes a gap."""
    unmodelled = {version for version, *_ in OTHER_POLICIES}
    submitted = [policy for policy in objects if policy.kind in RESUBMITTED and policy.api_version not in unmodelled]
    results = mesh.each(submitted, lambda policy: policy.region, _dry_run)
    gaps = {}
    admissions = []
    for policy, result in results:
        if isinstance(result, Admission):
            admissions.append(result)
        else:
            admissions.append(
                Admission(policy.region, policy.kind, policy.namespace, policy.name, None, message=str(result))
            )
            gaps[policy.region, policy.kind] = Gap.of(
                policy.region, f"dry runs of {policy.kind}", result, ("admissions",)
            )
    return Policies((), (), admissions=tuple(admissions), gaps=tuple(gaps.values()))


def policy_path(policy: PolicyObject) -> str:
    """Return the object's API path."""
    namespace = f"/namespaces/{policy.namespace}" if policy.namespace else ""
    return f"/apis/{policy.api_version}{namespace}/{RESUBMITTED[policy.kind]}/{policy.name}"


def _dry_run(cluster: Cluster, policy: PolicyObject) -> Admission:
    stored: KubeObject = json.loads(policy.document)
    submitted = _last_applied(stored)
    try:
        returned = cluster.update(policy_path(policy), submitted, dryRun="All", fieldValidation="Strict")
    except ApiError as error:
        if error.status not in _VALIDATION_ERRORS:
            raise
        return Admission(
            policy.region, policy.kind, policy.namespace, policy.name, accepted=False, message=error.reason
        )
    dropped = tuple(
        path for key in ("spec", "specs") for path in pruned_fields(submitted.get(key), returned.get(key), key)
    )
    return Admission(policy.region, policy.kind, policy.namespace, policy.name, accepted=True, dropped=dropped)


def _last_applied(stored: KubeObject) -> KubeObject:
    metadata = stored["metadata"]
    try:
        applied = json.loads((metadata.get("annotations") or {})[LAST_APPLIED])
    except (KeyError, ValueError):
        return stored
    return {**applied, "metadata": metadata}


def pruned_fields(submitted: object, returned: object, path: str) -> Iterator[str]:
    """Yield the dotted paths of the non-empty submitted fields that the response lacks."""
    if isinstance(submitted, Mapping):
        fields: Mapping[str, Any] = returned if isinstance(returned, Mapping) else {}
        for key, value in submitted.items():
            if key not in fields:
                if value not in (None, [], {}, ""):
                    yield f"{path}.{key}"
            else:
                yield from pruned_fields(value, fields[key], f"{path}.{key}")
    elif isinstance(submitted, list) and isinstance(returned, list):
        for index, (item, returned_item) in enumerate(zip(submitted, returned, strict=False)):
            yield from pruned_fields(item, returned_item, f"{path}[{index}]")
