"""Build the policy test matrix: the endpoints, the flows between them and the positive controls of each denial."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import permutations, product

from meshproof.analysis.policy.probe_policies import undeclared_port
from meshproof.model.facts import Participant, PeerKind, ProbeMode
from meshproof.model.plan import CLIENT, DATABASE, PolicyPlan
from meshproof.probes.observers.dns.service import DNS_PORT
from meshproof.probes.observers.policy.flows import FlowEndpoint, FlowSpec
from meshproof.probes.observers.policy.pods import ports_to_probe, unprivileged_ports

API_PORT = 443


@dataclass(frozen=True)
class FlowMatrix:
    """The endpoints of the policy test. Flows refer to them by index.

    Attributes:
        services_routed: cluster IPs are reachable from other clusters.
        endpoints: test pods, nodes, workload pods, API servers, DNS servers and the egress host.
    """

    policy: PolicyPlan
    services_routed: bool
    endpoints: tuple[FlowEndpoint, ...]
    _indexes: dict[tuple[str, PeerKind, str], list[int]] = field(default_factory=dict, init=False, compare=False)

    def __post_init__(self) -> None:
        for index, endpoint in enumerate(self.endpoints):
            participant = endpoint.participant
            self._indexes.setdefault((participant.region, participant.kind, participant.role), []).append(index)

    def extended(self, endpoints: Iterable[FlowEndpoint]) -> "FlowMatrix":
        """Return a matrix with further endpoints. The indexes of the present ones stay valid."""
        return replace(self, endpoints=(*self.endpoints, *endpoints))

    def participants(self) -> tuple[Participant, ...]:
        """Return the endpoints as facts."""
        return tuple(endpoint.participant for endpoint in self.endpoints)

    def select(self, kind: PeerKind, role: str = "", region: str | None = None) -> list[int]:
        """Return the indexes of the endpoints of a kind and role, optionally in one region."""
        return [
            index
            for (group_region, group_kind, group_role), indexes in self._indexes.items()
            if (group_kind, group_role) == (kind, role) and region in (None, group_region)
            for index in indexes
        ]

    def senders(self, role: str, region: str | None = None) -> list[int]:
        """Return the pods that send for a role: in each region its real pods if they can, and otherwise test pods.

        The run's own clients always send, because the database checks depend on them.
        """
        real = [index for index in self.select(PeerKind.MEMBER, role, region) if self.endpoints[index].pod]
        covered = set() if role == CLIENT else set(map(self.region, real))
        own = (each for each in self.select(PeerKind.ROLE, role, region) if not self.endpoints[each].scan_only)
        return [*real, *(each for each in own if self.region(each) not in covered)]

    def region(self, index: int) -> str:
        """Return an endpoint's region."""
        return self.endpoints[index].participant.region

    def share_node(self, one: int, other: int) -> bool:
        """Return whether two endpoints are on the same node."""
        a, b = self.endpoints[one].participant, self.endpoints[other].participant
        return (a.region, a.node) == (b.region, b.node)

    def no_role(self, region: str | None = None) -> list[int]:
        """Return the test pods without a role, except those that only scan."""
        pods = self.select(PeerKind.NO_ROLE, "", region)
        return [each for each in pods if not (self.endpoints[each].unrestricted or self.endpoints[each].scan_only)]

    def flows(self) -> list[FlowSpec]:
        """Return all flows to probe, without duplicates. Only the declared ones are probed between all pairs."""
        senders, no_role = self.senders(DATABASE), self.no_role()
        database = list(dict.fromkeys((*senders, *self.select(PeerKind.MEMBER, DATABASE))))
        others = [role.name for role in self.policy.roles if role.name != DATABASE]
        peers = [
            *no_role,
            *(each for role in others for each in first_of_each_region(self.endpoints, self.senders(role))),
        ]
        probes = first_of_each_region(self.endpoints, (i for i, each in enumerate(self.endpoints) if each.unrestricted))
        flows = self.declared_flows()
        for source, target in (*self._sample(senders, senders), *self._sample(senders, database[len(senders) :])):
            flows += self.port_flows(source, target)
        for source, target in product(peers, database):
            flows += self.port_flows(source, target)
        for source in senders:
            for target in (*no_role, *probes):
                flows += self.port_flows(source, target)
            flows += self._to_infrastructure(source)
            flows += self._to_other_roles(source, [role for role in others if role != CLIENT])
        flows += self._baseline(no_role)
        flows += self._from_nodes(database)
        flows += self._fragmented(senders, no_role)
        return list(dict.fromkeys(flows))

    def declared_flows(self) -> list[FlowSpec]:
        """Return the flows to database pods that the intent declares, from every pod that can send."""
        database = [*self.select(PeerKind.MEMBER, DATABASE), *self.select(PeerKind.ROLE, DATABASE)]
        others = [each for role in self.policy.roles if role.name != DATABASE for each in self.senders(role.name)]
        pairs = (*permutations(database, 2), *product(others, database))
        return [
            FlowSpec(source, target, self._tcp(target, port), port, must_pass=True)
            for source, target in pairs
            for port in sorted(self.allowed_ports(source, target))
            if self.endpoints[source].pod
        ]

    def _sample(self, sources: Sequence[int], targets: Sequence[int]) -> Iterator[tuple[int, int]]:
        """Yield pairs so that in each ordered pair of regions, every pod is a source and a target at least once."""
        for a, b in product(*({self.region(index): None for index in group} for group in (sources, targets))):
            here = [index for index in sources if self.region(index) == a]
            there = [index for index in targets if self.region(index) == b]
            for step in range(max(len(here), len(there))):
                yield here[step % len(here)], there[(step + 1) % len(there)]

    def port_flows(self, source: int, target: int) -> Iterator[FlowSpec]:
        """Yield a flow to each listener of the target, and an ICMP echo.

        A real pod is probed on the same ports without listeners: a closed port responds if the packet was not filtered.
        """
        if source == target:
            return
        receiver = self.endpoints[target].participant
        ports = list(receiver.listening)
        if receiver.kind is PeerKind.MEMBER:
            ports += (("TCP", port) for port in ports_to_probe(self.policy))
            ports += (("UDP", port) for port in unprivileged_ports(self.policy))
        open_ports, controls = self.allowed_ports(source, target), self.controls(source, target)
        for protocol, port in dict.fromkeys(ports):
            must_pass = protocol == "TCP" and port in open_ports
            kind = self._tcp(target, port) if protocol == "TCP" else protocol.lower()
            yield FlowSpec(source, target, kind, port, must_pass=must_pass, controls=() if must_pass else controls)
        yield FlowSpec(source, target, "icmp", 0, controls=controls)

    def _to_other_roles(self, source: int, roles: Sequence[str]) -> Iterator[FlowSpec]:
        """Yield the TCP flows from a database pod to the pods of other roles.

        Declared flows are probed only against real pods, since a rule that names their namespace does not match test
        pods. For the same reason they cannot be controls here. Real pods are probed only on their role's ports, unless
        they replace a test pod.
        """
        for role in roles:
            for target in self.select(PeerKind.ROLE, role):
                open_ports = self.allowed_ports(source, target)
                controls = self._egress_controls(source, target, "tcp", self.any_tcp_port(target))
                for protocol, port in self.endpoints[target].participant.listening:
                    if protocol == "TCP" and port not in open_ports:
                        yield FlowSpec(source, target, "tcp", port, controls=controls)
            ports = sorted({port for flow in self.policy.allow if flow.target == role for port in flow.ports})
            for target, port in product(self.select(PeerKind.MEMBER, role), ports):
                must_pass = port in self.allowed_ports(source, target)
                controls = () if must_pass else self.controls(source, target, port)
                yield FlowSpec(source, target, "connect", port, must_pass=must_pass, controls=controls)
            for target in self.select(PeerKind.MEMBER, role):
                if self.endpoints[target].replaces_test_pod:
                    controls = self.controls(source, target, undeclared_port(self.policy))
                    for port in sorted(set(ports_to_probe(self.policy)).difference(ports)):
                        yield FlowSpec(source, target, "connect", port, controls=controls)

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

    def _from_nodes(self, database: Sequence[int]) -> Iterator[FlowSpec]:
        """Yield the flows from one node per region to pods on other nodes. A pod's own node is always allowed."""
        for source in first_of_each_region(self.endpoints, self.select(PeerKind.NODE)):
            for target in database:
                node, pod = self.endpoints[source].participant, self.endpoints[target].participant
                if (node.region, node.node) != (pod.region, pod.node):
                    for port in (*self._database_ports(), undeclared_port(self.policy)):
                        yield FlowSpec(
                            source,
                            target,
                            self._tcp(target, port),
                            port,
                            ProbeMode.NODE,
                            controls=self.controls(source, target),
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

    def controls(self, source: int, target: int, port: int = 0) -> tuple[FlowSpec, ...]:
        """Return the flows that must pass for a timeout between two endpoints to prove a denial.

        `port` is a TCP port of a target that has no test listeners.
        """
        if direct := self._allowed(source, target):
            return (direct,)
        sender = self.endpoints[source].participant
        if sender.role == DATABASE:
            port = port or self.any_tcp_port(target)
            return self._egress_controls(source, target, self._tcp(target, port), port)
        # The path works if the source reaches a pod near the target, and a declared pod near the source the target.
        declared = [*self.senders(DATABASE, sender.region), *self.senders(CLIENT, sender.region)]
        declared.sort(key=lambda index: self.endpoints[index].participant.node != sender.node)
        declared += (index for role in self.policy.roles for index in self.senders(role.name))
        lasting = (index for index in declared if not self.endpoints[index].relabelled)
        allowed = next(filter(None, (self._allowed(index, target) for index in lasting)), None)
        # Without an allowed flow, nothing shows that the target still has its address.
        return tuple(filter(None, (self._source_control(source, target), allowed))) if allowed else ()

    def _source_control(self, source: int, target: int) -> FlowSpec | None:
        """Return a flow to a probe pod near the target or, if the source may have an egress policy, a declared one."""
        pod = self.endpoints[source].pod
        database = self.select(PeerKind.MEMBER, DATABASE) if pod and (pod.workload or pod.client_only) else ()
        if declared := next(filter(None, (self._allowed(source, index) for index in database)), None):
            return declared
        neighbour = next((index for index in self.probes_near(target) if index != source), None)
        return None if neighbour is None else FlowSpec(source, neighbour, "tcp", self.any_tcp_port(neighbour))

    def _egress_controls(self, source: int, target: int, kind: str, port: int) -> tuple[FlowSpec, ...]:
        """Return an allowed flow from the source, and a flow to the target from a probe pod near the source."""
        peers = [*self.senders(DATABASE, self.region(target)), *self.senders(DATABASE)]
        outbound = next(filter(None, (self._allowed(source, peer) for peer in peers)), None)
        neighbour = next((index for index in self.probes_near(source) if index != target), None)
        reached = None if neighbour is None else FlowSpec(neighbour, target, kind, port)
        return tuple(filter(None, (outbound, reached)))

    def _allowed(self, source: int, target: int) -> FlowSpec | None:
        ports = sorted(self.allowed_ports(source, target))
        if source == target or not ports:
            return None
        return FlowSpec(source, target, self._tcp(target, ports[0]), ports[0], must_pass=True)

    def _tcp(self, target: int, port: int) -> str:
        """Return the probe kind: only a test listener sends a greeting."""
        return "tcp" if ("TCP", port) in self.endpoints[target].participant.listening else "connect"

    def allowed_ports(self, source: int, target: int) -> frozenset[int]:
        """Return the TCP ports that the intent allows from source to target."""
        sender, receiver = self.endpoints[source].participant, self.endpoints[target].participant
        return self.policy.ports((sender.role, sender.region), (receiver.role, receiver.region))

    def probes_near(self, index: int) -> list[int]:
        """Return the regular probe pods in the endpoint's region, those on its node first."""
        origin = self.endpoints[index].participant
        probes = (i for i, each in enumerate(self.endpoints) if each.unrestricted and self.region(i) == origin.region)
        return sorted(probes, key=lambda probe: self.endpoints[probe].participant.node != origin.node)

    def any_tcp_port(self, index: int) -> int:
        """Return a TCP port of an endpoint's test listeners; 0 if it has none."""
        listening = self.endpoints[index].participant.listening
        return next((port for protocol, port in listening if protocol == "TCP"), 0)

    def _database_ports(self) -> tuple[int, ...]:
        return tuple(
            dict.fromkeys(port for flow in self.policy.allow if flow.target == DATABASE for port in flow.ports)
        )


def first_of_each_region(endpoints: Sequence[FlowEndpoint], indexes: Iterable[int]) -> list[int]:
    """Return the first of the indexes in each region."""
    first: dict[str, int] = {}
    for index in indexes:
        first.setdefault(endpoints[index].participant.region, index)
    return list(first.values())
