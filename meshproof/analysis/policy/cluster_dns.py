"""Find where a pod's DNS queries go, as network policy sees them: after DNAT.

The nameserver is that of the pod's spec, or the one observed on its node, or else that of the environment file.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv4Network

from meshproof.analysis.policy.model import Endpoint, EndpointKind, Engine, PolicySnapshot, Protocol, Service
from meshproof.model.cidr import covers
from meshproof.model.plan import Plan

DNS_PORT = 53
DNS_PROTOCOLS = (Protocol.UDP, Protocol.TCP)
DNS_LABEL = ("k8s-app", "kube-dns")
_CACHE_KEYS = ("k8s-app", "app", "app.kubernetes.io/name")
_CACHE_NAMES = ("node-local-dns", "nodelocaldns")
_CLOUD_RESOLVERS = IPv4Network("169.254.169.0/24")
"""Link-local, but served by the cloud and not by the node: Cloud DNS and Route 53 Resolver."""

KUBE_PROXY_REPLACEMENT = "kube-proxy-replacement"
"""A setting with which Cilium translates a ClusterIP before a cache on the node can receive the query."""


@dataclass(frozen=True)
class DnsPods:
    """The pods that receive DNS queries: those behind a Service, or those of a cache.

    Attributes:
        labels: those by which a policy would select them.
        ports: by protocol, the port on which they receive what was sent to port 53.
    """

    pods: tuple[Endpoint, ...]
    labels: Mapping[str, str]
    ports: Mapping[Protocol, int]


@dataclass(frozen=True)
class Resolver:
    """What answers the queries to one nameserver in one cluster.

    Attributes:
        backends: the pods to which the queries are translated; None if they are not.
        untranslated: whether policy may see the queries with the nameserver's address, and port 53.
        on_node: whether Cilium may see that address as the client's own node.
        is_usually_translated: the address is only a possibility that the API leaves open, and need not be allowed.
        elsewhere: for a cache, what answers on other nodes than its `nodes`.
    """

    address: IPv4Address
    backends: DnsPods | None
    untranslated: bool = False
    on_node: bool = False
    is_usually_translated: bool = False
    nodes: frozenset[str] = frozenset()
    elsewhere: Resolver | None = None

    def on(self, node: str) -> Resolver:
        """Return what answers on one node."""
        return self.elsewhere if self.elsewhere and node not in self.nodes else self

    def port(self, protocol: Protocol) -> int:
        """Return the port on which the resolver receives queries."""
        return self.backends.ports[protocol] if self.backends else DNS_PORT

    def targets(self, client: Endpoint, protocol: Protocol) -> list[tuple[Endpoint, int]]:
        """Return each (endpoint, port) that policy may see as the target of a query; [] if the pods are not known."""
        if (resolver := self.on(client.node)) is not self:
            return resolver.targets(client, protocol)
        targets = [(pod, self.port(protocol)) for pod in self.backends.pods] if self.backends else []
        if self.elsewhere and not self.untranslated:  # a redirect leads only to the cache of the client's node
            targets = [(pod, port) for pod, port in targets if pod.node == client.node]
        if self.untranslated:
            targets.append((Endpoint(str(self.address), EndpointKind.EXTERNAL, self.address), DNS_PORT))
        if self.on_node:  # Cilium gives such an address the identity `host`, or a CIDR's, depending on its release
            node = Endpoint(client.node, EndpointKind.NODE, self.address, client.cluster, node=client.node)
            targets.append((node, DNS_PORT))
        return targets


def resolver_of(plan: Plan, snapshot: PolicySnapshot, pod: Endpoint) -> Resolver:
    """Return the resolver that a pod queries first."""
    return resolver_at(plan, snapshot, pod.cluster, next(iter(pod.nameservers), plan.region(pod.cluster).resolver))


def resolver_at(plan: Plan, snapshot: PolicySnapshot, cluster: str, address: IPv4Address) -> Resolver:
    """Return what answers the queries that a cluster's pods send to a nameserver."""
    region, cache = plan.region(cluster), dns_cache(plan, snapshot, cluster)
    direct = _without_cache(plan, snapshot, cluster, address)
    is_planned = address in (region.dns_address, region.resolver)
    if cache is None:
        return direct
    if cache.pods[0].kind is EndpointKind.POD:  # only a redirect, such as Cilium's, gives such a cache a use
        is_redirected = (
            is_planned or address in cache.pods[0].cache_addresses
        ) and snapshot.engine is not Engine.CALICO
        nodes = frozenset(pod.node for pod in cache.pods if is_redirected)
        return Resolver(address, cache, nodes=nodes, elsewhere=direct) if nodes else direct
    is_cilium = snapshot.engine is Engine.CILIUM
    if direct.backends and is_cilium and _replaces_kube_proxy(snapshot, cluster):
        return direct
    cached = Resolver(address, None, untranslated=True, on_node=is_cilium, elsewhere=direct)
    if nodes := frozenset(pod.node for pod in cache.pods if address in pod.cache_addresses):
        return replace(cached, backends=direct.backends if is_cilium else None, nodes=nodes)
    if direct.backends and is_planned and not any(pod.cache_addresses for pod in cache.pods):  # it may bind this one
        return replace(cached, backends=direct.backends, nodes=frozenset(pod.node for pod in cache.pods))
    return direct


