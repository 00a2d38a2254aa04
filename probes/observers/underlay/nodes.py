"""Collect traceroutes, TCP port probes, sysctls and clock offsets from nodes, and probe their public addresses.

One agent run per node gathers the live state. Boot-time sysctl files need a shell on the node. Public addresses are
probed from an administrator's host and from an unauthorized host on the internet.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import timedelta
from ipaddress import IPv4Address
from urllib.parse import urlsplit

from meshproof.analysis.underlay.nodes import PortPlan, PortProbeSpec, may_reset_session, plan_port_probes
from meshproof.concurrency import map_concurrently
from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.facts import (
    ClockOffset,
    CloudNetworks,
    ExternalPortProbe,
    Gap,
    Instance,
    Inventory,
    KernelSetting,
    Node,
    PortRole,
    ProbeEndpoint,
    ProbeOutcome,
    ProbeProtocol,
    Traceroute,
    Underlay,
    UnderlayPortProbe,
)
from meshproof.model.fleet import VantageKind, VantagePoint
from meshproof.model.sampling import (
    NodeSample,
    choose_sample,
    remote_targets,
)
from meshproof.probes.messages import BatchResult, BatchSpec
from meshproof.probes.observers.calico.configuration import observe_configuration
from meshproof.probes.observers.inventory import observe_inventory
from meshproof.probes.observers.observer import observer
from meshproof.probes.observers.underlay.sysctl import MODULE, SCRIPT, parse_persistence
from meshproof.probes.observers.underlay.tcp_md5 import mark_undelivered
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.agent_client import AgentRun, column, run_probe
from meshproof.probes.runtime.clocks import estimate_clock_offset
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.ops import Operation
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet
from meshproof.probes.runtime.traffic import PACKET_BYTES
from meshproof.probes.runtime.vantage_point import (
    SshFailed,
    connect_from_runner,
    list_vantage_points,
    run,
    run_agent_at,
    uses_ssh,
)

MAX_HOPS = 8
"""The highest TTL of a traceroute. It exceeds the visible hop count between any two regions of a cloud."""

MAX_TRACE_TARGETS = 20
"""Peers per node and remote region, below `probes.full_mesh_limit`."""

TRACE_TIMEOUT_S = 1.0
TRACE_TRIES = 2
CONNECT_TIMEOUT_S = 3.0
"""A port probe's timeout in seconds. Allows for one SYN retransmission (after 1 s) on a busy machine."""

INTERNET_TIMEOUT_S = 2.0
"""The timeout in seconds of a probe from the internet. It is shorter, because every one is expected to time out."""

AGENT_TIMEOUT = timedelta(seconds=62)
SETTINGS_TIMEOUT = timedelta(seconds=20)
CLOCK_ROUNDS = 8
CLOCK_TARGET_RTT_S = 0.01
CLOCK_TIMEOUT_S = 45.0
"""Seconds for a clock sample, used up only while round trips are slow. It outlasts the other fact families."""

IP_FORWARD = "net.ipv4.ip_forward"
BRIDGE_FILTER = "net.bridge.bridge-nf-call-iptables"
SETTINGS = (IP_FORWARD, BRIDGE_FILTER)


@dataclass(frozen=True)
class _NodeResult:
    """The facts from one node's agent run."""

    traces: tuple[Traceroute, ...] = ()
    port_probes: tuple[UnderlayPortProbe, ...] = ()
    settings: tuple[KernelSetting, ...] = ()
    clock: ClockOffset | None = None
    gaps: tuple[Gap, ...] = ()
    pod_port_probes: tuple[UnderlayPortProbe, ...] = ()


