"""Network policy faults on any CNI (NET-POL): missing labels, broken enforcement and SNAT."""

from __future__ import annotations

from typing import Any

from analysis.core.layer import Layer
from analysis.core.plan import Cni, PolicyPlan
from analysis.formation.members import database_of
from lab.calico.policy.engine import TABLE as CALICO_TABLE
from lab.cilium.policy.enforcer import TABLE as CILIUM_TABLE
from lab.faults.expectations import CROSS_REGION_FLOWS, DATABASE_POD_DOWN, DENIALS
from lab.faults.model import Confirm, Create, Fault, Patch, Step
from lab.faults.steps.node import drop_in_region, filter_region, match_pod_traffic, node_location, table_is_loaded
from lab.faults.steps.objects import field_equals, object_exists
from lab.faults.steps.policy import (
    ACCEPT_NODEPORT_SCRIPT,
    FLUSH_SCRIPT,
    FREEZE_SCRIPT,
    NODEPORT_COMMENT,
    RestartPod,
    TamperWithTable,
    all_of,
    database_pod_path,
    is_not_ready,
    table_has,
)
from lab.topology import LabRegion, LabTopology

_MEMBER_BLOCKED = CROSS_REGION_FLOWS | {
    "NET-DNS-006",
    "NET-DNS-008",
    "NET-DNS-009",
    "NET-POL-004",
    "NET-POL-008",
    "NET-POL-010",
}
"""DNS and policy requirements affected when policy prevents a database member from starting."""

_POSTGRESQL_PORT = 5432

UNDECLARED_CIDR, UNDECLARED_PORT = "198.51.100.77/32", 41234


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the faults that do not edit policy objects."""
    table, pod_devices = (CALICO_TABLE, "cali") if lab.cni is Cni.CALICO_BGP else (CILIUM_TABLE, "lxc")
    first, second, third, *_ = lab.regions
    return (
        _label_missing_from_template(lab, second),
        _label_missing_on_a_pod(lab, third),
        _not_enforced(third, table),
        _rules_stuck(third, table),
        _open_through_node_ports(third, table),
        _masked_host_firewall(second, first),
        _source_nat(lab, first, second),
        _readiness_blocked(lab, second, pod_devices),
    )


def _label_missing_from_template(lab: LabTopology, region: LabRegion) -> Fault:
    plan, label = database_of(lab.plan), _region_label(lab)
    path = f"/apis/apps/v1/namespaces/{plan.namespace(region.name)}/statefulsets/{plan.service}"
    keys = ("spec", "template", "metadata", "labels")
    return Fault(
        name="policy-label-not-in-template",
        summary=f"database pods in {region.name} have the label {label}, but their template does not",
        layer=Layer.POLICY,
        requirement="NET-POL-002",
        steps=(
            # Prevent a rollout, so that the fault stays latent.
            Patch(region.name, path, {"spec": {"updateStrategy": {"type": "OnDelete"}}}),
            Patch(region.name, path, {"spec": {"template": {"metadata": {"labels": {label: None}}}}}),
        ),
        confirm=field_equals(region.name, path, (*keys, label), None),
    )


def _label_missing_on_a_pod(lab: LabTopology, region: LabRegion) -> Fault:
    label = _region_label(lab)
    return Fault(
        name="policy-label-missing-on-a-pod",
        summary=f"a database pod in {region.name} lacks the label {label}, so the policy does not select it",
        layer=Layer.POLICY,
        requirement="NET-POL-002",
        steps=(Patch(region.name, database_pod_path(lab, region), {"metadata": {"labels": {label: None}}}),),
        confirm=field_equals(region.name, database_pod_path(lab, region), ("metadata", "labels", label), None),
        # Its peers may no longer connect to it, and unauthorized clients may.
        follows=CROSS_REGION_FLOWS | DENIALS | {"NET-POL-004", "NET-POL-008", "NET-POL-012", "NET-POL-014"},
    )


def _not_enforced(region: LabRegion, table: str) -> Fault:
    return Fault(
        name="policy-not-enforced",
        summary=f"a firewall script on the nodes of {region.name} flushes the policy rules",
        layer=Layer.POLICY,
        requirement="NET-POL-011",
        steps=tuple(TamperWithTable(node, table, FLUSH_SCRIPT) for node in region.nodes),
        confirm=table_has(region, table, "chain", present=False),
        follows=DENIALS,
    )


def _rules_stuck(region: LabRegion, table: str) -> Fault:
    node = region.nodes[1]
    # Use a new chain per attempt: a chain added before the script started is part of its snapshot.
    chain = f"chain {table} canary$$"
    probe = f"nft add {chain}; for attempt in $(seq 30); do sleep 0.1; nft list {chain} || exit 0; done; exit 1"
    return Fault(
        name="policy-rules-stuck",
        summary=f"a script on the nodes of {region.name} reverts every update of the policy rules",
        layer=Layer.POLICY,
        requirement="NET-POL-015",
        steps=tuple(TamperWithTable(target, table, FREEZE_SCRIPT) for target in region.nodes),
        confirm=lambda control: control.run(node_location(node), ["sh", "-c", probe], check=False).code == 0,
        # The frozen rules deny all pods created later, including the test pods.
        follows=CROSS_REGION_FLOWS | DENIALS - {"NET-POL-015"} | {"NET-POL-008", "NET-POL-012"},
    )


def _open_through_node_ports(region: LabRegion, table: str) -> Fault:
    """Evaluate kube-proxy's rules before policy, as Calico does with `chainInsertMode: Append`."""
    return Fault(
        name="policy-open-through-node-ports",
        summary=f"nodes in {region.name} accept NodePort traffic before evaluating policy",
        layer=Layer.POLICY,
        requirement="NET-POL-011",
        steps=tuple(TamperWithTable(node, table, ACCEPT_NODEPORT_SCRIPT) for node in region.nodes),
        # A node has no rules until it runs a pod that a policy selects.
        confirm=table_has(region, table, NODEPORT_COMMENT),
    )


