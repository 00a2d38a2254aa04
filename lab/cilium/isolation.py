"""Build the CiliumClusterwideNetworkPolicy that limits a lab's database pods to DNS and the flows of the plan.

Peer selectors name their namespaces and clusters, because Cilium 1.19 and later defaults to the local cluster.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import LabRegion, LabTopology
from meshproof.model.plan import DATABASE, Plan, PolicyPlan

NAME = "crdb-geography-isolation"
PROBE_NAMESPACE = "meshproof"
"""The default namespace of the probe pods that carry the roles' labels."""

NAMESPACE_KEY = "k8s:io.kubernetes.pod.namespace"
CLUSTER_KEY = "io.cilium.k8s.policy.cluster"
_DNS_PORTS = [{"port": "53", "protocol": protocol} for protocol in ("UDP", "TCP")]


def isolation_policy(topology: LabTopology, region: LabRegion) -> KubeObject | None:
    """Return the policy of a region's cluster, or None if the plan has no policy section."""
    plan = topology.plan
    if plan.policy is None:
        return None
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumClusterwideNetworkPolicy",
        "metadata": {"name": NAME},
        "spec": {
            "description": f"database pods of {region.name}: what the plan lists, and nothing else",
            "endpointSelector": {"matchLabels": plan.policy.labels(DATABASE, region.name)},
            "ingress": list(_section(plan, plan.policy, region, "from")),
            "egress": [
                {"toEndpoints": [_dns(region)], "toPorts": [{"ports": _DNS_PORTS}]},
                *_section(plan, plan.policy, region, "to"),
            ],
        },
    }


def _section(plan: Plan, policy: PolicyPlan, region: LabRegion, side: str) -> Iterable[dict[str, Any]]:
    """Yield a rule for each allowed flow into (`side` is "from") or out of ("to") the database pods."""
    for flow in policy.allow:
        ends = {"from": (flow.target, flow.source), "to": (flow.source, flow.target)}
        local, peer = ends[side]
        if local == DATABASE:
            regions = [region.name] if flow.same_region else [planned.name for planned in plan.regions]
            ports = [{"port": str(port), "protocol": "TCP"} for port in flow.ports]
            yield {f"{side}Endpoints": [_peer(plan, policy, peer, regions)], "toPorts": [{"ports": ports}]}


def _peer(plan: Plan, policy: PolicyPlan, role: str, regions: list[str]) -> dict[str, Any]:
    """Build a selector for a role's pods in the given regions."""
    database = database_of(plan)
    label = policy.role(role)
    conditions = {
        **({policy.region_label: regions} if role == DATABASE and policy.region_label else {}),
        NAMESPACE_KEY: [*map(database.namespace, regions), policy.namespace or PROBE_NAMESPACE],
        CLUSTER_KEY: [str(plan.region(name).cluster_name) for name in regions],
    }
    return _selector({label.key: label.value}, conditions)


def _dns(region: LabRegion) -> dict[str, Any]:
    labels = {"k8s-app": "kube-dns", NAMESPACE_KEY: "kube-system", CLUSTER_KEY: str(region.plan.cluster_name)}
    return {"matchLabels": labels}


def _selector(labels: Mapping[str, str], conditions: Mapping[str, list[str]]) -> dict[str, Any]:
    expressions = [{"key": key, "operator": "In", "values": values} for key, values in conditions.items()]
    return {"matchLabels": dict(labels), "matchExpressions": expressions}