@observer("underlay")
def observe_underlay(clusters: Clusters, probe_set: ProbeSet) -> Underlay:
    """Collect the nodes' traceroutes, port probes, sysctls, clock offsets and exposed public ports. Errors are gaps."""
    inventory = observe_inventory(clusters, probe_set)
    port_plan = plan_port_probes(clusters.fleet.plan, inventory)
    nodes = [(end.region, end.node) for end in port_plan.endpoints]
    sample = choose_sample(nodes, clusters.fleet.full_mesh_limit, clusters.run_id)
    specs, withheld = _harmless_probes(clusters, probe_set, inventory, list(port_plan.probe_specs(sample)))
    with ThreadPoolExecutor(max_workers=3, thread_name_prefix="underlay") as pool:
        inside = pool.submit(_probe_from_nodes, clusters, probe_set, port_plan, specs, sample)
        outside = pool.submit(_probe_public_addresses, clusters, inventory, port_plan)
        files = pool.submit(_read_files, clusters)
        results = inside.result()
        external, vantages, outside_gaps = outside.result()
        persistent, ssh_probes = files.result()
    sent = [probe for result in results for probe in result.port_probes]
    node_gaps = (*probe_set.gaps, *(gap for result in results for gap in result.gaps))
    return Underlay(
        traces=tuple(trace for result in results for trace in result.traces),
        port_probes=(*mark_undelivered(clusters, probe_set.on_hosts(), sent), *withheld),
        outside=(*external, *ssh_probes, *runner_api_probes(clusters, inventory)),
        vantages=vantages,
        settings=tuple(
            with_persistence(setting, persistent.get((setting.region, setting.node)))
            for result in results
            for setting in result.settings
        ),
        clocks=tuple(result.clock for result in results if result.clock is not None),
        gaps=(
            *inventory.gaps,
            *(
                replace(gap, parts=("traces", "port_probes", "pod_port_probes", "settings", "clocks"))
                for gap in node_gaps
            ),
            *outside_gaps,
        ),
        node_sample=sample,
        pod_port_probes=tuple(probe for result in results for probe in result.pod_port_probes),
    )


def _harmless_probes(
    clusters: Clusters, probe_set: ProbeSet, inventory: Inventory, specs: list[PortProbeSpec]
) -> tuple[list[PortProbeSpec], list[UnderlayPortProbe]]:
    """Return (port probes that are safe to send, inconclusive results for those that could reset a BGP session)."""
    if not probe_set.on_hosts() or all(spec.role is not PortRole.BGP for spec in specs):
        return specs, []
    configuration = observe_configuration(clusters, probe_set)
    harmless, withheld = [], []
    for spec in specs:
        if may_reset_session(spec, inventory, configuration):
            probe = UnderlayPortProbe(spec.source, spec.target, spec.role, spec.port, ProbeOutcome.INCONCLUSIVE)
            withheld.append(replace(probe, detail="not sent, because it could reset a BGP session", withheld=True))
        else:
            harmless.append(spec)
    return harmless, withheld


def _probe_from_nodes(
    clusters: Clusters,
    probe_set: ProbeSet,
    port_plan: PortPlan,
    planned: Sequence[PortProbeSpec],
    sample: NodeSample | None,
) -> list[_NodeResult]:
    """Run the agent on every node. Without a host-network pod, only the clock and the mesh control plane are probed."""
    hosts = probe_set.on_hosts()
    covered = {(pod.region, pod.node) for pod in hosts}
    fallbacks = {(pod.region, pod.node): pod for pod in probe_set.on_pods() if (pod.region, pod.node) not in covered}
    pods = [*hosts, *fallbacks.values()]
    specs_by_node: defaultdict[tuple[str, str], list[PortProbeSpec]] = defaultdict(list)
    for spec in planned:
        specs_by_node[spec.source.region, spec.source.node].append(spec)
    traced = remote_targets(port_plan.endpoints, sample or NodeSample(clusters.run_id, MAX_TRACE_TARGETS))

    def probe_node(cluster: Cluster, pod: ProbePod) -> _NodeResult:
        specs = specs_by_node.get((pod.region, pod.node), [])
        if not pod.on_host:  # to keep pods from the other ports is common hardening, and to try them raises alerts
            specs = [spec for spec in specs if spec.role is PortRole.MESH_CONTROL_PLANE]
        targets = traced.get((pod.region, pod.node), []) if pod.on_host else []
        peers = [*(spec.target for spec in specs), *targets]
        clusters.probe_rate.wait(pod.region, (peer.region for peer in peers), MAX_HOPS * PACKET_BYTES)
        agent_run = run_probe(
            cluster, pod, _operations(specs, targets, clusters.fleet.plan.budgets.clock_offset), within=AGENT_TIMEOUT
        )
        return read_run(pod, agent_run, specs, targets)

    return [
        _NodeResult(gaps=(Gap.of_node(pod.region, pod.node, "the underlay", result),))
        if isinstance(result, ProbeError)
        else result
        for pod, result in clusters.each_client(pods, probe_node)
    ]


