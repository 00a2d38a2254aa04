"""Faults in the database's Kubernetes resources (DB-FORM): images, placement, capacity and PDBs."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.lab.admin import LabAdmin
from meshproof.lab.topology import LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import DATABASE_POD_DOWN, TLS_PROBES, ids
from tests.trials.faults.model import Create, Delete, Fault, Patch
from tests.trials.faults.steps.database import NO_ROLLOUT, database_fault, stateful_set_path
from tests.trials.faults.steps.database_client import pod_path
from tests.trials.faults.steps.objects import EditObject, FillCpu, RestartPod, all_of, field_equals, pause_pod


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults in the database's Kubernetes resources."""
    second = lab.regions[1]
    plan = database_of(lab.plan)
    namespace, stateful_set, pod = (
        plan.namespace(second.name),
        stateful_set_path(plan, second),
        pod_path(plan, second.name),
    )
    yield database_fault(
        "database-image-differs",
        f"the StatefulSet in {second.name} specifies a different image from the other regions",
        "DB-FORM-009",
        EditObject(second.name, stateful_set, _change_image),
    )
    yield database_fault(
        "database-two-on-a-node",
        f"two database pods of {second.name} are on the same node",
        "DB-FORM-015",
        CreateColocatedPod(second.name, pod, f"{plan.service}-1"),
        # The extra pod has no DNS record and no listener.
        follows=TLS_PROBES | {"DB-FORM-020", "NET-DNS-006", "NET-DNS-007"},
        layer=Layer.HYGIENE,
    )
    client = pause_pod(second.nodes[-1], "backup")
    client["metadata"] |= {"namespace": namespace, "labels": {"app": plan.service}}
    pods = f"/api/v1/namespaces/{namespace}/pods"
    yield database_fault(
        "database-labels-on-another-pod",
        f"an idle pod in {second.name} has the label that the database's Services select",
        "DB-FORM-024",
        Create(second.name, pods, client),
        confirm=field_equals(second.name, f"{pods}/backup", ("status", "phase"), "Running"),
        layer=Layer.HYGIENE,
    )
    fills = [FillCpu(node) for node in second.nodes]
    yield database_fault(
        "database-no-capacity",
        f"other pods fill every node of {second.name} while its database is scaled down",
        "DB-FORM-017",
        Patch(second.name, stateful_set, {"spec": {"replicas": 0}}),
        RestartPod(second.name, pod),
        *fills,
        confirm=all_of(*(fill.is_active for fill in fills)),
        follows=DATABASE_POD_DOWN | ids("NET-DNS", 6, 7) | ids("NET-POD", 22, 23) | {"SEC-TLS-003"},
        layer=Layer.AVAILABILITY,
    )
    yield database_fault(
        "database-config-map-missing",
        f"the ConfigMap that the running database pod of {second.name} mounts was deleted",
        "DB-FORM-004",
        Delete(second.name, f"/api/v1/namespaces/{namespace}/configmaps/{plan.service}"),
    )
    budget = f"/apis/policy/v1/namespaces/{namespace}/poddisruptionbudgets/{plan.service}-budget"
    other_pods = {"selector": {"matchLabels": {"app": "cockroach"}}}
    for name, description, step in (
        (
            "too-permissive",
            "allows three unavailable pods",
            Patch(second.name, budget, {"spec": {"maxUnavailable": 3}}),
        ),
        ("missing", "was deleted", Delete(second.name, budget)),
        ("selects-no-pods", "selects none of its pods", Patch(second.name, budget, {"spec": other_pods})),
    ):
        summary = f"the PodDisruptionBudget of the database in {second.name} {description}"
        yield database_fault(f"database-pdb-{name}", summary, "DB-FORM-020", step, layer=Layer.HYGIENE)


def _change_image(stateful_set: dict[str, Any]) -> dict[str, Any]:
    """The patch also prevents a rollout: new pods could not start, because no node has the new image."""
    container = stateful_set["spec"]["template"]["spec"]["containers"][0]
    changed = container | {"image": f"{container['image']}-rc.1"}
    return {"spec": {**NO_ROLLOUT, "template": {"spec": {"containers": [changed]}}}}


@dataclass(frozen=True)
class CreateColocatedPod:
    """Create an idle pod with the image and node of the pod at the API path `existing`. No Service selects it."""

    region: str
    existing: str
    name: str

    def apply(self, admin: LabAdmin) -> str:
        """Create the pod and return its API path."""
        original, pods = (admin.get(self.region, self.existing) or {})["spec"], self.existing.rpartition("/")[0]
        container = {
            "name": "cockroachdb",
            "image": original["containers"][0]["image"],
            "command": ["sleep", "infinity"],
        }
        spec = {"nodeName": original["nodeName"], "containers": [container], "terminationGracePeriodSeconds": 0}
        admin.create(
            self.region, pods, {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": self.name}, "spec": spec}
        )
        return f"{pods}/{self.name}"

    def heal(self, admin: LabAdmin, saved: str) -> None:
        """Delete the pod."""
        admin.delete(self.region, saved)
