"""List the connections that the database needs or the file declares, and that the policy objects deny.

This needs no probe. Open connections usually outlast a change of policy, so nothing else may show such a denial until a
pod restarts (NET-POL-005, 009 and 012, NET-FLOW-001).
"""

from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from dataclasses import dataclass, replace
from ipaddress import IPv4Address
from itertools import product

from meshproof.analysis.formation.members import database_of
from meshproof.analysis.policy.cluster_dns import DNS_PROTOCOLS, Resolver, resolver_of
from meshproof.analysis.policy.conformance.misdirected import denying_subject
from meshproof.analysis.policy.conformance.observed import database_pods, intent_of
from meshproof.analysis.policy.conformance.predicted import with_probes_listed
from meshproof.analysis.policy.decide import Evaluator
from meshproof.analysis.policy.denial import Denial, DenialFinder
from meshproof.analysis.policy.dns_rules import for_queries
from meshproof.analysis.policy.model import Direction, Endpoint, EndpointKind, Flow, PolicySnapshot, Protocol
from meshproof.analysis.policy.read import service_backends, snapshot_of
from meshproof.analysis.policy.selectors.syntax import Equal
from meshproof.analysis.policy.undeclared import flows
from meshproof.analysis.policy.undeclared.search import external_hosts
from meshproof.analysis.scope import is_probe
from meshproof.model.cache import cached_on_facts
from meshproof.model.facts import Participant, PeerKind, Policies, PolicyEndpoint, PolicyService
from meshproof.model.flows import DeclaredFlow, FlowEnd
from meshproof.model.formatting import format_list, grouped
from meshproof.model.plan import CLIENT, DATABASE, ExternalFlow, Plan, PolicyRole
from meshproof.model.subjects import RegionRef
from meshproof.model.verdict import Setting

_ANY_HOST = IPv4Address("192.0.2.1")
_BOTH_ENDS = (Direction.EGRESS, Direction.INGRESS)


@dataclass(frozen=True)
class Peers:
    """The pods or hosts at one end of a required connection.

    The connection counts as denied only if policy denies it for all of these pods or hosts.

    Attributes:
        description: such as "database pods of us-east-1".
        kind: MEMBER for real pods, ROLE for hypothetical pods, DNS for resolvers, OUTSIDE for external hosts.
    """

    description: str
    kind: PeerKind
    endpoints: tuple[Endpoint, ...]
    region: str = ""
    role: str = ""

    def includes(self, end: Participant) -> bool:
        """Return whether the source or the target of a probe is among these peers."""
        if end.kind is not self.kind:
            return False
        if self.kind in (PeerKind.ROLE, PeerKind.DNS):
            return (end.region, end.role) == (self.region, self.role)
        return any(end.address == endpoint.address for endpoint in self.endpoints)


@dataclass(frozen=True)
class DeniedConnection:
    """A connection that the database or a declared flow needs, and that the policy objects deny.

    Attributes:
        is_probed: False for a DNS query whose name is refused, since the probes ask for another name.
    """

    source: Peers
    target: Peers
    denial: Denial
    is_probed: bool = True


