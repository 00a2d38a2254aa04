"""The requests and results of the agent's operations. The functions in `agent.run.OPERATIONS` describe them.

This module is not sent to pods, so the agent can use its names only in annotations. Tuples arrive as lists. Durations
are in seconds and sizes in bytes. Python 3.8 lacks `NotRequired`, so optional keys are in a class with `total=False`.
"""

from __future__ import annotations

from typing import Any, Literal, Optional, Sequence, Tuple, TypedDict

Target = Tuple[str, int, str]
"""Address, port, and the expected identity of the listener or the DNS name to query."""

Query = Tuple[str, int, str, str, str]
"""Server, port, name, record type, and "udp" or "tcp"."""

Record = Tuple[str, str, int, str]
"""Owner, type, TTL and value."""

Hop = Tuple[Optional[str], int, bool]
"""Gateway, interface index and the flag onlink."""

FiveTuple = Tuple[int, str, int, str, int]
"""IP protocol, source address and port, destination address and port."""

BpfProgram = Sequence[Sequence[int]]
"""Classic BPF: code, jt, jf and k of each instruction."""

ColumnName = Literal[
    "outcome", "detail", "sends", "syn_lost", "answer", "ttl", "offender", "icmp", "peer", "other_sender"
]


# Envelope


class AgentRequest(TypedDict):
    """A request to the agent in a probe pod. Each of its `operations` has a name in `op`, and its own arguments."""

    deadline: float
    control: Target | None
    enter: str | None
    operations: Sequence[dict[str, Any]]


class Response(TypedDict, total=False):
    """The agent's response to one operation: the keys of that operation's result type, or else `error`."""

    error: str


class AgentResult(TypedDict):
    """The agent's reply to a request: one response per operation, in order, and any failure of the control probe."""

    operations: list[Response]
    control_failure: str


class AgentBug(TypedDict):
    """An unexpected exception: the name of its type, and where it was raised, as "MODULE:LINE"."""

    exception: str
    location: str
    traceback: str


# Probes


class _BatchSpec(TypedDict):
    kind: str
    targets: Sequence[Target]


class BatchSpec(_BatchSpec, total=False):
    """A batch of probes of one `kind`, such as "tcp", for the agent to send to `targets`, with optional settings."""

    window: int
    timeout: float
    tries: int
    max_failures: int
    source: str | None
    source_port: int
    connected: bool
    ttl: int
    overflow_at: int
    start_after: float
    spacing: float
    any_sender: Sequence[int]
    mark: str
    forms: Sequence[tuple[str, bool]]


class Column(TypedDict):
    """One field of a batch's results: its distinct `values`, and each row's `index` into them (None if only one)."""

    values: list[Any]
    index: list[int] | None


class BatchResult(TypedDict):
    """The results of a batch of probes, stored by column, with one row for each target."""

    kind: str
    count: int
    rtt_us: list[int | None]
    columns: dict[str, Column]


class ProbeRequest(TypedDict):
    batches: Sequence[BatchSpec]


class ProbeResult(TypedDict):
    batches: list[BatchResult]
    seconds: float


class _PortScanRequest(TypedDict):
    address: str
    ports: Sequence[tuple[int, int]]
    timeout: float
    rate: int


class PortScanRequest(_PortScanRequest, total=False):
    control: tuple[str, int] | None


class PortScanResult(TypedDict):
    reached: list[int]
    accepted: list[int]
    undecided: list[int]
    timed_out: bool
    controls: int
    lost_controls: int
    seconds: float


class WatchRequest(TypedDict):
    targets: Sequence[Target]
    sinks: Sequence[int]
    interval: float
    timeout: float
    names: Sequence[Target]
    dns_every: int


class WatchResult(TypedDict):
    rounds: int


class HoldRequest(TypedDict):
    target: Target
    interval: float
    seconds: float


class _HoldResult(TypedDict):
    seconds: float
    last: float


class HoldResult(_HoldResult, total=False):
    sent: int
    error_number: int | None


# Daemons


class DaemonRequest(TypedDict):
    """A request that names one of the agent's background processes (daemons), such as a listener or a capture."""

    name: str


class DaemonSpec(DaemonRequest):
    """A request to start a named background process of the agent, which runs for at most `lifetime` seconds."""

    lifetime: float


class DaemonState(TypedDict, total=False):
    """The state of a background process of the agent. `started` is set only by operations that can start one."""

    started: bool