def _without_cache(plan: Plan, snapshot: PolicySnapshot, cluster: str, address: IPv4Address) -> Resolver:
    region = plan.region(cluster)
    if covers(region.pod_cidrs, address):
        for pod in (pod for pod in snapshot.endpoints if (pod.cluster, pod.address) == (cluster, address)):
            return Resolver(address, DnsPods((pod,), pod.labels, dict.fromkeys(DNS_PROTOCOLS, DNS_PORT)))
    servers = dns_servers(plan, snapshot, cluster, address)
    if servers is None:  # a resolver on the node need not be a pod
        is_local = (address.is_link_local and address not in _CLOUD_RESOLVERS) or address == region.dns_address
        return Resolver(address, None, untranslated=True, on_node=is_local and snapshot.engine is Engine.CILIUM)
    # The API of NetworkPolicy leaves open whether DNAT comes first.
    is_open = bool(servers.pods) and snapshot.engine is Engine.KUBERNETES
    return Resolver(address, servers, untranslated=is_open, is_usually_translated=is_open)


def _replaces_kube_proxy(snapshot: PolicySnapshot, cluster: str) -> bool:
    """Return whether Cilium is known to replace kube-proxy on every node."""
    settings = snapshot.options_of(cluster).settings
    values = {value for key, value in settings.items() if key.partition("@")[0] == KUBE_PROXY_REPLACEMENT}
    return KUBE_PROXY_REPLACEMENT in settings and values <= {"true", "strict"}


def dns_servers(
    plan: Plan, snapshot: PolicySnapshot, cluster: str, address: IPv4Address | None = None
) -> DnsPods | None:
    """Return the pods behind the Service at `address`, by default `dns_address`; None if there is no Service or pod.

    If the cluster's DNS Service is missing or selects no pod, which is no fault of policy, the usual label counts.
    """
    planned = plan.region(cluster).dns_address
    address = address or planned
    service = next((each for each in snapshot.services if (each.cluster, each.address) == (cluster, address)), None)
    labels = service.selector if service else None
    pods = _selected(snapshot, cluster, service.namespace, labels) if service and labels else ()
    if not pods and address == planned and (labels or not service):
        labels = dict([DNS_LABEL])
        pods = _selected(snapshot, cluster, plan.dns.namespace, labels)
    if not (service or pods):
        return None
    key = DNS_LABEL[0]  # policies conventionally select by it alone
    labels = {key: labels[key]} if labels and key in labels else labels or dict([DNS_LABEL])
    return DnsPods(pods, labels, {protocol: _target_port(service, pods, protocol) for protocol in DNS_PROTOCOLS})


def dns_cache(plan: Plan, snapshot: PolicySnapshot, cluster: str) -> DnsPods | None:
    """Return the pods of NodeLocal DNSCache, known by their flag `-localip` or else by their label, or None."""
    ports = dict.fromkeys(DNS_PROTOCOLS, DNS_PORT)
    flagged = tuple(pod for pod in snapshot.endpoints if pod.cluster == cluster and pod.cache_addresses)
    for labels in ({key: name} for key in _CACHE_KEYS for name in _CACHE_NAMES):
        if pods := _selected(snapshot, cluster, plan.dns.namespace, labels):
            return DnsPods(flagged or pods, labels, ports)
    if not flagged:
        return None
    names = {key: value for key, value in flagged[0].labels.items() if key in _CACHE_KEYS}
    return DnsPods(flagged, names or flagged[0].labels or {_CACHE_KEYS[0]: _CACHE_NAMES[0]}, ports)


def _selected(
    snapshot: PolicySnapshot, cluster: str, namespace: str, labels: Mapping[str, str]
) -> tuple[Endpoint, ...]:
    local = (pod for pod in snapshot.endpoints if (pod.cluster, pod.namespace) == (cluster, namespace))
    return tuple(pod for pod in local if labels.items() <= pod.labels.items())


def _target_port(service: Service | None, pods: tuple[Endpoint, ...], protocol: Protocol) -> int:
    ports = service.ports if service else ()
    target = next((target for kind, port, target in ports if (kind, port) == (protocol.value, DNS_PORT)), "")
    named = (number for pod in pods for name, kind, number in pod.ports if (name, kind) == (target, protocol))
    return int(target) if target.isdecimal() else next(named, DNS_PORT) if target else DNS_PORT
