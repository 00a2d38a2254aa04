"""Check tunnel encapsulation and encryption with packet captures, hop counts and crafted packets."""

from base64 import b64decode
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address
from itertools import permutations

from meshproof import NodeRef, ObjectRef, PathRef, requirement
from meshproof.analysis.routing.expected import planned_nodes
from meshproof.analysis.underlay.nodes import (
    ENCAPSULATION_NAMES,
    confirmed_public_addresses,
)
from meshproof.analysis.underlay.tunnel_port import unplanned_tunnel_port
from meshproof.model.catalogue import missing_capability_verdict
from meshproof.model.cidr import covers
from meshproof.model.cni import Cni, Encapsulation
from meshproof.model.facts import (
    Addressing,
    Capture,
    CapturedPacket,
    CloudNetworks,
    CraftedTunnelPacket,
    EncapsulationFacts,
    Inventory,
    Mtu,
    PacketOrigin,
    ProbeEndpoint,
    ReachabilityMatrix,
    TunnelInterface,
    Underlay,
)
from meshproof.model.facts.encapsulation import EncryptionCapture
from meshproof.model.facts.findings import describe_node_path, describe_nodes, gap_findings, missing_node_gaps
from meshproof.model.facts.trace import FULL_TTL
from meshproof.model.fleet import Capability, Fleet
from meshproof.model.formatting import (
    NodeKey,
    format_list,
    group_by_location,
    grouped,
    missing_pair_gaps,
    pluralize,
    qualify_name,
)
from meshproof.model.measurements import format_counts, format_values
from meshproof.model.plan import Plan
from meshproof.model.sampling import coverage_note
from meshproof.model.verdict import Finding, Findings, Setting, Verdict, conclude, not_applicable, not_tested
from meshproof.storage.evidence import Evidence
from meshproof.suites import skips

PROTOCOLS = {Encapsulation.IPIP: 4, Encapsulation.VXLAN: 17, Encapsulation.GENEVE: 17}
PROTOCOL_NAMES = {1: "ICMP", 4: "IP-in-IP", 6: "TCP", 17: "UDP"}
FRAGMENTABLE = (Encapsulation.VXLAN, Encapsulation.GENEVE)
"""The encapsulations for which Linux clears the outer DF bit by default. IP-in-IP copies the inner DF bit."""

PCAP_HEADER_BYTES = 24

TUNNEL_HOPS = 2
"""How often a tunnelled packet is routed: once on each of the two nodes.

Routers between them decrement only the outer TTL (RFC 2003, 3.1). Cilium's eBPF counts only one.
"""

_ProbePacket = tuple[NodeKey, NodeKey, CapturedPacket]
"""The sending node, the receiving node, and a marked packet between them."""


@requirement(
    "NET-MTU-004",
    needs=["node-probes", "packet-capture"],
    skip_if=[skips.NO_ENCAPSULATION, skips.ENCRYPTED],
    supplementary=True,
)
def test_packets_between_clusters_are_encapsulated(
    plan: Plan, inventory: Inventory, addressing: Addressing, encapsulation: EncapsulationFacts, evidence: Evidence
) -> Verdict:
    for name, content in pcap_files(encapsulation.captures).items():
        evidence.data(name, content)
    return check_encapsulated(plan, inventory, addressing, encapsulation)


def check_encapsulated(plan: Plan, inventory: Inventory, addressing: Addressing, facts: EncapsulationFacts) -> Verdict:
    """Verify that cross-cluster packets use the planned encapsulation and outer node addresses (NET-MTU-004)."""
    encapsulation = plan.encapsulation
    headers = _check_outer_headers(plan, inventory, facts)
    pairs = {
        (a, b) for capture in facts.captures for a, b in permutations((_node(capture.source), _node(capture.target)))
    }
    return conclude(
        expected=f"packets between clusters use {ENCAPSULATION_NAMES[encapsulation]}, "
        "with node addresses in the outer header",
        examined=headers.examined,
        what=f"captured cross-cluster packets{coverage_note(pairs)}",
        measured=format_counts(
            _outer_header(packet) for capture in facts.captures for packet in capture.packets if packet.marked
        ),
        violations=[
            *headers.violations,
            *_undeclared_cross_subnet_pools(plan, addressing),
            *_pod_addresses_in_outer_header(plan, facts.captures),
        ],
        gaps=[
            *gap_findings(inventory.gaps),
            *gap_findings(addressing.gaps, "pools"),
            *gap_findings(facts.gaps, "captures", "tunnels"),
            *_uncaptured_probes(facts),
            *_uncaptured_directions(plan, facts),
        ],
        remarks=headers.remarks,
    )