class _ListenRequest(DaemonSpec):
    identity: str
    address: str


class ListenRequest(_ListenRequest, total=False):
    """A request to start listeners on ports. `sink` is only for the operation "listen", `sctp` for "listen_ports"."""

    tcp: Sequence[int]
    udp: Sequence[int]
    sink: Sequence[int]
    sctp: Sequence[int]


class ListenerState(DaemonState):
    ports: dict[str, list[int]]
    seen: dict[str, dict[str, int]]


class PortListenerState(ListenerState):
    failed: dict[str, str]


class WaitMarksRequest(DaemonRequest):
    prefix: str
    count: int
    timeout: float


class HalfOpenRequest(TypedDict):
    port: int
    delay: float


class HalfOpenResult(TypedDict):
    clients: list[tuple[str, int]]


class _CaptureRequest(DaemonSpec):
    toward: Sequence[str]
    filter: BpfProgram
    max_packets: int


class CaptureRequest(_CaptureRequest, total=False):
    sample_filter: BpfProgram
    all_interfaces: bool


class CaptureState(DaemonState):
    toward: dict[str, str]
    packets: list[tuple[float, str, bool, str]]
    lost: int
    destinations: list[str]


class HoldIdleRequest(DaemonSpec):
    targets: Sequence[Target]
    timeout: float


class IdleResult(TypedDict):
    idle: float | None
    survived: bool
    reset: bool
    control: bool


class IdleState(DaemonState):
    age: float
    targets: list[IdleResult] | None


class HeartbeatRequest(DaemonSpec):
    addresses: Sequence[str]
    interval: float
    limit: int
    min_lost: int


class Beats(TypedDict):
    sent: int
    answered: int
    blackouts: list[tuple[float, int]]


class HeartbeatState(DaemonState):
    targets: list[Beats]


# Packets and transfers


class _SendRequest(TypedDict):
    protocol: int
    packets: Sequence[tuple[str, int, str]]
    copies: int
    interval: float


class SendRequest(_SendRequest, total=False):
    source: str | None


class SendResult(TypedDict):
    errors: list[str]


class _TransferRequest(TypedDict):
    target: Target
    bytes: int
    seconds: float
    rounds: int


class TransferRequest(_TransferRequest, total=False):
    goal: float
    goal_is_sustained: bool
    mss: int
    max_rate: int
    stall_timeout: float


class TransferRound(TypedDict):
    bytes: int
    seconds: float
    retransmits: int
    stall: float
    rtt: float
    mss: int
    rate: float
    steady: float
    ceiling: float
    sustained: float
    changed: int | None
    sender: dict[str, int]
    receiver: dict[str, int]


class TransferResult(TypedDict):
    rounds: list[TransferRound]


class FlowLossRequest(TypedDict):
    targets: Sequence[Target]
    flows: int
    segments: int
    timeout: float


class FlowCounts(TypedDict):
    flows: int
    delivered: int
    delayed: int
    stuck: list[int]
    failing_ports: list[tuple[int, int, int]]
    sent: int
    lost: int
    held: bool


class FlowLossResult(TypedDict):
    targets: list[FlowCounts]


class PayloadOptions(TypedDict, total=False):
    preamble: str
    tls: bool
    size: int
    request: str
    response: int


class PayloadTarget(PayloadOptions):
    address: str
    port: int


class PayloadsRequest(TypedDict):
    targets: Sequence[PayloadTarget]
    timeout: float


class _PayloadOutcome(TypedDict):
    outcome: str
    sent: int
    lost: int


class PayloadOutcome(_PayloadOutcome, total=False):
    acked: int
    received: int
    unacked: bool
    mss: int
    rtt_us: int
    route_mtu: int
    path_mtu: int
    lost_size: int


class PayloadsResult(TypedDict):
    targets: list[list[PayloadOutcome]]


class DialTarget(TypedDict):
    address: str
    port: int
    name: str
    preamble: str


class DialRequest(TypedDict):
    targets: Sequence[DialTarget]
    timeout: float


class DialOutcome(TypedDict):
    outcome: str
    seconds: float


class DialResult(TypedDict):
    targets: list[list[DialOutcome]]


# MTU


class MtuRequest(TypedDict):
    targets: Sequence[tuple[str, int, int, str]]
    floor: int
    timeout: float
    tries: int


class LocalMtus(TypedDict):
    interface_mtu: int | None
    route_mtu: int | None
    detail: str


