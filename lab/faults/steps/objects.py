"""Steps that edit Kubernetes objects, and conditions on those objects."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from lab.boot.seed import PAUSE_IMAGE
from lab.faults.model import Confirm, Control, FaultError
from lab.topology import LabNode

PODS = "/api/v1/namespaces/default/pods"
SERVICES = "/api/v1/namespaces/default/services"


def object_says(region: str, path: str, keys: Sequence[str], value: object) -> Confirm:
    """The API shows that value in the object, at the end of that chain of keys."""

    def confirm(control: Control) -> bool:
        found: Any = control.get(region, path)
        for key in keys:
            found = found.get(key) if isinstance(found, dict) else None
        return bool(found == value)

    return confirm


def object_is_there(region: str, path: str) -> Confirm:
    """The API has the object."""
    return lambda control: control.get(region, path) is not None


def object_is_gone(region: str, path: str) -> Confirm:
    """The API has no such object."""
    return lambda control: control.get(region, path) is None


Values = Mapping[str, bytes]
"""The contents of a Secret."""


@dataclass(frozen=True)
class SecretChanged:
    """Other contents for a Secret.

    Attributes:
        region: where.
        path: the Secret's.
        change: from its values, and power over the lab, to those that are to be other; a value of None is taken out.
    """

    region: str
    path: str
    change: Callable[[Values, Control], Mapping[str, bytes | None]]

    def apply(self, control: Control) -> dict[str, Any]:
        """Write the new values and remember the old Secret."""
        before = control.get(self.region, self.path)
        if before is None:
            raise FaultError(f"{self.region}: there is no Secret {self.path} to change")
        fresh = self.change(secret_values(control, self.region, self.path), control)
        data = {key: None if value is None else b64encode(value).decode() for key, value in fresh.items()}
        control.patch(self.region, self.path, {"data": data})
        return before

    def heal(self, control: Control, memory: dict[str, Any]) -> None:
        """Put the old Secret back."""
        control.replace(self.region, self.path, memory)


def secret_values(control: Control, region: str, path: str) -> dict[str, bytes]:
    """The values of a Secret; none when there is no such Secret."""
    found = control.get(region, path) or {}
    return {key: b64decode(value) for key, value in (found.get("data") or {}).items()}


def secret_says(region: str, path: str, key: str, text: bytes) -> Confirm:
    """That value of the Secret has the text in it."""
    return lambda control: text in secret_values(control, region, path).get(key, b"")


@dataclass(frozen=True)
class Edited:
    """A change of an object that depends on what it says: `change` makes a merge patch from it."""

    region: str
    path: str
    change: Callable[[dict[str, Any]], dict[str, Any]]

    def apply(self, control: Control) -> dict[str, Any]:
        """Change it and remember what it was."""
        before = control.get(self.region, self.path)
        if before is None:
            raise FaultError(f"{self.region}: there is no {self.path} to change")
        control.patch(self.region, self.path, self.change(before))
        return before

    def heal(self, control: Control, memory: dict[str, Any]) -> None:
        """Put it back as it was."""
        control.replace(self.region, self.path, memory)


def retagged(region: str, path: str, tag: str) -> Edited:
    """Another version of what a workload runs: the tag of all its images."""

    def change(container: dict[str, Any]) -> dict[str, Any]:
        return {"image": f"{container['image'].rpartition(':')[0]}:{tag}"}

    return Edited(region, path, lambda workload: _containers(workload, change))


def started_without(region: str, path: str, name: str, *options: str) -> Edited:
    """A workload of which one container's command lacks those options, whatever their values."""

    def change(container: dict[str, Any]) -> dict[str, Any]:
        if container["name"] != name:
            return {}
        return {"command": [word for word in container["command"] if word.partition("=")[0] not in options]}

    return Edited(region, path, lambda workload: _containers(workload, change))


def _containers(workload: dict[str, Any], change: Callable[[dict[str, Any]], dict[str, Any]]) -> dict[str, Any]:
    """A merge patch that changes every container of a workload."""
    containers = [each | change(each) for each in workload["spec"]["template"]["spec"]["containers"]]
    return {"spec": {"template": {"spec": {"containers": containers}}}}


def runs_image_with_tag(region: str, path: str, tag: str) -> Confirm:
    """All pods that the workload wants are of the new version and ready."""

    def confirm(control: Control) -> bool:
        found = control.get(region, path) or {}
        selector = found["spec"]["selector"]["matchLabels"].items()
        pods = (control.get(region, f"/api/v1/namespaces/{found['metadata']['namespace']}/pods") or {}).get("items", ())
        states = [
            (pod.get("status") or {}).get("containerStatuses") or ()
            for pod in pods
            if selector <= (pod["metadata"].get("labels") or {}).items()
        ]
        return bool(states) and all(
            state and all(each["ready"] and each["image"].endswith(f":{tag}") for each in state) for state in states
        )

    return confirm


def stray_pod(node: LabNode, name: str, **metadata: Any) -> dict[str, Any]:
    """A pod that is bound to a node and does nothing."""
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, **metadata},
        "spec": {
            "nodeName": node.name,
            "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "pause", "image": PAUSE_IMAGE}],
        },
    }
