"""A service that spans the clusters, behind which a check has pods come and go."""

from __future__ import annotations

from typing import TYPE_CHECKING

from analysis.core.formatting import count

if TYPE_CHECKING:
    from kube.cluster import Cluster
    from probes.runtime.mesh import Mesh
    from probes.runtime.probe_pods import ProbePod, ProbeSet
    from scenarios.pod_churn import Churn, Look


class SpanningService:
    """A service of the same name in every cluster, as it is seen by standing probes."""

    def __init__(self, mesh: Mesh, probe_set: ProbeSet, churn: Churn) -> None:
        from probes.observers import SPANNING
        from probes.observers.control_plane.global_service import OwnService

        self._mesh = mesh
        self._standing = probe_set
        self._churn = churn
        self._service = OwnService(SPANNING[mesh.fleet.plan.cni])

    def is_declared(self, region: str) -> bool:
        """Have it in every cluster, with the check's own pods behind it in that region and standing ones in the others.

        Where a cluster does not let us, that is written down.
        """
        from probes.observers.control_plane.global_service import declare_service

        newcomers = {region: self._churn.run}
        self._service = declare_service(self._mesh, self._standing, self._service.kind, newcomers)
        for gap in self._service.gaps:
            self._churn.miss(gap.region, gap.subject, gap.error)
        return not self._service.gaps

    def has_behind(self, pod: ProbePod) -> Look:
        """Whether that pod is behind it by what is known on the observer's node."""

        def look(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            known = self._service.backends(cluster, observer)
            return pod.address in known, f"{count(len(known), 'backend')} known there"

        return look

    def loses_connections(self, pod: ProbePod) -> Look:
        """Whether nobody answers some of so many connections that one would go to that pod if it were behind it."""
        from probes.observers.control_plane.global_service import WITHIN, lost_connections
        from probes.runtime.agent_client import ask_probe

        behind = (*self._churn.standing(on_host=False, outside=pod.region), pod)

        def look(cluster: Cluster, observer: ProbePod) -> tuple[bool, str]:
            operation = {"op": "probe", "batches": [self._service.connections(observer, behind)]}
            (batch,) = ask_probe(cluster, observer, operation, within=WITHIN)["batches"]
            lost = lost_connections(batch)
            return bool(lost), f"{len(lost)} of {batch['count']}: {lost[0]}" if lost else ""

        return look

    def close(self) -> None:
        """Remove it."""
        from probes.observers.control_plane.global_service import withdraw_service

        withdraw_service(self._mesh, self._service)
