"""Capture cross-cluster traffic on the underlay, and send crafted tunnel packets to nodes.

Each step runs on all hosts concurrently:

1. Nodes and lab routers start capturing.
2. Pods send marked probes to other regions, and nodes send each other crafted tunnel packets.
3. An external host sends equivalent crafted packets.
4. Nodes repeat their crafted packets as a control, and the captures stop.
5. Pods report the crafted packets that they received.
"""

import re
import secrets
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import cache
from ipaddress import IPv4Address
from itertools import combinations

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.changes import Dependency
from meshproof.model.cidr import covers
from meshproof.model.cni import Encapsulation, Encryption
from meshproof.model.facts import (
    Capture,
    CapturedPacket,
    CraftedTunnelPacket,
    EncapsulationFacts,
    Gap,
    Instance,
    PacketOrigin,
    ProbeOutcome,
    TunnelInterface,
)
from meshproof.model.facts.encapsulation import EncryptionCapture
from meshproof.model.fleet import Capability, Fleet, VantageKind, VantagePoint
from meshproof.model.formatting import grouped
from meshproof.model.sampling import (
    choose_sample,
    select_pairs,
)
from meshproof.probes.messages import BatchSpec, BpfProgram, CaptureState, Link, Response
from meshproof.probes.observers.inventory import read_node
from meshproof.probes.observers.mtu.capture import (
    capture_filter,
    ciphertext_filter,
    cut_like_application_packet,
    dissect,
    encode_pcap,
)
from meshproof.probes.observers.mtu.crafted_packets import IP_IN_IP, UDP, build_udp_packet, encapsulate
from meshproof.probes.observers.observer import observer
from meshproof.probes.observers.routing.kernel import READ_DEVICES
from meshproof.probes.observers.underlay.nodes import public_nodes
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_probe
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.ops import Operation
from meshproof.probes.runtime.probe_pods import POD_TTL, ProbePod, ProbeSet, first_on_each_node
from meshproof.probes.runtime.vantage_point import list_vantage_points, run_agent_at

MAX_PAIRS = 400
"""Target number of marked probes. In a larger mesh, the sample still includes every node."""

MAX_PACKETS = 4096
"""Packet limit per capture, excluding crafted packets."""

MAX_LEAKED_FLOWS = 16
"""Limit per host on reported unmarked flows with an outer pod address."""

TIMEOUT_S = 3.0
TRIES = 3
COPIES, INTERVAL_S = 3, 0.03
DELIVERY_TIMEOUT_S = 2.0
"""Time that a pod waits for the last crafted packets."""

TUNNEL_KINDS = {Encapsulation.VXLAN: "vxlan", Encapsulation.GENEVE: "geneve", Encapsulation.IPIP: "ipip"}
WIREGUARD_DEVICES = {"wireguard.cali", "cilium_wg0"}

NEEDS_RAW_SOCKET = "needs probes.capture: crafting IP-in-IP packets requires a raw socket"
NEEDS_CLEARTEXT = "needs cni.encryption: none, because the control packets between nodes are not encrypted"
MARK_PREFIX = b"mark "
BEFORE, AFTER, EXTERNAL = "before", "after", "external"

type AgentHost = ProbePod | VantagePoint
type AgentResponses = dict[AgentHost, tuple[Response, ...] | ProbeError]


def crafting_skip_reason(fleet: Fleet) -> str:
    """Return why tunnel packets cannot be crafted, or "". IP-in-IP needs a raw socket, as captures do."""
    is_ipip = fleet.plan.encapsulation is Encapsulation.IPIP
    return NEEDS_RAW_SOCKET if is_ipip and Capability.PACKET_CAPTURE not in fleet.capabilities else ""


@dataclass(frozen=True)
class MarkedProbe:
    """A UDP probe between pods of different regions. `number` is its index in the source's batch."""

    source: ProbePod
    target: ProbePod
    batch_mark: bytes
    number: int

    @property
    def mark(self) -> bytes:
        """The unique payload prefix of this probe and its reply."""
        return self.batch_mark + self.number.to_bytes(4, "big")


@dataclass(frozen=True)
class Injection:
    """A crafted packet to send to `address` of the node `host`, with an inner datagram for `pod`."""

    sender: AgentHost
    host: ProbePod
    pod: ProbePod
    address: IPv4Address
    device: TunnelInterface
    number: int


