"""Plan to cordon a node. An annotation tells this cordon from an administrator's."""

from dataclasses import dataclass
from secrets import token_hex
from typing import ClassVar

from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.transport import USER_AGENT
from meshproof.model.fleet import ClusterHandle
from meshproof.provision.connection import connected
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.guard import OutageSteps

NODES = "/api/v1/nodes"
CORDONED = "meshproof/cordoned"


@dataclass(frozen=True)
class UncordonNode:
    """The rollback for a cordoned node. `token` is the unique value with which the cordon annotated the Node."""

    kind: ClassVar[str] = "schedulable"

    region: str
    kubeconfig: str
    context: str
    node: str
    token: str

    def apply(self) -> str:
        """Uncordon the node if this run has cordoned it. Raises OutageError."""
        subject = f"{self.region}: node {self.node}"
        with connected(ClusterHandle(self.region, self.kubeconfig, self.context), OutageError) as api:
            metadata = _read_node(api, self.node)["metadata"]
            if metadata.get("annotations", {}).get(CORDONED) != self.token:
                return f"{subject} is not cordoned by this run"
            # The annotation outlasts an administrator's uncordon and cordon, but the field then has another manager.
            is_ours = any(
                entry["manager"] == USER_AGENT and "f:unschedulable" in entry["fieldsV1"].get("f:spec", {})
                for entry in metadata["managedFields"]
            )
            spec = {"unschedulable": None} if is_ours else {}
            api.patch(f"{NODES}/{self.node}", {"metadata": {"annotations": {CORDONED: None}}, "spec": spec})
        return f"{subject} uncordoned" if is_ours else f"{subject} is no longer cordoned by this run"


def plan_cordon(handle: ClusterHandle, node: str) -> OutageSteps:
    """Plan to cordon a node, unless it is cordoned already. The rollback needs the same permission as the cordon.

    Raises OutageError.
    """
    token = token_hex(4)

    def inject() -> tuple[()]:
        with connected(handle, OutageError) as api:
            if _read_node(api, node)["spec"].get("unschedulable"):
                raise OutageError(
                    "the node is already cordoned",
                    where=f"{handle.region}: node {node}",
                    cause="a drain is in progress",
                    remedy=f"try again later, or kubectl --context {handle.context} uncordon {node}",
                )
            changes = {"metadata": {"annotations": {CORDONED: token}}, "spec": {"unschedulable": True}}
            api.patch(f"{NODES}/{node}", changes)
        return ()

    return OutageSteps((UncordonNode(handle.region, handle.kubeconfig, handle.context, node, token),), inject)


def _read_node(api: Cluster, node: str) -> KubeObject:
    """Return the Node; an empty one if it does not exist.

    This sends a list request, because the verifier's RBAC rules allow `list` on nodes but not `get`.
    """
    nodes = api.get(NODES, fieldSelector=f"metadata.name={node}")["items"]
    return dict(nodes[0]) if nodes else {"metadata": {}, "spec": {}}
