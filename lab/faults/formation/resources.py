"""Faults in the database's Kubernetes resources (DB-FORM): images, storage, capacity, PDBs, namespaces and RBAC.

All are latent: the database keeps serving.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from analysis.core.layer import Layer
from analysis.core.plan import DatabasePlan
from analysis.formation.members import database_of
from lab.cluster.manifests import PAUSE_IMAGE
from lab.cluster.manifests import STORAGE_CLASS
from lab.faults.expectations import TLS_PROBES
from lab.faults.model import Control, Create, Delete, Fault, FaultError, Patch
from lab.faults.steps.database import database_fault, pdb_path
from lab.faults.steps.objects import EditObject, field_equals, object_exists, object_is_absent
from lab.cluster.manifests import DEFAULT_CLASS
from lab.topology import LabRegion, LabTopology

PODS = "/api/v1/namespaces/default/pods"


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the faults in the database's Kubernetes resources."""
    first, second, *_ = lab.regions
    plan = database_of(lab.plan)
    return (
        _image_differs(plan, second),
        _no_default_class(first),
        _two_on_a_node(plan, second),
        _no_capacity(second),
        _pdb_missing(plan, first),
        _pdb_selects_no_pods(plan, second),
        _namespace_in_wrong_cluster(plan, first, second),
        _binding_wrong_namespace(plan, second),
    )


def _image_differs(plan: DatabasePlan, region: LabRegion) -> Fault:
    path = f"/apis/apps/v1/namespaces/{plan.namespace(region.name)}/statefulsets/{plan.service}"

    def change_image(stateful_set: dict[str, Any]) -> dict[str, Any]:
        container = stateful_set["spec"]["template"]["spec"]["containers"][0]
        changed = container | {"image": f"{container['image']}-rc.1"}
        return {"spec": {"updateStrategy": {"type": "OnDelete"}, "template": {"spec": {"containers": [changed]}}}}

    return database_fault(
        "database-image-differs",
        f"the StatefulSet in {region.name} specifies a different image from the other regions",
        "DB-FORM-009",
        EditObject(region.name, path, change_image),
        confirm=field_equals(region.name, path, ("spec", "updateStrategy", "type"), "OnDelete"),
    )


def _no_default_class(region: LabRegion) -> Fault:
    path = f"/apis/storage.k8s.io/v1/storageclasses/{STORAGE_CLASS}"
    patch = {"metadata": {"annotations": {DEFAULT_CLASS: "false"}}}
    return database_fault(
        "database-no-default-class",
        f"{region.name} has no default StorageClass",
        "DB-FORM-016",
        Patch(region.name, path, patch),
        confirm=field_equals(region.name, path, ("metadata", "annotations", DEFAULT_CLASS), "false"),
    )


@dataclass(frozen=True)
class CreateColocatedPod:
    """Create an idle pod with the image and node of a database pod. No Service selects it.

    Attributes:
        pods: API path of the namespace's pods.
        existing: name of the database pod.
        name: name of the new pod.
    """

    region: str
    pods: str
    existing: str
    name: str

    def apply(self, control: Control) -> None:
        """Create the pod."""
        existing = control.get(self.region, f"{self.pods}/{self.existing}")
        if existing is None:
            raise FaultError(f"{self.region}: pod {self.existing} not found")
        image = existing["spec"]["containers"][0]["image"]
        container = {"name": "cockroachdb", "image": image, "command": ["sleep", "infinity"]}
        manifest = {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": self.name, "namespace": existing["metadata"]["namespace"]},
            "spec": {
                "nodeName": existing["spec"]["nodeName"],
                "containers": [container],
                "terminationGracePeriodSeconds": 0,
            },
        }
        control.create(self.region, self.pods, manifest)

    def heal(self, control: Control, saved: None) -> None:
        """Delete the pod."""
        control.delete(self.region, f"{self.pods}/{self.name}")