# Its UDP echoes would fill the capture buffers.
@observer("encapsulation", after=["loss"], cross_region=True, depends_on=Dependency.NETWORK)
def observe_encapsulation(clusters: Clusters, probe_set: ProbeSet) -> EncapsulationFacts:
    """Capture marked probes and send crafted packets, as far as capabilities allow. Probe errors become gaps."""
    if clusters.fleet.plan.encrypted:
        return _EncryptionObserver(clusters, probe_set).observe()
    if clusters.fleet.plan.encapsulation is Encapsulation.NONE:
        return EncapsulationFacts()
    return _EncapsulationObserver(clusters, probe_set).observe()


@dataclass
class _EncapsulationObserver:
    """One run of the tunnel tests: it captures marked probes on the underlay and sends crafted tunnel packets."""

    clusters: Clusters
    probe_set: ProbeSet
    token: str = field(default_factory=lambda: secrets.token_hex(4))
    gaps: list[Gap] = field(default_factory=list)
    failed_senders: set[AgentHost] = field(default_factory=set)

    def __post_init__(self) -> None:
        fleet = self.clusters.fleet
        self.encapsulation = fleet.plan.encapsulation
        self.may_capture = Capability.PACKET_CAPTURE in fleet.capabilities
        self.may_craft = not crafting_skip_reason(fleet)
        self.pods = {(pod.region, pod.node): pod for pod in first_on_each_node(self.probe_set)}
        self.hosts = [pod for pod in self.probe_set.on_hosts() if (pod.region, pod.node) in self.pods]
        self.sample = choose_sample(self.pods, fleet.full_mesh_limit, self.clusters.run_id)
        self.routers = list(list_vantage_points(fleet, VantageKind.ROUTER)) if self.may_capture else []
        self.external_hosts = list(list_vantage_points(fleet, VantageKind.INTERNET))[:1] if self.may_craft else []

    def observe(self) -> EncapsulationFacts:
        """Start the captures, send the probes and the crafted packets, and return what was captured and received."""
        self.gaps += self.probe_set.gaps
        locations: list[AgentHost] = [*self.hosts, *self.routers]
        started = self._run({location: [READ_DEVICES, *self._capture_operations(location)] for location in locations})
        devices = self._read_devices(started)
        pairs = choose_pairs([self.pods[host.region, host.node] for host in self.hosts]) if self.may_capture else []
        injections = self._node_injections(devices)
        external = self._external_injections(devices)
        first_round = self._run({**self._probe_operations(pairs), **self._send_operations(injections, BEFORE)})
        send_errors = self._send_errors(first_round, injections)
        send_errors |= self._send_errors(self._run(self._send_operations(external, EXTERNAL)), external)
        stop: dict[AgentHost, list[Operation[object]]] = {
            location: [ops.stop_capture(name=self._capture_name)]
            for location, response in started.items()
            if self.may_capture and not isinstance(response, ProbeError) and "error" not in response[1]
        }
        controls = self._send_operations(injections, AFTER)
        stopped = self._run(
            {location: controls.get(location, []) + stop.get(location, []) for location in {**controls, **stop}}
        )
        self._send_errors(stopped, injections)
        arrived = self._arrivals(injections)
        captured = self._read_captures(started, stopped)
        return EncapsulationFacts(
            tunnels=tuple(device for node_devices in devices.values() for device in node_devices),
            captures=tuple(self._captures_by_probe(pairs, first_round, captured)),
            crafted=(
                *(self._injection_result(injection, send_errors, arrived, captured) for injection in injections),
                *(
                    self._injection_result(injection, send_errors, arrived, captured)
                    for injection in external
                    if not send_errors.get(injection.number)
                ),
            ),
            external_hosts=tuple(vantage.name for vantage in self.external_hosts),
            skip_reason=crafting_skip_reason(self.clusters.fleet),
            gaps=tuple(self.gaps),
            node_sample=self.sample,
        )

    def _run(self, operations: Mapping[AgentHost, list[Operation[object]]]) -> AgentResponses:
        """Run each host's agent operations concurrently."""
        vantages = [location for location in operations if isinstance(location, VantagePoint)]
        pods = [location for location in operations if isinstance(location, ProbePod)]

        def at_vantage(vantage: VantagePoint) -> tuple[Response, ...] | ProbeError:
            try:
                return run_agent_at(vantage, operations[vantage]).operations
            except ProbeError as error:
                return error

        def in_pod(cluster: Cluster, pod: ProbePod) -> tuple[Response, ...] | ProbeError:
            return run_probe(cluster, pod, operations[pod]).operations

        with ThreadPoolExecutor(max_workers=max(1, len(vantages)), thread_name_prefix="encapsulation") as pool:
            at_vantages = pool.map(at_vantage, vantages)
            responses: AgentResponses = {}
            in_pods = self.clusters.each(pods, lambda pod: pod.region, in_pod)
            responses.update(in_pods)
            responses.update(zip(vantages, at_vantages, strict=True))
        return responses

    def _add_gap(self, location: AgentHost, subject: str, error: object, *parts: str) -> None:
        name = location.name if isinstance(location, VantagePoint) else f"node {location.node}"
        self.gaps.append(Gap.of(location.region, f"{name}: {subject}", error, parts))

    @property
    def _capture_name(self) -> str:
        return f"capture-{self.token}"

    def _capture_operations(self, location: AgentHost) -> list[Operation[object]]:
        """Return the agent operation that captures packets on the interfaces to remote nodes; [] if not permitted."""
        if not self.may_capture:
            return []
        toward = {host.region: str(host.address) for host in reversed(self.hosts) if host.region != location.region}
        at_router = isinstance(location, VantagePoint)
        program, sample_program = self._filters(at_router=at_router)
        packets_per_peer = 2 * len((BEFORE, AFTER))
        return [
            ops.capture(
                name=self._capture_name,
                lifetime=POD_TTL.total_seconds(),  # the steps take as long as the runner needs
                toward=list(toward.values()),
                filter=program,
                sample_filter=sample_program,
                max_packets=MAX_PACKETS + (0 if at_router else packets_per_peer * COPIES * len(self.hosts)),
            )
        ]

    def _filters(self, *, at_router: bool) -> tuple[BpfProgram, BpfProgram]:
        """Return two BPF filters: for packets to capture, and for packets of which only the destination is recorded.

        The second is empty here. With `at_router`, the first leaves out the crafted packets.
        """
        ports = (pod.udp_port for pod in self.pods.values())
        # A router would capture the crafted packets of all nodes, and none is needed there.
        return capture_filter(self.clusters.fleet.plan.pod_cidrs, ports, crafted=not at_router), ()

    def _probe_operations(self, pairs: Sequence[MarkedProbe]) -> dict[AgentHost, list[Operation[object]]]:
        by_source = grouped((pair.source, pair) for pair in pairs)
        return {source: [ops.probe(batches=[_batch(own)])] for source, own in by_source.items()}

    def _read_captures(self, started: AgentResponses, stopped: AgentResponses) -> dict[AgentHost, _RawCapture]:
        raw: dict[AgentHost, _RawCapture] = {}
        if not self.may_capture:
            return raw
        for location, start in started.items():
            end = stopped.get(location, start)
            if isinstance(start, ProbeError) or isinstance(end, ProbeError):
                self._add_gap(location, "capture", start if isinstance(start, ProbeError) else end, "captures")
                continue
            error = start[1].get("error") or end[-1].get("error")
            if error:
                self._add_gap(location, "capture", error, "captures")
                continue
            state = ops.stop_capture.result(end[-1])
            if state["lost"]:
                self._add_gap(location, "capture", f"{state['lost']} packets dropped: capture buffer full", "captures")
            regions = {str(host.address): host.region for host in self.hosts}
            raw[location] = _RawCapture(
                {regions[address]: interface for address, interface in state["toward"].items()},
                *split_crafted(self.token, ((seconds, b64decode(data)) for seconds, _, _, data in state["packets"])),
            )
        return raw

    def _captures_by_probe(
        self, pairs: Sequence[MarkedProbe], first_round: AgentResponses, captured: Mapping[AgentHost, _RawCapture]
    ) -> Iterable[Capture]:
        """Yield a `Capture` of each probe at its source and target nodes, and at the routers of their regions."""
        hosts = {(host.region, host.node): host for host in self.hosts}
        routers = {router.region: router for router in self.routers}
        marks = {pair.mark for pair in pairs}
        reported: set[AgentHost] = set()
        for pair, outcome in self._outcomes(pairs, first_round):
            source, target = pair.source, pair.target
            locations: dict[AgentHost | None, str] = {
                hosts[source.region, source.node]: target.region,
                routers.get(source.region): target.region,
                routers.get(target.region): source.region,
                hosts[target.region, target.node]: source.region,
            }
            for location, other in locations.items():
                if location is None or location not in captured:
                    continue
                raw = captured[location]
                marked = [(seconds, data) for seconds, data in raw.packets if pair.mark in data]
                leaked = [] if location in reported else self._leaked_packets(raw, marks)
                reported.add(location)
                yield Capture(
                    region=location.region,
                    host=location.name if isinstance(location, VantagePoint) else location.node,
                    interface=raw.interfaces.get(other, ""),
                    source=source.endpoint,
                    target=target.endpoint,
                    answered=outcome is ProbeOutcome.OPEN,
                    control_seen=bool(marked),
                    packets=(
                        *(_dissect_normalized(data) for _, data in marked),
                        *(replace(_dissect_normalized(data), marked=False) for _, data in leaked),
                    ),
                    pcap=encode_pcap([*marked, *leaked]) if marked or leaked else "",
                )

    def _outcomes(
        self, pairs: Sequence[MarkedProbe], first_round: AgentResponses
    ) -> Iterable[tuple[MarkedProbe, ProbeOutcome]]:
        failed: set[ProbePod] = set()
        for pair in pairs:
            result = _first_result(ops.probe, first_round[pair.source])
            if isinstance(result, ProbeError):
                if pair.source not in failed:
                    self._add_gap(pair.source, "marked probes", result, "captures")
                    failed.add(pair.source)
                continue
            yield pair, ProbeOutcome(column(result["batches"][0], "outcome")[pair.number])

    def _leaked_packets(self, raw: _RawCapture, marks: set[bytes]) -> list[tuple[float, bytes]]:
        """Return captured packets that are not probes but have a pod address in their outer IP header.

        At most one is returned per (protocol, source, destination), and only its headers.
        """
        pod_cidrs = self.clusters.fleet.plan.pod_cidrs
        by_flow: dict[bytes, tuple[float, bytes]] = {}
        for seconds, data in raw.packets:
            outer = IPv4Address(data[12:16]), IPv4Address(data[16:20])
            if any(address in cidr for address in outer for cidr in pod_cidrs) and not any(
                mark in data for mark in marks
            ):
                # The filter has cut all but the datagrams that it could not tell from probes.
                by_flow.setdefault(data[9:10] + data[12:20], (seconds, cut_like_application_packet(data)))
        return list(by_flow.values())[:MAX_LEAKED_FLOWS]

    def _read_devices(self, started: AgentResponses) -> dict[ProbePod, list[TunnelInterface]]:
        devices: dict[ProbePod, list[TunnelInterface]] = {}
        for host in self.hosts:
            result = _first_result(ops.forwarding_table, started[host])
            if isinstance(result, ProbeError):
                self._add_gap(host, "tunnel devices", result, "tunnels", "crafted")
                continue
            devices[host] = parse_tunnel_devices(
                host.region,
                host.node,
                result["links"],
                self.encapsulation,
                self.clusters.fleet.plan.tunnel_port,
            )
            if not devices[host]:
                kind = TUNNEL_KINDS[self.encapsulation]
                self._add_gap(host, "tunnel device", f"no {kind} device is up", "tunnels", "crafted")
        return devices

    def _node_injections(self, devices: Mapping[ProbePod, list[TunnelInterface]]) -> list[Injection]:
        if not self.may_craft:
            return []
        hosts = {(host.region, host.node): host for host in self.hosts}
        pairs = select_pairs(self.sample, list(hosts), list(hosts))
        targets = [(hosts[a], hosts[b]) for a, b in pairs if devices.get(hosts[b])]
        return [
            Injection(sender, host, self.pods[host.region, host.node], _address(host), devices[host][0], number)
            for number, (sender, host) in enumerate(targets)
        ]

    def _external_injections(self, devices: Mapping[ProbePod, list[TunnelInterface]]) -> list[Injection]:
        """Plan crafted packets from outside to each node's public IP and, in case it is routed, its private IP."""
        if not self.external_hosts:
            return []
        (sender,) = self.external_hosts
        public = {(instance.region, instance.node): instance.public_address for instance in self._public_nodes()}
        targets = [
            (host, address)
            for host in self.hosts
            if devices.get(host)
            for address in (public.get((host.region, host.node)), host.address)
            if address is not None
        ]
        return [
            Injection(sender, host, self.pods[host.region, host.node], address, devices[host][0], -1 - number)
            for number, (host, address) in enumerate(targets)
        ]

    def _public_nodes(self) -> list[Instance]:
        found = self.clusters.observe_regions(
            lambda cluster: cluster.items("/api/v1/nodes"), self.gaps, "public addresses of nodes", ("external_hosts",)
        )
        nodes = [read_node(region, node) for region, items in found.items() for node in items]
        return public_nodes(self.clusters.networks(), nodes)

    def _send_operations(self, injections: Iterable[Injection], phase: str) -> dict[AgentHost, list[Operation[object]]]:
        """Return, by sender, the agent operation that sends its forged tunnel packets, marked with `phase`."""
        packets: dict[AgentHost, list[tuple[str, int, str]]] = {}
        for injection in injections:
            packet = build_udp_packet(
                _address(self._inner_source(injection)),
                _address(injection.pod),
                injection.pod.udp_port,
                self._mark(injection, phase),
            )
            payload = encapsulate(self.encapsulation, packet, vni=injection.device.vni, mac=injection.device.mac)
            packets.setdefault(injection.sender, []).append(
                (str(injection.address), injection.device.port or 0, b64encode(payload).decode("ascii"))
            )
        protocol = IP_IN_IP if self.encapsulation is Encapsulation.IPIP else UDP
        operations: dict[AgentHost, list[Operation[object]]] = {}
        for sender, own in packets.items():
            source = str(sender.address) if sender.address else None
            operations[sender] = [
                ops.send(protocol=protocol, source=source, packets=own, copies=COPIES, interval=INTERVAL_S)
            ]
        return operations

    def _inner_source(self, injection: Injection) -> ProbePod:
        """Return the pod whose address to use as the inner source of a crafted packet.

        It is the sending node's probe pod or, if the sender is no node, preferably a pod outside the target's region.
        """
        if isinstance(injection.sender, ProbePod):
            return self.pods[injection.sender.region, injection.sender.node]
        return next((pod for pod in self.pods.values() if pod.region != injection.host.region), injection.pod)

    def _mark(self, injection: Injection, phase: str) -> bytes:
        return MARK_PREFIX + self._key(injection, phase).encode("ascii")

    def _key(self, injection: Injection, phase: str) -> str:
        return f"{self.token}.{phase}.{injection.number}"

    def _send_errors(self, responses: AgentResponses, injections: Iterable[Injection]) -> dict[int, str]:
        """Return the error message of each crafted packet that could not be sent, by `Injection.number`.

        A sender whose agent failed is recorded as a gap and in `failed_senders`.
        """
        by_sender: dict[AgentHost, list[Injection]] = {}
        for injection in injections:
            by_sender.setdefault(injection.sender, []).append(injection)
        send_errors: dict[int, str] = {}
        for sender, sent in by_sender.items():
            result = _first_result(ops.send, responses[sender])
            if isinstance(result, ProbeError):
                part = "crafted" if isinstance(sender, ProbePod) else "external_hosts"
                self._add_gap(sender, "crafted packets", result, part)
                self.failed_senders.add(sender)
            errors = [str(result)] * len(sent) if isinstance(result, ProbeError) else result["errors"]
            send_errors.update((injection.number, text) for injection, text in zip(sent, errors, strict=True) if text)
        return send_errors

    def _arrivals(self, injections: Sequence[Injection]) -> dict[ProbePod, set[str] | None]:
        """Return, by pod, the payload markers of the crafted packets it received; None if its query failed."""
        expected = dict.fromkeys(self.pods.values(), 0)
        for injection in injections:
            expected[injection.pod] += 1
        if not self.may_craft:
            return {}
        responses = self._run(
            {
                pod: [
                    ops.wait_marks(
                        name=pod.listener_name,
                        prefix=f"{self.token}.{AFTER}.",
                        count=number,
                        timeout=DELIVERY_TIMEOUT_S,
                    )
                ]
                for pod, number in expected.items()
            }
        )
        arrived: dict[ProbePod, set[str] | None] = {}
        for pod in self.pods.values():
            state = _first_result(ops.wait_marks, responses[pod])
            if isinstance(state, ProbeError):
                self._add_gap(pod, "packets received by the probe pod", state, "crafted")
            arrived[pod] = None if isinstance(state, ProbeError) else set(state["seen"]["marked"])
        return arrived

    def _injection_result(
        self,
        injection: Injection,
        send_errors: Mapping[int, str],
        arrived: Mapping[ProbePod, set[str] | None],
        captured: Mapping[AgentHost, _RawCapture],
    ) -> CraftedTunnelPacket:
        sender, marks = injection.sender, arrived[injection.pod]
        in_mesh = isinstance(sender, ProbePod)
        phases = (BEFORE, AFTER) if in_mesh else (EXTERNAL,)
        received = (
            []
            if marks is None or sender in self.failed_senders
            else [self._key(injection, phase) in marks for phase in phases]
        )
        return CraftedTunnelPacket(
            sender=PacketOrigin.MESH_NODE if in_mesh else PacketOrigin.EXTERNAL,
            from_region=sender.region,
            from_host=sender.node if isinstance(sender, ProbePod) else sender.name,
            from_address=str(sender.address) if sender.address else "",
            region=injection.host.region,
            node=injection.host.node,
            address=injection.address,
            arrived=received[0] if received and len(set(received)) == 1 else None,
            reached=self._reached(injection, phases, captured),
            detail=send_errors.get(injection.number)
            or ("only one of the two control packets arrived" if len(set(received)) > 1 else ""),
        )

    def _reached(
        self, injection: Injection, phases: Sequence[str], captured: Mapping[AgentHost, _RawCapture]
    ) -> bool | None:
        if injection.host not in captured:
            return None
        return any(self._mark(injection, phase) in captured[injection.host].marks for phase in phases)


