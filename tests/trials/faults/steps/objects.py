"""Steps that edit Kubernetes objects, and conditions on those objects."""

from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from meshproof.lab.admin import FaultError, LabAdmin
from meshproof.lab.cluster.manifests import PAUSE_IMAGE
from meshproof.lab.topology import LabNode
from meshproof.model.quantity import parse_quantity
from tests.trials.faults.model import Confirm, Create, Patch, Step
from tests.trials.faults.steps.node import node_path

PODS = "/api/v1/namespaces/default/pods"
SERVICES = "/api/v1/namespaces/kube-system/services"


def field_equals(region: str, path: str, keys: Sequence[str], value: object) -> Confirm:
    """Return a condition that a field of the Kubernetes object at the API path `path` equals `value`.

    `keys` lead to the field, such as ("status", "phase"). A missing field equals None.
    """

    def confirm(admin: LabAdmin) -> bool:
        current: Any = admin.get(region, path)
        for key in keys:
            current = current.get(key) if isinstance(current, dict) else None
        return bool(current == value)

    return confirm


def all_of(*confirms: Confirm) -> Confirm:
    """Return a condition that holds if every condition in `confirms` holds."""
    return lambda admin: all(confirm(admin) for confirm in confirms)


def create_service(region: str, name: str, annotations: Mapping[str, str], **spec: Any) -> Create:
    """Return a step that creates a Service for port 80 in the `kube-system` namespace, which is part of the mesh."""
    metadata = {"name": name, "annotations": dict(annotations)}
    manifest = {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 80}], **spec}}
    return Create(region, SERVICES, manifest)


SecretData = Mapping[str, bytes]
"""The decoded data of a Secret."""


@dataclass(frozen=True)
class EditSecret:
    """Edit a Secret. `change` maps its decoded data to the keys to set; a value of None deletes the key."""

    region: str
    path: str
    change: Callable[[SecretData, LabAdmin], Mapping[str, bytes | None]]

    def apply(self, admin: LabAdmin) -> dict[str, Any]:
        """Patch the Secret and return its previous content."""
        updates = self.change(read_secret(admin, self.region, self.path), admin)
        data = {key: None if value is None else b64encode(value).decode() for key, value in updates.items()}
        return Patch(self.region, self.path, {"data": data}).apply(admin)

    def heal(self, admin: LabAdmin, saved: dict[str, Any]) -> None:
        """Restore the Secret."""
        admin.replace(self.region, self.path, saved)


def read_secret(admin: LabAdmin, region: str, path: str) -> dict[str, bytes]:
    """Return the decoded data of a Secret, or {} if it does not exist."""
    secret = admin.get(region, path) or {}
    return {key: b64decode(value) for key, value in (secret.get("data") or {}).items()}


@dataclass(frozen=True)
class EditObject:
    """Edit an object with the merge patch that `change` computes from its current content."""

    region: str
    path: str
    change: Callable[[dict[str, Any]], dict[str, Any]]

    def apply(self, admin: LabAdmin) -> dict[str, Any]:
        """Patch the object and return its previous content. Raises FaultError."""
        before = admin.get(self.region, self.path)
        if before is None:
            raise FaultError(f"{self.region}: cannot edit {self.path}: not found")
        admin.patch(self.region, self.path, self.change(before))
        if admin.get(self.region, self.path) == before:
            raise FaultError(f"{self.region}: the edit does not change {self.path}")
        return before

    def heal(self, admin: LabAdmin, saved: dict[str, Any]) -> None:
        """Restore the object."""
        admin.replace(self.region, self.path, saved)


@dataclass(frozen=True)
class SyncVolumes:
    """A fault step that applies `change` to a ConfigMap or Secret, and makes the pods that mount it see it at once.

    It annotates the pods at the API path `pods`, because a kubelet updates a pod's volumes when the pod changes, and
    otherwise only about once a minute.
    """

    region: str
    pods: str
    change: Step

    def apply(self, admin: LabAdmin) -> Any:
        """Apply the wrapped step, annotate the pods so that their volumes refresh, and return the step's state."""
        saved = self.change.apply(admin)
        self._annotate(admin, "applied")
        return saved

    def heal(self, admin: LabAdmin, saved: Any) -> None:
        """Revert the wrapped step, and remove the pods' annotation so that their volumes refresh."""
        self.change.heal(admin, saved)
        self._annotate(admin, None)

    def _annotate(self, admin: LabAdmin, value: str | None) -> None:
        for path in item_paths(admin, self.region, self.pods):
            admin.patch(self.region, path, {"metadata": {"annotations": {"meshproof/fault": value}}})


