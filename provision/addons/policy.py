"""Generate the database's network policy, which allows only DNS and the flows of the `policy` section."""

import json
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import assert_never

from meshproof.analysis.dns import stub_zones
from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy import identity
from meshproof.analysis.policy.selectors.endpoint_labels import NAMESPACE, SERVICE_ACCOUNT
from meshproof.kube.labels import POLICY_INTENT
from meshproof.model.cni import Cni
from meshproof.model.plan import DATABASE, Plan, PolicyPlan, PolicyRole, RegionPlan, mesh_name
from meshproof.provision.addons import calico, dns, network_sets
from meshproof.provision.addons.cluster import AddonCluster
from meshproof.provision.addons.manifests import Manifest, manifest

NAME = "database-isolation"


@dataclass(frozen=True)
class PeerRule:
    """TCP ports that are open between one region's database pods and the pods of a role in some regions."""

    role: PolicyRole
    regions: tuple[RegionPlan, ...]
    ports: tuple[int, ...]


def install(cluster: AddonCluster) -> None:
    """Apply the network policy that isolates the region's database pods."""
    cluster.apply(policies(cluster.plan, cluster.region), served_by="" if cluster.plan.cni is Cni.NATIVE else "the CNI")


def policies(plan: Plan, region: RegionPlan) -> list[Manifest]:
    """Build the network policy of a region's database pods for the planned CNI; [] without a `policy` section."""
    if plan.policy is None:
        return []
    match plan.cni:
        case Cni.CALICO_BGP:
            policy = _calico(plan, plan.policy, region)
        case Cni.CILIUM_CLUSTERMESH:
            policy = _cilium(plan, plan.policy, region)
        case Cni.NATIVE:
            policy = kubernetes_policy(plan, plan.policy, region)
        case _:
            assert_never(plan.cni)
    policy["metadata"]["annotations"] = {POLICY_INTENT: json.dumps(plan.policy.dump())}  # for `meshproof init`
    return [policy]


def peer_rules(plan: Plan, intent: PolicyPlan, region: RegionPlan, *, ingress: bool) -> list[PeerRule]:
    """Return the intended ingress or egress rules of a region's database pods."""
    regions = defaultdict(list)
    for role in intent.roles:
        for other in plan.regions:
            peer, database = (role.name, other.name), (DATABASE, region.name)
            if ports := intent.ports(peer, database) if ingress else intent.ports(database, peer):
                regions[role, tuple(sorted(ports))].append(other)
    return [PeerRule(role, tuple(peer_regions), ports) for (role, ports), peer_regions in regions.items()]


def _calico(plan: Plan, intent: PolicyPlan, region: RegionPlan) -> Manifest:
    """Build the GlobalNetworkPolicy. Selectors match local pods and remote network sets; `nets` limits the regions."""
    intent = network_sets.with_namespaces(plan, intent, region)

    def peer(rule: PeerRule) -> Manifest:
        nets = (
            {}
            if rule.regions == plan.regions
            else {"nets": [str(cidr) for other in rule.regions for cidr in other.pod_cidrs]}
        )
        return {"selector": _calico_role(rule.role), **nets}

    def peers(*, ingress: bool) -> list[tuple[Manifest, list[int]]]:
        return [
            *((peer(rule), list(rule.ports)) for rule in peer_rules(plan, intent, region, ingress=ingress)),
            *(({"nets": cidrs}, list(ports)) for cidrs, ports in _cidr_rules(intent, region, ingress=ingress)),
        ]

    tcp = {"action": "Allow", "protocol": "TCP"}
    resolver = {
        "selector": _selector(stub_zones.LABELS),
        "namespaceSelector": _selector({"projectcalico.org/name": dns.NAMESPACE}),
        "ports": [53],
    }
    spec = {
        "order": 100,
        "selector": _selector(_subject(intent) | {NAMESPACE: database_of(plan).namespace(region.name)}),
        "types": ["Ingress", "Egress"],
        "ingress": [
            {**tcp, "source": source, "destination": {"ports": ports}} for source, ports in peers(ingress=True)
        ],
        "egress": [
            *({"action": "Allow", "protocol": protocol, "destination": resolver} for protocol in ("UDP", "TCP")),
            *({**tcp, "destination": target | {"ports": ports}} for target, ports in peers(ingress=False)),
        ],
    }
    return manifest(calico.API_VERSION, "GlobalNetworkPolicy", NAME, spec=spec)


def _calico_role(role: PolicyRole) -> str:
    """Return the selector for a role's pods and its GlobalNetworkSets, which have a label in place of a namespace."""
    labels = role.labels | ({SERVICE_ACCOUNT: role.service_account} if role.service_account else {})
    pods = filter(None, (_selector(labels), f"{NAMESPACE} in {{{', '.join(map(json.dumps, role.namespaces))}}}"))
    return f"({' && '.join(pods)}) || ({_selector(network_sets.role_label(role))} && !has({NAMESPACE}))"


def _cidr_rules(intent: PolicyPlan, region: RegionPlan, *, ingress: bool) -> list[tuple[list[str], tuple[int, ...]]]:
    """Return the CIDRs and ports of each external flow in one direction."""
    flows = (flow for flow in intent.external_flows(region.name, ingress=ingress) if flow.cidrs)
    return [(list(map(str, flow.cidrs)), flow.ports) for flow in flows]


