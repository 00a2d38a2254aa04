"""Add other teams' workloads and policies, and a default deny, to a running lab. None of them harms the mesh."""

import json
from datetime import timedelta
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.concurrency import map_concurrently
from meshproof.lab.admin import FaultError, RunningLabAdmin, in_node, node_location, wait_for
from meshproof.lab.calico.policy import seed as calico
from meshproof.lab.cilium.policy import seed as cilium
from meshproof.lab.cluster.manifests import PAUSE_IMAGE, WorkloadSpec, deployment, kube_object, namespace, service
from meshproof.lab.cluster.verifier import probe_policies
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.kubeadm.readiness import SCALED_TO_ZERO
from meshproof.lab.topology import LabRegion, LabTopology
from meshproof.model.cni import Cni

SHOP = "shop"
ANALYTICS = "analytics"
WEB = "web"
"""The Deployment in the namespace `SHOP`."""

SETTLE_TIMEOUT = timedelta(minutes=2)

_PORT = 8080
"""The tenants' port. It is also one of the database, so that a port alone does not tell whose a policy is."""


def add_tenants(admin: RunningLabAdmin) -> None:
    """Add other teams' workloads and policies, and a default deny, to every region; wait until the lab is healthy.

    Idempotent. Raises FaultError.
    """
    _kubectl(admin, "apply", "--server-side", "--force-conflicts", "--validate=false")
    admin.wait_healthy(SETTLE_TIMEOUT)


def remove_tenants(admin: RunningLabAdmin) -> None:
    """Delete what `add_tenants` created, and wait until its namespaces are gone. Idempotent. Raises FaultError."""
    _kubectl(admin, "delete", "--ignore-not-found", "--wait=false")
    wait_for(lambda: not has_tenants(admin), SETTLE_TIMEOUT, "the deletion of the other teams' namespaces")


def has_tenants(admin: RunningLabAdmin) -> bool:
    """Return whether any cluster has a namespace of another team. Raises FaultError."""
    paths = [f"/api/v1/namespaces/{name}" for name in (SHOP, ANALYTICS)]
    return any(admin.get(region.name, path) for region in admin.plan.regions for path in paths)


def require_simulated_cni(topology: LabTopology) -> None:
    """Raise FaultError unless the lab runs the stand-in for Calico or Cilium."""
    if not topology.simulated_cni:
        raise FaultError(
            f"lab {topology.name} has no stand-in for Calico or Cilium; "
            "start lab:aws-calico or lab:azure-cilium without --images"
        )


def objects(topology: LabTopology, region: LabRegion) -> list[KubeObject]:
    """Return other teams' workloads and policies, the probe pods' policies and a default deny, in creation order."""
    exempt = ["kube-system", database_of(topology.plan).namespace(region.name)]
    if topology.cni is Cni.CALICO_BGP:
        cni_policies = [_contradictory_calico_policy(), calico.default_deny(region, [*exempt, "calico-system"])]
    else:
        cni_policies = [_contradictory_cilium_policy(), cilium.default_deny(region, exempt)]
    return [*_workloads(), *_network_policies(), *probe_policies(topology.plan, region.name), *cni_policies]


def idle_pod_spec() -> dict[str, Any]:
    """Return the spec of a pod that does nothing."""
    return {
        "automountServiceAccountToken": False,
        "containers": [{"name": "pause", "image": PAUSE_IMAGE}],
        "terminationGracePeriodSeconds": 1,
    }


def _workloads() -> list[KubeObject]:
    reports = deployment(
        WorkloadSpec(ANALYTICS, "reports", idle_pod_spec(), match={"app": "reports"}, labels={SCALED_TO_ZERO: "true"})
    )
    reports["spec"]["replicas"] = 0
    return [
        namespace(SHOP),
        deployment(WorkloadSpec(SHOP, WEB, idle_pod_spec(), match={"app": WEB})),
        service(SHOP, WEB, {"app": WEB}, ports=[{"port": _PORT}]),
        namespace(ANALYTICS),
        reports,
        service(ANALYTICS, "reports", {"app": "reports"}, ports=[{"port": _PORT}]),
    ]


def _network_policies() -> list[KubeObject]:
    """Return other teams' NetworkPolicies: two that select no pod, and one whose peer does not exist."""
    return [
        _allow_ingress(ANALYTICS, target="reports", source="scheduler"),
        _allow_ingress("default", target="retired", source="demo"),
        _allow_ingress(SHOP, target=WEB, source="gateway"),
    ]


def _allow_ingress(namespace: str, *, target: str, source: str) -> KubeObject:
    rule = {"from": [{"podSelector": {"matchLabels": {"app": source}}}], "ports": [{"port": _PORT}]}
    spec = {"podSelector": {"matchLabels": {"app": target}}, "ingress": [rule]}
    return kube_object("networking.k8s.io/v1", "NetworkPolicy", f"{source}-to-{target}", namespace, spec=spec)


def _contradictory_calico_policy() -> KubeObject:
    traffic = {"protocol": "TCP", "destination": {"ports": [_PORT]}}
    spec = {
        "order": 200,
        "selector": f'app == "{WEB}"',
        "types": ["Ingress"],
        "ingress": [{"action": "Deny", **traffic}, {"action": "Allow", **traffic}],
    }
    return kube_object("crd.projectcalico.org/v1", "NetworkPolicy", "deny-and-allow", SHOP, spec=spec)


def _contradictory_cilium_policy() -> KubeObject:
    traffic = {"fromEntities": ["all"], "toPorts": [{"ports": [{"port": str(_PORT), "protocol": "TCP"}]}]}
    spec = {"endpointSelector": {"matchLabels": {"app": WEB}}, "ingressDeny": [traffic], "ingress": [traffic]}
    return kube_object("cilium.io/v2", "CiliumNetworkPolicy", "deny-and-allow", SHOP, spec=spec)


def _kubectl(admin: RunningLabAdmin, *arguments: str) -> None:
    """Run kubectl with `arguments` in every region, with the manifests from `objects` on stdin."""
    require_simulated_cni(admin.topology)

    def run(region: LabRegion) -> None:
        node = region.nodes[0]
        manifest = {"apiVersion": "v1", "kind": "List", "items": objects(admin.topology, region)}
        command = in_node(node, "kubectl", *arguments, "--filename=-")
        admin.run(node_location(node), command, text=json.dumps(manifest))

    map_concurrently(run, admin.topology.regions)
