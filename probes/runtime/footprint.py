"""How many objects a run has in a namespace at one time, for the quotas of `meshproof rbac` and for `doctor`."""

from collections import Counter

from meshproof.model.fleet import Capability, Fleet
from meshproof.probes.runtime.workloads import client_namespace, flow_sources, namespace_of_test_pod

WITNESS_PODS = 6
"""Pods that one run creates for witnesses."""

_CHURN_PODS = 2
"""The pods of a churn test: a pod and its successor."""

_SERVICES = 4
"""The Services of a run: a ClusterIP and a headless Service, and two for the global Service."""

_NODE_PORT_SERVICES, _NODE_PORTS = 2, 3


def footprint(fleet: Fleet, region: str, nodes: int) -> dict[str, Counter[str]]:
    """Estimate the most objects that a run has in a region at once, by namespace and ResourceQuota resource."""
    enabled, plan = fleet.effective_capabilities, fleet.plan
    usage: dict[str, Counter[str]] = {}

    def add(namespace: str, counts: dict[str, int]) -> None:
        usage.setdefault(namespace, Counter({"count/jobs.batch": 1, "count/podtemplates": 1})).update(counts)

    on_hosts = Capability.NODE_PROBES in enabled
    probes = nodes * (fleet.probes_per_node + on_hosts)
    add(fleet.probe_namespace, {"pods": probes + _CHURN_PODS, "services": _SERVICES})
    if (clients := client_namespace(fleet, region)) != fleet.probe_namespace:
        add(clients, {"pods": nodes})
    if plan.policy and Capability.POLICY in enabled:
        tests = namespace_of_test_pod(fleet, None)
        scanners = plan.database.replicas_in(region) if plan.database else 1
        add(tests, {"pods": len(plan.policy.roles) + 1 + scanners + WITNESS_PODS})
        if on_hosts:
            add(tests, {"services": _NODE_PORT_SERVICES, "services.nodeports": _NODE_PORTS})
    for role in flow_sources(plan, region):
        add(namespace_of_test_pod(fleet, role), {"pods": 1})
    return dict(sorted(usage.items()))