def _cilium(plan: Plan, intent: PolicyPlan, region: RegionPlan) -> Manifest:
    """Build the CiliumClusterwideNetworkPolicy of a region's database pods.

    Every peer selector names its cluster, because the default for selectors without one changed in Cilium 1.19.
    """

    def to_ports(ports: Iterable[int]) -> list[Manifest]:
        return [{"ports": [{"port": str(port), "protocol": "TCP"} for port in ports]}]

    def pods(name: str, peer_region: RegionPlan) -> Manifest:
        role = network_sets.with_namespaces(plan, intent, peer_region).role(name)
        account = {identity.SERVICE_ACCOUNT: role.service_account} if role.service_account else {}
        labels = role.labels | account | {identity.CLUSTER: mesh_name(peer_region)}
        return {"matchLabels": labels} | _one_of(identity.NAMESPACE, role.namespaces)

    def rules(side: str, *, ingress: bool) -> list[Manifest]:
        return [
            *(
                {
                    f"{side}Endpoints": [pods(rule.role.name, other) for other in rule.regions],
                    "toPorts": to_ports(rule.ports),
                }
                for rule in peer_rules(plan, intent, region, ingress=ingress)
            ),
            *(
                {f"{side}CIDR": cidrs, "toPorts": to_ports(ports)}
                for cidrs, ports in _cidr_rules(intent, region, ingress=ingress)
            ),
        ]

    by_name = [
        {
            "toFQDNs": [{"matchPattern" if "*" in name else "matchName": name} for name in flow.dns_names],
            "toPorts": to_ports(flow.ports),
        }
        for flow in intent.external_flows(region.name, ingress=False)
        if flow.dns_names
    ]
    proxy = {"rules": {"dns": [{"matchPattern": "*"}]}} if by_name else {}  # toFQDNs learns addresses from the proxy
    labels = stub_zones.LABELS | {identity.NAMESPACE: dns.NAMESPACE, identity.CLUSTER: mesh_name(region)}
    resolver = {
        "toEndpoints": [{"matchLabels": labels}],
        "toPorts": [{"ports": [{"port": "53", "protocol": protocol} for protocol in ("UDP", "TCP")], **proxy}],
    }
    spec = {
        "endpointSelector": {
            "matchLabels": _subject(intent) | {identity.NAMESPACE: database_of(plan).namespace(region.name)}
        },
        "ingress": rules("from", ingress=True),
        "egress": [resolver, *rules("to", ingress=False), *by_name],
    }
    return manifest("cilium.io/v2", "CiliumClusterwideNetworkPolicy", NAME, spec=spec)


def kubernetes_policy(
    plan: Plan,
    intent: PolicyPlan,
    region: RegionPlan,
    cidrs: Callable[[PolicyRole, RegionPlan], Iterable[str]] = lambda _role, remote: map(str, remote.pod_cidrs),
) -> Manifest:
    """Build a NetworkPolicy. It cannot select remote pods by label, so it lists `cidrs`: by default the pod CIDR."""
    intent = network_sets.with_namespaces(plan, intent, region)

    def peers(role: PolicyRole, peer_region: RegionPlan) -> list[Manifest]:
        if peer_region == region:
            namespaces = _one_of("kubernetes.io/metadata.name", role.namespaces)
            return [{"namespaceSelector": namespaces, "podSelector": {"matchLabels": role.labels}}]
        return [{"ipBlock": {"cidr": cidr}} for cidr in cidrs(role, peer_region)]

    def rules(field: str, *, ingress: bool) -> list[Manifest]:
        pods = (
            ([peer for other in rule.regions for peer in peers(rule.role, other)], rule.ports)
            for rule in peer_rules(plan, intent, region, ingress=ingress)
        )
        external = (
            ([{"ipBlock": {"cidr": cidr}} for cidr in blocks], ports)
            for blocks, ports in _cidr_rules(intent, region, ingress=ingress)
        )
        return [
            {field: listed, "ports": [{"port": port, "protocol": "TCP"} for port in ports]}
            for listed, ports in (*pods, *external)
        ]

    namespace = {"matchLabels": {"kubernetes.io/metadata.name": dns.NAMESPACE}}
    resolver = {
        "to": [{"namespaceSelector": namespace, "podSelector": {"matchLabels": stub_zones.LABELS}}],
        "ports": [{"port": 53, "protocol": protocol} for protocol in ("UDP", "TCP")],
    }
    spec = {
        "podSelector": {"matchLabels": _subject(intent)},
        "policyTypes": ["Ingress", "Egress"],
        "ingress": rules("from", ingress=True),
        "egress": [resolver, *rules("to", ingress=False)],
    }
    return manifest("networking.k8s.io/v1", "NetworkPolicy", NAME, database_of(plan).namespace(region.name), spec=spec)


def _subject(intent: PolicyPlan) -> dict[str, str]:
    """Return the labels that select database pods: not the region label, so that a pod without it is isolated too."""
    return intent.role(DATABASE).labels


def _one_of(key: str, values: tuple[str, ...]) -> Manifest:
    """Return a label selector that matches if the label `key` has one of `values`."""
    return {"matchExpressions": [{"key": key, "operator": "In", "values": list(values)}]}


def _selector(labels: dict[str, str]) -> str:
    return " && ".join(f"{key} == {json.dumps(value)}" for key, value in labels.items())
