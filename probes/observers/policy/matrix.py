"""Build the policy test matrix: the endpoints, the flows between them and the positive controls of each denial."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import permutations, product

from meshproof.analysis.policy.probe_policies import undeclared_port
from meshproof.model.facts import Participant, PeerKind, ProbeMode
from meshproof.model.formatting import NodeKey, grouped
from meshproof.model.plan import CLIENT, DATABASE, PolicyPlan
from meshproof.probes.observers.dns.service import DNS_PORT
from meshproof.probes.observers.policy.flows import FlowEndpoint, FlowSpec
from meshproof.probes.observers.policy.pods import ports_to_probe, unprivileged_ports

API_PORT = 443


@dataclass(frozen=True)
class Peer:
    """A source or target of policy probes, identified by `index`, its position in `FlowMatrix.endpoints`."""

    index: int
    endpoint: FlowEndpoint = field(compare=False)

    @property
    def participant(self) -> Participant:
        """The peer's region, kind, name, address and role, as recorded in the facts."""
        return self.endpoint.participant

    @property
    def region(self) -> str:
        """The peer's region; "" for the egress host."""
        return self.participant.region

    @property
    def any_tcp_port(self) -> int:
        """A TCP port of the peer's test listeners; 0 if it has none."""
        return next((port for protocol, port in self.participant.listening if protocol == "TCP"), 0)

    def tcp_kind(self, port: int) -> str:
        """Return the probe kind for a TCP port: "tcp" if a test listener sends a greeting there, else "connect"."""
        return "tcp" if ("TCP", port) in self.participant.listening else "connect"

    def shares_node(self, other: Peer) -> bool:
        """Return whether this peer and `other` are on the same node."""
        return self.region == other.region and self.participant.node == other.participant.node

    def flow_to(
        self,
        target: Peer,
        kind: str,
        port: int,
        *,
        mode: ProbeMode = ProbeMode.DIRECT,
        must_pass: bool = False,
        controls: tuple[FlowSpec, ...] = (),
        via: tuple[str, int] | None = None,
    ) -> FlowSpec:
        """Return a flow from this peer to `target`. `FlowSpec` describes the arguments."""
        return FlowSpec(self.index, target.index, kind, port, mode, must_pass=must_pass, controls=controls, via=via)


