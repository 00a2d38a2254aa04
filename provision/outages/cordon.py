"""Plan to cordon a node. An annotation tells this cordon from an administrator's."""

from dataclasses import dataclass
from typing import ClassVar

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.model.fleet import ClusterHandle
from meshproof.provision.connection import connected
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.guard import OutageSteps

NODES = "/api/v1/nodes"
CORDONED = "meshproof/cordoned"


@dataclass(frozen=True)
class UncordonNode:
    """The rollback for a cordoned node."""

    kind: ClassVar[str] = "schedulable"

    region: str
    kubeconfig: str
    context: str
    node: str

    def apply(self) -> str:
        """Uncordon the node if a run has cordoned it. Raises OutageError."""
        subject = f"{self.region}: node {self.node}"
        with connected(ClusterHandle(self.region, self.kubeconfig, self.context), OutageError) as api:
            if CORDONED not in (_read_node(api, self.node)["metadata"].get("annotations") or {}):
                return f"{subject} is not cordoned by a run"
            changes = {"metadata": {"annotations": {CORDONED: None}}, "spec": {"unschedulable": None}}
            api.patch(f"{NODES}/{self.node}", changes)
        return f"{subject} uncordoned"


def plan_cordon(handle: ClusterHandle, node: str) -> OutageSteps:
    """Plan to cordon a node, unless it is cordoned already. The rollback needs the same permission as the cordon."""

    def inject() -> tuple[()]:
        with connected(handle, OutageError) as api:
            if _read_node(api, node)["spec"].get("unschedulable"):
                raise OutageError(
                    "the node is already cordoned",
                    where=f"{handle.region}: node {node}",
                    cause="a drain is in progress",
                    remedy=f"try again later, or kubectl --context {handle.context} uncordon {node}",
                )
            changes = {"metadata": {"annotations": {CORDONED: "true"}}, "spec": {"unschedulable": True}}
            api.patch(f"{NODES}/{node}", changes)
        return ()

    return OutageSteps((UncordonNode(handle.region, handle.kubeconfig, handle.context, node),), inject)


def _read_node(api: Cluster, node: str) -> KubeObject:
    """Return the Node; an empty one if it does not exist. The verifier may list nodes, but not get them."""
    nodes = api.get(NODES, fieldSelector=f"metadata.name={node}")["items"]
    return dict(nodes[0]) if nodes else {"metadata": {}, "spec": {}}
