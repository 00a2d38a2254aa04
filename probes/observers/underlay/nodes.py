"""Collect traceroutes, TCP port probes, sysctls and clock offsets from nodes, and probe their public addresses.

One agent run per node gathers the live state. Boot-time sysctl files need a shell on the node. Public addresses are
probed from an administrator's host and from an unauthorized host on the internet.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import timedelta
from ipaddress import IPv4Address
from typing import Any
from urllib.parse import urlsplit

from analysis.core.fleet import Outpost, Stand
from analysis.facts import (
    ClockOffset,
    Door,
    Endpoint,
    Gap,
    Instance,
    Inventory,
    KernelSetting,
    Knock,
    Networks,
    Node,
    OutsideKnock,
    ProbeOutcome,
    ProbeProtocol,
    Trace,
    Underlay,
)
from analysis.underlay.ports import Doors, Knocker, plan_doors
from kube.cluster import Cluster
from kube.errors import ExecFailed, ProbeError
from probes.observers.inventory import observe_inventory
from probes.observers.underlay.sysctl import MODULE, SCRIPT, parse_persistence
from probes.runtime.agent_client import AgentRun, Operation, column, run_probe
from probes.runtime.clocks import read_rounds
from probes.runtime.mesh import Mesh
from probes.runtime.probe_pods import ProbePod, ProbeSet
from probes.runtime.vantage_point import connect_from_runner, outposts, run, run_agent_at, uses_ssh

HOPS = 8
"""Exceeds the visible hop count between any two regions of a cloud."""

MOST_TRACED = 20
"""Per source node and remote region."""

TRACE_TIMEOUT_S = 1.0
TRACE_TRIES = 2
KNOCK_TIMEOUT_S = 3.0
"""Allows for one SYN retransmission (after 1 s) on a busy machine."""

CLOSED_TIMEOUT_S = 2.0
"""Shorter, because every probe from the internet is expected to time out."""

WITHIN = timedelta(seconds=20)
SETTINGS_WITHIN = timedelta(seconds=20)
CLOCK_ROUNDS = 8
CLOCK_ENOUGH_S = 0.01
CLOCK_TIMEOUT_S = 3.0

IP_FORWARD = "net.ipv4.ip_forward"
BRIDGE_FILTER = "net.bridge.bridge-nf-call-iptables"
SETTINGS = (IP_FORWARD, BRIDGE_FILTER)


@dataclass(frozen=True)
class _Looked:
    """The facts from one node's agent run."""

    traces: tuple[Trace, ...] = ()
    port_probes: tuple[Knock, ...] = ()
    settings: tuple[KernelSetting, ...] = ()
    clock: ClockOffset | None = None
    gaps: tuple[Gap, ...] = ()


def observe_underlay(mesh: Mesh, probe_set: ProbeSet) -> Underlay:
    """Probe from all nodes and external vantage points concurrently. Probe errors become gaps."""
    inventory = observe_inventory(mesh, probe_set)
    port_plan = plan_doors(mesh.fleet.plan, inventory)
    with ThreadPoolExecutor(max_workers=3, thread_name_prefix="underlay") as pool:
        inside = pool.submit(_look_from_nodes, mesh, probe_set, port_plan)
        outside = pool.submit(_look_from_outside, mesh, inventory, port_plan)
        files = pool.submit(_read_files, mesh)
        results = inside.result()
        external, vantages, outside_gaps = outside.result()
        persistent, ssh_probes = files.result()
    node_gaps = (*probe_set.gaps, *(gap for result in results for gap in result.gaps))
    return Underlay(
        traces=tuple(trace for result in results for trace in result.traces),
        port_probes=tuple(probe for result in results for probe in result.port_probes),
        outside=(*external, *ssh_probes, *own_connections(mesh, inventory)),
        vantages=vantages,
        settings=tuple(
            with_persistence(setting, persistent.get((setting.region, setting.node)))
            for result in results
            for setting in result.settings
        ),
        clocks=tuple(result.clock for result in results if result.clock is not None),
        gaps=(
            *inventory.gaps,
            *(replace(gap, parts=("traces", "port_probes", "settings", "clocks")) for gap in node_gaps),
            *outside_gaps,
        ),
    )