def _decided_by_capture(fleet: Fleet) -> Verdict | None:
    if fleet.effective_capabilities >= {Capability.NODE_PROBES, Capability.PACKET_CAPTURE}:
        return not_applicable("", "the packets are captured instead")
    return missing_capability_verdict(fleet, frozenset({Capability.PROBE_TRAFFIC}))


@requirement(
    "NET-MTU-004",
    skip_if=[skips.NO_ENCAPSULATION, skips.ENCRYPTED, _decided_by_capture],
    optional_facts=["reachability", "mtu"],
)
def test_tunnel_hides_the_routers(
    plan: Plan, fleet: Fleet, inventory: Inventory, addressing: Addressing, reachability: ReachabilityMatrix, mtu: Mtu
) -> Verdict:
    """Verify without a packet capture that traffic between clusters uses the planned tunnel.

    The IP pools must configure it, the path MTU must leave room for its header, and the hop count between pods must
    not include the underlay's routers.
    """
    expected = f"packets between clusters use {ENCAPSULATION_NAMES[plan.encapsulation]} from node to node"
    hops = count_hops(reachability)
    remote = {path: count for path, count in hops.items() if path[0][0] != path[1][0]}
    limit = _hop_limit(hops)
    sizes = [path.largest for path in mtu.paths if path.largest and not path.source.on_host]
    violations = [*_paths_with_extra_hops(inventory, remote, limit), *_undeclared_cross_subnet_pools(plan, addressing)]
    gaps = gap_findings([*inventory.gaps, *reachability.gaps])
    gaps += gap_findings(addressing.gaps, "pools")
    gaps += gap_findings(mtu.gaps, "paths")
    if not violations and not gaps and (reason := _missing_tunnel_evidence(plan, addressing, remote, sizes)):
        return not_tested(expected, f"needs probes.capture: {reason}", opt_in=True)
    return conclude(
        expected=expected,
        examined=len(remote),
        what=f"paths between nodes of different clusters{coverage_note(set(remote))}",
        measured=f"from configuration, path MTU and hop count; not captured: at most {max(sizes, default=0)} bytes "
        f"and {pluralize(max(remote.values(), default=0), 'hop')}",
        violations=violations,
        gaps=gaps,
    )


def count_hops(matrix: ReachabilityMatrix) -> dict[tuple[NodeKey, NodeKey], int]:
    """Return the highest hop count of echo replies between pods, from their TTL, by (sending node, receiving node)."""
    hops: dict[tuple[NodeKey, NodeKey], int] = {}
    for probe in matrix.probes:
        if probe.ttl is None or matrix.endpoints[probe.source].on_host:
            continue
        path = _node(matrix.endpoints[probe.target]), _node(matrix.endpoints[probe.source])
        hops[path] = max(hops.get(path, 0), FULL_TTL - probe.ttl)
    return hops


def _hop_limit(hops: Mapping[tuple[NodeKey, NodeKey], int]) -> int:
    """Return the most hops allowed for a tunnelled packet: `TUNNEL_HOPS`, or the highest count within a cluster."""
    local = (count for (sender, receiver), count in hops.items() if sender[0] == receiver[0])
    return max([TUNNEL_HOPS, *local])


def _paths_with_extra_hops(
    inventory: Inventory, hops: Mapping[tuple[NodeKey, NodeKey], int], limit: int
) -> Iterator[Finding]:
    for count, paths in sorted(grouped((count, path) for path, count in hops.items() if count > limit).items()):
        for senders, receivers in group_by_location(paths):
            yield Finding(
                describe_node_path(senders, receivers, inventory),
                f"at most {limit} hops, because a tunnel hides the routers between the nodes",
                f"{count} hops, by the TTL of echo replies",
                cause="a route on the sending node bypasses the tunnel, or leads to a third node",
            )


