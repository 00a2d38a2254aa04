"""A node that is drained of pods of ours: cordoned for a while, during which the scheduler finds other places."""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from provision.outages.cordon import node_cordoned

if TYPE_CHECKING:
    from probes.runtime.mesh import Mesh
    from probes.runtime.probe_pods import ProbePod
    from scenarios.pod_churn import Churn

CONDITIONS = "node.kubernetes.io/"
"""What taints begin with that Kubernetes itself gives to nodes, cordoned ones among them."""


class Drain:
    """Cordons nodes, and has the scheduler place pods."""

    def __init__(self, mesh: Mesh, churn: Churn) -> None:
        self._mesh = mesh
        self._churn = churn

    def is_allowed(self, pod: ProbePod) -> bool:
        """Whether the verifier may drain that pod's node, which not everybody lets it; if not, why is written down."""
        from probes.runtime.permissions import drain_rules
        from probes.runtime.preflight import lacking

        missing = lacking(self._mesh.cluster(pod.region), drain_rules(pod.namespace, pod.node))
        for rule in missing:
            reason = f"the verifier may not {rule}, needed {rule.purpose}; see `meshproof rbac --disruption`"
            self._churn.miss(pod.region, f"{pod.node}, drained", reason)
        return not missing

    def cordoned(self, region: str, node: str) -> AbstractContextManager[None]:
        """While this lasts, the node gets no new pods. Raises OutageError."""
        return node_cordoned(self._mesh.fleet, region, node)

    def place(self, region: str, node: str | None = None) -> ProbePod:
        """A new pod that runs where the scheduler puts it: on that node, or on any that it finds fit.

        Raises:
            ProbeError: it did not come to run.
        """
        from probes.runtime.deploy import pod_path

        cluster = self._mesh.cluster(region)
        taints = {taint["key"] for each in cluster.items("/api/v1/nodes") for taint in each["spec"].get("taints") or ()}
        # A probe bears all taints, a cordoned node's too.
        borne = [{"key": key, "operator": "Exists"} for key in sorted(taints) if not key.startswith(CONDITIONS)]
        pod = self._churn.start(region, "", tolerations=borne, affinity=_only_on(node) if node else {})
        return replace(pod, node=cluster.get(pod_path(pod))["spec"]["nodeName"])


def _only_on(node: str) -> dict[str, Any]:
    named = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}
    return {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [named]}}}
