"""Trace one flow: capture on the nodes of both ends, while its source sends probes and the probe pods send controls.

Where the nodes may not capture, `ttl` does without.
"""

import secrets
import socket
from base64 import b64decode
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta
from ipaddress import IPv4Address
from itertools import permutations, product
from threading import Lock

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import Gap, ProbeOutcome, ProbeProtocol
from meshproof.model.facts.trace import CapturePoint, Trace, TraceAttempt, TracedFlow, TracedRoute
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.subjects import NodeRef
from meshproof.probes.messages import BatchSpec, CaptureState, FlowRoutesResult, Target
from meshproof.probes.observers.mtu.capture import header_filter
from meshproof.probes.observers.observer import node_results
from meshproof.probes.observers.policy.flows import ONE_SYN_S
from meshproof.probes.observers.trace.flows import SOURCE_PORTS, is_tunnelled, probe_of
from meshproof.probes.observers.trace.packets import Frame, decode, encode_pcapng, find_exchange
from meshproof.probes.observers.trace.ttl import NodeAddresses, trace_with_ttl
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import column, run_probe, run_without_control
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet, first_on_each_node

ATTEMPTS = 12
"""The probes of a traced flow: enough to locate the loss of every second packet."""

MAX_PACKETS = 1000
CAPTURE_LIFETIME = timedelta(seconds=30)

_DECODING = Lock()
"""Serializes decoding: scapy is loaded on first use, and its circular imports can fail in two threads at once."""


def may_capture(fleet: Fleet) -> bool:
    """Return whether the nodes may capture packets."""
    return {Capability.PACKET_CAPTURE, Capability.NODE_PROBES} <= fleet.effective_capabilities


def trace_flow(
    clusters: Clusters, probe_set: ProbeSet, flow: TracedFlow, source: ProbePod, nodes: NodeAddresses | None = None
) -> Trace:
    """Trace a flow that `source` sends: with captures if the nodes `may_capture`, and otherwise with a low TTL.

    Pass the same `nodes` to several traces, so that they list the nodes only once.

    Raises:
        ProbeError: the source could not send, or no node could capture.
    """
    if not may_capture(clusters.fleet):
        return trace_with_ttl(clusters, probe_set, flow, source, nodes or NodeAddresses(clusters))
    return _Tracer(clusters, probe_set, flow, source).run()


@dataclass(frozen=True)
class _Sender:
    """A pod that sends probes, given as (kind, target), from consecutive source ports.

    `other_path` marks controls to a node that is not an end of the traced flow. Their captures on the nodes' uplinks
    are ignored, because that path may use a different tunnel or encryption.
    """

    pod: ProbePod
    first_port: int
    probes: tuple[tuple[str, Target], ...]
    other_path: bool = False

    @property
    def ports(self) -> range:
        return range(self.first_port, self.first_port + len(self.probes))