def _missing_tunnel_evidence(
    plan: Plan, addressing: Addressing, paths: Iterable[tuple[NodeKey, NodeKey]], sizes: Sequence[int]
) -> str:
    """Return the reason why the planned tunnel is not shown to be in use; "" if the evidence suffices.

    `paths` are the node pairs with a known hop count, and `sizes` the path MTUs between pods in bytes. The reason, such
    as a pool without the tunnel, is not a finding here, because other requirements report it.
    """
    configured = {pool.region for pool in addressing.pools if pool.encapsulation == plan.encapsulation.value}
    for region in plan.regions:
        if region.name not in configured:
            return f"no pool of {region.name} is configured for the planned tunnel"
    answered = {(sender[0], receiver[0]) for sender, receiver in paths}
    for sender, receiver in plan.ordered_pairs():
        if (sender.name, receiver.name) not in answered:
            return f"no pod of {sender.name} answered a ping from {receiver.name}, so the hop count is unknown"
    if not sizes:
        return "the path MTU between pods is unknown"
    if max(sizes) + plan.overhead > plan.underlay.path_mtu:
        return f"packets of {max(sizes)} bytes leave no room for the tunnel's header in underlay.path_mtu"
    return ""


def _check_outer_headers(plan: Plan, inventory: Inventory, facts: EncapsulationFacts) -> Findings:
    """Check that the outer header of each captured probe packet matches the planned tunnel."""
    probes = list(_probes_that_need_tunnel(plan, facts.captures))
    return Findings(
        violations=list(_wrong_outer_headers(plan, inventory, facts.tunnels, probes)),
        remarks=list(_dont_fragment_remarks(plan, inventory, probes)),
        examined=sum(1 for capture in facts.captures for packet in capture.packets if packet.marked),
    )


def _probes_that_need_tunnel(plan: Plan, captures: Iterable[Capture]) -> Iterator[_ProbePacket]:
    for capture in captures:
        for packet in capture.packets:
            if not packet.marked:
                continue
            source, target = _direction(capture, packet)
            if packet.inner_destination is None and plan.may_omit_tunnel(source[0], target[0]):
                continue
            yield source, target, packet


def _wrong_outer_headers(
    plan: Plan, inventory: Inventory, tunnels: Sequence[TunnelInterface], probes: Iterable[_ProbePacket]
) -> Iterator[Finding]:
    encapsulation = plan.encapsulation
    nodes = {(node.region, node.name): node.internal_ip for node in inventory.registered_nodes}
    devices = grouped(((device.region, device.node), device) for device in tunnels)
    other_port = unplanned_tunnel_port(plan, (tunnel for tunnel in tunnels if tunnel.kind == encapsulation.value))
    deviations: defaultdict[tuple[str, bool, Setting | None], set[tuple[NodeKey, NodeKey]]] = defaultdict(set)
    for source, target, packet in probes:
        setting = other_port if packet.inner_destination and _misses_port(packet, devices[target]) else None
        for deviation in _deviations(encapsulation, packet, nodes.get(source), nodes.get(target), devices[target]):
            deviations[deviation, packet.inner_destination is None, setting].add((source, target))
    for (deviation, plain, setting), pairs in deviations.items():
        yield Finding(
            _describe_pairs(pairs, inventory),
            f"{ENCAPSULATION_NAMES[encapsulation]} from node to node",
            deviation,
            cause="a route on the sending node bypasses the tunnel" if plain else None,
            setting=setting,
        )


def _describe_pairs(pairs: set[tuple[NodeKey, NodeKey]], inventory: Inventory) -> str:
    return describe_node_path({source for source, _ in pairs}, {target for _, target in pairs}, inventory)


