"""Build a Calico lab's initial policy, which limits database pods to DNS and the flows of the plan.

As the reference environment intends, each cluster has a policy for its own region that allows peers in all regions.
"""

from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.lab.calico.policy.objects import DEFAULT_TIER, builtin_tiers
from meshproof.lab.calico.resources import cluster_object
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import DCS_ROLE, LabRegion, LabTopology
from meshproof.model.plan import CLIENT, DATABASE, PolicyPlan
from meshproof.provision.lab_options import PolicyPeers

NAME = "crdb-geography-isolation"
_ORDER = 100


def objects(topology: LabTopology, region: LabRegion) -> list[KubeObject]:
    """Return the default tier, the region's policy and, if the lab uses them, network sets for the remote pod CIDRs."""
    use_sets = topology.policy_peers is PolicyPeers.NETWORK_SETS
    sets = [_network_set(topology, other) for other in topology.regions if use_sets and other is not region]
    return [_default_tier(), isolation_policy(topology, region), *sets]


def isolation_policy(topology: LabTopology, region: LabRegion) -> KubeObject:
    """Return the GlobalNetworkPolicy of a region."""
    plan = topology.plan.policy or PolicyPlan()
    regions = ", ".join(f'"{peer.name}"' for peer in topology.regions)
    members = f"{plan.region_label} in {{{regions}}} && {_role_selector(plan, DATABASE)}"
    ports = {(flow.source, flow.target): list(flow.ports) for flow in plan.allow}
    namespace = database_of(topology.plan).namespace(region.name)
    # With federation, labels and namespace names match pods of every cluster: only the CIDR keeps a rule local.
    local_dcs = {
        "selector": _role_selector(plan, DCS_ROLE),
        "namespaceSelector": f'projectcalico.org/name == "{namespace}"',
        "nets": [str(region.plan.pod_cidr)],
    }
    local_dns = {
        "selector": 'k8s-app == "kube-dns"',
        "namespaceSelector": 'projectcalico.org/name == "kube-system"',
        "nets": [str(region.plan.pod_cidr)],
        "ports": [53],
    }
    spec = {
        "order": _ORDER,
        "selector": f'{_role_selector(plan, DATABASE)} && {plan.region_label} == "{region.name}"',
        "types": ["Ingress", "Egress"],
        "ingress": [
            _allow("TCP", {"selector": members}, {"ports": ports[DATABASE, DATABASE]}),
            _allow("TCP", {"selector": _role_selector(plan, CLIENT)}, {"ports": ports[CLIENT, DATABASE]}),
        ],
        "egress": [
            _allow("UDP", {}, local_dns),
            _allow("TCP", {}, local_dns),
            _allow("TCP", {}, {"selector": members, "ports": ports[DATABASE, DATABASE]}),
            _allow("TCP", {}, local_dcs | {"ports": ports[DATABASE, DCS_ROLE]}),
        ],
    }
    return cluster_object("GlobalNetworkPolicy", NAME, spec)


def _network_set(topology: LabTopology, other: LabRegion) -> KubeObject:
    """Build a GlobalNetworkSet that gives a remote pod CIDR the labels of that region's database pods."""
    labels = (topology.plan.policy or PolicyPlan()).labels(DATABASE, other.name)
    network_set = cluster_object("GlobalNetworkSet", f"pods-of-{other.name}", {"nets": [str(other.plan.pod_cidr)]})
    return network_set | {"metadata": network_set["metadata"] | {"labels": labels}}


def _role_selector(plan: PolicyPlan, name: str) -> str:
    role = plan.role(name)
    return f'{role.key} == "{role.value}"'


def _allow(protocol: str, source: dict[str, Any], destination: dict[str, Any]) -> dict[str, Any]:
    entities = {"source": source, "destination": destination}
    return {"action": "Allow", "protocol": protocol, **{name: entity for name, entity in entities.items() if entity}}


def _default_tier() -> KubeObject:
    return cluster_object("Tier", DEFAULT_TIER, {"order": builtin_tiers()[DEFAULT_TIER].order})
