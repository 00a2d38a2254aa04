"""Simulate a node drain that affects only probe pods: cordon the node and schedule replacements."""

from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import Any

from meshproof.model import disruption
from meshproof.probes.preflight import denied_permissions
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.deploy import pod_path
from meshproof.probes.runtime.permissions import drain_rules
from meshproof.probes.runtime.probe_pods import ProbePod
from meshproof.provision.outages.cordon import plan_cordon
from meshproof.scenarios.disruptor import Disruptor
from meshproof.scenarios.pod_churn import PodChurn

BUILTIN_TAINT_PREFIX = "node.kubernetes.io/"
"""The prefix of the taints that Kubernetes manages, including the taint of a cordoned node."""


class NodeDrain:
    """Cordons nodes and schedules probe pods."""

    def __init__(self, clusters: Clusters, churn: PodChurn, disruptor: Disruptor) -> None:
        self._clusters = clusters
        self._disruptor = disruptor
        self._churn = churn

    def is_allowed(self, pod: ProbePod) -> bool:
        """Return whether RBAC permits draining the pod's node. Missing permissions are recorded as gaps."""
        missing = denied_permissions(self._clusters.cluster(pod.region), drain_rules(pod.namespace, pod.node))
        for rule in missing:
            reason = f"no permission to {rule}, needed {rule.purpose}; see `meshproof rbac --disruption`"
            self._churn.record_gap(pod.region, f"{pod.node}, drained", reason)
        return not missing

    def cordoned(self, region: str, node: str) -> AbstractContextManager[None]:
        """Return a context in which the node is unschedulable. Raises RequirementInconclusive."""
        steps = partial(plan_cordon, self._clusters.fleet.cluster(region), node)
        return self._disruptor.applied(disruption.CORDON_NODE, [region], steps)

    def schedule(self, region: str, node: str | None = None) -> ProbePod:
        """Start a probe pod through the scheduler, with an affinity for `node` if given.

        Raises:
            ProbeError: the pod did not become ready.
        """
        cluster = self._clusters.cluster(region)
        taints = {taint["key"] for item in cluster.items("/api/v1/nodes") for taint in item["spec"].get("taints") or ()}
        # By default a probe pod tolerates every taint, so it would ignore the cordon.
        tolerations = [
            {"key": key, "operator": "Exists"} for key in sorted(taints) if not key.startswith(BUILTIN_TAINT_PREFIX)
        ]
        pod = self._churn.start(region, "", tolerations=tolerations, affinity=_node_affinity(node) if node else {})
        return replace(pod, node=cluster.get(pod_path(pod))["spec"]["nodeName"])


def _node_affinity(node: str) -> dict[str, Any]:
    term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}
    return {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}