def _dont_fragment_remarks(plan: Plan, inventory: Inventory, probes: Iterable[_ProbePacket]) -> Iterator[str]:
    if plan.encapsulation not in FRAGMENTABLE:
        return
    df_set = {
        (source, target)
        for source, target, packet in probes
        if packet.dont_fragment and packet.inner_destination is not None
    }
    if df_set:
        yield (
            f"{describe_nodes({a for a, _ in df_set}, inventory)} -> "
            f"{describe_nodes({b for _, b in df_set}, inventory)}: "
            "outer packets have DF set; if the underlay PMTU is lower than planned, pods see a black hole"
        )


def _undeclared_cross_subnet_pools(plan: Plan, addressing: Addressing) -> Iterator[Finding]:
    # Evaluated from configuration, so that the verdict does not depend on the traffic during the capture.
    for pool in addressing.pools:
        if pool.encapsulation_mode == "cross-subnet" and not pool.disabled and not plan.cni_settings.cross_subnet:
            yield Finding(
                ObjectRef(pool.region, f"pool {pool.name} ({pool.cidr})"),
                "mode Always",
                "mode CrossSubnet: packets between nodes of one subnet are not encapsulated",
                cause="if this is the design, the environment file lacks `cni.cross_subnet: true`",
            )


def _pod_addresses_in_outer_header(plan: Plan, captures: Iterable[Capture]) -> Iterator[Finding]:
    """Report traffic other than probes that has a pod IP in its outer header."""
    leaked: defaultdict[NodeKey, dict[str, None]] = defaultdict(dict)
    for capture in captures:
        for packet in _packets_with_pod_address(plan, capture):
            flow = f"{packet.outer_source} -> {packet.outer_destination} ({_protocol(packet)})"
            leaked[capture.region, capture.host][flow] = None
    for host, packets in leaked.items():
        yield Finding(
            qualify_name(host),
            "node addresses in the outer header",
            f"not encapsulated: {format_list(packets)}",
            cause="a route bypasses the tunnel, or a node forwards pod traffic without SNAT",
        )


def _packets_with_pod_address(plan: Plan, capture: Capture) -> Iterator[CapturedPacket]:
    """Yield the packets with a pod IP in the outer header, except probes and traffic that may omit the tunnel."""
    exempt = [
        cidr
        for region in plan.regions
        if plan.may_omit_tunnel(capture.region, region.name)
        for cidr in (*region.pod_cidrs, *region.node_cidrs)
    ]
    for packet in capture.packets:
        if packet.marked:
            continue
        outer = packet.outer_source, packet.outer_destination
        if any(covers(plan.pod_cidrs, ip) for ip in outer) and not all(covers(exempt, ip) for ip in outer):
            yield packet


@requirement(
    "NET-MTU-009",
    needs=["node-probes", "outside"],
    tested_if="probes.capture is set and a node has a public address",
    skip_if=[skips.NO_ENCAPSULATION],
    predicted_skip=skips.cannot_craft_packets,
)
def test_external_tunnel_packets_reach_no_pod(
    plan: Plan, encapsulation: EncapsulationFacts, underlay: Underlay, networks: CloudNetworks
) -> Verdict:
    """Verify that tunnel packets from an external host reach no pod (NET-MTU-009)."""
    expected = "tunnel packets from hosts that are not nodes of the mesh are dropped"
    if encapsulation.skip_reason:
        return not_tested(expected, encapsulation.skip_reason, opt_in=True)
    controls = _control_packets(encapsulation.crafted)
    external = [packet for packet in encapsulation.crafted if packet.sender is PacketOrigin.EXTERNAL]
    violations = list(_delivered_packets(external))
    private = _private_nodes(external, networks)
    if private and private == controls.keys() and not violations:
        return not_tested(expected, "needs a node with a public address", opt_in=True)
    exposed = [node for node in controls if node not in private]
    return conclude(
        expected=expected,
        examined=len(external),
        what="node addresses probed with external tunnel packets",
        measured=format_values((packet.address for packet in external), "not delivered via"),
        violations=violations,
        gaps=[
            *gap_findings(encapsulation.gaps, "crafted", "external_hosts"),
            *_unproven_drops(external, controls),
            *_unconfirmed_addresses(exposed, external, underlay),
        ],
    )


