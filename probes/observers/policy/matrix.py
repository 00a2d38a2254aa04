"""Build the policy test matrix: the endpoints, the flows between them and the positive controls of each denial."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import permutations

from analysis.core.cidr import cluster_ipv4
from analysis.core.plan import CLIENT, DATABASE, PolicyPlan, PolicyRole
from analysis.facts import Gap, Participant, PeerKind, ProbeMode
from kube.cluster import Cluster, KubeObject
from kube.errors import ProbeError
from probes.observers.dns.service import DNS_PORT
from probes.observers.policy.flows import FlowEndpoint, FlowSpec
from probes.observers.policy.pods import PolicyPod, PolicyPodSet, undeclared_port
from probes.runtime.deploy import OWNED, ipv4_of, ipv6_of
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbeSet

_MAX_WORKLOAD_PODS = 2
"""Workload pods probed per role and region."""

API_PORT = 443


@dataclass(frozen=True)
class FlowMatrix:
    """The endpoints of the policy test. Flows refer to them by index.

    Attributes:
        services_routed: cluster IPs are reachable from other clusters.
        endpoints: test pods, nodes, workload pods, API servers, DNS servers and the egress host.
        gaps: endpoints that could not be discovered.
        ipv6: regions whose pods have IPv6 addresses; None if a cluster could not be read.
    """

    policy: PolicyPlan
    services_routed: bool
    endpoints: tuple[FlowEndpoint, ...]
    gaps: tuple[Gap, ...] = ()
    ipv6: tuple[str, ...] | None = None
    _indexes: dict[tuple[str, PeerKind, str], list[int]] = field(default_factory=dict, compare=False)

    def __post_init__(self) -> None:
        for index, endpoint in enumerate(self.endpoints):
            participant = endpoint.participant
            self._indexes.setdefault((participant.region, participant.kind, participant.role), []).append(index)

    @classmethod
    def build(cls, mesh: Mesh, probe_set: ProbeSet, pod_set: PolicyPodSet) -> FlowMatrix:
        """Build the matrix from the test pods and the endpoints discovered in the clusters."""
        plan = mesh.fleet.plan
        assert plan.policy is not None
        endpoints = [to_flow_endpoint(test_pod) for test_pod in pod_set.test_pods]
        nodes = {(test_pod.pod.region, test_pod.pod.node) for test_pod in pod_set.test_pods}
        endpoints += [
            FlowEndpoint(
                Participant(
                    pod.region, PeerKind.NODE, pod.node, pod.address, node=pod.node, ipv6_address=pod.ipv6_address
                ),
                pod,
                identity=pod.identity,
            )
            for pod in probe_set.on_hosts()
            if (pod.region, pod.node) in nodes and pod.address is not None
        ]
        gaps: list[Gap] = []
        ipv6: list[str] = []
        for region, result in mesh.each_region(lambda cluster: _discover_endpoints(cluster, plan.policy)):
            if isinstance(result, ProbeError):
                gaps.append(Gap(region, "workload pods and API server", str(result), ("trials",)))
            else:
                members, has_ipv6 = result
                endpoints += members
                ipv6 += [region] if has_ipv6 else []
        endpoints += [
            FlowEndpoint(
                Participant(region.name, PeerKind.DNS, "cluster DNS", region.dns_address),
                identity=region.api_service_name,
            )
            for region in plan.regions
        ]
        if plan.egress is not None:
            host = Participant("", PeerKind.OUTSIDE, f"port {plan.egress.port}", plan.egress.address)
            endpoints.append(FlowEndpoint(host, port=plan.egress.port))
        return cls(plan.policy, plan.services_routed, tuple(endpoints), tuple(gaps), None if gaps else tuple(ipv6))

    def participants(self, unhealthy: Iterable[int] = ()) -> tuple[Participant, ...]:
        """Return the endpoints as facts, with the given indexes marked unhealthy."""
        failed = set(unhealthy)
        return tuple(
            replace(endpoint.participant, healthy=index not in failed) for index, endpoint in enumerate(self.endpoints)
        )

    def select(self, kind: PeerKind, role: str = "", region: str | None = None) -> list[int]:
        """Return the indexes of the endpoints of a kind and role, optionally in one region."""
        return [
            index
            for (group_region, group_kind, group_role), indexes in self._indexes.items()
            if (group_kind, group_role) == (kind, role) and region in (None, group_region)
            for index in indexes
        ]

    def flows(self) -> list[FlowSpec]:
        """Return all flows to probe, without duplicates."""
        database = self.select(PeerKind.ROLE, DATABASE)
        no_role = self.select(PeerKind.NO_ROLE)
        clients = self.select(PeerKind.ROLE, CLIENT)
        first = first_of_each_region(self.endpoints, clients)
        others = [
            index
            for role in self.policy.roles
            if role.name not in (DATABASE, CLIENT)
            for index in self.select(PeerKind.ROLE, role.name)
        ]
        flows: list[FlowSpec] = []
        for target in database:
            for source in [*database, *no_role, *first, *others]:
                flows += self.listener_flows(source, target)
            for source in set(clients) - set(first):
                flows += (flow for flow in self.listener_flows(source, target) if flow.must_pass)
        for source in database:
            for target in [*no_role, *first]:
                flows += self.listener_flows(source, target)
            flows += self._to_infrastructure(source)
        flows += self._to_others(database, others)
        flows += self._baseline(no_role)
        flows += self._to_members(database, no_role, first, others)
        flows += self._from_nodes(database)
        flows += self._fragmented(database, no_role)
        return list(dict.fromkeys(flows))

    def database_flows(self) -> list[FlowSpec]:
        """Return the declared flows between database test pods."""
        pairs = permutations(self.select(PeerKind.ROLE, DATABASE), 2)
        return [flow for pair in pairs for flow in self.listener_flows(*pair) if flow.must_pass]

    def listener_flows(self, source: int, target: int) -> Iterator[FlowSpec]:
        """Yield a flow to each listener of the target, and an ICMP echo."""
        if source == target:
            return
        open_ports = self.allowed_ports(source, target)
        controls = self.controls(source, target)
        for protocol, port in self.endpoints[target].participant.listening:
            must_pass = protocol == "TCP" and port in open_ports
            yield FlowSpec(
                source,
                target,
                protocol.lower(),
                port,
                must_pass=must_pass,
                controls=() if must_pass else controls,
            )
        yield FlowSpec(source, target, "icmp", 0, controls=controls)

    def _to_others(self, database: Sequence[int], others: Sequence[int]) -> Iterator[FlowSpec]:
        """Yield the undeclared flows from one database pod per region to test pods of other roles.

        Declared flows are probed only against workload pods, since a rule that names their namespace does not match
        test pods. For the same reason they cannot be controls here.
        """
        for source in first_of_each_region(self.endpoints, database):
            for target in others:
                open_ports = self.allowed_ports(source, target)
                controls = self._egress_controls(source, target, "tcp", self._any_tcp_port(target))
                for protocol, port in self.endpoints[target].participant.listening:
                    if protocol == "TCP" and port not in open_ports:
                        yield FlowSpec(source, target, "tcp", port, controls=controls)

    def _to_infrastructure(self, source: int) -> Iterator[FlowSpec]:
        """Yield the flows from a database pod to DNS, the egress host and the API server."""
        region = self.endpoints[source].participant.region
        for target in self.select(PeerKind.DNS):
            local = self.endpoints[target].participant.region == region
            if local or self.services_routed:
                for kind in ("dns-udp", "dns-tcp"):
                    controls = () if local else self._egress_controls(source, target, kind, DNS_PORT)
                    yield FlowSpec(source, target, kind, DNS_PORT, must_pass=local, controls=controls)
        for target in self.select(PeerKind.OUTSIDE):
            port = self.endpoints[target].port
            yield FlowSpec(source, target, "line", port, controls=self._egress_controls(source, target, "line", port))
        for target in self.select(PeerKind.API_SERVER, region=region):
            controls = self._egress_controls(source, target, "connect", API_PORT)
            yield FlowSpec(source, target, "connect", API_PORT, controls=controls)

    def _baseline(self, no_role: Sequence[int]) -> Iterator[FlowSpec]:
        """Yield the flows between pods without a role, which must all pass."""
        ports = {*self._database_ports(), undeclared_port(self.policy)}
        for source in no_role:
            for target in no_role:
                for protocol, port in self.endpoints[target].participant.listening if source != target else ():
                    if port in ports and protocol != "SCTP":
                        yield FlowSpec(source, target, protocol.lower(), port, must_pass=True)

    def _to_members(
        self, database: Sequence[int], no_role: Sequence[int], clients: Sequence[int], others: Sequence[int]
    ) -> Iterator[FlowSpec]:
        """Yield TCP connects to workload pods, only on ports that the intent declares for their role."""
        database_sources = first_of_each_region(self.endpoints, database)
        for role in self.policy.roles:
            sources = [*database_sources, *no_role, *clients, *others] if role.name == DATABASE else database
            ports = sorted({port for flow in self.policy.allow if flow.target == role.name for port in flow.ports})
            for target in self.select(PeerKind.MEMBER, role.name):
                for source in sources:
                    open_ports = self.allowed_ports(source, target)
                    for port in ports:
                        must_pass = port in open_ports
                        controls = () if must_pass else self.controls(source, target, ("connect", port))
                        yield FlowSpec(source, target, "connect", port, must_pass=must_pass, controls=controls)

    def _from_nodes(self, database: Sequence[int]) -> Iterator[FlowSpec]:
        """Yield the flows from one node per region to pods on other nodes. A pod's own node is always allowed."""
        for source in first_of_each_region(self.endpoints, self.select(PeerKind.NODE)):
            for target in database:
                node, pod = self.endpoints[source].participant, self.endpoints[target].participant
                if (node.region, node.node) != (pod.region, pod.node):
                    for port in (*self._database_ports(), undeclared_port(self.policy)):
                        yield FlowSpec(
                            source, target, "tcp", port, ProbeMode.NODE, controls=self.controls(source, target)
                        )

    def _fragmented(self, database: Sequence[int], no_role: Sequence[int]) -> Iterator[FlowSpec]:
        """Yield fragmented UDP flows, in which only the first fragment has the port."""
        ports = {*self._database_ports(), undeclared_port(self.policy)}
        pairs = [pair for pod in database for other in no_role for pair in ((pod, other), (other, pod))]
        for source, target in pairs:
            controls = self.controls(source, target)
            for protocol, port in self.endpoints[target].participant.listening:
                if protocol == "UDP" and port in ports:
                    yield FlowSpec(source, target, "udp-fragments", port, ProbeMode.FRAGMENTED, controls=controls)

    def controls(self, source: int, target: int, probe: tuple[str, int] | None = None) -> tuple[FlowSpec, ...]:
        """Return the flows that must pass for a timeout between two endpoints to prove a denial.

        `probe` is the (probe kind, port) for a target without test listeners.
        """
        direct = self._allowed(source, target)
        if direct is not None:
            return (direct,)
        sender = self.endpoints[source].participant
        if sender.role == DATABASE:
            kind, port = probe or ("tcp", self._any_tcp_port(target))
            return self._egress_controls(source, target, kind, port)
        neighbour = next(iter(self.clients_near(target)), None)
        client_flows = (self._allowed(index, target) for index in self.clients_near(source))
        allowed = next((flow for flow in client_flows if flow is not None), None)
        if allowed is None:
            peers = (self._allowed(index, target) for index in self.select(PeerKind.ROLE, DATABASE, sender.region))
            allowed = next((flow for flow in peers if flow is not None), None)
        reached = (
            None
            if neighbour is None or neighbour == source
            else FlowSpec(source, neighbour, "tcp", self._any_tcp_port(neighbour))
        )
        return tuple(flow for flow in (reached, allowed) if flow is not None)

    def _egress_controls(self, source: int, target: int, kind: str, port: int) -> tuple[FlowSpec, ...]:
        """Return an allowed flow from the source, and a flow to the target from a client near the source."""
        region = self.endpoints[target].participant.region
        peers = [*self.select(PeerKind.ROLE, DATABASE, region), *self.select(PeerKind.ROLE, DATABASE)]
        outbound = next((flow for flow in (self._allowed(source, peer) for peer in peers) if flow is not None), None)
        neighbour = next((index for index in self.clients_near(source) if index != target), None)
        reached = None if neighbour is None else FlowSpec(neighbour, target, kind, port)
        return tuple(flow for flow in (outbound, reached) if flow is not None)

    def _allowed(self, source: int, target: int) -> FlowSpec | None:
        ports = sorted(self.allowed_ports(source, target))
        if source == target or not ports:
            return None
        listening = self.endpoints[target].participant.listening
        return FlowSpec(source, target, "tcp" if listening else "connect", ports[0], must_pass=True)

    def allowed_ports(self, source: int, target: int) -> frozenset[int]:
        """Return the TCP ports that the intent allows from source to target."""
        sender, receiver = self.endpoints[source].participant, self.endpoints[target].participant
        return self.policy.ports((sender.role, sender.region), (receiver.role, receiver.region))

    def clients_near(self, index: int) -> list[int]:
        """Return the client pods in the endpoint's region, those on its node first."""
        origin = self.endpoints[index].participant
        clients = self.select(PeerKind.ROLE, CLIENT, origin.region)
        return sorted(clients, key=lambda client: self.endpoints[client].participant.node != origin.node)

    def _any_tcp_port(self, index: int | None) -> int:
        listening = self.endpoints[index].participant.listening if index is not None else ()
        return next((port for protocol, port in listening if protocol == "TCP"), 0)

    def _database_ports(self) -> tuple[int, ...]:
        return tuple(
            dict.fromkeys(port for flow in self.policy.allow if flow.target == DATABASE for port in flow.ports)
        )