class RequiredConnections:
    """Finds, without probes, the connections that the database or a declared flow needs and that policy denies.

    It evaluates real pods. A region without clients is given hypothetical ones.

    Attributes:
        snapshot: the policies, with the real and the hypothetical pods.
    """

    def __init__(self, plan: Plan, policies: Policies) -> None:
        self.plan = plan
        self._intent = intent_of(plan)
        self._policies = policies
        self._regions = [region.name for region in plan.regions]
        self._members = set(database_pods(plan, policies)) if plan.database or plan.protects_database else set()
        observed = snapshot_of(policies, plan)
        # By name, because the status of a pod on a lost node can have an address that is in use again.
        self._pods = {(pod.cluster, pod.namespace, pod.name): pod for pod in observed.endpoints}
        self._new_clients = {region: tuple(self._build_clients(region)) for region in self._regions}
        self.snapshot = self._with_new_clients(observed)
        self._finder = DenialFinder(plan, policies, self.snapshot)

    def denying_subject(self, connection: DeniedConnection) -> Setting | None:
        """Return the selector of a policy that would allow the connection if it selected the database pods."""
        denial = connection.denial
        end = connection.target if denial.direction is Direction.INGRESS else connection.source
        if end.role != DATABASE:
            return None

        def allows(evaluator: Evaluator) -> bool:
            return evaluator.decide_direction(denial.flow, denial.direction).allowed

        return denying_subject(self.plan, self._policies, self.snapshot, denial.pod.cluster, allows)

    def denied_from_database(self) -> Iterator[DeniedConnection]:
        """Yield the connections that database pods need to open and that policy denies.

        They go to other database pods (declared ports and RPC), to other roles and to external hosts.
        """
        for a, b in product(self._regions, repeat=2):
            ports = {database_of(self.plan).rpc_port, *self._intent.ports((DATABASE, a), (DATABASE, b))}
            yield from self._denied(self.database(a), self.database(b), ports)
            for role in self._other_roles():
                ports = set(self._intent.ports((DATABASE, a), (role.name, b)))
                yield from self._denied(self.database(a), self._workloads(role, b), ports)
        yield from self._denied_external(Direction.EGRESS)

    def denied_to_database(self) -> Iterator[DeniedConnection]:
        """Yield the connections to database pods that other roles and external hosts need and that policy denies."""
        for role, a, b in product(self._other_roles(), self._regions, self._regions):
            sources = self._workloads(role, a)
            if role.name == CLIENT and not sources and not self.lists_each_pod(a, b):
                sources = [self.new_clients(a)]
            yield from self._denied(sources, self.database(b), self._intent.ports((role.name, a), (DATABASE, b)))
        yield from self._denied_external(Direction.INGRESS)

    def denied_to_dns(self) -> Iterator[DeniedConnection]:
        """Yield the denied DNS queries that database pods send to their resolver."""
        for region in self._regions:
            yield from list(self._denied_queries(region)) or self._refused_queries(region)

    def _denied_queries(self, region: str, qualifier: str = "") -> Iterator[DeniedConnection]:
        for protocol, source in product(DNS_PROTOCOLS, self.database(region)):
            (pod,) = source.endpoints
            if denial := self._dns_denial(pod, resolver_of(self.plan, self.snapshot, pod), protocol):
                target = Peers("DNS of " + RegionRef(region) + qualifier, PeerKind.DNS, (denial.flow.target,), region)
                yield DeniedConnection(source, target, denial)

    def _refused_queries(self, region: str) -> Iterator[DeniedConnection]:
        """Yield the DNS queries of a region's database pods for other database pods that Cilium's DNS rules refuse."""
        database = database_of(self.plan)
        for other, pods in grouped(sorted((pod.region, pod.name) for pod in self._members)).items():
            names = [name for pod in pods for name in database.pod_aliases(other, pod, region)]
            snapshot = for_queries(self.snapshot, names)
            if snapshot.policies == self.snapshot.policies:
                continue
            narrowed = copy(self)
            narrowed._finder = DenialFinder(self.plan, self._policies, snapshot)
            for query in narrowed._denied_queries(region, f" for {names[0]}"):
                yield replace(query, is_probed=False)

    def denied_of_flow(self, flow: DeclaredFlow, region: str) -> Iterator[DeniedConnection]:
        """Yield the denied connections of a declared flow from a region's pods to a role, Service or address."""
        role = self.plan.source_role(flow)
        sources = self._workloads(role, region) if role else []
        for target, port in self._flow_targets(flow, region):
            yield from self._denied(sources, [target], [port], Protocol(flow.protocol.upper()))

    def denial(
        self, source: Peers, target: Peers, port: int, protocol: Protocol = Protocol.TCP, family: int = 4
    ) -> Denial | None:
        """Return the first denial if policy denies the port between all source and target endpoints; otherwise None.

        The policies that would apply to a hypothetical pod are ignored.
        """
        ends = {Direction.EGRESS: source, Direction.INGRESS: target}
        directions = [direction for direction, end in ends.items() if end.kind is not PeerKind.ROLE]
        first = None
        for sender, receiver in product(source.endpoints, target.endpoints):
            denial = self._finder.find(Flow(sender, receiver, protocol, port, family=family), directions)
            if denial is None:
                return None
            first = first or denial
        return first

    def is_closed(self, sources: Sequence[Peers], targets: Sequence[Peers], port: int) -> bool:
        """Return whether there are sources and targets, and a TCP port is denied between all of them."""
        pairs = [(_replica_of(a) if a == b else a, b) for a, b in product(sources, targets)]
        return bool(pairs) and all(self.denial(source, target, port) for source, target in pairs)

    def lists_each_pod(self, source: str, target: str) -> bool:
        """Return whether policy in the region `target` admits the database pods of `source` by IP, and not by CIDR.

        The controller that maintains such a list of IPs may also add client pods, once any exist.
        """
        if source == target or self.snapshot.options.meshed:
            return False
        pods, port = self.database(target), database_of(self.plan).rpc_port
        admits_members = not self.is_closed(self.database(source), pods, port)
        return admits_members and self.is_closed([self.new_pod(source)], pods, port)

    def database(self, region: str) -> list[Peers]:
        """Return each database pod of a region that has an address in the pod network."""
        pods = self._endpoints(pod for pod in self._members if pod.region == region)
        return [_pods_of(DATABASE, region, [pod]) for pod in pods]

    def new_clients(self, region: str) -> Peers:
        """Return hypothetical pods with the role `client`, one for each namespace of a region that can have clients."""
        return replace(_pods_of(CLIENT, region, self._new_clients[region]), kind=PeerKind.ROLE)

    def new_pod(self, region: str) -> Peers:
        """Return a hypothetical pod without labels, which other clusters can match only by a rule for a whole CIDR."""
        address = next(self._free_addresses(region), _ANY_HOST)
        pod = Endpoint("new pod", EndpointKind.EXTERNAL, address)
        return Peers("pods of " + RegionRef(region), PeerKind.ROLE, (pod,), region)

    def _denied(
        self,
        sources: Sequence[Peers],
        targets: Sequence[Peers],
        ports: Iterable[int],
        protocol: Protocol = Protocol.TCP,
    ) -> Iterator[DeniedConnection]:
        for source, target, port in product(sources, targets, sorted(ports)):
            if source == target:
                continue
            for family in self._families(*source.endpoints, *target.endpoints):
                if denial := self.denial(source, target, port, protocol, family):
                    yield DeniedConnection(source, target, denial)

    def _families(self, *pods: Endpoint) -> tuple[int, ...]:
        has_ipv6 = self.plan.dual_stack and all(pod.ipv6_address for pod in pods)
        return (4, 6) if has_ipv6 else (4,)

    def _denied_external(self, direction: Direction) -> Iterator[DeniedConnection]:
        for region in self._regions:
            for flow in self._intent.external_flows(region, ingress=direction is Direction.INGRESS):
                for pod, port in product(self.database(region), flow.ports):
                    yield from self._denied_for_all_hosts(flow, pod, port)

    def _denied_for_all_hosts(self, flow: ExternalFlow, pod: Peers, port: int) -> Iterator[DeniedConnection]:
        """Yield the connection between `pod` and the hosts of an external flow if policy denies it for every host.

        A DNS name in the flow stands for any external address.
        """
        address = flow.cidrs[0][0] if flow.cidrs else _ANY_HOST
        hosts = Peers(format_list([*flow.cidrs, *flow.dns_names]), PeerKind.OUTSIDE, (_host(address),))
        source, target = (hosts, pod) if flow.ingress else (pod, hosts)
        by_name = Equal(flows.KIND, flows.WORLD) if flow.dns_names else flows.NO_FLOWS
        example = Flow(source.endpoints[0], target.endpoints[0], Protocol.TCP, port)
        direction = Direction.INGRESS if flow.ingress else Direction.EGRESS
        if denial := self._finder.find_for_all(flows.any_of(*external_hosts(flow), by_name), example, direction):
            yield DeniedConnection(source, target, denial)

    def _other_roles(self) -> list[PolicyRole]:
        return [role for role in self._intent.roles if role.name != DATABASE]

    def _workloads(self, role: PolicyRole, region: str) -> list[Peers]:
        """Return a role's pods in a region, grouped by workload, or as one group if the role is a whole namespace.

        Policy need not admit all the pods of such a namespace.
        """
        if role.name == DATABASE:
            return self.database(region)
        others = (pod for pod in self._policies.endpoints if pod.region == region and pod not in self._members)
        pods = self._endpoints(pod for pod in others if pod.has_role(role) and not is_probe(pod.labels))
        is_namespace = not role.labels and not role.service_account
        workloads = grouped((None if is_namespace else _workload(pod), pod) for pod in pods)
        return [_pods_of(role.name, region, endpoints) for endpoints in workloads.values()]

    def _endpoints(self, pods: Iterable[PolicyEndpoint]) -> list[Endpoint]:
        networked = (pod for pod in pods if pod.address and not pod.host_network)
        found = (self._pods[pod.region, pod.namespace, pod.name] for pod in networked)
        return sorted(found, key=lambda pod: pod.name)

    def _flow_targets(self, flow: DeclaredFlow, home: str) -> Iterator[tuple[Peers, int]]:
        end = FlowEnd.parse(flow.target)
        if end.role:
            for region in [end.region or home] if end.region or flow.same_region else self._regions:
                yield from product(self._workloads(self._intent.role(end.role), region), [flow.port])
        elif end.address and self._is_external(address := IPv4Address(end.address)):
            yield Peers(end.address, PeerKind.OUTSIDE, (_host(address),)), flow.port
        for service in self._policies.services:
            if (service.region, f"{service.namespace}/{service.name}") == (end.region or home, end.service):
                for port, pods in self._backends(service, Protocol(flow.protocol.upper()), flow.port).items():
                    yield _pods_of(service.name, service.region, pods), port

    def _is_external(self, address: IPv4Address) -> bool:
        services = (region.service_cidr for region in self.plan.regions)
        return not any(address in cidr for cidr in (*self.plan.pod_cidrs, *self.plan.node_cidrs, *services))

    def _backends(self, service: PolicyService, protocol: Protocol, port: int) -> dict[int, list[Endpoint]]:
        """Return {target port: pods} for the backends of one port of a Service. Policy applies after DNAT."""
        ports = tuple(entry for entry in service.ports if entry[:2] == (protocol.value, port))
        scope = service.region, service.namespace
        candidates = (pod for pod in self._policies.endpoints if (pod.region, pod.namespace) == scope)
        backends: dict[int, list[Endpoint]] = {}
        for pod in candidates:
            for address, _, target_port in service_backends(replace(service, ports=ports), [pod]):
                if address == pod.address and not pod.host_network:
                    backends.setdefault(target_port, []).extend(self._endpoints([pod]))
        return backends

    def _dns_denial(self, pod: Endpoint, resolver: Resolver, protocol: Protocol) -> Denial | None:
        """Return the denial if policy denies a pod's queries to its resolver; otherwise None.

        If the pods behind the resolver's Service are not known, the queries must be denied to every possible peer.
        """
        if targets := resolver.targets(pod, protocol):
            denials = [self._finder.find(Flow(pod, peer, protocol, port), _BOTH_ENDS) for peer, port in targets]
            return denials[0] if all(denials) else None
        example = Flow(pod, _host(resolver.address), protocol, resolver.port(protocol))
        return self._finder.find_for_all(flows.ALL_FLOWS, example, Direction.EGRESS)

    def _build_clients(self, region: str) -> Iterator[Endpoint]:
        role = next((role for role in self._intent.roles if role.name == CLIENT), None)
        if role is None:
            return
        existing = {namespace.name for namespace in self._policies.namespaces if namespace.region == region}
        planned = {name for scope in self._policies.scopes if scope.region == region for name in scope.namespaces}
        namespaces = role.namespaces or sorted(existing | planned)
        for namespace, address in zip(namespaces, self._free_addresses(region), strict=False):
            yield Endpoint(
                name="new client",
                kind=EndpointKind.POD,
                address=address,
                cluster=region,
                namespace=namespace,
                service_account=role.service_account or "default",
                labels=role.labels,
            )

    def _free_addresses(self, region: str) -> Iterator[IPv4Address]:
        """Yield the unused addresses of a region's pod network, starting with those nearest to a database pod.

        The planned pod CIDR may be too wide an estimate, so distant addresses may not be in the real pod network.
        """
        cidrs = self.plan.region(region).pod_cidrs
        start = next((pods.endpoints[0].address for pods in self.database(region)), cidrs[0][0])
        taken = {*self._policies.transient, *(pod.address for pod in self._policies.endpoints)}
        for distance in range(min(cidr.num_addresses for cidr in cidrs)):
            if (address := IPv4Address(int(start) ^ distance)) not in taken:
                yield address

    def _with_new_clients(self, snapshot: PolicySnapshot) -> PolicySnapshot:
        """Return the snapshot with hypothetical client pods added, and with its lists of pod IPs brought up to date.

        Each non-database pod is added to the lists for its role, because the real lists can lag behind the pods.
        """
        new = [self.new_clients(region) for region in self._regions]
        groups = list(new)
        for role, region in product(self._other_roles(), self._regions):
            groups += self._workloads(role, region)
        listed: list[Participant] = []
        for group in groups:
            for pod in group.endpoints:
                ipv4 = Participant(group.region, PeerKind.ROLE, pod.name, pod.address, group.role)
                listed += (
                    replace(ipv4, ipv6_address=pod.ipv6_address, family=family) for family in self._families(pod)
                )
        clients = [pod for group in new for pod in group.endpoints]
        future = {(pod.cluster, pod.namespace): {"kubernetes.io/metadata.name": pod.namespace} for pod in clients}
        return replace(
            with_probes_listed(snapshot, self._intent, listed),
            endpoints=(*snapshot.endpoints, *clients),
            namespaces={**future, **snapshot.namespaces},
        )


@cached_on_facts
def required_connections(policies: Policies, plan: Plan) -> RequiredConnections:
    """Return the `RequiredConnections` for these policy facts and plan. It is cached, so all checks share it."""
    return RequiredConnections(plan, policies)


def _pods_of(role: str, region: str, pods: Iterable[Endpoint]) -> Peers:
    return Peers(f"{role} pods of ".lstrip() + RegionRef(region), PeerKind.MEMBER, tuple(pods), region, role)


def _replica_of(peers: Peers) -> Peers:
    """Return copies of the pods with `node` cleared, each to stand for another replica of the same workload.

    A pod cannot be its own peer in a test, because policy ignores a pod's traffic to itself.
    """
    return replace(peers, endpoints=tuple(replace(pod, node="") for pod in peers.endpoints))


def _host(address: IPv4Address) -> Endpoint:
    return Endpoint(str(address), EndpointKind.EXTERNAL, address)


def _workload(pod: Endpoint) -> tuple[str, str, frozenset[tuple[str, str]]]:
    return pod.namespace, pod.service_account, frozenset(pod.labels.items())