def _control_packets(crafted: Iterable[CraftedTunnelPacket]) -> Mapping[NodeKey, Sequence[CraftedTunnelPacket]]:
    """Return, by receiving node, the crafted tunnel packets that a node of the mesh sent, not an external host.

    They are the positive control: they show that such a packet is detected if it arrives.
    """
    return grouped(
        ((packet.region, packet.node), packet) for packet in crafted if packet.sender is PacketOrigin.MESH_NODE
    )


def _delivered_packets(external: Sequence[CraftedTunnelPacket]) -> Iterator[Finding]:
    by_sender = grouped((packet.from_host, packet) for packet in external if packet.arrived)
    for sender, delivered in by_sender.items():
        yield Finding(
            PathRef(sender, format_list(sorted({NodeRef(packet.region, packet.node) for packet in delivered}))),
            "external tunnel packets to be dropped",
            f"delivered to pods via {format_list(sorted({str(packet.address) for packet in delivered}))}",
            cause="neither the security groups nor the nodes restrict the source of tunnel packets",
        )


def _probed_addresses(external: Sequence[CraftedTunnelPacket]) -> defaultdict[NodeKey, set[str]]:
    probed: defaultdict[NodeKey, set[str]] = defaultdict(set)
    for packet in external:
        probed[packet.region, packet.node].add(str(packet.address))
    return probed


def _private_nodes(external: Sequence[CraftedTunnelPacket], networks: CloudNetworks) -> set[NodeKey]:
    """Return the probed nodes that have no public address, according to the cloud."""
    unexposed = {str(instance.address) for instance in networks.instances if instance.public_address is None}
    return {node for node, addresses in _probed_addresses(external).items() if addresses <= unexposed}


def _unproven_drops(
    external: Sequence[CraftedTunnelPacket], controls: Mapping[NodeKey, Sequence[CraftedTunnelPacket]]
) -> Iterator[Finding]:
    for packet in external:
        if packet.arrived:
            continue
        path = PathRef(packet.from_host, NodeRef(packet.region, packet.node))
        if packet.arrived is None:
            yield Finding(path, "a delivery result", packet.detail or "unknown")
        elif not any(control.arrived for control in controls.get((packet.region, packet.node), ())):
            yield Finding(path, "control packets from nodes", "none arrived")


def _unconfirmed_addresses(
    nodes: Iterable[NodeKey], external: Sequence[CraftedTunnelPacket], underlay: Underlay
) -> Iterator[Finding]:
    """Yield a gap for each node that was not probed at an address known to be reachable from outside."""
    probed = _probed_addresses(external)
    public = set(confirmed_public_addresses(underlay))
    public.update(str(packet.address) for packet in external if packet.arrived)
    for node in nodes:
        if probed[node] & public:
            continue
        yield Finding(
            PathRef("outside", qualify_name(node)),
            "a public address confirmed by an administrator's connection",
            f"no control response from {format_list(sorted(probed[node]))}" if probed[node] else "no packet was sent",
        )


def pcap_files(captures: Iterable[Capture]) -> dict[str, bytes]:
    """Merge captures into one pcap file per host, keyed by file name."""
    files: dict[str, bytes] = {}
    for capture in captures:
        if capture.pcap:
            name = f"{NodeRef(capture.region, capture.host).replace('/', '-')}.pcap"
            content = b64decode(capture.pcap)
            files[name] = files[name] + content[PCAP_HEADER_BYTES:] if name in files else content
    return files


def _direction(capture: Capture, packet: CapturedPacket) -> tuple[NodeKey, NodeKey]:
    """Return (sending node, receiving node) of a captured packet that is either a probe or the reply to one."""
    forward = capture.target.address in (packet.inner_destination, packet.outer_destination)
    ends = (capture.source, capture.target) if forward else (capture.target, capture.source)
    return _node(ends[0]), _node(ends[1])