def _masked_host_firewall(source: LabRegion, target: LabRegion) -> Fault:
    """Drop a port that the policy also denies, which becomes visible only when the policy is removed."""
    return Fault(
        name="policy-masks-host-firewall",
        summary=f"a host firewall in {source.name} drops TCP {_POSTGRESQL_PORT} to {target.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-017",
        steps=drop_in_region(source, f"{match_pod_traffic(source, target)} tcp dport {_POSTGRESQL_PORT}"),
        confirm=table_is_loaded(node_location(source.nodes[1])),
        follows=frozenset({"NET-POL-001", "NET-POL-015"}),
    )


def _source_nat(lab: LabTopology, source: LabRegion, target: LabRegion) -> Fault:
    ports = ", ".join(map(str, database_of(lab.plan).ports))
    rule = f"{match_pod_traffic(source, target)} tcp dport {{ {ports} }} counter masquerade"
    return Fault(
        name="policy-source-nat",
        summary=f"nodes in {source.name} apply SNAT to traffic for the database in {target.name}",
        layer=Layer.POLICY,
        requirement="NET-POL-005",
        steps=filter_region(source, f"  chain postrouting {{ type nat hook postrouting priority 90; {rule}; }}"),
        confirm=table_is_loaded(node_location(source.nodes[1])),
        # SNAT also affects remote clients, and unauthorized clients are denied for the wrong reason.
        follows=DENIALS | {"NET-POL-006", "NET-POL-001", "NET-POL-012", "NET-POD-004"},
    )


def _readiness_blocked(lab: LabTopology, region: LabRegion, pod_devices: str) -> Fault:
    port = database_of(lab.plan).console_port
    rule = f'oifname "{pod_devices}*" tcp dport {port} ct state new counter drop'
    return Fault(
        name="policy-blocks-readiness",
        summary=f"kubelets in {region.name} cannot reach the readiness port of their pods",
        layer=Layer.POLICY,
        requirement="NET-POL-010",
        steps=filter_region(region, f"  chain output {{ type filter hook output priority -10; {rule}; }}"),
        confirm=is_not_ready(database_pod_path(lab, region), region),
        follows=frozenset({"DB-FORM-002", "DB-FORM-003", "DB-FORM-004", "DB-FORM-018", "NET-POL-021"}),
        database=True,
    )


def undeclared_allow_rules(
    region: LabRegion, policy: str, *, namespace: Step, address: Step, port: Step
) -> tuple[Fault, ...]:
    """Return three faults that no sampled probe hits and only static analysis of the policy detects.

    Args:
        region: the region whose policy is edited.
        policy: API path of the policy.
        namespace: allows ingress from the namespace `default`.
        address: allows egress to `UNDECLARED_CIDR`.
        port: allows `UNDECLARED_PORT` between database pods.
    """

    def fault(name: str, allowed: str, requirement: str, step: Step, direction: str, text: str) -> Fault:
        return Fault(
            name=f"policy-allows-undeclared-{name}",
            summary=f"the database's policy in {region.name} allows {allowed}",
            layer=Layer.POLICY,
            requirement=requirement,
            steps=(step,),
            confirm=lambda control: text in str((control.get(region.name, policy) or {})["spec"][direction]),
        )

    return (
        fault("namespace", "ingress from namespace default", "NET-POL-011", namespace, "ingress", "default"),
        fault("address", f"egress to {UNDECLARED_CIDR}", "NET-POL-013", address, "egress", UNDECLARED_CIDR),
        fault("port", f"TCP {UNDECLARED_PORT} between its pods", "NET-POL-007", port, "egress", str(UNDECLARED_PORT)),
    )


def other_pods_isolated(
    region: LabRegion, source: LabRegion, policies: str, policy: dict[str, Any], follows: frozenset[str] = frozenset()
) -> Fault:
    """Return a fault that denies traffic from `source` to non-database pods in `region`.

    The manifest `policy` is created at the API path `policies`.
    """
    name = policy["metadata"]["name"]
    return Fault(
        name="policy-isolates-other-pods",
        summary=f"{region.name} denies traffic from {source.name} to non-database pods",
        layer=Layer.POLICY,
        requirement="NET-POL-001",
        steps=(Create(region.name, policies, policy),),
        confirm=object_exists(region.name, f"{policies}/{name}"),
        # The selector may briefly match no pod.
        follows=DENIALS | follows | {"NET-POL-004"},
    )


def member_restart_blocked(lab: LabTopology, region: LabRegion, only_dns: Step, enforced: Confirm) -> Fault:
    """Return a fault whose policy spares established connections but prevents a member from restarting.

    `only_dns` restricts egress to DNS, and `enforced` confirms that the nodes have programmed it.
    """
    pod = database_pod_path(lab, region)
    return Fault(
        name="policy-stops-a-restarted-member",
        summary=f"the policy of {region.name} allows only DNS egress, so a restarted member never becomes Ready",
        layer=Layer.POLICY,
        requirement="NET-POL-021",
        steps=(only_dns, RestartPod(region, pod)),
        confirm=all_of(enforced, is_not_ready(pod, region)),
        follows=DATABASE_POD_DOWN | _MEMBER_BLOCKED | DENIALS,
        database=True,
    )


def _region_label(lab: LabTopology) -> str:
    return (lab.plan.policy or PolicyPlan((), ())).region_label