def to_flow_endpoint(test_pod: PolicyPod) -> FlowEndpoint:
    """Convert a running test pod to an endpoint."""
    pod = test_pod.pod
    assert pod.address is not None, "the pod must be running"
    return FlowEndpoint(
        Participant(
            pod.region,
            test_pod.kind,
            pod.name,
            pod.address,
            test_pod.role,
            pod.node,
            pod.namespace,
            listening=test_pod.listeners,
            ipv6_address=pod.ipv6_address,
            family=pod.family,
        ),
        pod,
        test_pod.listener_name,
        pod.identity,
        test_pod.node_ports,
    )


def first_of_each_region(endpoints: Sequence[FlowEndpoint], indexes: Iterable[int]) -> list[int]:
    """Return the first of the indexes in each region."""
    first: dict[str, int] = {}
    for index in indexes:
        first.setdefault(endpoints[index].participant.region, index)
    return list(first.values())


def _discover_endpoints(cluster: Cluster, policy: PolicyPlan | None) -> tuple[list[FlowEndpoint], bool]:
    """Return the workload and API server endpoints, and whether any pod has an IPv6 address. Raises ApiError."""
    pods = cluster.items("/api/v1/pods")
    serving = {flow.target for flow in policy.allow} if policy else set()
    roles = [role for role in policy.roles if role.name in serving and role.name != CLIENT] if policy else []
    endpoints = [
        endpoint for role in roles for endpoint in _workload_endpoints(cluster.region, pods, role)[:_MAX_WORKLOAD_PODS]
    ]
    for service in cluster.items("/api/v1/services"):
        key = service["metadata"]["namespace"], service["metadata"]["name"]
        if key == ("default", "kubernetes") and (address := cluster_ipv4(service["spec"])):
            endpoints.append(FlowEndpoint(Participant(cluster.region, PeerKind.API_SERVER, "kubernetes", address)))
    on_pod_network = (pod for pod in pods if not pod["spec"].get("hostNetwork"))  # others have their node's addresses
    return endpoints, any(map(ipv6_of, on_pod_network))


def _workload_endpoints(region: str, pods: Iterable[KubeObject], role: PolicyRole) -> list[FlowEndpoint]:
    endpoints = []
    for pod in pods:
        metadata, spec = pod["metadata"], pod["spec"]
        labels, address = metadata.get("labels") or {}, ipv4_of(pod)
        running = pod.get("status", {}).get("phase") == "Running" and not metadata.get("deletionTimestamp")
        has_role = (
            role.matches(labels, metadata["namespace"], spec.get("serviceAccountName", "")) and OWNED not in labels
        )
        if has_role and running and not spec.get("hostNetwork") and address is not None:
            name, node, namespace = metadata["name"], spec["nodeName"], metadata["namespace"]
            member = Participant(region, PeerKind.MEMBER, name, address, role.name, node, namespace)
            endpoints.append(FlowEndpoint(replace(member, ipv6_address=ipv6_of(pod))))
    return endpoints