class _Tracer:
    """The tracer of one flow, which captures its probes on the source and target nodes."""

    def __init__(self, clusters: Clusters, probe_set: ProbeSet, flow: TracedFlow, source: ProbePod) -> None:
        self._clusters, self._probe_set, self._flow, self._plan = clusters, probe_set, flow, clusters.fleet.plan
        self._name = f"trace-{secrets.token_hex(4)}"
        self._nodes = dict.fromkeys((end.region, end.node) for end in (flow.source, flow.target) if end.node)
        self._gaps: list[Gap] = []
        self._source = _Sender(source, secrets.choice(SOURCE_PORTS), (probe_of(self._plan, flow),) * ATTEMPTS)
        self._senders = [self._source, *self._control_senders()]

    def run(self) -> Trace:
        """Capture while the probes and controls are sent, and return the resulting trace. Raises ProbeError."""
        started = self._start_captures()
        sent = dict(self._clusters.each(self._senders, lambda sender: sender.pod.region, _send))
        frames = self._stop_captures(started)
        if isinstance(outcomes := sent.pop(self._source), ProbeError):
            raise outcomes
        if len(self._gaps) == len(self._nodes):
            raise ProbeError(f"{self._gaps[0].subject}: {self._gaps[0].error}")
        if not (attempts := list(_attempts(self._source, outcomes, frames))):
            raise ProbeError(f"{self._source.pod.identity}: every probe was inconclusive or answered late")
        controls = (_attempts(sender, own, frames) for sender, own in sent.items() if isinstance(own, list))
        return Trace(
            flow=self._flow,
            attempts=tuple(attempt for attempt, _ in attempts),
            controls=tuple(attempt for found in controls for attempt, _ in found),
            routes=tuple(
                TracedRoute(*host.node_key, reply=reply, route=route, rules=tuple(rules))
                for host, result in started.items()
                for reply, (route, rules) in zip((False, True), result["routes"], strict=True)
                if route
            ),
            tunnelled=is_tunnelled(self._plan, self._flow),
            pcap=encode_pcapng(frame for _, own in attempts for frame in own),
            gaps=tuple(self._gaps),
        )

    def _control_senders(self) -> Iterator[_Sender]:
        """Yield the probe pods that send TCP and UDP controls: between the flow's nodes, and to a third node.

        The controls vary, because a fault may affect only one protocol, one direction or one pair of nodes.
        """
        pods = first_on_each_node(self._probe_set) if self._plan.underlay.admits_probes else []
        ends = [pod for pod in pods if pod.node_key in self._nodes]
        regions = {region for region, _ in self._nodes}
        third = sorted((pod for pod in pods if pod not in ends), key=lambda pod: pod.region in regions)[:1]
        for number, (pod, peer) in enumerate((*permutations(ends, 2), *product(ends, third))):
            probes = ("connect", peer.control), ("udp", (str(peer.address), peer.udp_port, peer.identity))
            other_path = peer in third and len(self._nodes) > 1
            yield _Sender(pod, self._source.ports.stop + number * len(probes), probes, other_path)

    def _start_captures(self) -> dict[ProbePod, FlowRoutesResult]:
        on_hosts = {pod.node_key: pod for pod in self._probe_set.on_hosts()}
        hosts = {node: on_hosts[node] for node in self._nodes if node in on_hosts}
        self._gaps += (Gap.of_node(*node, "capture", "no probe pod") for node in self._nodes if node not in hosts)
        results = self._clusters.each(hosts.values(), lambda host: host.region, self._start_capture)
        return dict(node_results(results, self._gaps, "capture"))

    def _start_capture(self, cluster: Cluster, host: ProbePod) -> FlowRoutesResult:
        flow = self._flow
        protocol = socket.IPPROTO_TCP if flow.protocol is ProbeProtocol.TCP else socket.IPPROTO_UDP
        client, server = (str(flow.source_address), self._source.first_port), (str(flow.target_address), flow.port)
        toward = [str(pod.address) for pod in self._probe_set.on_hosts() if pod.node_key in self._nodes]
        toward += (str(next(iter(cidr.hosts()))) for cidr in self._plan.node_cidrs)
        routes = ops.flow_routes(
            toward=toward if flow.target.node else [*toward, server[0]],
            flows=[(protocol, *client, *server), (protocol, *server, *client)],
        )
        # After SNAT, only the target's address and port remain to recognize a probe by.
        sockets = [(IPv4Address(sender.pod.address), sender.ports) for sender in self._senders]
        filters = (
            header_filter([*sockets, (flow.target_address, range(flow.port, flow.port + 1))]),
            header_filter(sockets),
        )
        lifetime = CAPTURE_LIFETIME.total_seconds()
        captures = [
            ops.capture(
                name=name, lifetime=lifetime, toward=[], all_interfaces=True, filter=match, max_packets=MAX_PACKETS
            )
            for name, match in zip(self._capture_names(host), filters, strict=False)
        ]
        first, *others = run_probe(cluster, host, [routes, *captures]).operations
        for response in others:
            ops.capture.result(response)
        return ops.flow_routes.result(first)

    def _capture_names(self, host: ProbePod) -> list[str]:
        """Return the names of a node's packet captures: one on the source node, and two on the target node.

        The second matches only the trace's own senders, because other clients of the target can fill the first.
        """
        is_source = host.node_key == (self._flow.source.region, self._flow.source.node)
        return [self._name] if is_source else [self._name, f"{self._name}-senders"]

    def _stop_captures(self, started: dict[ProbePod, FlowRoutesResult]) -> list[Frame]:
        """Stop the captures and return their frames. A node whose capture dropped packets becomes a gap.

        The source's node must come first in `started`.
        """

        def stop(cluster: Cluster, host: ProbePod) -> list[CaptureState]:
            names = self._capture_names(host)
            return [run_without_control(cluster, host, ops.stop_capture(name=name)) for name in names]

        frames: list[Frame] = []
        results = node_results(self._clusters.each(started, lambda host: host.region, stop), self._gaps, "capture")
        for host, states in results:
            usable = states if self._leaves_untranslated(frames) else states[:1]
            if complete := next((capture for capture in usable if not capture["lost"]), None):
                with _DECODING:
                    frames += _frames(host, complete, started[host])
            else:
                error = f"{states[0]['lost']} packets dropped: capture buffer full"
                self._gaps.append(Gap.of_node(*host.node_key, "capture", error))
        return frames

    def _leaves_untranslated(self, frames: Sequence[Frame]) -> bool:
        """Return whether a probe was captured on a node's uplink without SNAT: with the source pod's IP and port."""
        clients = {(str(self._source.pod.address), port) for port in self._source.ports}
        return any(frame.point and frame.point.uplink and frame.headers.source in clients for frame in frames)