def _look_from_nodes(mesh: Mesh, probe_set: ProbeSet, port_plan: Doors) -> list[_Looked]:
    """Run the agent on every node. Without a host-network pod, only the clock is measured."""
    hosts = probe_set.on_hosts()
    covered = {(pod.region, pod.node) for pod in hosts}
    fallbacks = {(pod.region, pod.node): pod for pod in probe_set.on_pods() if (pod.region, pod.node) not in covered}
    pods = [*hosts, *fallbacks.values()]
    specs_by_node: defaultdict[tuple[str, str], list[Knocker]] = defaultdict(list)
    for spec in port_plan.knockers:
        specs_by_node[spec.source.region, spec.source.node].append(spec)

    def probe_node(cluster: Cluster, pod: ProbePod) -> _Looked:
        specs = specs_by_node.get((pod.region, pod.node), []) if pod.on_host else []
        targets = choose_traced(port_plan.endpoints, pod) if pod.on_host else []
        agent_run = run_probe(cluster, pod, _operations(specs, targets), within=WITHIN)
        return read_run(pod, agent_run, specs, targets)

    return [
        _Looked(gaps=(Gap(pod.region, f"node {pod.node}: the underlay", str(result)),))
        if isinstance(result, ProbeError)
        else result
        for pod, result in mesh.each(pods, lambda pod: pod.region, probe_node)
    ]


