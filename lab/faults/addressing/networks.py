"""Addressing faults on any CNI (NET-ADDR): VPC and subnet CIDRs, ClusterIPs, node addresses and names."""

from __future__ import annotations

from typing import Any

from analysis.core.layer import Layer
from analysis.core.plan import Cni
from lab.faults.expectations import MESH_PATHS
from lab.faults.model import Create, Fault, Patch, RunCommand
from lab.faults.steps.objects import SERVICES, field_equals, object_exists
from lab.network.cloud import SUBNET_BRIDGE
from lab.topology import LabNode, LabRegion, LabTopology

_NODE_UNOBSERVED = MESH_PATHS | {
    "NET-UNDR-007",
    "NET-MTU-006",
    "NET-MTU-007",
    "NET-MTU-005",
    "NET-MTU-008",
    "NET-MTU-009",
    "NET-MTU-011",
    "NET-UNDR-010",
    "NET-UNDR-014",
    "NET-POD-006",
    "NET-POD-009",
    "NET-ROUTE-002",
    "NET-ROUTE-004",
    "NET-ROUTE-008",
    "NET-ROUTE-009",
    "NET-ROUTE-010",
    "NET-ROUTE-011",
    "NET-ROUTE-012",
    "NET-ROUTE-014",
    "NET-ROUTE-015",
    "NET-ROUTE-016",
    "NET-ROUTE-018",
    "NET-ROUTE-019",
    "NET-ROUTE-020",
    "MESH-CP-001",
    "MESH-CP-002",
    "MESH-CP-012",
    "MESH-CP-014",
    "MESH-CP-015",
    "MESH-CP-016",
    "MESH-CP-017",
}
"""Affected by a node that runs neither a probe pod nor a CNI agent."""

NODE_ABSENT = _NODE_UNOBSERVED | {
    "NET-ROUTE-005",
    "NET-ROUTE-006",
    "NET-UNDR-006",
    "NET-UNDR-011",
    "NET-UNDR-017",
    "NET-UNDR-018",
    "NET-UNDR-019",
    "NET-UNDR-020",
    "NET-POD-021",
}
"""Affected by a Node object that has no machine."""

_STRAY_SUBNET = "10.99.1.1/24"
STRAY_NODE = "10.99.1.12"


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the CNI-independent addressing faults."""
    first, second, third = lab.regions[:3]
    if lab.cni is Cni.CALICO_BGP:
        overlapped, node, follows = first, first.nodes[-2], {"NET-ROUTE-005", "NET-ROUTE-011", "MESH-CP-016"}
    else:
        overlapped, node, follows = third, first.nodes[1], {"NET-ROUTE-007", "NET-ROUTE-019", "MESH-CP-012"}
    return (
        _vpcs_overlap(second, overlapped),
        _subnet_outside_vpc(third),
        _cluster_ip_outside_cidr(first),
        _node_address_outside_subnet(node, frozenset({"NET-ROUTE-009", "NET-POD-005", "NET-POD-009", *follows})),
        _node_name_used_twice(second, first.nodes[1]),
        _unplanned_node(third),
    )


def not_ready_node(name: str, address: object) -> dict[str, Any]:
    """Return a Node that has no machine."""
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
        "status": {
            "addresses": [{"type": "InternalIP", "address": str(address)}],
            "conditions": [{"type": "Ready", "status": "False", "reason": "KubeletNotReady"}],
        },
    }


def _vpcs_overlap(region: LabRegion, other: LabRegion) -> Fault:
    """Double the VPC CIDR of `region`. The CIDR of `other` must be the adjacent one."""
    router, planned = f"{region.name}/vpc", region.plan.network
    assert planned is not None, "every lab region has a VPC CIDR"
    supernet = planned.supernet()
    return Fault(
        name="vpcs-overlap",
        summary=f"the VPC CIDR of {region.name} contains that of {other.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-001",
        steps=(
            RunCommand(
                router,
                ("sh", "-c", f"ip route add blackhole {supernet} && ip route del blackhole {planned}"),
                ("sh", "-c", f"ip route add blackhole {planned} && ip route del blackhole {supernet}"),
            ),
        ),
        confirm=lambda control: str(supernet) in control.run(router, ["ip", "route"]).out,
        follows=frozenset({"NET-ADDR-002"}),
    )


def _subnet_outside_vpc(region: LabRegion) -> Fault:
    router = f"{region.name}/vpc"
    return Fault(
        name="subnet-outside-vpc",
        summary=f"the router of {region.name} serves a subnet outside the VPC CIDR",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-002",
        steps=(
            RunCommand(
                router,
                ("ip", "address", "add", _STRAY_SUBNET, "dev", SUBNET_BRIDGE),
                ("ip", "address", "del", _STRAY_SUBNET, "dev", SUBNET_BRIDGE),
            ),
        ),
        confirm=lambda control: _STRAY_SUBNET in control.run(router, ["ip", "address"]).out,
    )


def _cluster_ip_outside_cidr(region: LabRegion) -> Fault:
    return Fault(
        name="cluster-ip-outside-service-cidr",
        summary=f"a Service in {region.name} has a ClusterIP outside all service CIDRs",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-007",
        steps=(
            Create(
                region.name,
                SERVICES,
                {
                    "apiVersion": "v1",
                    "kind": "Service",
                    "metadata": {"name": "stray"},
                    "spec": {"clusterIP": "10.96.0.50", "ports": [{"port": 80}]},
                },
            ),
        ),
        confirm=object_exists(region.name, f"{SERVICES}/stray"),
    )


def _node_address_outside_subnet(node: LabNode, follows: frozenset[str]) -> Fault:
    addresses = [{"type": "InternalIP", "address": STRAY_NODE}, {"type": "Hostname", "address": "127.0.0.1"}]
    return Fault(
        name="node-address-outside-subnet",
        summary=f"{node.name} reports an InternalIP outside all node subnets",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-008",
        steps=(Patch(node.region, f"/api/v1/nodes/{node.name}/status", {"status": {"addresses": addresses}}),),
        confirm=field_equals(node.region, f"/api/v1/nodes/{node.name}", ("status", "addresses"), addresses),
        # Port probes and packet captures use the reported address.
        follows=follows
        | {
            "NET-UNDR-006",
            "NET-UNDR-010",
            "NET-UNDR-011",
            "NET-UNDR-018",
            "NET-MTU-004",
            "NET-MTU-009",
            "NET-DNS-005",
            "NET-DNS-017",
        },
    )


def _node_name_used_twice(region: LabRegion, node: LabNode) -> Fault:
    return Fault(
        name="node-name-used-twice",
        summary=f"{region.name} also has a node named {node.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-012",
        steps=(Create(region.name, "/api/v1/nodes", not_ready_node(node.name, region.plan.node_cidr[99])),),
        confirm=object_exists(region.name, f"/api/v1/nodes/{node.name}"),
        follows=NODE_ABSENT | {"NET-ADDR-013"},
    )


def _unplanned_node(region: LabRegion) -> Fault:
    name = f"{region.name}-node-9"
    return Fault(
        name="unplanned-node",
        summary=f"{region.name} has an unplanned node that is NotReady",
        layer=Layer.ADDRESSING,
        requirement="NET-ADDR-013",
        steps=(Create(region.name, "/api/v1/nodes", not_ready_node(name, region.plan.node_cidr[99])),),
        confirm=object_exists(region.name, f"/api/v1/nodes/{name}"),
        follows=NODE_ABSENT,
    )