def _two_on_a_node(plan: DatabasePlan, region: LabRegion) -> Fault:
    pods = f"/api/v1/namespaces/{plan.namespace(region.name)}/pods"
    name = f"{plan.service}-{plan.replicas}"
    return database_fault(
        "database-two-on-a-node",
        f"two database pods of {region.name} are on the same node",
        "DB-FORM-015",
        CreateColocatedPod(region.name, pods, f"{plan.service}-0", name),
        confirm=object_exists(region.name, f"{pods}/{name}"),
        # The extra pod has no DNS record and no listener.
        follows=TLS_PROBES | {"DB-FORM-020", "NET-DNS-008", "NET-DNS-019"},
        layer=Layer.HYGIENE,
    )


def _no_capacity(region: LabRegion) -> Fault:
    hogs = [_cpu_hog(node.name) for node in region.nodes]
    return database_fault(
        "database-no-capacity",
        f"CPU requests exceed the allocatable capacity of every node in {region.name}",
        "DB-FORM-017",
        *(Create(region.name, PODS, hog) for hog in hogs),
        confirm=lambda control: all(
            (control.get(region.name, f"{PODS}/{hog['metadata']['name']}") or {}).get("status", {}).get("phase")
            == "Running"
            for hog in hogs
        ),
        follows=frozenset({"NET-UNDR-019"}),
        layer=Layer.UNDERLAY,
    )


def _cpu_hog(node: str) -> dict[str, Any]:
    container = {"name": "hog", "image": PAUSE_IMAGE, "resources": {"requests": {"cpu": "1000"}}}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": f"hog-{node}", "namespace": "default"},
        "spec": {"nodeName": node, "containers": [container], "terminationGracePeriodSeconds": 0},
    }


def _pdb_missing(plan: DatabasePlan, region: LabRegion) -> Fault:
    path = pdb_path(plan, region)
    return database_fault(
        "database-pdb-missing",
        f"the database in {region.name} has no PodDisruptionBudget",
        "DB-FORM-020",
        Delete(region.name, path),
        confirm=object_is_absent(region.name, path),
        layer=Layer.HYGIENE,
    )


def _pdb_selects_no_pods(plan: DatabasePlan, region: LabRegion) -> Fault:
    path, keys = pdb_path(plan, region), ("spec", "selector", "matchLabels", "app")
    patch = {"spec": {"selector": {"matchLabels": {"app": "cockroach"}}}}
    return database_fault(
        "database-pdb-selects-no-pods",
        f"the PodDisruptionBudget in {region.name} selects no database pod",
        "DB-FORM-020",
        Patch(region.name, path, patch),
        confirm=field_equals(region.name, path, keys, "cockroach"),
        layer=Layer.HYGIENE,
    )


def _namespace_in_wrong_cluster(plan: DatabasePlan, region: LabRegion, other: LabRegion) -> Fault:
    name = plan.namespace(other.name)
    manifest = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}
    return database_fault(
        "database-namespace-in-wrong-cluster",
        f"the namespace {name} also exists in {region.name}",
        "DB-FORM-021",
        Create(region.name, "/api/v1/namespaces", manifest),
        confirm=object_exists(region.name, f"/api/v1/namespaces/{name}"),
    )


def _binding_wrong_namespace(plan: DatabasePlan, region: LabRegion) -> Fault:
    """Bind the ServiceAccount of the namespace `default`, as the unmodified upstream manifests do."""
    namespace, account = plan.namespace(region.name), plan.service_account
    path = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}/rolebindings/{account}"
    subjects = [{"kind": "ServiceAccount", "name": account, "namespace": "default"}]
    return database_fault(
        "database-binding-wrong-namespace",
        f"the RoleBinding of the database in {region.name} names the namespace default",
        "DB-FORM-023",
        Patch(region.name, path, {"subjects": subjects}),
        confirm=field_equals(region.name, path, ("subjects",), subjects),
        layer=Layer.HYGIENE,
    )
