"""Delete the probe pods of a run that was killed. Its Services and policies are garbage-collected with them."""

from dataclasses import dataclass
from http import HTTPStatus
from typing import ClassVar

from meshproof.kube.errors import suppress_status
from meshproof.kube.labels import OWNED, ROLE, RUN, churn_prefix
from meshproof.kube.node_statuses import delete_abandoned
from meshproof.kube.owners import delete_owner
from meshproof.model.fleet import ClusterHandle
from meshproof.provision.connection import connected
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.replicas import pods_path


@dataclass(frozen=True)
class DeleteProbePods:
    """The rollback for the probe pods with this `run` label, in all namespaces of one cluster."""

    kind: ClassVar[str] = "probe-pods"

    region: str
    kubeconfig: str
    context: str
    run: str

    def apply(self) -> str:
        """Delete the pods, and any CalicoNodeStatus that a killed run has left. Raises OutageError."""
        with connected(ClusterHandle(self.region, self.kubeconfig, self.context), OutageError) as api:
            candidates = (pod["metadata"] for pod in api.items("/api/v1/pods", labelSelector=f"{OWNED}=true,{ROLE}"))
            pods = [
                pod for pod in candidates if self._covers(pod["labels"].get(RUN, "")) and "deletionTimestamp" not in pod
            ]
            for pod in pods:
                api.delete(f"{pods_path(pod['namespace'])}/{pod['name']}")
            for namespace in {pod["namespace"] for pod in pods}:
                delete_owner(api, namespace, self.run)
            with suppress_status(HTTPStatus.FORBIDDEN):  # an account that may not list them has created none
                delete_abandoned(api)
        return f"{self.region}: {len(pods)} probe pods deleted"

    def _covers(self, run: str) -> bool:
        return run == self.run or run.startswith(churn_prefix(self.run))
