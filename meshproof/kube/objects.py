"""API objects as plain JSON, and their reduction to the fields that observers read."""

import json
from collections.abc import Callable, Collection, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

type KubeObject = dict[str, Any]
type Transform = Callable[[KubeObject], KubeObject]


class ObjectList(NamedTuple):
    """The items of a collection at one resourceVersion."""

    items: list[KubeObject]
    version: str


def is_ready(resource: KubeObject) -> bool:
    """Return whether a Pod or Node is Ready."""
    conditions = (resource.get("status") or {}).get("conditions") or ()
    return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)


def field_mask(*whole: str, **partly: Mapping[str, Any]) -> dict[str, Any]:
    """Return a mask for `summarize`: it keeps the fields in `whole`, and applies a nested mask to each of `partly`."""
    return {**dict.fromkeys(whole), **partly}


MULTUS_ANNOTATIONS = (
    "k8s.v1.cni.cncf.io/networks",
    "k8s.v1.cni.cncf.io/network-status",
    "v1.multus-cni.io/default-network",
)
_CONTAINER = field_mask("name", "ports", "resources", "restartPolicy")
_POD_SUMMARY = field_mask(
    metadata=field_mask(
        *("namespace", "name", "uid", "labels", "ownerReferences", "creationTimestamp", "deletionTimestamp"),
        annotations=field_mask(*MULTUS_ANNOTATIONS),
    ),
    spec=field_mask(
        *("nodeName", "serviceAccountName", "hostname", "subdomain", "overhead", "resources"),
        containers=_CONTAINER,
        initContainers=_CONTAINER,
    ),
    status=field_mask(
        *("phase", "reason", "podIP", "podIPs"),
        conditions=field_mask("type", "status", "reason"),
        containerStatuses=field_mask("name", "ready", "restartCount", state=field_mask(waiting=field_mask("reason"))),
    ),
)


def uid_of(item: KubeObject) -> str:
    """Return an object's UID. Raises KeyError or ValueError if it has none."""
    if isinstance(uid := item["metadata"]["uid"], str) and uid:
        return uid
    raise ValueError(f"the UID is {uid}")


def trim(item: KubeObject) -> KubeObject:
    """Remove `managedFields`, often half of an object's size, in place, and return the object."""
    item.get("metadata", {}).pop("managedFields", None)
    return item


def reduce_node(node: KubeObject) -> KubeObject:
    """Remove `managedFields` and the list of images from a Node, in place, and return it."""
    node.get("status", {}).pop("images", None)
    return trim(node)


def is_kept_whole(pod: KubeObject, namespaces: Collection[str]) -> bool:
    """Return whether a pod is cached whole: it is in one of the `namespaces` or, like node agents, uses hostNetwork."""
    return pod["metadata"]["namespace"] in namespaces or bool(pod["spec"].get("hostNetwork"))


def reduce_pod(pod: KubeObject, namespaces: Collection[str]) -> KubeObject:
    """Strip a pod to its identity, addresses, ports, requests and readiness, unless it `is_kept_whole`."""
    if is_kept_whole(pod, namespaces):
        return trim(pod)
    return summarize(pod, _POD_SUMMARY)


def summarize(item: KubeObject, mask: Mapping[str, Any]) -> KubeObject:
    """Return an object with only the fields in `mask`. Results share their values, so do not modify them."""
    summary: KubeObject = _project(item, mask)
    for section in summary.values():
        for key, value in section.items():
            if not isinstance(value, str):
                section[key] = _shared(json.dumps(value))
    return summary


def _project(value: Any, fields: Mapping[str, Any] | None) -> Any:
    if fields is None or value is None:
        return value
    if isinstance(value, list):
        return [_project(member, fields) for member in value]
    return {key: _project(value[key], inner) for key, inner in fields.items() if key in value}


@lru_cache(maxsize=1024)
def _shared(text: str) -> Any:
    """Parse JSON, and return the same cached object for the same text.

    This saves memory, because the pods of a workload differ in little but name and address.
    """
    return json.loads(text)
