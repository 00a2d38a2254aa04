"""Trace one flow without capture: send it with each low TTL, and note who answers. It needs no privilege."""

import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from ipaddress import IPv4Address
from itertools import count
from threading import Lock

from meshproof.analysis.routing.expected import TUNNEL_ADDRESS_ANNOTATIONS
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import IcmpMessage, ProbeOutcome, ProbeProtocol
from meshproof.model.facts.trace import FULL_TTL, ProbeRole, Trace, TraceAttempt, TracedFlow, TtlProbe, TtlProbes
from meshproof.model.subjects import Place
from meshproof.probes.messages import BatchResult, BatchSpec, Target
from meshproof.probes.observers.cilium.api import cilium_objects
from meshproof.probes.observers.policy.flows import ONE_SYN_S
from meshproof.probes.observers.trace.flows import SOURCE_PORTS, is_tunnelled, probe_of
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_agent, run_without_control
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet, first_on_each_node

MARK_PREFIX, TRACE_PREFIX = b"mark ", b"trace"
"""The datagram prefixes of `meshproof.probes.agent.listeners`, which needs Linux and so is not imported."""

MANY, FEW = 16, 2
"""Probes with one TTL: enough to locate the loss of every second packet, and enough to show that a hop answers."""

MAX_HOPS, MAX_TUNNELLED_HOPS = 8, 4
"""The highest TTL without and with a tunnel. A tunnel hides routers, but not a route reflector at each end."""

RECEIVING_HOP = 2
"""The receiving node, if a tunnel leads straight to it."""

MAX_OPTION_HOPS = 16
"""The overflow count of the IP timestamp option has four bits."""

ONE_WAY_TIMEOUT_S, ONE_WAY_TRIES = 1.3, 13
"""The seconds and tries of a one-way probe. They cover a route's 1 s pause between errors, and a long round trip."""

SPACING_S = 0.002
"""Seconds between two probes of a sender.

A node sends at most 50 ICMP errors within 20 ms, to all addresses together (`icmp_msgs_burst`). On a fast machine,
unpaced probes of one end use them up, and those of the other end get none.
"""

ERROR_INTERVAL_S = 1.0
"""Seconds between a node's ICMP errors to one address, after a burst of six (the default `icmp_ratelimit`)."""

FIRST_PASS = ((1, None), (FULL_TTL, RECEIVING_HOP), (2, None), (3, None), (4, None), (FULL_TTL, None))
"""The probes of the first pass, as (TTL, `overflow_at`).

At most three of them reach the other end. If a node rejects the answers to them, the other end has three errors left
for its own probes.
"""

UNUSED_PORT = 33434
"""The port to probe where nothing listens: that of traceroute."""

_Results = list[tuple[TtlProbe, BatchSpec]]


class NodeAddresses:
    """The addresses of all clusters' nodes. They are listed once, on first use; concurrent traces can share them."""

    def __init__(self, clusters: Clusters) -> None:
        self._clusters = clusters
        self._lock = Lock()
        self._listed: list[tuple[str, list[tuple[str, str]] | ProbeError]] | None = None

    def by_region(self) -> list[tuple[str, list[tuple[str, str]] | ProbeError]]:
        """Return each region with its (address, node name) pairs, or with the error of listing them."""
        with self._lock:
            if self._listed is None:
                self._listed = self._clusters.each_region(self._read_addresses)
            return self._listed

    def _read_addresses(self, cluster: Cluster) -> list[tuple[str, str]]:
        """Return (address, node name) for all addresses of a cluster's nodes, including those of tunnel devices.

        All are needed, because a node sends ICMP errors from the address of the device that leads back to the sender.
        """
        found = []
        for node in cluster.items("/api/v1/nodes"):
            name, annotations = node["metadata"]["name"], node["metadata"].get("annotations") or {}
            found += [(entry["address"], name) for entry in node.get("status", {}).get("addresses") or ()]
            found += [(annotations[key], name) for key in TUNNEL_ADDRESS_ANNOTATIONS if key in annotations]
        if self._clusters.fleet.plan.cni is not Cni.CILIUM_CLUSTERMESH:
            return found
        for node in cilium_objects(cluster, "ciliumnodes"):
            addresses = node.get("spec", {}).get("addresses") or ()
            found += [(entry.get("ip", ""), node["metadata"]["name"]) for entry in addresses]
        return found


