"""Addressing faults on any CNI (NET-ADDR): VPC and subnet CIDRs, ClusterIPs, node addresses and names."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta

from meshproof.lab.admin import LabAdmin, wait_for
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.network.cloud import SUBNET_BRIDGE
from meshproof.lab.topology import LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import MESH_PATHS, ids
from tests.trials.faults.model import Fault, RunCommand
from tests.trials.faults.steps.cloud import router_location
from tests.trials.faults.steps.node import ip_add
from tests.trials.faults.steps.objects import create_service

_NODE_ABSENT = (
    MESH_PATHS
    | ids("NET-UNDR", 6, 7, 10, 11, 14, 17, 20)
    | ids("NET-ROUTE", 2, 4, 5, 6, 8, 11, 14, 15, 16, 18, 19, 20)
    | ids("NET-MTU", 4, 6, 8, 9)
    | ids("NET-POD", 6, 9, 21)
    | ids("MESH-CP", 1, 2, 12, 14, 15, 17)
    | {"NET-ADDR-013"}
)
"""Affected by a Node object that has no machine, and so neither a probe pod nor a CNI agent."""

_SERVICE_CIDRS = "/apis/networking.k8s.io/v1/servicecidrs"
_TIMEOUT = timedelta(seconds=20)


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the addressing faults that apply to any CNI."""
    first, second, third = lab.regions
    planned = second.plan.network
    assert planned is not None, "every lab region has a VPC CIDR"
    doubled = planned.supernet()
    yield Fault(
        name="vpcs-overlap",
        summary=f"the VPC CIDR of {second.name} is {doubled}, which contains that of another region",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-001",
        steps=(
            RunCommand(
                router_location(second),
                ("sh", "-c", f"ip route add blackhole {doubled} && ip route del blackhole {planned}"),
                ("sh", "-c", f"ip route add blackhole {planned} && ip route del blackhole {doubled}"),
            ),
        ),
        follows=frozenset({"NET-ADDR-002"}),
    )
    yield Fault(
        name="subnet-outside-vpc",
        summary=f"the router of {third.name} serves a subnet outside the VPC CIDR",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-002",
        steps=(ip_add(router_location(third), "address", f"10.99.1.1/24 dev {SUBNET_BRIDGE}"),),
    )
    yield Fault(
        name="cluster-ip-outside-service-cidr",
        summary=f"a Service in {first.name} has a ClusterIP outside all planned service CIDRs",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-007",
        steps=(
            AddServiceCidr(first.name, "10.96.0.0/24"),
            create_service(first.name, "stray", {}, clusterIP="10.96.0.50"),
        ),
    )
    # A kubelet overwrites the status of its own Node, so these faults add a Node.
    twin = first.nodes[1].name
    for name, requirement, region, node, address, description in (
        ("node-address-outside-subnet", "NET-ADDR-008", first, "stray", "10.99.1.12", "outside all node subnets"),
        ("node-name-used-twice", "NET-ADDR-012", second, twin, second.plan.node_cidr[99], f"named {twin}"),
        ("unplanned-node", "NET-ADDR-013", third, "unplanned", third.plan.node_cidr[99], "that is NotReady"),
    ):
        summary, step = f"{region.name} has a further node {description}", CreateNode(region.name, node, str(address))
        follows = frozenset() if requirement == "NET-ADDR-013" else _NODE_ABSENT
        yield Fault(name, summary, Layer.ADDRESSING, requirement, (step,), follows=follows)


@dataclass(frozen=True)
class CreateNode:
    """Create a Node that has no machine."""

    region: str
    name: str
    address: str

    def apply(self, admin: LabAdmin) -> None:
        """Create the Node."""
        metadata = {"name": self.name, "labels": {"kubernetes.io/hostname": self.name}}
        status = {
            "addresses": [{"type": "InternalIP", "address": self.address}],
            "conditions": [{"type": "Ready", "status": "False", "reason": "KubeletNotReady"}],
        }
        admin.create(
            self.region, "/api/v1/nodes", {"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status}
        )

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the Node, and the pods that DaemonSets created for it, which can otherwise stay Pending."""
        admin.delete(self.region, f"/api/v1/nodes/{self.name}")
        wait_for(lambda: self._delete_pods(admin), timedelta(seconds=60), f"the DaemonSets to forget {self.name}")

    def _delete_pods(self, admin: LabAdmin) -> bool:
        """Delete the Node's pending pods, and return whether the DaemonSets have seen that the Node is gone."""

        def items(path: str) -> list[KubeObject]:
            return list((admin.get(self.region, path) or {})["items"])

        desired: list[int] = [item["status"]["desiredNumberScheduled"] for item in items("/apis/apps/v1/daemonsets")]
        for pod in items("/api/v1/pods?fieldSelector=status.phase=Pending"):
            if f"'{self.name}'" in str(pod["spec"].get("affinity")):
                admin.delete(self.region, "/api/v1/namespaces/{namespace}/pods/{name}".format_map(pod["metadata"]))
        return max(desired) <= len(items("/api/v1/nodes"))


@dataclass(frozen=True)
class AddServiceCidr:
    """A fault step that adds `cidr` to a cluster's service range, so that the API server accepts ClusterIPs in it."""

    region: str
    cidr: str

    def apply(self, admin: LabAdmin) -> None:
        """Create the ServiceCIDR and wait until it is ready."""
        manifest = {"kind": "ServiceCIDR", "metadata": {"name": "stray"}, "spec": {"cidrs": [self.cidr]}}
        admin.create(self.region, _SERVICE_CIDRS, manifest)
        wait_for(lambda: bool((admin.get(self.region, f"{_SERVICE_CIDRS}/stray") or {})["status"]), _TIMEOUT, self.cidr)

    def heal(self, admin: LabAdmin, saved: None) -> None:
        """Delete the ServiceCIDR."""
        admin.delete(self.region, f"{_SERVICE_CIDRS}/stray")
