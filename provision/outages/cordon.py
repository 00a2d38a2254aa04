"""Cordon a node temporarily, with a journal entry that uncordons it after a crash."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import ClassVar

from meshproof.kube.cluster import Cluster
from meshproof.model.fleet import ClusterHandle, Fleet
from meshproof.provision.connection import connected
from meshproof.provision.outages import OutageError
from meshproof.provision.outages.journaled import journaled

NODES = "/api/v1/nodes"


@dataclass(frozen=True)
class UncordonNode:
    """The rollback for a cordoned node."""

    kind: ClassVar[str] = "schedulable"

    region: str
    kubeconfig: str
    context: str
    node: str

    def apply(self) -> str:
        """Uncordon the node if it is still cordoned. Raises OutageError."""
        subject = f"{self.region}: node {self.node}"
        with connected(ClusterHandle(self.region, self.kubeconfig, self.context), OutageError) as api:
            if not is_cordoned(api, self.node):
                return f"{subject} is not cordoned"
            api.patch(f"{NODES}/{self.node}", {"spec": {"unschedulable": None}})
        return f"{subject} uncordoned"


@contextmanager
def node_cordoned(fleet: Fleet, region: str, node: str) -> Iterator[None]:
    """Keep a node cordoned for the duration of the block.

    Raises:
        OutageError: the node is already cordoned, or an API request failed.
    """
    handle = fleet.cluster(region)
    with journaled(fleet) as record:
        with connected(handle, OutageError) as api:
            if is_cordoned(api, node):
                raise OutageError(
                    "the node is already cordoned",
                    where=f"{region}: node {node}",
                    cause="a drain is in progress",
                    remedy=f"try again later, or kubectl --context {handle.context} uncordon {node}",
                )
            record(f"{node} of {region} cordoned", [UncordonNode(region, handle.kubeconfig, handle.context, node)])
            api.patch(f"{NODES}/{node}", {"spec": {"unschedulable": True}})
        yield


def is_cordoned(api: Cluster, node: str) -> bool:
    """Return whether the node exists and is unschedulable. Raises ApiError."""
    # The verifier's RBAC role grants list on nodes, but not get.
    nodes = api.items(NODES, fieldSelector=f"metadata.name={node}")
    return any(each["spec"].get("unschedulable") for each in nodes)
