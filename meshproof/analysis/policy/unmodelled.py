"""Detect policy kinds and fields that the evaluator does not model, and that make a decision uncertain."""

from collections.abc import Iterator, Mapping
from typing import Any

from meshproof.analysis.policy.field_path import FieldPath
from meshproof.analysis.policy.identity import Identities
from meshproof.analysis.policy.kubernetes.cluster_network_policy import parse_pod_selection
from meshproof.analysis.policy.model import Direction, Endpoint, EndpointKind, Policy, UnmodelledPolicy, World
from meshproof.analysis.policy.read import CLUSTER_POLICY_GROUP, POLICY_KINDS
from meshproof.analysis.policy.schema import KINDS, validate_fields
from meshproof.analysis.policy.selectors.label_selector import matches

_API_TYPES = {POLICY_KINDS.get((version.rpartition("/")[0], kind)): (version, kind) for version, kind in KINDS}


def unmodelled_policies(world: World, pod: Endpoint, direction: Direction) -> Iterator[UnmodelledPolicy]:
    """Yield each unmodelled policy that may apply to a pod in one direction."""
    for policy in world.unmodelled:
        in_scope = policy.cluster == pod.cluster and policy.namespace in ("", pod.namespace)
        if not in_scope or pod.kind is not EndpointKind.POD:
            continue
        has_subject = (CLUSTER_POLICY_GROUP, policy.kind) in POLICY_KINDS
        if not has_subject or (policy.spec.get(direction.value) and subject_may_select(policy.spec, world, pod)):
            yield policy


def unmodelled_fields(policy: Policy) -> Iterator[FieldPath]:
    """Yield the paths, relative to `spec`, of fields that are unknown or that the evaluator ignores."""
    version, kind = _API_TYPES[policy.kind]
    for spec in policy.specs:
        issues = validate_fields({"apiVersion": version, "kind": kind, "spec": spec})
        yield from (each.path[1:] for each in issues if each.check == "unknown-field")
        yield from _ignored(spec, ())


def subject_may_select(spec: Mapping[str, Any], world: World, pod: Endpoint) -> bool:
    """Return whether the `subject` of a policy.networking.k8s.io policy may select a pod."""
    try:
        return matches(parse_pod_selection(spec["subject"]), Identities(world).pod_labels(pod))
    except (ValueError, KeyError, TypeError, AttributeError):  # an unreadable subject may select any pod
        return True


def _ignored(value: Any, path: FieldPath) -> Iterator[FieldPath]:
    """Find Cilium's `fromRequires` and `toRequires`."""
    match path:
        case (_, _, "fromRequires" | "toRequires") if value:
            yield path
        case _ if isinstance(value, Mapping | list):
            for key, child in value.items() if isinstance(value, Mapping) else enumerate(value):
                yield from _ignored(child, (*path, key))