def _operations(
    specs: Sequence[PortProbeSpec], targets: Sequence[ProbeEndpoint], clock_budget: timedelta
) -> list[Operation[object]]:
    traces = [
        BatchSpec(
            kind="icmp",
            targets=[(str(target.address), 0, "") for target in targets],
            timeout=TRACE_TIMEOUT_S,
            tries=TRACE_TRIES,
            ttl=ttl,
        )
        for ttl in range(1, MAX_HOPS + 1)
    ]
    connects = BatchSpec(
        kind="connect", targets=[(str(spec.target.address), spec.port, "") for spec in specs], timeout=CONNECT_TIMEOUT_S
    )
    return [
        ops.clock(
            rounds=CLOCK_ROUNDS,
            target_rtt=CLOCK_TARGET_RTT_S,
            tolerance=clock_budget.total_seconds() / 2,
            timeout=CLOCK_TIMEOUT_S,
        ),
        ops.read(files=[f"/proc/sys/{name.replace('.', '/')}" for name in SETTINGS]),
        ops.probe(batches=[*traces, connects]),
    ]


def read_run(
    pod: ProbePod, run: AgentRun, specs: Sequence[PortProbeSpec], targets: Sequence[ProbeEndpoint]
) -> _NodeResult:
    """Parse a node's traceroutes, port probes, sysctls and clock offset from its agent's results. Errors are gaps."""
    clock, files, probes = run.operations
    gaps = [
        Gap.of_node(pod.region, pod.node, subject, response["error"])
        for subject, response in (("its clock", clock), ("kernel settings", files), ("paths and ports", probes))
        if "error" in response
    ]
    settings: tuple[KernelSetting, ...] = ()
    traces: tuple[Traceroute, ...] = ()
    port_probes: tuple[UnderlayPortProbe, ...] = ()
    if "error" not in files and pod.on_host:
        settings = tuple(read_settings(pod, ops.read.result(files)["contents"]))
    if "error" not in probes:
        *by_ttl, connects = ops.probe.result(probes)["batches"]
        traces = tuple(
            read_trace(pod.endpoint, target, [_hop_result(batch, index) for batch in by_ttl])
            for index, target in enumerate(targets)
        )
        port_probes = tuple(
            UnderlayPortProbe(spec.source, spec.target, spec.role, spec.port, ProbeOutcome(outcome), detail or "")
            for spec, outcome, detail in zip(
                specs, column(connects, "outcome"), column(connects, "detail"), strict=True
            )
        )
    offset = None if "error" in clock else read_clock(pod, ops.clock.result(clock)["rounds"])
    if not pod.on_host:
        return _NodeResult(clock=offset, gaps=tuple(gaps), pod_port_probes=port_probes)
    return _NodeResult(traces, port_probes, settings, offset, tuple(gaps))


def _hop_result(batch: BatchResult, index: int) -> tuple[ProbeOutcome, str | None, str]:
    """Return (outcome, sender of the ICMP error or None, error detail) for the probe at `index` of a batch."""
    outcome, offender, detail = (column(batch, name)[index] for name in ("outcome", "offender", "detail"))
    return ProbeOutcome(outcome), offender, detail or ""


