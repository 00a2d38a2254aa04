"""Reduce an API object to what a run stores of it: no status, no credential, and nothing that tools keep rewriting."""

import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from functools import lru_cache
from ipaddress import IPv4Address
from typing import Any

from meshproof.analysis.drift.differences import host_entry
from meshproof.analysis.drift.kinds import (
    CALICO_GROUP,
    IGNORED_METADATA,
    KINDS,
    NODE,
    NODE_ANNOTATIONS,
    POLICIES,
    Kind,
    Selection,
    group_of,
)
from meshproof.kube.database import controller_of
from meshproof.kube.objects import KubeObject
from meshproof.kube.reconcilers import deployer_of
from meshproof.kube.redaction import MASK, is_credential_name, redact, redact_log
from meshproof.model.cidr import parse_ipv4
from meshproof.model.facts import Policies
from meshproof.model.facts.objects import Manager, ObjectKey, Objects, Purpose, StoredObject, Unread
from meshproof.model.plan import Plan

FAILED_REQUEST = "the request failed"

_MAX_ANNOTATION = 1000
"""The characters above which an annotation is taken for a tool's state, such as a copy of the object."""

_RELAY_TIME = timedelta(seconds=2)
_DEFAULT_TIER = "default"
_CERTIFICATE = "-----BEGIN CERTIFICATE-----"


def key_of(region: str, kind: Kind, namespace: str, name: str) -> ObjectKey:
    """Return an object's key. Calico's API groups differ in whether a policy's name begins with the default tier."""
    is_tiered = kind.group == CALICO_GROUP and kind.name.endswith("Policy")
    return ObjectKey(region, kind.group, kind.name, namespace, name.removeprefix(f"{_DEFAULT_TIER}." * is_tiered))


def store(item: KubeObject, region: str, kind: Kind, api_version: str, purpose: Purpose) -> StoredObject:
    """Return the stored form of an object that `api_version` has served with its `managedFields`."""
    metadata = item["metadata"]
    created = metadata.get("creationTimestamp")
    # Each report of a status changes resourceVersion. Without one it is the stricter: a label is no generation.
    revision = "generation" if "generation" in metadata and item.get("status") else "resourceVersion"
    return StoredObject(
        key=key_of(region, kind, metadata.get("namespace", ""), metadata["name"]),
        purpose=purpose,
        content=masked(_content(item, kind)),
        api_version=api_version,
        served_name=metadata["name"],
        uid=metadata.get("uid", ""),
        revision=(revision, metadata[revision]) if revision in metadata else None,
        created=datetime.fromisoformat(created) if created else None,
        managers=tuple(filter(None, (_manager(entry, kind) for entry in metadata.get("managedFields") or ()))),
        controller=_controller(item),
        deployer=deployer_of(item),
    )


def _controller(item: KubeObject) -> str:
    """Return "KIND NAME" of an object's source. Calico's operator marks its IP pools with only a label."""
    is_of_calico = (item["metadata"].get("labels") or {}).get("app.kubernetes.io/managed-by") == "tigera-operator"
    return " ".join(controller_of(item)).strip() or ("Installation default" if is_of_calico else "")


def masked(content: Mapping[str, Any]) -> dict[str, Any]:
    """Return a document with its credentials masked, also those that only the name of a field or variable reveals."""
    return dict(_masked(json.loads(redact(json.dumps(content))), ""))


def _masked(value: Any, name: str) -> Any:
    if isinstance(value, dict):
        return {key: _masked(part, str(value.get("name")) if key == "value" else key) for key, part in value.items()}
    if isinstance(value, list):
        return [_masked(entry, "") for entry in value]
    if isinstance(value, str) and value:
        return MASK if _is_credential(name) else redact_log(value)
    return value


@lru_cache(maxsize=1024)
def _is_credential(name: str) -> bool:
    return is_credential_name(name) or MASK in redact_log(json.dumps([{name: "x"}, {"name": name, "value": "x"}]))


def _content(item: KubeObject, kind: Kind) -> KubeObject:
    metadata = {key: value for key, value in item["metadata"].items() if key in ("labels", "annotations")}
    if kind is NODE and "annotations" in metadata:
        metadata["annotations"] = {
            key: value for key, value in metadata["annotations"].items() if key in NODE_ANNOTATIONS
        }
    content = {"metadata": metadata}
    if kind.selection is not Selection.LABELS:
        content |= {key: part for key, part in item.items() if key not in ("apiVersion", "kind", "metadata", "status")}
    if kind.group == CALICO_GROUP and (content.get("spec") or {}).get("tier") == _DEFAULT_TIER:
        content["spec"] = {key: value for key, value in content["spec"].items() if key != "tier"}
    return dict(_cleaned(content, ""))