def trace_with_ttl(
    clusters: Clusters, probe_set: ProbeSet, flow: TracedFlow, source: ProbePod, nodes: NodeAddresses
) -> Trace:
    """Trace a flow from `source` like traceroute, with low TTLs and without packet capture. It takes about 3 s.

    Raises:
        ProbeError: an end of the flow could not send, or the nodes could not be listed.
    """
    return _TtlTracer(clusters, probe_set, flow, source).run(nodes)


@dataclass(frozen=True, eq=False)
class _Sender:
    """A pod and the TTL probes that it sends, in the flow's direction or, with `reply`, in the opposite one.

    `listener` is the UDP listener at the receiving end of the flow, if there is one.
    """

    pod: ProbePod
    reply: bool
    probes: Sequence[tuple[ProbeRole, BatchSpec]]
    listener: Target | None = None


class _TtlTracer:
    """The tracer of one flow, which sends probes with low TTLs and records the ICMP errors."""

    def __init__(self, clusters: Clusters, probe_set: ProbeSet, flow: TracedFlow, source: ProbePod) -> None:
        self._clusters, self._flow, self._source, self._plan = clusters, flow, source, clusters.fleet.plan
        self._tunnelled = is_tunnelled(self._plan, flow)
        self._ports = count(secrets.choice(SOURCE_PORTS))
        self._target = next((pod for pod in probe_set.on_pods() if self._is_target(pod)), None)
        ends = {(end.region, end.node) for end in (flow.source, flow.target)}
        has_peers = flow.target.node and len(ends) > 1 and self._plan.underlay.admits_probes
        self._peers = [pod for pod in first_on_each_node(probe_set) if has_peers and pod.node_key not in ends]

    def run(self, node_addresses: NodeAddresses) -> Trace:
        """Send the TTL probes, and return a trace of which nodes sent ICMP errors and how many probes arrived."""
        senders = [*self._senders(reply=False), *(self._senders(reply=True) if self._target else ())]
        errors = self._send_all(senders, _send_one_way)
        first = self._send_all(senders, _send_first_pass)
        _await_next_error(first[senders[0]])
        with ThreadPoolExecutor(1) as pool:
            # After a second, the target repeats its SYN-ACK. If that one passes, a reset ends the connection.
            meanwhile = pool.submit(self._half_open, delay=ONE_SYN_S / 2)
            rest = self._send_all(
                senders, lambda cluster, sender: _send(cluster, _remainder(sender, first.get(sender, [])))
            )
        results = {sender: errors.get(sender, []) + first.get(sender, []) + probes for sender, probes in rest.items()}
        attempts = [(probe, spec) for probe, spec in results[senders[0]] if _is_attempt(probe)]
        if not attempts:
            raise ProbeError(f"{self._source.identity}: every probe was inconclusive")
        dropped = [spec for probe, spec in attempts if probe.outcome is ProbeOutcome.DROPPED]
        arrived = self._count_arrivals(dropped, meanwhile.result())
        nodes, requests, replies = self._nodes_by_address(node_addresses), list[TtlProbe](), list[TtlProbe]()
        for sender, result in results.items():
            probes = replies if sender.reply else requests
            probes += self._with_nodes(sender.pod, [probe for probe, _ in result], nodes)
        return Trace(
            flow=self._flow,
            attempts=tuple(TraceAttempt(probe.outcome, ()) for probe, _ in attempts),
            tunnelled=self._tunnelled,
            ttl=TtlProbes(tuple(requests), tuple(replies), arrived, from_probe_pod=not self._source.workload),
        )

    def _send_all(
        self, senders: Sequence[_Sender], send: Callable[[Cluster, _Sender], _Results]
    ) -> dict[_Sender, _Results]:
        """Call `send` for all senders concurrently, and return the results by sender.

        Raises ProbeError if an end of the flow fails. A failed comparison pod on a third node is only left out.
        """
        results = {}
        for sender, result in self._clusters.each(senders, lambda sender: sender.pod.region, send):
            if not isinstance(result, ProbeError):
                results[sender] = result
            elif sender.pod not in self._peers:
                raise result
        return results

    def _is_target(self, pod: ProbePod) -> bool:
        port = pod.tcp_port if self._flow.protocol is ProbeProtocol.TCP else pod.udp_port
        place = self._flow.target
        return (pod.region, pod.address, port) == (place.region, self._flow.target_address, self._flow.port)

    def _senders(self, *, reply: bool) -> Iterator[_Sender]:
        """Yield the pod and probes for the request or `reply` direction, then a third node's pod for comparison."""
        flow = self._flow
        pod, receiver = (self._target, self._source) if reply else (self._source, self._target)
        assert pod is not None
        region = flow.source.region if reply else flow.target.region
        address = flow.source_address if reply else flow.target_address
        peer = min(self._peers, key=lambda peer: peer.region != region, default=None)
        ttls = FULL_TTL, *range(1, 1 + (MAX_TUNNELLED_HOPS if self._tunnelled else MAX_HOPS))
        own: list[tuple[ProbeRole, BatchSpec]] = []
        # The controls follow the flow's probes, so their answers show that the rate limit was not reached before.
        for ttl in ttls:
            number = 2 * FEW if ttl == 1 else MANY  # concurrent traces share the sending node's rate limit
            own += ((ProbeRole.FLOW, self._like_flow(pod, ttl, reply=reply)) for _ in range(number))
            own += ((ProbeRole.CONTROL, control) for control in self._controls(pod, str(address), receiver, ttl))
        if self._tunnelled and self._plan.encapsulation is Encapsulation.IPIP:
            own += self._probes_with_option(pod, str(address), receiver, reply=reply)
        if peer and peer.region == region:  # a route that discards packets also discards the other controls
            own += [(ProbeRole.CONTROL, _spec(pod, "connect", peer.control, 1))] * FEW
        listener = (str(address), receiver.udp_port, "") if receiver and receiver.ready else None
        yield _Sender(pod, reply, own, listener)
        if peer:
            repeated = (ttl for ttl in ttls for _ in range(MANY if ttl == FULL_TTL else FEW))
            yield _Sender(peer, reply, [(ProbeRole.PEER, self._like_flow(peer, ttl, reply=reply)) for ttl in repeated])

    def _probes_with_option(
        self, pod: ProbePod, address: str, receiver: ProbePod | None, *, reply: bool
    ) -> Iterator[tuple[ProbeRole, BatchSpec]]:
        """Yield probes whose IP timestamp option overflows at the receiving node, which then sends an ICMP error.

        They are for IP-in-IP, where a low TTL is copied to the tunnel header. Further probes carry the option all the
        way to the target, to show whether the path treats packets with the option like the others.
        """
        for hop in (MAX_OPTION_HOPS, RECEIVING_HOP):
            for _ in range(MANY):
                yield ProbeRole.FLOW, self._like_flow(pod, FULL_TTL, reply=reply) | {"overflow_at": hop}
            for control in self._controls(pod, address, receiver, hop):
                yield ProbeRole.CONTROL, control | {"ttl": FULL_TTL, "overflow_at": hop}

    def _like_flow(self, pod: ProbePod, ttl: int, *, reply: bool) -> BatchSpec:
        """Return a probe with this TTL that imitates the traced flow's request or, with `reply`, its reply.

        The reply must be imitated, because the kernel does not report ICMP errors for a real SYN-ACK.
        """
        flow, port = self._flow, next(self._ports)
        kind, target = probe_of(self._plan, flow)
        if reply:
            spec = _spec(pod, kind, (str(flow.source_address), port, ""), ttl)
            return spec | {"source_port": flow.port - 1, "connected": True}
        spec = _spec(pod, kind, target, ttl) | {"source_port": port, "connected": True}
        return spec | {"mark": (TRACE_PREFIX + secrets.token_bytes(3)).hex()} if self._target else spec

    def _controls(self, pod: ProbePod, address: str, receiver: ProbePod | None, ttl: int) -> list[BatchSpec]:
        """Return control probes to `address` with this TTL, in the two of TCP, UDP and ICMP that the flow does not use.

        ICMP comes last, as it is often filtered.
        """
        listens = receiver is not None and receiver.ready
        ports = (receiver.udp_port, receiver.tcp_port) if receiver and listens else (UNUSED_PORT, UNUSED_PORT)
        kind, port = ("datagram", ports[0]) if self._flow.protocol is ProbeProtocol.TCP else ("connect", ports[1])
        number = MANY if listens and ttl == FULL_TTL else FEW
        return [_spec(pod, kind, (address, port, ""), ttl)] * number + [_spec(pod, "icmp", (address, 0, ""), ttl)] * FEW

    def _half_open(self, *, delay: float) -> set[tuple[str, int]]:
        """Return (address, port) of each client with a half-open TCP connection at the target, which its SYN reached.

        The set is empty unless the flow is TCP and its target is a probe pod.
        """
        if (target := self._target) is None or self._flow.protocol is not ProbeProtocol.TCP:
            return set()
        operation = ops.half_open(port=target.tcp_port, delay=delay)
        clients = run_without_control(self._clusters.cluster(target.region), target, operation)["clients"]
        return {(address, port) for address, port in clients}

    def _count_arrivals(self, dropped: Sequence[BatchSpec], half_open: set[tuple[str, int]]) -> int | None:
        """Return how many of the unanswered (`dropped`) probes reached the target; None if it is not a probe pod."""
        if (target := self._target) is None:
            return None
        if self._flow.protocol is ProbeProtocol.UDP:
            operation = ops.listener_counters(name=target.listener_name)
            marks = run_without_control(self._clusters.cluster(target.region), target, operation)["seen"]["marked"]
            return sum(packet["mark"] in marks for packet in dropped)
        ports, clients = {packet["source_port"] for packet in dropped}, half_open | self._half_open(delay=0)
        # The source address may have been translated, and another client may use one of the ports.
        return max(Counter(address for address, port in clients if port in ports).values(), default=0)

    def _nodes_by_address(self, node_addresses: NodeAddresses) -> dict[str, Place]:
        """Map every node address in all clusters to its node.

        Raises ProbeError if the nodes of the flow's source or target cluster cannot be listed.
        """
        nodes: dict[str, Place] = {}
        for region, result in node_addresses.by_region():
            if not isinstance(result, ProbeError):
                nodes |= {address: Place(region, name) for address, name in result}
            elif region in (self._flow.source.region, self._flow.target.region):
                raise result
        return nodes

    def _with_nodes(self, pod: ProbePod, probes: Sequence[TtlProbe], nodes: dict[str, Place]) -> Iterator[TtlProbe]:
        """Yield the TTL probes with `node` set to the node or cluster that sent each one's ICMP error, if known.

        A pod's interface has no address on its node, so the node answers the first hop from any of its other addresses.
        """
        gateways = {probe.sender for probe in probes if probe.expired and probe.ttl == 1}
        for probe in probes:
            node = nodes.get(str(probe.sender)) or self._cluster_of(probe.sender)
            yield replace(probe, node=node or (Place(*pod.node_key) if probe.sender in gateways else None))

    def _cluster_of(self, address: IPv4Address | None) -> Place | None:
        """Return the cluster whose pod CIDR contains the address, or None. Such an address is not a router's."""
        for region in self._plan.regions:
            if address and any(address in cidr for cidr in region.pod_cidrs):
                return Place(region.name)
        return None