@dataclass(frozen=True)
class FlowMatrix:
    """The endpoints of the policy test, and the choice of the flows between them.

    Attributes:
        services_routed: cluster IPs are reachable from other clusters.
        endpoints: test pods, nodes, workload pods, API servers, DNS servers and the egress host.
        firewalled_ports: the declared ports that a firewall between the regions may close; none without one.
    """

    policy: PolicyPlan
    services_routed: bool
    endpoints: tuple[FlowEndpoint, ...]
    firewalled_ports: frozenset[int] = frozenset()

    @property
    def admits_probes(self) -> bool:
        """Whether probe pods may reach other regions: True unless a firewall is declared between the regions."""
        return not self.firewalled_ports

    @cached_property
    def peers(self) -> tuple[Peer, ...]:
        """The endpoints with their indexes."""
        return tuple(Peer(index, endpoint) for index, endpoint in enumerate(self.endpoints))

    @cached_property
    def _groups(self) -> dict[tuple[str, PeerKind, str], list[Peer]]:
        return grouped(((peer.region, peer.participant.kind, peer.participant.role), peer) for peer in self.peers)

    @cached_property
    def _sctp_nodes(self) -> set[NodeKey]:
        return nodes_with_sctp(self.participants())

    def extended(self, endpoints: Iterable[FlowEndpoint]) -> FlowMatrix:
        """Return a matrix with further endpoints. The indexes of the present ones stay valid."""
        return replace(self, endpoints=(*self.endpoints, *endpoints))

    def participants(self) -> tuple[Participant, ...]:
        """Return the `Participant` of each endpoint, in index order."""
        return tuple(endpoint.participant for endpoint in self.endpoints)

    def region(self, index: int) -> str:
        """Return the region of the endpoint with this index."""
        return self.peers[index].region

    def select(self, kind: PeerKind, role: str = "", region: str | None = None) -> list[Peer]:
        """Return the peers of a kind and role, optionally in one region."""
        return [
            peer
            for (group_region, group_kind, group_role), peers in self._groups.items()
            if (group_kind, group_role) == (kind, role) and region in (None, group_region)
            for peer in peers
        ]

    def senders(self, role: str, region: str | None = None) -> list[Peer]:
        """Return the pods that send probes for a role: in each region its real pods if they can, else test pods.

        meshproof's own client pods are always included in the client role, because the database checks depend on them.
        """
        real = [pod for pod in self.select(PeerKind.MEMBER, role, region) if pod.endpoint.pod]
        covered = set() if role == CLIENT else {pod.region for pod in real}
        test_pods = self.select(PeerKind.ROLE, role, region)
        return real + [pod for pod in test_pods if not pod.endpoint.scan_only and pod.region not in covered]

    def no_role(self, region: str | None = None) -> list[Peer]:
        """Return the test pods without a role, except those that only scan."""
        pods = self.select(PeerKind.NO_ROLE, "", region)
        return [pod for pod in pods if not (pod.endpoint.unrestricted or pod.endpoint.scan_only)]

    def probes(self) -> list[Peer]:
        """Return the run's regular probe pods."""
        return [peer for peer in self.peers if peer.endpoint.unrestricted]

    def probes_near(self, peer: Peer) -> list[Peer]:
        """Return the regular probe pods in a peer's region, those on its node first."""
        regional = (probe for probe in self.probes() if probe.region == peer.region)
        return sorted(regional, key=lambda probe: not probe.shares_node(peer))

    def flows(self) -> list[FlowSpec]:
        """Return all flows to probe, without duplicates.

        Declared flows are probed between all pairs of pods, and undeclared flows only between a sample of pairs.
        """
        senders = self.senders(DATABASE)
        only_targets = [pod for pod in self.select(PeerKind.MEMBER, DATABASE) if pod not in senders]
        database = senders + only_targets
        other_sources = [pod for role in self._other_roles() for pod in one_per_region(self.senders(role))]
        pairs = (
            *_sample_pairs(senders, senders),
            *_sample_pairs(senders, only_targets),
            *product(self.no_role() + other_sources, database),
        )
        flows = self.declared_flows()
        for source, target in pairs:
            flows += self.port_flows(source, target)
        for source in senders:
            flows += self._egress(source)
        if self.admits_probes:
            flows += self._baseline()
        flows += self._from_nodes(database)
        flows += self._fragmented(senders)
        return list(dict.fromkeys(flows))

    def declared_flows(self) -> list[FlowSpec]:
        """Return the flows to database pods that the plan's `policy` allows, from every pod that can send probes."""
        database = [*self.select(PeerKind.MEMBER, DATABASE), *self.select(PeerKind.ROLE, DATABASE)]
        others = [pod for role in self._other_roles() for pod in self.senders(role)]
        return [
            source.flow_to(target, target.tcp_kind(port), port, must_pass=True)
            for source, target in (*permutations(database, 2), *product(others, database))
            for port in sorted(self.allowed_ports(source, target))
            if source.endpoint.pod
        ]

    def port_flows(self, source: Peer, target: Peer) -> Iterator[FlowSpec]:
        """Yield a flow to each listener of the target, and an ICMP echo.

        A real pod is probed on the test ports even if nothing listens there: a reply from a closed port also shows that
        the packet was not filtered.
        """
        if source == target:
            return
        ports = list(target.participant.listening)
        if (source.region, source.participant.node) not in self._sctp_nodes:
            ports = [(protocol, port) for protocol, port in ports if protocol != "SCTP"]
        if target.participant.kind is PeerKind.MEMBER:
            ports += (("TCP", port) for port in ports_to_probe(self.policy))
            ports += (("UDP", port) for port in unprivileged_ports(self.policy))
        open_ports = self.allowed_ports(source, target)
        controls = self.controls(source, target)
        firewalled = self._intended_ports(source, target) - open_ports
        for protocol, port in dict.fromkeys(ports):
            if protocol == "TCP" and port in firewalled:
                continue
            must_pass = protocol == "TCP" and port in open_ports
            kind = target.tcp_kind(port) if protocol == "TCP" else protocol.lower()
            yield source.flow_to(target, kind, port, must_pass=must_pass, controls=() if must_pass else controls)
        yield source.flow_to(target, "icmp", 0, controls=controls)

    def _egress(self, source: Peer) -> Iterator[FlowSpec]:
        """Yield the flows from a database pod to everything but the database."""
        for target in (*self.no_role(), *one_per_region(self.probes())):
            yield from self.port_flows(source, target)
        yield from self._to_infrastructure(source)
        for role in self._other_roles():
            if role != CLIENT:
                yield from self._to_test_pods(source, role)
                yield from self._to_real_pods(source, role)

    def _to_test_pods(self, source: Peer, role: str) -> Iterator[FlowSpec]:
        """Yield the undeclared TCP flows to the test pods of a role.

        Declared flows to these pods are neither probed nor used as controls, because a rule that selects the role by
        its namespace does not match the test pods.
        """
        for target in self.select(PeerKind.ROLE, role):
            open_ports = self.allowed_ports(source, target)
            controls = self._egress_controls(source, target, "tcp", target.any_tcp_port)
            for protocol, port in target.participant.listening:
                if protocol == "TCP" and port not in open_ports:
                    yield source.flow_to(target, "tcp", port, controls=controls)

    def _to_real_pods(self, source: Peer, role: str) -> Iterator[FlowSpec]:
        """Yield TCP flows to the declared ports of a role's real pods.

        A real pod that replaces a test pod also gets a flow to each other port in `ports_to_probe`.
        """
        pods = self.select(PeerKind.MEMBER, role)
        ports = sorted(self._declared_ports(role))
        for target, port in product(pods, ports):
            must_pass = port in self.allowed_ports(source, target)
            controls = () if must_pass else self.controls(source, target, port)
            yield source.flow_to(target, "connect", port, must_pass=must_pass, controls=controls)
        for target in pods:
            if target.endpoint.replaces_test_pod:
                controls = self.controls(source, target, undeclared_port(self.policy))
                for port in sorted(set(ports_to_probe(self.policy)).difference(ports)):
                    yield source.flow_to(target, "connect", port, controls=controls)

    def _to_infrastructure(self, source: Peer) -> Iterator[FlowSpec]:
        """Yield the flows from a database pod to DNS, the egress host and the API server."""
        for server in self.select(PeerKind.DNS):
            local = server.region == source.region
            if local or (self.services_routed and not server.participant.address.is_link_local):
                for kind in ("dns-udp", "dns-tcp"):
                    controls = () if local else self._egress_controls(source, server, kind, DNS_PORT)
                    yield source.flow_to(server, kind, DNS_PORT, must_pass=local, controls=controls)
        for host in self.select(PeerKind.OUTSIDE):
            port = host.endpoint.port
            yield source.flow_to(host, "line", port, controls=self._egress_controls(source, host, "line", port))
        for server in self.select(PeerKind.API_SERVER, region=source.region):
            controls = self._egress_controls(source, server, "connect", API_PORT)
            yield source.flow_to(server, "connect", API_PORT, controls=controls)

    def _baseline(self) -> Iterator[FlowSpec]:
        """Yield the flows between pods without a role, which must all pass."""
        for source, target in permutations(self.no_role(), 2):
            for protocol, port in target.participant.listening:
                if port in self._basic_ports and protocol != "SCTP":
                    yield source.flow_to(target, protocol.lower(), port, must_pass=True)

    def _from_nodes(self, database: Sequence[Peer]) -> Iterator[FlowSpec]:
        """Yield the flows from one node per region to the `database` pods on other nodes.

        Pods on the same node are skipped, because policy always allows traffic from a pod's own node.
        """
        for node, pod in product(one_per_region(self.select(PeerKind.NODE)), database):
            if not pod.shares_node(node):
                controls = self.controls(node, pod)
                for port in self._basic_ports:
                    yield node.flow_to(pod, pod.tcp_kind(port), port, mode=ProbeMode.NODE, controls=controls)

    def _fragmented(self, database: Sequence[Peer]) -> Iterator[FlowSpec]:
        """Yield fragmented UDP flows, in which only the first fragment has the port."""
        pairs = (pair for pods in product(database, self.no_role()) for pair in permutations(pods, 2))
        for source, target in pairs:
            controls = self.controls(source, target)
            for protocol, port in target.participant.listening:
                if protocol == "UDP" and port in self._basic_ports:
                    yield source.flow_to(target, "udp-fragments", port, mode=ProbeMode.FRAGMENTED, controls=controls)

    def controls(self, source: Peer, target: Peer, port: int = 0) -> tuple[FlowSpec, ...]:
        """Return the control flows for a probe from `source` to `target`.

        A timeout of that probe proves a policy denial only if these flows pass. `port` is a TCP port of a target that
        has no test listeners.
        """
        if direct := self._first_allowed([source], [target]):
            return (direct,)
        if source.participant.role == DATABASE:
            port = port or target.any_tcp_port
            return self._egress_controls(source, target, target.tcp_kind(port), port)
        # The path works if the source reaches a pod near the target, and a declared pod near the source the target.
        declared = [*self.senders(DATABASE, source.region), *self.senders(CLIENT, source.region)]
        declared.sort(key=lambda pod: not pod.shares_node(source))
        declared += (pod for role in self.policy.roles for pod in self.senders(role.name))
        allowed = self._first_allowed([pod for pod in declared if not pod.endpoint.relabelled], [target])
        # Without an allowed flow, nothing shows that the target still has its address.
        return tuple(filter(None, (self._source_control(source, target), allowed))) if allowed else ()

    def _source_control(self, source: Peer, target: Peer) -> FlowSpec | None:
        """Return a flow that must pass to show that `source` can send, or None if there is none.

        It goes to a probe pod, or is a declared flow to the database if an egress policy may restrict `source`.
        """
        pod = source.endpoint.pod
        may_be_restricted = pod and (pod.workload or pod.client_only)
        if may_be_restricted and (declared := self._first_allowed([source], self.select(PeerKind.MEMBER, DATABASE))):
            return declared
        near = target if self.admits_probes else source
        neighbour = next((probe for probe in self.probes_near(near) if probe != source), None)
        return source.flow_to(neighbour, "tcp", neighbour.any_tcp_port) if neighbour else None

    def _egress_controls(self, source: Peer, target: Peer, kind: str, port: int) -> tuple[FlowSpec, ...]:
        """Return the control flows for an egress probe, which show that `source` can send and `target` responds.

        One is an allowed flow from the source. The other goes to the target from a probe pod near the source or, with a
        firewall between the regions, near the target if it is in one. Each is left out if no suitable pod exists.
        """
        outbound = self._first_allowed([source], [*self.senders(DATABASE, target.region), *self.senders(DATABASE)])
        near = source if self.admits_probes or not target.region else target
        neighbour = next((probe for probe in self.probes_near(near) if probe != target), None)
        reached = neighbour.flow_to(target, kind, port) if neighbour else None
        return tuple(filter(None, (outbound, reached)))

    def _first_allowed(self, sources: Sequence[Peer], targets: Sequence[Peer]) -> FlowSpec | None:
        for source, target in product(sources, targets):
            if source != target and (ports := self.allowed_ports(source, target)):
                return source.flow_to(target, target.tcp_kind(min(ports)), min(ports), must_pass=True)
        return None

    def allowed_ports(self, source: Peer, target: Peer) -> frozenset[int]:
        """Return the TCP ports that the plan's `policy` allows from `source` to `target`.

        Between regions, the `firewalled_ports` are left out.
        """
        intended = self._intended_ports(source, target)
        return intended if source.region == target.region else intended - self.firewalled_ports

    def _intended_ports(self, source: Peer, target: Peer) -> frozenset[int]:
        return self.policy.ports((source.participant.role, source.region), (target.participant.role, target.region))

    def _other_roles(self) -> list[str]:
        return [role.name for role in self.policy.roles if role.name != DATABASE]

    def _declared_ports(self, role: str) -> list[int]:
        return list(dict.fromkeys(port for flow in self.policy.allow if flow.target == role for port in flow.ports))

    @cached_property
    def _basic_ports(self) -> list[int]:
        """The database's ports, and one that no flow declares."""
        return [*self._declared_ports(DATABASE), undeclared_port(self.policy)]


def nodes_with_sctp(participants: Iterable[Participant]) -> set[NodeKey]:
    """Return the nodes on which an SCTP listener has started. The agent does not load the SCTP kernel module."""
    return {
        (participant.region, participant.node) for participant in participants if "SCTP" in dict(participant.listening)
    }


def by_region(peers: Iterable[Peer]) -> list[list[Peer]]:
    """Group peers into one list per region, keeping their order."""
    return list(grouped((peer.region, peer) for peer in peers).values())


def one_per_region(peers: Iterable[Peer]) -> list[Peer]:
    """Return the first peer of each region."""
    return [regional[0] for regional in by_region(peers)]


def _sample_pairs(sources: Sequence[Peer], targets: Sequence[Peer]) -> Iterator[tuple[Peer, Peer]]:
    """Yield pairs so that in each ordered pair of regions, every pod is a source and a target at least once."""
    for here, there in product(by_region(sources), by_region(targets)):
        for step in range(max(len(here), len(there))):
            yield here[step % len(here)], there[(step + 1) % len(there)]