def _cleaned(value: Any, field: str) -> Any:
    if isinstance(value, list):
        return [_cleaned(entry, "") for entry in value]
    if isinstance(value, dict) and field in ("data", "binaryData"):
        # No pattern finds a credential in binary data, and operators renew their bundles of CAs. The mask, unlike an
        # omission, keeps an undo from creating the ConfigMap without them.
        return {key: MASK if field != "data" or _CERTIFICATE in str(part) else part for key, part in value.items()}
    if not isinstance(value, dict):
        return value
    return {key: _cleaned(part, key) for key, part in value.items() if not _is_ignored(field, key, part)}


def _is_ignored(field: str, key: str, value: Any) -> bool:
    if field in ("labels", "annotations"):
        return bool(IGNORED_METADATA.search(key)) or len(str(value)) > _MAX_ANNOTATION
    return value is None or (field, key) == ("metadata", "creationTimestamp")


def _manager(entry: KubeObject, kind: Kind) -> Manager | None:
    fields = entry.get("fieldsV1") or {}
    if kind.selection is Selection.LABELS:
        fields = {"f:metadata": fields["f:metadata"]} if "f:metadata" in fields else {}
    if entry.get("subresource") == "status" or not fields.keys() - {"f:status"}:
        return None
    time = datetime.fromisoformat(entry["time"]) if entry.get("time") else None
    return Manager(entry.get("manager", ""), time, fields, entry.get("subresource", ""))


def with_direct_writers(served: StoredObject, custom_resource: StoredObject) -> StoredObject:
    """Add the managers that bypass Calico's API server, as calicoctl does. Only the custom resource has them.

    There, the API server itself is the manager of all that it relays.
    """
    times = [manager.time for manager in served.managers if manager.time]
    direct = (
        manager
        for manager in custom_resource.managers
        if manager.time and all(abs(manager.time - time) > _RELAY_TIME for time in times)
    )
    return replace(served, managers=(*served.managers, *direct))


def stored_policies(policies: Policies, plan: Plan, read_at: datetime) -> Objects:
    """Return the policies of a run that has stored no other objects, as that of meshproof 0.3.0 has not."""
    is_pod = is_pod_address(policies, plan)
    objects = (
        store(json.loads(policy.document), policy.region, kind, policy.api_version, Purpose.POLICY)
        for policy in policies.objects
        if (kind := KINDS.get((group_of(policy.api_version), policy.kind)))
    )
    names = tuple(sorted({kind.name for kind in POLICIES}))
    unread = tuple(Unread(ObjectKey(gap.region, "", "", "", ""), FAILED_REQUEST) for gap in policies.gaps_in("objects"))
    return Objects(read_at, tuple(with_pod_addresses(stored, is_pod) for stored in objects), names, unread=unread)


def is_pod_address(policies: Policies, plan: Plan) -> Callable[[IPv4Address], bool]:
    """Return a predicate for the addresses that a controller may add to, or remove from, a policy's address list.

    They are the addresses of test pods, deleted pods and pods that have a policy role.
    """
    roles = plan.policy.roles if plan.policy else ()
    known = {pod.address: not pod.host_network and any(map(pod.has_role, roles)) for pod in policies.endpoints}
    known |= {address: True for address in policies.transient if isinstance(address, IPv4Address)}
    only_pods = [cidr for cidr in plan.pod_cidrs if not any(map(cidr.overlaps, plan.node_cidrs))]
    return lambda address: known.get(address, any(address in cidr for cidr in only_pods))


def with_pod_addresses(stored: StoredObject, is_pod: Callable[[IPv4Address], bool]) -> StoredObject:
    """Return a policy object with its `pod_addresses`, by the predicate of `is_pod_address`."""

    def entries(value: Any) -> Iterator[str]:
        for part in value.values() if isinstance(value, dict) else value if isinstance(value, list) else ():
            host = host_entry(part) if isinstance(value, list) else ""
            address = parse_ipv4(host.removesuffix("/32"))
            yield from [host] if address and is_pod(address) else entries(part)

    return replace(stored, pod_addresses=tuple(entries(stored.content))) if stored.purpose is Purpose.POLICY else stored