class _EncryptionObserver(_EncapsulationObserver):
    """Searches the packets that nodes transmit for marked probes and for ciphertext. Crafts no packets."""

    def observe(self) -> EncapsulationFacts:
        """Capture probes between regions, and return whether the nodes sent them as cleartext or as ciphertext."""
        hosts = {(host.region, host.node): host for host in self.hosts if self.may_capture}
        self.gaps += (replace(gap, parts=("encryption",)) for gap in self.probe_set.gaps)
        started = self._results({host: self._capture_operations(host) for host in hosts.values()})
        pairs = choose_pairs([self.pods[node] for node in hosts])
        outcomes = list(self._outcomes(pairs, self._run(self._probe_operations(pairs))))
        stopped = self._results({host: [ops.stop_capture(name=self._capture_name)] for host in started})
        captures = (
            EncryptionCapture(
                sender.endpoint,
                receiver.endpoint,
                answered=outcome is ProbeOutcome.OPEN,
                # Linux passes received IPsec packets to captures again after decryption, so only egress counts.
                cleartext=any(outgoing and pair.mark in b64decode(data) for _, _, outgoing, data in result["packets"]),
                ciphertext=self._sent_to(hosts[receiver.region, receiver.node], result["destinations"]),
            )
            for pair, outcome in outcomes
            for sender, receiver in ((pair.source, pair.target), (pair.target, pair.source))
            if (result := stopped.get(hosts[sender.region, sender.node]))
        )
        return EncapsulationFacts(encryption=tuple(captures), skip_reason=NEEDS_CLEARTEXT, gaps=tuple(self.gaps))

    def _filters(self, *, at_router: bool) -> tuple[BpfProgram, BpfProgram]:
        plan = self.clusters.fleet.plan
        cleartext = capture_filter((), (pod.udp_port for pod in self.pods.values()), plain=True)
        return cleartext, ciphertext_filter(plan.cni_settings.encryption, plan.wireguard_port)

    def _results(self, operations: Mapping[AgentHost, list[Operation[object]]]) -> dict[AgentHost, CaptureState]:
        """Run one capture operation per host. Errors and dropped packets become gaps."""
        results = {}
        for host, response in self._run(operations).items():
            result = _first_result(ops.capture, response)
            if isinstance(result, ProbeError):
                self._add_gap(host, "capture", result, "encryption")
                continue
            if result["lost"]:
                self._add_gap(host, "capture", "capture buffer full", "encryption")
            if tunnels := set(result["toward"].values()) & WIREGUARD_DEVICES:
                self._add_gap(host, "capture", f"not supported: nodes are routed via {min(tunnels)}", "encryption")
                result["packets"] = []  # captured before encryption
            results[host] = result
        return results

    def _sent_to(self, host: ProbePod, destinations: Iterable[str]) -> bool:
        """Return whether a destination is the IP of `host` or, with natively routed IPsec, a pod IP of its region.

        With native routing, Cilium sends ESP to the node's router IP, which is in a pod CIDR.
        """
        plan = self.clusters.fleet.plan
        by_router_ip = plan.vpc_routes_pods and plan.cni_settings.encryption is Encryption.IPSEC
        return any(
            address == host.address or (by_router_ip and covers(plan.region(host.region).pod_cidrs, address))
            for address in map(IPv4Address, destinations)
        )


