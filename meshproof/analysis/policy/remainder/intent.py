"""Translate `policy.allow` of the environment file into a flow set."""

from collections.abc import Iterator
from ipaddress import IPv4Address

from meshproof.analysis.policy.cluster_dns import DNS_PORT, dns_caches, dns_labels
from meshproof.analysis.policy.identity import Identities, same_node
from meshproof.analysis.policy.model import Direction, Endpoint, EndpointKind, Protocol, World
from meshproof.analysis.policy.remainder import flows
from meshproof.analysis.policy.remainder.flows import ADDRESS, PORT, all_of, among, any_of, with_labels, with_protocol
from meshproof.analysis.policy.selectors.terms import EndsWith, Equal, Has, In, NotIn, Selector
from meshproof.analysis.policy.sets.cidrs import ipv4_set
from meshproof.model.plan import DATABASE, ExternalFlow, Plan, PolicyPlan, PolicyRole

NODE_LOCAL_DNS = IPv4Address("169.254.20.10")
"""The customary address of NodeLocal DNSCache."""

_NAMED_PORT = Has(flows.PORT_NAME[PORT])
"""Named ports of declared peers are evaluated on the pods that exist: a future pod could give a name any number."""


def intended_flows(plan: Plan, intent: PolicyPlan, world: World, pod: Endpoint, direction: Direction) -> Selector:
    """Return the flows permitted for a database pod: `intent.allow`, DNS queries and ingress from its own node."""
    names = {region.name: Identities(world).cluster_name(region.name) for region in plan.regions}
    clusters: dict[str, Selector] = {region: Equal(flows.CLUSTER, name) for region, name in names.items()}
    clusters[""] = NotIn(flows.CLUSTER, frozenset(names.values()))
    implied = _own_node(world, pod) if direction is Direction.INGRESS else _dns(plan, world, pod.cluster)
    external = (
        all_of(any_of(*_external_hosts(flow)), with_protocol(Protocol.TCP), among(PORT, flow.ports))
        for flow in intent.external
        if flow.ingress == (direction is Direction.INGRESS)
    )
    return any_of(*_declared(intent, clusters, pod.cluster, direction), *external, implied)


def _declared(
    intent: PolicyPlan, clusters: dict[str, Selector], local_region: str, direction: Direction
) -> Iterator[Selector]:
    for role in intent.roles:
        by_ports: dict[frozenset[int], list[Selector]] = {}
        for region, cluster in clusters.items():
            peer, local = (role.name, region), (DATABASE, local_region)
            if ports := intent.ports(peer, local) if direction is Direction.INGRESS else intent.ports(local, peer):
                by_ports.setdefault(ports, []).append(cluster)
        for ports, peer_clusters in by_ports.items():
            yield all_of(
                _pods(role),
                flows.ALL_FLOWS if len(peer_clusters) == len(clusters) else any_of(*peer_clusters),
                any_of(all_of(with_protocol(Protocol.TCP), among(PORT, ports)), _NAMED_PORT),
            )


def _pods(role: PolicyRole) -> Selector:
    return all_of(
        with_labels(role.labels),
        In(flows.NAMESPACE, frozenset(role.namespaces)) if role.namespaces else flows.ALL_FLOWS,
        Equal(flows.ACCOUNT, role.service_account) if role.service_account else flows.ALL_FLOWS,
    )


def _external_hosts(flow: ExternalFlow) -> Iterator[Selector]:
    outside = Equal(flows.KIND, flows.WORLD)
    yield flows.within(ADDRESS, ipv4_set(flow.cidrs))
    if any(cidr.prefixlen == 0 for cidr in flow.cidrs):  # any host, in either IP family
        yield outside
    for name in flow.dns_names:
        yield all_of(outside, EndsWith(flows.NAME, name[1:]) if name.startswith("*") else Equal(flows.NAME, name))


def _own_node(world: World, pod: Endpoint) -> Selector:
    on_node = (each for each in world.endpoints if each.kind is not EndpointKind.POD and same_node(pod, each))
    return any_of(Equal(flows.KIND, flows.HOST), among(ADDRESS, (ip for each in on_node for ip in each.addresses)))


def _dns(plan: Plan, world: World, cluster: str) -> Selector:
    region = plan.region(cluster)
    addresses = region.dns_address, region.node_local_dns or NODE_LOCAL_DNS
    caches = dns_caches(world, cluster, plan.dns.namespace)
    on_node = region.node_local_dns or any(pod.kind is EndpointKind.HOST_POD for pod in caches.values())
    servers = any_of(
        with_labels(dns_labels(world, cluster, plan.dns.namespace)),
        *(with_labels({key: value}) for key, value in caches),
        among(ADDRESS, addresses),
        Equal(flows.KIND, flows.HOST) if on_node else flows.NO_FLOWS,
    )
    return all_of(
        servers, any_of(all_of(with_protocol(Protocol.UDP, Protocol.TCP), among(PORT, [DNS_PORT])), _NAMED_PORT)
    )
