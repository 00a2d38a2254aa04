"""A node that the scheduler leaves alone for a moment, and takes into account again whatever happens."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import ClassVar

from analysis.core.fleet import ClusterHandle, Fleet
from kube.cluster import Cluster
from provision.connection import connected
from provision.outages import OutageError
from provision.outages.journaled import journaled

NODES = "/api/v1/nodes"


@dataclass(frozen=True)
class Schedulable:
    """A node that was cordoned takes new pods again."""

    kind: ClassVar[str] = "schedulable"

    region: str
    kubeconfig: str
    context: str
    node: str

    def apply(self) -> str:
        """Uncordon it, unless somebody has done so meanwhile. Raises OutageError."""
        what = f"{self.region}: node {self.node}"
        with connected(ClusterHandle(self.region, self.kubeconfig, self.context), OutageError) as api:
            if not is_cordoned(api, self.node):
                return f"{what} is not cordoned"
            api.patch(f"{NODES}/{self.node}", {"spec": {"unschedulable": None}})
        return f"{what} uncordoned"


@contextmanager
def node_cordoned(fleet: Fleet, region: str, node: str) -> Iterator[None]:
    """While this lasts, a node gets no new pods. It is written down before, and uncordoned afterwards.

    Raises:
        OutageError: it is cordoned already, or the API refused.
    """
    handle = fleet.cluster(region)
    with journaled(fleet) as write_down:
        with connected(handle, OutageError) as api:
            if is_cordoned(api, node):
                raise OutageError(
                    "a node that is to be cordoned is so already",
                    where=f"{region}: node {node}",
                    cause="somebody is draining it",
                    remedy=f"try again later, or kubectl --context {handle.context} uncordon {node}",
                )
            write_down(f"{node} of {region} cordoned", [Schedulable(region, handle.kubeconfig, handle.context, node)])
            api.patch(f"{NODES}/{node}", {"spec": {"unschedulable": True}})
        yield


def is_cordoned(api: Cluster, node: str) -> bool:
    """Whether a node is there that takes no new pods. Raises ApiError."""
    # Listed, as the verifier may: to get a single node would be a right of its own.
    found = api.items(NODES, fieldSelector=f"metadata.name={node}")
    return any(each["spec"].get("unschedulable") for each in found)