def item_paths(admin: LabAdmin, region: str, collection: str) -> list[str]:
    """Return the API paths of the objects in a namespaced collection, whose path may have a selector."""
    items = (admin.get(region, collection) or {})["items"]
    return [f"{collection.partition('?')[0]}/{item['metadata']['name']}" for item in items]


def set_image_tag(region: str, path: str, tag: str) -> EditObject:
    """Return a step that sets the tag of all images of a workload."""

    def change(container: dict[str, Any]) -> dict[str, Any]:
        return {"image": f"{container['image'].rpartition(':')[0]}:{tag}"}

    return EditObject(region, path, lambda workload: _patch_containers(workload, change))


def set_container_fields(region: str, path: str, **fields: Any) -> EditObject:
    """Return a step that replaces fields in all containers of a workload."""
    return EditObject(region, path, lambda workload: _patch_containers(workload, lambda _container: fields))


def remove_options(region: str, path: str, name: str, *options: str) -> EditObject:
    """Return a step that removes options from the command of a workload's container `name`."""

    def change(container: dict[str, Any]) -> dict[str, Any]:
        if container["name"] != name:
            return {}
        return {"command": [arg for arg in container["command"] if arg.partition("=")[0] not in options]}

    return EditObject(region, path, lambda workload: _patch_containers(workload, change))


def _patch_containers(workload: dict[str, Any], change: Callable[[dict[str, Any]], dict[str, Any]]) -> dict[str, Any]:
    containers = [container | change(container) for container in workload["spec"]["template"]["spec"]["containers"]]
    return {"spec": {"template": {"spec": {"containers": containers}}}}


def pause_pod(node: LabNode, name: str, **metadata: Any) -> dict[str, Any]:
    """Return the manifest of a pause pod bound to a node."""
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


FREE_MILLICORES = 300


@dataclass(frozen=True)
class FillCpu:
    """A fault step that creates a pod, named after the node, to reserve all its free CPU except `FREE_MILLICORES`."""

    node: LabNode

    def apply(self, admin: LabAdmin) -> None:
        """Create a pause pod that requests all of the node's free CPU except `FREE_MILLICORES`."""
        region = self.node.region
        pods = (admin.get(region, f"/api/v1/pods?fieldSelector=spec.nodeName={self.node.name}") or {})["items"]
        requests = (
            container["resources"].get("requests", {}) for pod in pods for container in pod["spec"]["containers"]
        )
        allocatable = (admin.get(region, node_path(self.node)) or {})["status"]["allocatable"]["cpu"]
        free = parse_quantity(allocatable) - sum(parse_quantity(request.get("cpu", 0)) for request in requests)
        pod = pause_pod(self.node, self.node.name)
        pod["spec"]["containers"][0]["resources"] = {"requests": {"cpu": f"{int(free * 1000) - FREE_MILLICORES}m"}}
        admin.create(region, PODS, pod)

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the pause pod that reserves the node's CPU."""
        admin.delete(self.node.region, f"{PODS}/{self.node.name}")

    def is_active(self, admin: LabAdmin) -> bool:
        """Return whether the pause pod that reserves the node's CPU is Running."""
        return field_equals(self.node.region, f"{PODS}/{self.node.name}", ("status", "phase"), "Running")(admin)


@dataclass(frozen=True)
class RestartPod:
    """Delete a pod, so that its controller recreates it."""

    region: str
    path: str

    def apply(self, admin: LabAdmin) -> None:
        """Delete the pod."""
        admin.delete(self.region, self.path)

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Do nothing: the new pod recovers when the other steps are reverted."""