class PmtuLimit(TypedDict):
    largest: int | None
    refused: int | None
    refusal: str | None
    refused_by: str | None
    reported: int | None
    detail: str


class PathMtuResult(LocalMtus, PmtuLimit):
    segment: int | None
    tcp_options: int
    cached: int | None
    by: str | None


class MtuResult(TypedDict):
    targets: list[PathMtuResult]


class LinkMtusRequest(TypedDict):
    address: str


class LinkMtusResult(LocalMtus):
    links: dict[str, tuple[str, int]]
    peers: list[int | None]


# TLS and logins


class HandshakeOptions(TypedDict, total=False):
    plain: bool
    certificate: str | None
    key: str | None
    request: str
    upgrade: bool
    ca: str
    startup: dict[str, str]
    password: str | None


class HandshakeTarget(HandshakeOptions):
    address: str
    port: int
    name: str
    protocols: list[str]


class TlsRequest(TypedDict):
    targets: Sequence[HandshakeTarget]
    timeout: float
    alert_timeout: float


class AuthenticateRequest(TypedDict):
    targets: Sequence[HandshakeTarget]
    timeout: float


class _Handshake(TypedDict):
    outcome: str


class Handshake(_Handshake, total=False):
    """The result of a TLS or login probe: the TCP `outcome`, and further keys for each later stage that it reached."""

    detail: str
    declined: str
    secured: bool
    protocol: str | None
    certificate: str
    chain: list[str]
    verify_error: str
    alert: str
    response: str
    closed: bool
    stalled: bool
    auth_methods: list[str]
    authenticated: bool
    ready: bool
    code: str
    message: str


class HandshakesResult(TypedDict):
    targets: list[Handshake]


# DNS


class _DnsRequest(TypedDict):
    queries: Sequence[Query]


class DnsRequest(_DnsRequest, total=False):
    timeout: float
    tries: int
    source: str | None


class DnsMessage(TypedDict, total=False):
    code: str
    truncated: bool
    answers: list[Record]
    additional: list[Record]
    malformed: bool
    seconds: float


class DnsAnswer(DnsMessage):
    outcome: str
    detail: str
    sends: int


class DnsResult(TypedDict):
    answers: list[DnsAnswer]


class _ResolveRequest(TypedDict):
    names: Sequence[str]


class ResolveRequest(_ResolveRequest, total=False):
    timeout: float


class Lookup(TypedDict):
    addresses: list[str]
    error: str
    seconds: float


class ResolveResult(TypedDict):
    names: list[Lookup]
    configuration: str


# Kernel state


class KernelRequest(TypedDict):
    """The request for the kernel's routing tables, which has no keys."""


class Route(TypedDict):
    prefix: str
    table: int
    kind: str
    protocol: int
    scope: int
    hops: list[Hop]
    metric: int | None
    source: str | None
    mtu: int | None


class Rule(TypedDict):
    table: int
    prefix: str


class _Link(TypedDict):
    index: int
    name: str
    kind: str
    mtu: int
    up: bool
    mac: str


class Link(_Link, total=False):
    vni: int | None
    local: str | None
    port: int | None
    learning: bool


class Address(TypedDict):
    index: int
    address: str | None
    length: int


class Neighbour(TypedDict):
    family: int
    index: int
    state: int
    address: str | None
    mac: str


class Devices(TypedDict):
    links: list[Link]
    addresses: list[Address]


class KernelResult(Devices):
    routes: list[Route]
    rules: list[Rule]
    neighbours: list[Neighbour]
    forwarding: list[Neighbour]


class ForwardingTableRequest(TypedDict):
    table: int | None
    known: str


class ForwardingTableResult(Devices):
    rows: str


class RouteGetRequest(TypedDict):
    lookups: Sequence[tuple[str | None, str, int]]


class RouteGetResult(TypedDict):
    routes: list[str]


class FlowRoutesRequest(TypedDict):
    toward: Sequence[str]
    flows: Sequence[FiveTuple]


class FlowRoutesResult(TypedDict):
    uplinks: list[str]
    pod_interfaces: list[str]
    routes: list[tuple[str, list[str]]]


class ReadRequest(TypedDict):
    files: Sequence[str]


class ReadResult(TypedDict):
    contents: list[str | None]


class ClockRequest(TypedDict):
    rounds: int
    target_rtt: float
    tolerance: float
    timeout: float


class ClockResult(TypedDict):
    rounds: list[list[float]]
