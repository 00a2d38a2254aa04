"""What checks may do to the environment, apart from regional outages (`OutageMode`).

A check declares one of these with `@requirement(..., disrupts=...)`. `meshproof outage plan` prints the declaration,
and a run refuses any change that differs from it.
"""

from collections.abc import Callable
from dataclasses import dataclass

from meshproof.model.fleet import Capability, OutageMode
from meshproof.model.plan import Plan

TIGERA_OPERATOR = ("tigera-operator", "tigera-operator")
"""The namespace and name of the operator's Deployment."""

RECREATED = "none is needed: the pods' controllers recreate them"


@dataclass(frozen=True, kw_only=True)
class Disruption:
    """The declaration of a disruptive change that a check makes: its target, impact and rollback.

    Attributes:
        fault: what is done.
        regions: where it is done.
        target: the workload, or the kind of object, in each of those regions.
        impact: what others may notice.
        rollback: how it is undone.
        has_timer: whether `outages.timer` undoes it if the runner is lost; None if nothing has to be undone then.
        consent: the permission that it needs beyond `--allow-disruption`, because it affects more than the database.
        affects_database: it takes database nodes away, so it is refused if a violation could make a failover fail.
        requires: the ids of the requirements that must be met for the target to recover. The guard evaluates them.
    """

    fault: str
    regions: Callable[[Plan], tuple[str, ...]]
    target: Callable[[Plan], str]
    impact: str
    rollback: str = RECREATED
    has_timer: bool | None = None
    consent: Capability | None = None
    affects_database: bool = False
    requires: tuple[str, ...] = ()


def _all_regions(plan: Plan) -> tuple[str, ...]:
    return tuple(region.name for region in plan.regions)


def _first_region(plan: Plan) -> tuple[str, ...]:
    return _all_regions(plan)[:1]


def _last_region(plan: Plan) -> tuple[str, ...]:
    return _all_regions(plan)[-1:]


def _first_region_with_several_nodes(plan: Plan) -> tuple[str, ...]:
    return tuple(region.name for region in plan.regions if region.node_count > 1)[:1]


_NODES_ARE_READY = "NET-ADDR-013"
"""The requirement that nodes are Ready. Others ignore an absent node, on which a pod can neither stop nor start."""

DATABASE_CAN_REJOIN = (
    *("DB-FORM-007", "DB-FORM-008", "NET-DNS-006"),  # a restarted node finds the others
    *("DB-FORM-009", "DB-FORM-022", "SEC-TLS-012"),  # they accept its version, clock and certificate
    *("DB-FORM-010", "DB-FORM-017"),  # the others reach each other, and its pod fits a node
    _NODES_ARE_READY,
)
"""The `requires` of regional outages, and of the deletion of a database pod."""

CLUSTERS_ARE_PEERED = "NET-ROUTE-006"
SURVIVORS_ARE_CONNECTED = (CLUSTERS_ARE_PEERED, "NET-ROUTE-007")
"""The requirements that survivors keep their routes. Traffic does not show if those come from the lost region."""

TRANSIT_MODES = frozenset({OutageMode.ISOLATION, OutageMode.ONE_WAY, OutageMode.POWER, OutageMode.ROUTING})
"""The outages that also withdraw the BGP routes which their region passes on between the others."""

POLICY_ALLOWS_CONNECTIONS = ("NET-POL-005", "NET-POL-009", "NET-POL-012", "NET-FLOW-001")
"""The requirements whose denials open connections can hide until an outage. Meeting them can need root on nodes.

They therefore need not be met.
"""

_DNS_CAN_START = ("NET-DNS-004", _NODES_ARE_READY)
_CNI_CAN_START = ("MESH-CP-001", _NODES_ARE_READY)

DELETE_DATABASE_POD = Disruption(
    fault="The first database pod is deleted, with a grace period of 1 s",
    regions=_first_region,
    target=lambda plan: plan.database.service_in(plan.regions[0].name) if plan.database else "",
    impact="sessions on that database node break",
    affects_database=True,
    requires=DATABASE_CAN_REJOIN,
)
DELETE_DNS_POD = Disruption(
    fault="One DNS pod is force-deleted",
    regions=_last_region,
    target=lambda plan: plan.dns.deployment,
    impact="any workload in the cluster may lose DNS queries",
    consent=Capability.DNS_DISRUPTION,
    requires=_DNS_CAN_START,
)
DELETE_ALL_DNS_PODS = Disruption(
    fault="All DNS pods are force-deleted",
    regions=_first_region,
    target=lambda plan: plan.dns.deployment,
    impact="NO workload in the cluster has DNS until new pods are Ready",
    consent=Capability.DNS_DISRUPTION,
    requires=_DNS_CAN_START,
)
STOP_DNS = Disruption(
    fault="The DNS Deployment is scaled to zero",
    regions=_last_region,
    target=lambda plan: plan.dns.deployment,
    impact="NO workload in the cluster has DNS until new pods are Ready",
    rollback="it is scaled back",
    has_timer=True,
    consent=Capability.DNS_DISRUPTION,
    requires=_DNS_CAN_START,
)
STOP_MESH_CONTROL_PLANE = Disruption(
    fault="The mesh control plane, and a Tigera operator that manages it, are scaled to zero",
    regions=_last_region,
    target=lambda plan: plan.cni.mesh.control_plane,
    impact="changes to any workload's pods and policies may not propagate",
    rollback="they are scaled back",
    has_timer=True,
    consent=Capability.CNI_DISRUPTION,
    requires=_CNI_CAN_START,
)
DELETE_CNI_AGENT = Disruption(
    fault="The CNI agent's pod on one node is deleted, with a grace period of 1 s",
    regions=_first_region,
    target=lambda plan: plan.cni.mesh.agent,
    impact="any workload on that node may lose traffic",
    consent=Capability.CNI_DISRUPTION,
    requires=_CNI_CAN_START,
)
CORDON_NODE = Disruption(
    fault="One node is cordoned, and a probe pod is evicted from it",
    regions=_first_region_with_several_nodes,
    target=lambda _: "node",
    impact="no workload can be scheduled on that node",
    rollback="it is uncordoned",
    has_timer=False,
    consent=Capability.NODE_DISRUPTION,
)
REMOVE_PEERING = Disruption(
    fault="The routes of one VPC peering are deleted",
    regions=lambda plan: _all_regions(plan)[:2],
    target=lambda _: "router",
    impact="all traffic between the two regions is lost",
    rollback="the routes are added again",
    has_timer=False,
    affects_database=True,
)
CHURN_ROUTES = Disruption(
    fault="A probe pod is created and deleted",
    regions=_first_region,
    target=lambda _: "probe",
    impact="all nodes learn and forget its address; Calico may allocate an IPAM block",
    rollback="the pod is deleted, or expires",
)
ISOLATE_TEST_PODS = Disruption(
    fault="A temporary NetworkPolicy selects one test pod",
    regions=_all_regions,
    target=lambda _: "probe",
    impact="none on other pods",
    rollback="the policy is deleted with its pod",
)