@dataclass(frozen=True)
class _RawCapture:
    """One host's packet capture: the interface to each remote region, and (time, packet) pairs.

    `marks` holds the payload markers that identify the crafted packets that were seen.
    """

    interfaces: Mapping[str, str]
    packets: Sequence[tuple[float, bytes]]
    marks: set[bytes]


def choose_pairs(pods: Sequence[ProbePod]) -> list[MarkedProbe]:
    """Plan one probe per unordered cross-region pair of pods, alternating the sender. Large meshes are sampled.

    One probe per pair suffices, because its reply covers the reverse direction.
    """
    regions: dict[str, list[ProbePod]] = {}
    for pod in pods:
        regions.setdefault(pod.region, []).append(pod)
    region_pairs = list(combinations(regions.values(), 2))
    longest = max((max(len(a), len(b)) for a, b in region_pairs), default=1)
    steps = max(1, MAX_PAIRS // max(1, len(region_pairs) * longest))
    marks = {pod: secrets.token_bytes(8) for pod in pods}
    sent = dict.fromkeys(pods, 0)
    pairs = []
    for a, b in region_pairs:
        larger, smaller = (a, b) if len(a) >= len(b) else (b, a)
        for index, first in enumerate(larger):
            for step in range(min(steps, len(smaller))):
                second = smaller[(index + step) % len(smaller)]
                source, target = (first, second) if (index + step) % 2 == 0 else (second, first)
                pairs.append(MarkedProbe(source, target, marks[source], sent[source]))
                sent[source] += 1
    return pairs


def split_crafted(token: str, packets: Iterable[tuple[float, bytes]]) -> tuple[list[tuple[float, bytes]], set[bytes]]:
    """Split (time, packet) pairs into the ordinary packets, and the payload markers of the crafted packets."""
    pattern = re.compile(re.escape(MARK_PREFIX + token.encode("ascii")) + rb"\.\w+\.-?\d+")
    others, marks = [], set()
    for seconds, data in packets:
        if match := pattern.search(data):
            marks.add(match[0])
        else:
            others.append((seconds, data))
    return others, marks


def parse_tunnel_devices(
    region: str, node: str, links: Iterable[Link], encapsulation: Encapsulation, port: int | None = None
) -> list[TunnelInterface]:
    """Return the node's tunnel interfaces that use `encapsulation` and are up, with the CNI's own ones first.

    VNI 0 means any and becomes None. `port` is assumed for a device that reports none.
    """
    kind = TUNNEL_KINDS[encapsulation]
    devices = [
        TunnelInterface(
            region=region,
            node=node,
            name=link["name"],
            kind=kind,
            port=link.get("port") or port,
            vni=link.get("vni") or None,
            mac=link["mac"],
        )
        for link in links
        if link["kind"] == kind and link["up"]
    ]
    return sorted(
        devices, key=lambda device: not any(word in device.name for word in ("calico", "cilium", "tunl0", "gene"))
    )


def _first_result[Result](
    kind: ops.OperationType[..., Result], responses: Sequence[Response] | ProbeError
) -> Result | ProbeError:
    try:
        return responses if isinstance(responses, ProbeError) else kind.result(responses[0])
    except ProbeError as error:
        return error


def _batch(pairs: Sequence[MarkedProbe]) -> BatchSpec:
    targets = [(str(pair.target.address), pair.target.udp_port, pair.target.identity) for pair in pairs]
    return BatchSpec(kind="udp", targets=targets, timeout=TIMEOUT_S, tries=TRIES, mark=pairs[0].batch_mark.hex())


def _address(pod: ProbePod) -> IPv4Address:
    assert pod.address is not None, "a ready probe pod has an address"
    return pod.address


_dissect_cached = cache(dissect)


def _dissect_normalized(data: bytes) -> CapturedPacket:
    """Dissect a packet with its TTL and checksum zeroed, so that its captures at all hops share a cache entry."""
    return _dissect_cached(data[:8] + b"\0" + data[9:10] + b"\0\0" + data[12:])
