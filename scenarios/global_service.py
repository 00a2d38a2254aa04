"""Create a global (Cilium) or federated (Calico) Service and observe changes to its backends."""

from __future__ import annotations

from typing import TYPE_CHECKING

from analysis.core.formatting import count

if TYPE_CHECKING:
    from kube.cluster import Cluster
    from probes.runtime.mesh import Mesh
    from probes.runtime.probe_pods import ProbePod, ProbeSet
    from scenarios.pod_churn import Churn, Condition


class SpanningService:
    """A Service with the same name in every cluster, backed by probe pods."""

    def __init__(self, mesh: Mesh, probe_set: ProbeSet, churn: Churn) -> None:
        from probes.observers import SPANNING
        from probes.observers.control_plane.global_service import OwnService

        self._mesh = mesh
        self._standing = probe_set
        self._churn = churn
        self._service = OwnService(SPANNING[mesh.fleet.plan.cni])

    def is_declared(self, region: str) -> bool:
        """Create the Service, backed by churn pods in `region` and by the run's probe pods elsewhere.

        Return whether this succeeded in every cluster. Failures are recorded as gaps.
        """
        from probes.observers.control_plane.global_service import declare_service

        run_labels = {region: self._churn.run}
        self._service = declare_service(self._mesh, self._standing, self._service.kind, run_labels)
        for gap in self._service.gaps:
            self._churn.miss(gap.region, gap.subject, gap.error)
        return not self._service.gaps

    def has_behind(self, pod: ProbePod) -> Condition:
        """Return a condition: the observer's node lists `pod` as a backend."""

        def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            backends = self._service.backends(cluster, observer)
            return pod.address in backends, f"{count(len(backends), 'backend')} listed"

        return condition

    def loses_connections(self, pod: ProbePod) -> Condition:
        """Return a condition: a connection fails in a batch large enough to hit `pod` if it is still a backend."""
        from probes.observers.control_plane.global_service import WITHIN, lost_connections
        from probes.runtime.agent_client import ask_probe

        backends = (*self._churn.standing(on_host=False, outside=pod.region), pod)

        def condition(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            operation = {"op": "probe", "batches": [self._service.connections(observer, backends)]}
            (batch,) = ask_probe(cluster, observer, operation, within=WITHIN)["batches"]
            lost = lost_connections(batch)
            return bool(lost), f"{len(lost)} of {batch['count']}: {lost[0]}" if lost else ""

        return condition

    def close(self) -> None:
        """Delete the Service from every cluster."""
        from probes.observers.control_plane.global_service import withdraw_service

        withdraw_service(self._mesh, self._service)