def _send(cluster: Cluster, sender: _Sender) -> list[ProbeOutcome]:
    address = str(sender.pod.address)
    batches = [
        BatchSpec(kind=kind, targets=[target], source=address, source_port=port, timeout=ONE_SYN_S, tries=1)
        for port, (kind, target) in zip(sender.ports, sender.probes, strict=True)
    ]
    result = run_without_control(cluster, sender.pod, ops.probe(batches=batches))
    return [ProbeOutcome(column(batch, "outcome")[0]) for batch in result["batches"]]


def _frames(host: ProbePod, state: CaptureState, devices: FlowRoutesResult) -> Iterator[Frame]:
    for seconds, interface, outgoing, encoded in state["packets"]:
        if headers := decode(data := b64decode(encoded)):
            point = CapturePoint(*host.node_key, uplink=interface in devices["uplinks"], outgoing=outgoing)
            at_edge = point.uplink or interface in devices["pod_interfaces"]
            yield Frame(
                seconds, data, NodeRef(*host.node_key), interface, outgoing, point if at_edge else None, headers
            )


def _attempts(
    sender: _Sender, outcomes: Sequence[ProbeOutcome], frames: Sequence[Frame]
) -> Iterator[tuple[TraceAttempt, list[Frame]]]:
    """Yield each conclusive probe of a sender as a trace attempt with its frames. Other frames are discarded."""
    for port, outcome in zip(sender.ports, outcomes, strict=True):
        requests, replies = find_exchange(frames, (str(sender.pod.address), port))
        if outcome is ProbeOutcome.DROPPED:
            replies = _without_retransmissions(requests, replies)
        own = [*requests, *replies]
        late = outcome is ProbeOutcome.DROPPED and _transit_seconds(sender.pod, own) > ONE_SYN_S / 2
        if outcome is not ProbeOutcome.INCONCLUSIVE and not late:
            kept = (frame for frame in own if frame.point and not (frame.point.uplink and sender.other_path))
            yield TraceAttempt(outcome, tuple(frame.as_fact(reply=frame in replies) for frame in kept)), own


def _without_retransmissions(requests: Sequence[Frame], replies: Sequence[Frame]) -> list[Frame]:
    """Return `replies` without the SYN-ACKs that the target retransmitted after the connection attempt had ended.

    A retransmission may get through where the first SYN-ACK did not. A kernel answers at once, so a SYN-ACK counts as
    retransmitted if no node captured it soon after the request. If the target's node did not capture the request, all
    replies are kept, because a retransmission cannot be told from a slow reply.
    """
    requested = {(frame.point.region, frame.point.node): frame.seconds for frame in requests if frame.point}
    prompt = {
        frame.headers.timestamp
        for frame in replies
        if frame.point
        and frame.seconds - requested.get((frame.point.region, frame.point.node), frame.seconds) < ONE_SYN_S
    }
    delivered = any(frame.point and frame.point.outgoing and not frame.point.uplink for frame in requests)
    return [frame for frame in replies if not delivered or frame.headers.timestamp in (None, *prompt)]


def _transit_seconds(pod: ProbePod, frames: Sequence[Frame]) -> float:
    """Return the seconds between an attempt's first and last capture on the pod's node, ignoring retransmissions."""
    first_seen = {
        frame.point: frame.seconds
        for frame in reversed(frames)
        if frame.point and (frame.point.region, frame.point.node) == pod.node_key
    }
    return max(first_seen.values(), default=0) - min(first_seen.values(), default=0)
