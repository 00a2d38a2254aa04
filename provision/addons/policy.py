"""Generate the database's network policy, which allows only DNS and the flows of the `policy` section."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from analysis.core.plan import DATABASE, Cni, Plan, PolicyPlan, PolicyRole, RegionPlan, mesh_name
from analysis.formation.members import database_of
from provision.addons import calico, dns
from provision.addons.cluster import AddonCluster
from provision.addons.manifests import Manifest, manifest

NAME = "database-isolation"
_CLUSTER_LABEL = "io.cilium.k8s.policy.cluster"


@dataclass(frozen=True)
class PeerRule:
    """TCP ports that are open between one region's database pods and the pods of a role in some regions."""

    role: PolicyRole
    regions: tuple[RegionPlan, ...]
    ports: tuple[int, ...]


def install(cluster: AddonCluster) -> None:
    """Apply the region's policy."""
    cluster.apply(policies(cluster.plan, cluster.region), served_by="" if cluster.plan.cni is Cni.NATIVE else "the CNI")


def policies(plan: Plan, region: RegionPlan) -> list[Manifest]:
    """Return the region's policy in the dialect of the CNI; none without a `policy` section."""
    dialect = {Cni.CALICO_BGP: _calico, Cni.CILIUM_CLUSTERMESH: _cilium, Cni.NATIVE: kubernetes_policy}[plan.cni]
    return [dialect(plan, plan.policy, region)] if plan.policy else []


def peer_rules(plan: Plan, intent: PolicyPlan, region: RegionPlan, *, ingress: bool) -> list[PeerRule]:
    """Return the intended ingress or egress rules of a region's database pods."""
    regions = defaultdict(list)
    for role in intent.roles:
        for each in plan.regions:
            peer, database = (role.name, each.name), (DATABASE, region.name)
            if ports := intent.ports(peer, database) if ingress else intent.ports(database, peer):
                regions[role, tuple(sorted(ports))].append(each)
    return [PeerRule(role, tuple(peer_regions), ports) for (role, ports), peer_regions in regions.items()]


def _calico(plan: Plan, intent: PolicyPlan, region: RegionPlan) -> Manifest:
    """Selectors match local pods and the network sets of remote ones; `nets` limits a rule to some regions."""

    def peer(rule: PeerRule) -> Manifest:
        nets = (
            {}
            if rule.regions == plan.regions
            else {"nets": [str(cidr) for each in rule.regions for cidr in each.pod_cidrs]}
        )
        return {"selector": _selector({rule.role.key: rule.role.value}), **nets}

    tcp = {"action": "Allow", "protocol": "TCP"}
    resolver = {
        "selector": _selector(dns.LABELS),
        "namespaceSelector": _selector({"projectcalico.org/name": dns.NAMESPACE}),
        "ports": [53],
    }
    spec = {
        "order": 100,
        "selector": _selector(_subject(intent)),
        "types": ["Ingress", "Egress"],
        "ingress": [
            {**tcp, "source": peer(rule), "destination": {"ports": list(rule.ports)}}
            for rule in peer_rules(plan, intent, region, ingress=True)
        ],
        "egress": [
            *({"action": "Allow", "protocol": protocol, "destination": resolver} for protocol in ("UDP", "TCP")),
            *(
                {**tcp, "destination": peer(rule) | {"ports": list(rule.ports)}}
                for rule in peer_rules(plan, intent, region, ingress=False)
            ),
            *(
                {**tcp, "destination": {"nets": [str(each.cidr)], "ports": list(each.ports)}}
                for each in intent.external
            ),
        ],
    }
    return manifest(calico.API_VERSION, "GlobalNetworkPolicy", NAME, spec=spec)


def _cilium(plan: Plan, intent: PolicyPlan, region: RegionPlan) -> Manifest:
    """Every peer names its cluster, because the default changed from all to the local one in Cilium 1.19."""

    def to_ports(ports: Iterable[int]) -> list[Manifest]:
        return [{"ports": [{"port": str(port), "protocol": "TCP"} for port in ports]}]

    def rules(field: str, *, ingress: bool) -> list[Manifest]:
        return [
            {
                field: [
                    {"matchLabels": {rule.role.key: rule.role.value, _CLUSTER_LABEL: mesh_name(each)}}
                    for each in rule.regions
                ],
                "toPorts": to_ports(rule.ports),
            }
            for rule in peer_rules(plan, intent, region, ingress=ingress)
        ]

    labels = dns.LABELS | {"io.kubernetes.pod.namespace": dns.NAMESPACE, _CLUSTER_LABEL: mesh_name(region)}
    resolver = {
        "toEndpoints": [{"matchLabels": labels}],
        "toPorts": [{"ports": [{"port": "53", "protocol": protocol} for protocol in ("UDP", "TCP")]}],
    }
    external = ({"toCIDR": [str(each.cidr)], "toPorts": to_ports(each.ports)} for each in intent.external)
    spec = {
        "endpointSelector": {"matchLabels": _subject(intent)},
        "ingress": rules("fromEndpoints", ingress=True),
        "egress": [resolver, *rules("toEndpoints", ingress=False), *external],
    }
    return manifest("cilium.io/v2", "CiliumClusterwideNetworkPolicy", NAME, spec=spec)


def kubernetes_policy(
    plan: Plan,
    intent: PolicyPlan,
    region: RegionPlan,
    cidrs: Callable[[PolicyRole, RegionPlan], Iterable[str]] = lambda _role, remote: map(str, remote.pod_cidrs),
) -> Manifest:
    """Build a NetworkPolicy. It cannot select remote pods by label, so it lists `cidrs`: by default the pod CIDR."""

    def peers(role: PolicyRole, peer_region: RegionPlan) -> list[Manifest]:
        if peer_region == region:
            return [{"namespaceSelector": {}, "podSelector": {"matchLabels": {role.key: role.value}}}]
        return [{"ipBlock": {"cidr": cidr}} for cidr in cidrs(role, peer_region)]

    def rules(field: str, *, ingress: bool) -> list[Manifest]:
        return [
            {
                field: [peer for each in rule.regions for peer in peers(rule.role, each)],
                "ports": [{"port": port, "protocol": "TCP"} for port in rule.ports],
            }
            for rule in peer_rules(plan, intent, region, ingress=ingress)
        ]

    namespace = {"matchLabels": {"kubernetes.io/metadata.name": dns.NAMESPACE}}
    resolver = {
        "to": [{"namespaceSelector": namespace, "podSelector": {"matchLabels": dns.LABELS}}],
        "ports": [{"port": 53, "protocol": protocol} for protocol in ("UDP", "TCP")],
    }
    external = (
        {"to": [{"ipBlock": {"cidr": str(each.cidr)}}], "ports": [{"port": n, "protocol": "TCP"} for n in each.ports]}
        for each in intent.external
    )
    spec = {
        "podSelector": {"matchLabels": _subject(intent)},
        "policyTypes": ["Ingress", "Egress"],
        "ingress": rules("from", ingress=True),
        "egress": [resolver, *rules("to", ingress=False), *external],
    }
    return manifest("networking.k8s.io/v1", "NetworkPolicy", NAME, database_of(plan).namespace(region.name), spec=spec)


def _subject(intent: PolicyPlan) -> dict[str, str]:
    """Omit the region label, so that a database pod without it is still isolated."""
    role = intent.role(DATABASE)
    return {role.key: role.value}


def _selector(labels: dict[str, str]) -> str:
    return " && ".join(f"{key} == {json.dumps(value)}" for key, value in labels.items())