def _spec(pod: ProbePod, kind: str, target: Target, ttl: int) -> BatchSpec:
    return BatchSpec(kind=kind, targets=[target], source=str(pod.address), ttl=ttl, timeout=ONE_SYN_S, tries=1)


def _is_attempt(probe: TtlProbe) -> bool:
    return (probe.role, probe.ttl) == (ProbeRole.FLOW, FULL_TTL) and not probe.by_option


def _send(cluster: Cluster, sender: _Sender) -> _Results:
    """Send a sender's TTL probes, and return (result, probe specification) for each that is conclusive."""
    paced = [spec | {"start_after": index * SPACING_S} for index, (_, spec) in enumerate(sender.probes)]
    operation = ops.probe(batches=paced)
    run = run_agent(cluster, sender.pod.namespace, sender.pod.name, [operation], enter=sender.pod.enters)
    batches = ops.probe.result(run.operations[0])["batches"]
    probes = [(_read(role, spec, batch), spec) for (role, spec), batch in zip(sender.probes, batches, strict=True)]
    return [(probe, spec) for probe, spec in probes if probe.outcome is not ProbeOutcome.INCONCLUSIVE]


def _send_one_way(cluster: Cluster, sender: _Sender) -> _Results:
    """Send a datagram that needs no reply to the other end. Return its result only if it causes an ICMP error.

    A route that rejects packets sends a pod at most two ICMP errors at once, and the pod's replies to the other end's
    probes would use up that allowance. So both ends must finish this step before either sends its other probes.
    """
    if sender.listener is None:
        return []
    spec = _spec(sender.pod, "datagram", sender.listener, FULL_TTL)
    spec |= {"mark": (MARK_PREFIX + b"ttl").hex(), "timeout": ONE_WAY_TIMEOUT_S, "tries": ONE_WAY_TRIES}
    results = _send(cluster, replace(sender, probes=[(ProbeRole.CONTROL, spec)]))
    return [(probe, spec) for probe, spec in results if probe.icmp]