def read_trace(
    source: ProbeEndpoint, target: ProbeEndpoint, responses: Sequence[tuple[ProbeOutcome, str | None, str]]
) -> Traceroute:
    """Assemble a traceroute from (outcome, ICMP error source, detail) for TTL 1, 2 and so on."""
    hops: list[IPv4Address | None] = []
    detail = ""
    for outcome, offender, message in responses:
        if outcome is ProbeOutcome.OPEN:
            return Traceroute(source, target, (*hops, target.address), reached=True)
        hops.append(IPv4Address(offender) if offender else None)
        detail = message
    while hops and hops[-1] is None:
        hops.pop()
    return Traceroute(source, target, tuple(hops), reached=False, detail=detail)


def read_settings(pod: ProbePod, contents: Sequence[str | None]) -> Iterable[KernelSetting]:
    """Parse /proc/sys contents in the order of `SETTINGS`. br_netfilter is loaded if its sysctl exists."""
    values = dict(zip(SETTINGS, contents, strict=True))
    for name, value in values.items():
        yield KernelSetting(pod.region, pod.node, name, (value or "").strip())
    yield KernelSetting(pod.region, pod.node, MODULE, "" if values[BRIDGE_FILTER] is None else "loaded")


def with_persistence(setting: KernelSetting, files: dict[str, str] | None) -> KernelSetting:
    """Return a kernel setting with the value that it gets at boot added.

    `files` has the node's boot-time values by setting name; it is None if the configuration could not be read.
    """
    persistent = None if files is None else files.get(setting.name)
    return KernelSetting(setting.region, setting.node, setting.name, setting.value, persistent, files is not None)


def read_clock(pod: ProbePod, rounds: Sequence[Sequence[float]]) -> ClockOffset:
    """Return the offset of a node's clock from the runner's, in seconds, estimated from timestamp exchanges."""
    offset, uncertainty = estimate_clock_offset(rounds)
    return ClockOffset(pod.region, pod.node, -offset, uncertainty)


NodeFiles = dict[tuple[str, str], dict[str, str]]


def _read_files(clusters: Clusters) -> tuple[NodeFiles, tuple[ExternalPortProbe, ...]]:
    """Return each node's boot-time kernel settings, and a port probe for each SSH login that was attempted.

    A login shows whether an administrator can reach the node's SSH port.
    """
    nodes = [
        vantage
        for vantage in list_vantage_points(clusters.fleet, VantageKind.NODE)
        if vantage.region in clusters.regions
    ]
    settings: NodeFiles = {}
    ssh_probes: list[ExternalPortProbe] = []

    def read(_cluster: Cluster, vantage: VantagePoint) -> dict[str, str]:
        completed = run(vantage, ["sh", "-c", SCRIPT], within=SETTINGS_TIMEOUT)
        return parse_persistence(completed.stdout.decode("utf-8", "replace"))

    for vantage, files in clusters.each(nodes, lambda vantage: vantage.region, read):
        if not isinstance(files, ProbeError):
            settings[vantage.region, vantage.name] = files
        if uses_ssh(vantage):
            ssh_probes.append(ssh_login_as_probe(vantage, files if isinstance(files, ProbeError) else None))
    return settings, tuple(ssh_probes)


def ssh_login_as_probe(vantage: VantagePoint, error: ProbeError | None) -> ExternalPortProbe:
    """Convert an SSH login into a port probe. Errors other than a refusal or connect timeout are inconclusive."""
    message = str(error or "")
    outcome = ProbeOutcome.INCONCLUSIVE
    if error is None:
        outcome = ProbeOutcome.OPEN
    elif isinstance(error, SshFailed):
        outcome = error.outcome
    address = str(vantage.address or vantage.name)
    return ExternalPortProbe(
        vantage=VantageKind.ADMIN,
        region=vantage.region,
        node=vantage.name,
        address=address,
        role=PortRole.SSH,
        protocol=ProbeProtocol.TCP,
        port=22,
        outcome=outcome,
        detail=message,
    )


ExternalResult = tuple[tuple[ExternalPortProbe, ...], tuple[VantageKind, ...], tuple[Gap, ...]]


