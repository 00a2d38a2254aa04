"""Find where a pod's DNS queries go, as network policy sees them: after DNAT.

The nameserver is that of the pod's spec, or else that of the environment file, which NET-DNS-012 compares with the
resolv.conf of probe pods.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import IPv4Address

from meshproof.analysis.policy.model import Endpoint, EndpointKind, Engine, PolicySnapshot, Protocol, Service
from meshproof.model.cidr import covers
from meshproof.model.plan import Plan

DNS_PORT = 53
DNS_PROTOCOLS = (Protocol.UDP, Protocol.TCP)
DNS_LABEL = ("k8s-app", "kube-dns")
_CACHE_KEYS = ("k8s-app", "app", "app.kubernetes.io/name")
_CACHE_NAMES = ("node-local-dns", "nodelocaldns")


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
        on_node: whether the client's own node may hold that address.
    """

    address: IPv4Address
    backends: DnsPods | None
    untranslated: bool = False
    on_node: bool = False

    def port(self, protocol: Protocol) -> int:
        """Return the port on which the resolver receives queries."""
        return self.backends.ports[protocol] if self.backends else DNS_PORT

    def targets(self, client: Endpoint, protocol: Protocol) -> list[tuple[Endpoint, int]]:
        """Return each (endpoint, port) that policy may see as the target of a query; [] if the pods are not known."""
        targets = [(pod, self.port(protocol)) for pod in self.backends.pods] if self.backends else []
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
    servers = dns_servers(plan, snapshot, cluster, address)
    if cache and address in (region.dns_address, region.resolver) and cache.pods[0].kind is EndpointKind.POD:
        return Resolver(address, cache)  # only a redirect, such as Cilium's, gives a cache in the pod network a use
    if covers(region.pod_cidrs, address):
        for pod in (pod for pod in snapshot.endpoints if (pod.cluster, pod.address) == (cluster, address)):
            return Resolver(address, DnsPods((pod,), pod.labels, dict.fromkeys(DNS_PROTOCOLS, DNS_PORT)))
    if servers is None:
        is_on_node = address.is_link_local or address in (region.dns_address, region.resolver)
        return Resolver(address, None, untranslated=True, on_node=is_on_node)
    bound = {ip for pod in cache.pods for ip in pod.cache_addresses} if cache else set()
    if address in bound and snapshot.engine is not Engine.CILIUM:
        return Resolver(address, None, untranslated=True, on_node=True)
    if cache and (address in bound or not bound):  # Cilium translates first if it replaces kube-proxy
        return Resolver(address, servers, untranslated=True, on_node=True)
    # The API of NetworkPolicy leaves open whether DNAT comes first.
    return Resolver(address, servers, untranslated=bool(servers.pods) and snapshot.engine is Engine.KUBERNETES)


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
    """Return the pods of NodeLocal DNSCache in the namespace of a cluster's DNS, or None."""
    for labels in ({key: name} for key in _CACHE_KEYS for name in _CACHE_NAMES):
        if pods := _selected(snapshot, cluster, plan.dns.namespace, labels):
            return DnsPods(pods, labels, dict.fromkeys(DNS_PROTOCOLS, DNS_PORT))
    return None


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