def choose_traced(endpoints: Sequence[Endpoint], pod: ProbePod) -> list[Endpoint]:
    """Select the traceroute targets of a node: all remote nodes, or every nth node of a large region.

    Each source starts at a different offset, which increases the combined coverage.
    """
    by_region: defaultdict[str, list[Endpoint]] = defaultdict(list)
    for endpoint in endpoints:
        by_region[endpoint.region].append(endpoint)
    local = [endpoint.node for endpoint in by_region.pop(pod.region, [])]
    start = local.index(pod.node) if pod.node in local else 0
    chosen: list[Endpoint] = []
    for nodes in by_region.values():
        step = -(-len(nodes) // MOST_TRACED)
        chosen += nodes[start % step :: step]
    return chosen


def _operations(specs: Sequence[Knocker], targets: Sequence[Endpoint]) -> list[Operation]:
    traces = [
        {
            "kind": "icmp",
            "targets": [[str(target.address), 0, ""] for target in targets],
            "timeout": TRACE_TIMEOUT_S,
            "tries": TRACE_TRIES,
            "ttl": ttl,
        }
        for ttl in range(1, HOPS + 1)
    ]
    connects = {
        "kind": "connect",
        "targets": [[str(spec.target.address), spec.port, ""] for spec in specs],
        "timeout": KNOCK_TIMEOUT_S,
    }
    return [
        {"op": "clock", "rounds": CLOCK_ROUNDS, "target_rtt": CLOCK_ENOUGH_S, "timeout": CLOCK_TIMEOUT_S},
        {"op": "read", "files": [f"/proc/sys/{name.replace('.', '/')}" for name in SETTINGS]},
        {"op": "probe", "batches": [*traces, connects]},
    ]


def read_run(pod: ProbePod, run: AgentRun, specs: Sequence[Knocker], targets: Sequence[Endpoint]) -> _Looked:
    """Parse a node's agent run. Each failed operation becomes a gap."""
    clock, files, probes = run.operations
    gaps = [
        Gap(pod.region, f"node {pod.node}: {subject}", response["error"])
        for subject, response in (("its clock", clock), ("kernel settings", files), ("paths and ports", probes))
        if "error" in response
    ]
    settings: tuple[KernelSetting, ...] = ()
    traces: tuple[Trace, ...] = ()
    port_probes: tuple[Knock, ...] = ()
    if "error" not in files and pod.on_host:
        settings = tuple(read_settings(pod, files["contents"]))
    if "error" not in probes and pod.on_host:
        *by_ttl, connects = probes["batches"]
        traces = tuple(
            read_trace(pod.endpoint, target, [_answer(batch, index) for batch in by_ttl])
            for index, target in enumerate(targets)
        )
        port_probes = tuple(
            Knock(spec.source, spec.target, spec.role, spec.port, ProbeOutcome(outcome), detail or "")
            for spec, outcome, detail in zip(
                specs, column(connects, "outcome"), column(connects, "detail"), strict=True
            )
        )
    offset = None if "error" in clock else read_clock(pod, clock["rounds"])
    return _Looked(traces, port_probes, settings, offset, tuple(gaps))


def _answer(batch: dict[str, Any], index: int) -> tuple[ProbeOutcome, str | None, str]:
    """Return one target's outcome, ICMP error source and error detail."""
    outcome, offender, detail = (column(batch, name)[index] for name in ("outcome", "offender", "detail"))
    return ProbeOutcome(outcome), offender, detail or ""


def read_trace(source: Endpoint, target: Endpoint, responses: Sequence[tuple[ProbeOutcome, str | None, str]]) -> Trace:
    """Assemble a traceroute from (outcome, ICMP error source, detail) for TTL 1, 2 and so on."""
    hops: list[IPv4Address | None] = []
    detail = ""
    for outcome, offender, message in responses:
        if outcome is ProbeOutcome.OPEN:
            return Trace(source, target, (*hops, target.address), reached=True)
        hops.append(IPv4Address(offender) if offender else None)
        detail = message
    while hops and hops[-1] is None:
        hops.pop()
    return Trace(source, target, tuple(hops), reached=False, detail=detail)


def read_settings(pod: ProbePod, contents: Sequence[str | None]) -> Iterable[KernelSetting]:
    """Parse /proc/sys contents in the order of `SETTINGS`. br_netfilter is loaded if its sysctl exists."""
    values = dict(zip(SETTINGS, contents, strict=True))
    for name, value in values.items():
        yield KernelSetting(pod.region, pod.node, name, (value or "").strip())
    yield KernelSetting(pod.region, pod.node, MODULE, "" if values[BRIDGE_FILTER] is None else "loaded")


def with_persistence(setting: KernelSetting, files: dict[str, str] | None) -> KernelSetting:
    """Add the boot-time value to a setting. `files` is None if the configuration could not be read."""
    persistent = None if files is None else files.get(setting.name)
    return KernelSetting(setting.region, setting.node, setting.name, setting.value, persistent, files is not None)


def read_clock(pod: ProbePod, rounds: Sequence[Sequence[float]]) -> ClockOffset:
    """Return the node's offset from the runner. The rounds measure the reverse, so the sign is inverted."""
    offset, uncertainty = read_rounds(rounds)
    return ClockOffset(pod.region, pod.node, -offset, uncertainty)


NodeFiles = dict[tuple[str, str], dict[str, str]]


def _read_files(mesh: Mesh) -> tuple[NodeFiles, tuple[OutsideKnock, ...]]:
    """Read each node's boot-time settings. Every SSH login also counts as an administrator's port probe."""
    nodes = [vantage for vantage in outposts(mesh.fleet, Stand.NODE) if vantage.region in mesh.regions]
    settings: NodeFiles = {}
    ssh_probes: list[OutsideKnock] = []

    def read(_cluster: Cluster, vantage: Outpost) -> dict[str, str]:
        completed = run(vantage, ["sh", "-c", SCRIPT], within=SETTINGS_WITHIN)
        return parse_persistence(completed.stdout.decode("utf-8", "replace"))

    for vantage, files in mesh.each(nodes, lambda vantage: vantage.region, read):
        if not isinstance(files, ProbeError):
            settings[vantage.region, vantage.name] = files
        if uses_ssh(vantage):
            ssh_probes.append(ssh_knock(vantage, files if isinstance(files, ProbeError) else None))
    return settings, tuple(ssh_probes)


def ssh_knock(vantage: Outpost, error: ProbeError | None) -> OutsideKnock:
    """Convert an SSH login into a port probe. Errors other than a refusal or connect timeout are inconclusive."""
    message = str(error or "")
    outcome = ProbeOutcome.INCONCLUSIVE
    if error is None:
        outcome = ProbeOutcome.OPEN
    elif isinstance(error, ExecFailed) and "refused" in message:
        outcome = ProbeOutcome.REFUSED
    elif isinstance(error, ExecFailed) and "timed out" in message:
        outcome = ProbeOutcome.DROPPED
    address = str(vantage.address or vantage.name)
    return OutsideKnock(
        Stand.OPERATOR, vantage.region, vantage.name, address, Door.SSH, ProbeProtocol.TCP, 22, outcome, message
    )


OutsideLook = tuple[tuple[OutsideKnock, ...], tuple[Stand, ...], tuple[Gap, ...]]


def own_connections(mesh: Mesh, inventory: Inventory) -> Iterable[OutsideKnock]:
    """Count successful API requests as port probes if the runner is the administrator's host."""
    if not any(not vantage.command for vantage in outposts(mesh.fleet, Stand.OPERATOR)):
        return
    for region in mesh.regions:
        url = urlsplit(mesh.cluster(region).server)
        if url.hostname and not any(gap.region == region for gap in inventory.gaps):
            role, port = Door.API_SERVER, url.port or 443
            kind, protocol, opened = Stand.OPERATOR, ProbeProtocol.TCP, ProbeOutcome.OPEN
            yield OutsideKnock(kind, region, "", url.hostname, role, protocol, port, opened)


def public_nodes(networks: Networks, nodes: Iterable[Node]) -> list[Instance]:
    """Return the nodes with a public address, preferring cloud facts to the Node's ExternalIP."""
    by_cloud = {(instance.region, instance.address): instance.public_address for instance in networks.instances}
    instances = []
    for node in nodes:
        if node.internal_ip is not None:
            public = by_cloud.get((node.region, node.internal_ip)) or node.external_ip
            instances.append(Instance(node.region, node.name, node.internal_ip, public))
    return [instance for instance in instances if instance.public_address is not None]


def _look_from_outside(mesh: Mesh, inventory: Inventory, port_plan: Doors) -> OutsideLook:
    sources = [*outposts(mesh.fleet, Stand.OPERATOR)[:1], *outposts(mesh.fleet, Stand.INTERNET)[:1]]
    if not sources:
        return (), (), ()
    networks = mesh.networks()
    public = public_nodes(networks, inventory.nodes)
    gaps = [replace(gap, parts=("vantages",)) for gap in networks.gaps]
    port_probes: list[OutsideKnock] = []
    vantages: list[Stand] = []

    def probe_from(vantage: Outpost) -> list[OutsideKnock]:
        targets = [
            (instance, role, port)
            for instance in public
            for role, port in port_plan.outside(vantage.stand, instance.address)
        ]
        return _knock_from(vantage, targets)

    with ThreadPoolExecutor(max_workers=len(sources), thread_name_prefix="outside") as pool:
        for vantage, future in [(vantage, pool.submit(probe_from, vantage)) for vantage in sources]:
            try:
                port_probes += future.result()
                vantages.append(vantage.stand)
            except ProbeError as error:
                gaps.append(Gap("", f"connections from {vantage.name}", str(error), ("outside",)))
    return tuple(port_probes), tuple(vantages), tuple(gaps)


def _knock_from(vantage: Outpost, targets: Sequence[tuple[Instance, Door, int]]) -> list[OutsideKnock]:
    results = _connect(vantage, [(str(node.public_address), port) for node, _, port in targets])
    return [
        OutsideKnock(
            vantage.stand, node.region, node.node, str(node.public_address), role, ProbeProtocol.TCP, port, *result
        )
        for (node, role, port), result in zip(targets, results, strict=True)
    ]


def _connect(vantage: Outpost, targets: Sequence[tuple[str, int]]) -> list[tuple[ProbeOutcome, str]]:
    timeout = CLOSED_TIMEOUT_S if vantage.stand is Stand.INTERNET else KNOCK_TIMEOUT_S
    if not vantage.command:
        return connect_from_runner(targets, timeout)
    batch: dict[str, Any] = {"kind": "connect", "targets": [[*target, ""] for target in targets], "timeout": timeout}
    if vantage.address is not None:
        batch["source"] = str(vantage.address)
    response = run_agent_at(vantage, [{"op": "probe", "batches": [batch]}], within=WITHIN).operations[0]
    if "error" in response:
        raise ProbeError(f"{vantage.name}: {response['error']}")
    (result,) = response["batches"]
    results = zip(column(result, "outcome"), column(result, "detail"), strict=True)
    return [(ProbeOutcome(outcome), detail or "") for outcome, detail in results]