def _deviations(
    encapsulation: Encapsulation,
    packet: CapturedPacket,
    source: IPv4Address | None,
    target: IPv4Address | None,
    devices: list[TunnelInterface],
) -> Iterator[str]:
    """Describe how a captured packet's outer header differs from the planned tunnel between two node addresses.

    `devices` are the tunnel devices of the receiving node.
    """
    if packet.inner_destination is None:
        yield f"not encapsulated ({_protocol(packet)})"
        return
    if packet.protocol != PROTOCOLS[encapsulation]:
        yield f"encapsulated with {_protocol(packet)}"
        return
    if _misses_port(packet, devices):
        yield f"UDP port {packet.port}, but the receiver's tunnel uses {devices[0].port}"
    elif devices and not any(device.port == packet.port and device.vni in (None, packet.vni) for device in devices):
        yield f"VNI {packet.vni}, but the receiver's tunnel uses {devices[0].vni}"
    if None not in (source, target) and (packet.outer_source, packet.outer_destination) != (source, target):
        yield f"outer header {packet.outer_source} -> {packet.outer_destination} instead of {source} -> {target}"


def _misses_port(packet: CapturedPacket, devices: list[TunnelInterface]) -> bool:
    return bool(devices) and packet.port not in {device.port for device in devices}


def _uncaptured_probes(facts: EncapsulationFacts) -> Iterator[Finding]:
    for capture in facts.captures:
        if capture.answered and not capture.control_seen:
            flow = f"{capture.source.address} -> {capture.target.address}"
            yield Finding(
                NodeRef(capture.region, capture.host) + f", {capture.interface or 'no interface'}",
                f"packets of the successful probe {flow}",
                "the probe was not captured",
            )


def _uncaptured_directions(plan: Plan, facts: EncapsulationFacts) -> Iterator[Finding]:
    seen = {
        (source[0], target[0])
        for capture in facts.captures
        for packet in capture.packets
        if packet.marked
        for source, target in [_direction(capture, packet)]
    }
    yield from missing_pair_gaps(plan, seen, "marked packets", "no marked packet was captured")


def _node(endpoint: ProbeEndpoint) -> NodeKey:
    return endpoint.region, endpoint.node


def _outer_header(packet: CapturedPacket) -> str:
    fields = {"IP protocol": packet.protocol, "port": packet.port}
    return " ".join(f"{name} {value}" for name, value in fields.items() if value is not None)


def _protocol(packet: CapturedPacket) -> str:
    return PROTOCOL_NAMES.get(packet.protocol, f"protocol {packet.protocol}")


@requirement("NET-MTU-012")
def test_no_cleartext_between_clusters(plan: Plan, inventory: Inventory, encapsulation: EncapsulationFacts) -> Verdict:
    """Verify that no marked probe leaves a node in cleartext, although it arrives and ciphertext is captured."""
    protocol = plan.cni_settings.encryption.value

    def findings(captures: Iterable[EncryptionCapture], observed: str, cause: str | None = None) -> list[Finding]:
        pairs = (((c.sender.region, c.sender.node), (c.receiver.region, c.receiver.node)) for c in captures)
        return [
            Finding(describe_node_path(sources, targets, inventory), protocol, observed, cause=cause)
            for sources, targets in group_by_location(pairs)
        ]

    cleartext = [sample for sample in encapsulation.encryption if sample.cleartext]
    hidden = [sample for sample in encapsulation.encryption if not sample.cleartext]
    senders = {(sample.sender.region, sample.sender.node) for sample in encapsulation.encryption}
    return conclude(
        expected=f"pod traffic between clusters leaves every node encrypted with {protocol}",
        examined=len(encapsulation.encryption),
        what="ordered node pairs",
        measured=f"no cleartext; all probes arrived and {protocol} packets were captured",
        violations=findings(cleartext, "payload in cleartext", _cleartext_cause(plan)),
        gaps=[
            *gap_findings([*inventory.gaps, *encapsulation.gaps]),
            *findings((sample for sample in hidden if not sample.answered), "the probe got no reply"),
            *findings((sample for sample in hidden if not sample.ciphertext), f"no {protocol} packet was captured"),
            *missing_node_gaps(planned_nodes(plan, inventory), senders, "a packet capture", encapsulation.gaps),
        ],
    )


def _cleartext_cause(plan: Plan) -> str:
    if plan.cni is Cni.CALICO_BGP and not plan.cni_settings.federation:
        return "without federation, Calico's WireGuard encrypts only within a cluster"
    return "encryption is disabled on one of the nodes, or a route bypasses it"