def runner_api_probes(clusters: Clusters, inventory: Inventory) -> Iterable[ExternalPortProbe]:
    """Yield an "open" port probe for each API server that answered, if the runner is the administrator's host."""
    if not any(not vantage.command for vantage in list_vantage_points(clusters.fleet, VantageKind.ADMIN)):
        return
    for region in clusters.regions:
        url = urlsplit(clusters.cluster(region).server)
        if url.hostname and not any(gap.region == region for gap in inventory.gaps):
            role, port = PortRole.API_SERVER, url.port or 443
            kind, protocol, opened = VantageKind.ADMIN, ProbeProtocol.TCP, ProbeOutcome.OPEN
            yield ExternalPortProbe(
                vantage=kind,
                region=region,
                node="",
                address=url.hostname,
                role=role,
                protocol=protocol,
                port=port,
                outcome=opened,
            )


def public_nodes(networks: CloudNetworks, nodes: Iterable[Node]) -> list[Instance]:
    """Return the nodes with a public address, preferring cloud facts to the Node's ExternalIP."""
    by_cloud = {(instance.region, instance.address): instance.public_address for instance in networks.instances}
    instances = []
    for node in nodes:
        if node.internal_ip is not None:
            public = by_cloud.get((node.region, node.internal_ip)) or node.external_ip
            instances.append(Instance(node.region, node.name, node.internal_ip, public))
    return [instance for instance in instances if instance.public_address is not None]


def _probe_public_addresses(clusters: Clusters, inventory: Inventory, port_plan: PortPlan) -> ExternalResult:
    sources = [
        *list_vantage_points(clusters.fleet, VantageKind.ADMIN)[:1],
        *list_vantage_points(clusters.fleet, VantageKind.INTERNET)[:1],
    ]
    if not sources:
        return (), (), ()
    networks = clusters.networks()
    public = public_nodes(networks, inventory.counted_nodes)
    gaps = [replace(gap, parts=("vantages",)) for gap in networks.gaps]
    port_probes: list[ExternalPortProbe] = []
    vantages: list[VantageKind] = []

    def probe_from(vantage: VantagePoint) -> list[ExternalPortProbe]:
        targets = [
            (instance, role, port)
            for instance in public
            for role, port in port_plan.external_ports(vantage.kind, instance.address)
        ]
        return _probe_from_vantage(vantage, targets)

    for vantage, result in map_concurrently(probe_from, sources, catch=ProbeError):
        if isinstance(result, ProbeError):
            gaps.append(Gap.of("", f"connections from {vantage.name}", result, ("outside",)))
        else:
            port_probes += result
            vantages.append(vantage.kind)
    return tuple(port_probes), tuple(vantages), tuple(gaps)


def _probe_from_vantage(
    vantage: VantagePoint, targets: Sequence[tuple[Instance, PortRole, int]]
) -> list[ExternalPortProbe]:
    results = _connect(vantage, [(str(node.public_address), port) for node, _, port in targets])
    return [
        ExternalPortProbe(
            vantage=vantage.kind,
            region=node.region,
            node=node.node,
            address=str(node.public_address),
            role=role,
            protocol=ProbeProtocol.TCP,
            port=port,
            outcome=outcome,
            detail=detail,
        )
        for (node, role, port), (outcome, detail) in zip(targets, results, strict=True)
    ]


def _connect(vantage: VantagePoint, targets: Sequence[tuple[str, int]]) -> list[tuple[ProbeOutcome, str]]:
    timeout = INTERNET_TIMEOUT_S if vantage.kind is VantageKind.INTERNET else CONNECT_TIMEOUT_S
    if not vantage.command:
        return connect_from_runner(targets, timeout)
    batch = BatchSpec(kind="connect", targets=[(*target, "") for target in targets], timeout=timeout)
    if vantage.address is not None:
        batch["source"] = str(vantage.address)
    response = run_agent_at(vantage, [ops.probe(batches=[batch])], within=AGENT_TIMEOUT).operations[0]
    if "error" in response:
        raise ProbeError(f"{vantage.name}: {response['error']}")
    (result,) = ops.probe.result(response)["batches"]
    results = zip(column(result, "outcome"), column(result, "detail"), strict=True)
    return [(ProbeOutcome(outcome), detail or "") for outcome, detail in results]
