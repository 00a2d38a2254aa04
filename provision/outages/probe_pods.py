"""Delete the probe pods of a run that was killed. Its Services and policies are garbage-collected with them."""

from __future__ import annotations

from dataclasses import dataclass
from http import HTTPStatus
from typing import ClassVar

from analysis.core.fleet import ClusterHandle
from kube.labels import OWNED, ROLE, RUN, churn_prefix
from provision.outages import OutageError
from provision.outages.api import connected
from provision.outages.replicas import pods_of


@dataclass(frozen=True)
class ProbePods:
    """The remedy for the probe pods in one cluster, whatever their namespace.

    Attributes:
        run: the value of their run label.
    """

    kind: ClassVar[str] = "probe-pods"

    region: str
    kubeconfig: str
    context: str
    run: str

    def apply(self) -> str:
        """Delete them. Raises OutageError."""
        with connected(ClusterHandle(self.region, self.kubeconfig, self.context)) as api:
            found = (pod["metadata"] for pod in api.get("/api/v1/pods", labelSelector=f"{OWNED}=true,{ROLE}")["items"])
            pods = [pod for pod in found if self._covers(pod["labels"].get(RUN, "")) and "deletionTimestamp" not in pod]
            for pod in pods:
                try:
                    api.delete(f"{pods_of(pod['namespace'])}/{pod['name']}")
                except OutageError as error:
                    if not error.observed.startswith(str(HTTPStatus.NOT_FOUND.value)):
                        raise
        return f"{self.region}: {len(pods)} probe pods deleted"

    def _covers(self, run: str) -> bool:
        return run == self.run or run.startswith(churn_prefix(self.run))