def _send_first_pass(cluster: Cluster, sender: _Sender) -> _Results:
    """Send one probe that imitates the flow to each of the first hops, and return the results.

    So few probes stay within a node's ICMP rate limit, so it can report both an expired and a rejected probe.
    """
    chosen = [index for hop in FIRST_PASS for index in _indexes(sender.probes, ProbeRole.FLOW, hop)[:1]]
    return _send(cluster, replace(sender, probes=[sender.probes[index] for index in chosen])) if chosen else []


def _await_next_error(first_pass: _Results) -> None:
    """Wait until the ICMP rate limit lets a node that has answered the first pass send six errors again.

    With the first pass, that gives seven probes per hop: the fewest that can locate a loss of every second packet.
    """
    has_timed_out = any(probe.outcome is ProbeOutcome.DROPPED for probe, _ in first_pass)
    time.sleep(ERROR_INTERVAL_S - ONE_SYN_S if has_timed_out else ERROR_INTERVAL_S)


def _remainder(sender: _Sender, first_pass: _Results) -> _Sender:
    """Return a copy of `sender` with only the probes that `first_pass` did not send.

    A few probes to each hop that did not answer come first, because the flow's probes can exhaust a hop's ICMP rate
    limit unnoticed: if their port was translated on the way, the ICMP errors match no socket.
    """
    sent = [spec for _, spec in first_pass]
    left = [(role, spec) for role, spec in sender.probes if spec not in sent]
    early = []
    for probe, spec in first_pass:
        if probe.outcome is ProbeOutcome.DROPPED and probe.ttl < FULL_TTL:
            early += _indexes(left, ProbeRole.FLOW, _hop(spec))[:1]
            early += _indexes(left, ProbeRole.CONTROL, _hop(spec))[:FEW]
    return replace(sender, probes=[left[index] for index in dict.fromkeys((*early, *range(len(left))))])


def _hop(spec: BatchSpec) -> tuple[int, int | None]:
    return spec["ttl"], spec.get("overflow_at")


def _indexes(probes: Sequence[tuple[ProbeRole, BatchSpec]], role: ProbeRole, hop: tuple[int, int | None]) -> list[int]:
    return [index for index, (its_role, spec) in enumerate(probes) if (its_role, _hop(spec)) == (role, hop)]


def _read(role: ProbeRole, spec: BatchSpec, batch: BatchResult) -> TtlProbe:
    (outcome,), (icmp,), (sender,) = column(batch, "outcome"), column(batch, "icmp"), column(batch, "offender")
    ttl = RECEIVING_HOP if spec.get("overflow_at") == RECEIVING_HOP else spec["ttl"]
    probe = TtlProbe(role, ttl, ProbeOutcome(outcome), by_option="overflow_at" in spec)
    return replace(probe, icmp=IcmpMessage(*icmp), sender=IPv4Address(sender)) if icmp else probe
