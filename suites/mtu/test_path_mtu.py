"""Verify pod MTUs against the path MTU (PMTU), bulk transfers and consistent tunnel settings (NET-MTU)."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from meshproof import NodeRef, ObjectRef, PathRef, PodRef, RegionRef, Subject, requirement
from meshproof.analysis.cni_state import unread_interfaces
from meshproof.analysis.formation.refusals import explain_rejection
from meshproof.analysis.reachability.integrity import corruption_finding, describe_compared
from meshproof.analysis.routing.pools import describe_tunnel, own_pools, planned_tunnel, tunnel_of, tunnel_setting
from meshproof.analysis.underlay.tunnel_port import differing_settings
from meshproof.model.advice import NextCheck
from meshproof.model.cni import Cni, Encapsulation, Encryption
from meshproof.model.facts import (
    Addressing,
    AddressPool,
    BulkTransfer,
    Components,
    Database,
    Datapath,
    Inventory,
    Mtu,
    OversizeFailure,
    PathMtu,
    ProbeEndpoint,
)
from meshproof.model.facts.database import CrossRegionRead
from meshproof.model.facts.findings import describe_nodes, gap_findings
from meshproof.model.facts.mtu import DatabasePodMtu
from meshproof.model.formatting import (
    NodeKey,
    format_list,
    format_megabytes,
    grouped,
    missing_pair_gaps,
    missing_region_gaps,
    pluralize,
    qualify_name,
)
from meshproof.model.measurements import format_counts, format_values
from meshproof.model.plan import Plan
from meshproof.model.sampling import coverage_note
from meshproof.model.subjects import Place
from meshproof.model.verdict import Finding, Findings, Verdict, conclude
from meshproof.suites import skips

MAX_SEGMENT = 9000
"""The upper bound of a TCP segment in bytes, with jumbo frames."""

FLUSH_PMTU = "run `ip route flush cache` there, or wait for net.ipv4.route.mtu_expires (600 s by default)"

CLOUD_PMTU = {"aws": 8500, "azure": 1500}
"""Each cloud's cross-region PMTU in bytes, regardless of interface MTUs."""

CLOUD_LIMIT_CAUSE = {
    "aws": "AWS limits inter-region VPC peering to 8500 bytes, even if the interface MTU is 9001",
    "azure": "Azure limits VNet traffic to 1500 bytes",
}
CLOUD_WITHOUT_IPIP = "azure"


type RegionPair = tuple[str, str]


@dataclass(frozen=True)
class PodMtuLimit:
    """The largest pod MTU that a path supports.

    Attributes:
        pod_mtu: `underlay_mtu` minus the encapsulation overhead, in bytes.
        underlay_mtu: PMTU between the nodes, in bytes.
        reason: a text that says where `underlay_mtu` comes from.
    """

    pod_mtu: int
    underlay_mtu: int
    reason: str


def pod_mtu_limit(plan: Plan, underlay: PathMtu | None) -> PodMtuLimit:
    """Derive the pod MTU limit from the lowest of the planned, cloud-imposed and measured underlay PMTU."""
    planned, cloud = plan.underlay.path_mtu, plan.underlay.cloud
    reason = f"the planned PMTU is {planned} bytes (underlay.path_mtu)"
    if underlay is not None and underlay.largest is not None and underlay.largest > planned:
        reason += f", though {underlay.largest} pass between nodes"
    limits = [(planned, reason)]
    if cloud in CLOUD_PMTU:
        limits.append((CLOUD_PMTU[cloud], CLOUD_LIMIT_CAUSE[cloud]))
    if underlay is not None and underlay.largest is not None:
        limits.append((underlay.largest, f"between nodes: {_describe_pmtu(underlay)}"))
    pmtu, reason = min(limits, key=lambda limit: limit[0])
    return PodMtuLimit(pmtu - pmtu % _alignment(plan) - plan.overhead, pmtu, reason)


def _alignment(plan: Plan) -> int:
    """Return the padding multiple in bytes: 4 for IPsec ESP (RFC 4303, 2.4) without a declared overhead, else 1."""
    return 4 if plan.cni_settings.encryption is Encryption.IPSEC and not plan.cni_settings.overhead else 1


def _padding_remarks(plan: Plan, paths: Iterable[PathMtu], underlay: _NodePaths) -> Iterator[str]:
    """Yield a remark for each path on which WireGuard's padding may cause fragmentation.

    WireGuard pads its payload to a multiple of 16 bytes, but not beyond its device's MTU, which is not read.
    """
    if plan.cni_settings.encryption is not Encryption.WIREGUARD:
        return
    header = Encryption.WIREGUARD.overhead
    for path in paths:
        payload = (path.effective_mtu or 0) + plan.overhead - header
        room = pod_mtu_limit(plan, underlay.between(path.source, path.target)).underlay_mtu - header
        if payload <= room < payload + -payload % 16:
            yield f"WireGuard's padding causes full packets to be fragmented unless its device's MTU is at most {room}"


def _exceeds_only_assumption(plan: Plan, path: PathMtu, underlay: PathMtu | None) -> bool:
    """Return whether a path's pod MTU works, and could conflict only with a planned PMTU that is merely assumed.

    It works if full-size pod packets arrive and, with the tunnel's overhead, fit the `underlay` PMTU if that was
    measured.
    """
    size = path.effective_mtu or 0
    measured = underlay.largest if underlay else None
    fits = measured is None or size + plan.overhead <= measured - measured % _alignment(plan)
    return fits and (path.largest or 0) >= size and plan.underlay.is_path_mtu_assumed


@requirement("NET-MTU-001")
def test_pod_mtu_allows_for_overhead(plan: Plan, mtu: Mtu) -> Verdict:
    """Verify that the pod MTU plus the encapsulation overhead fits the underlay PMTU (NET-MTU-001)."""
    underlay = _NodePaths(plan, mtu)
    pod_paths = _cross_region_paths(plan, mtu, on_host=False)
    overhead = plan.overhead
    protocols = plan.encapsulation.value + (f", {plan.cni_settings.encryption.value}" if plan.encrypted else "")
    return conclude(
        expected=f"the pod MTU plus {overhead} bytes of overhead ({protocols}) fits the underlay PMTU",
        examined=sum(path.effective_mtu is not None for path in pod_paths),
        what=_describe_paths(pod_paths),
        measured=f"largest pod MTU {max((path.effective_mtu or 0 for path in pod_paths), default=0)}, "
        f"overhead {overhead}",
        violations=_pod_mtus_above_limit(plan, pod_paths, underlay),
        gaps=[
            *gap_findings(mtu.gaps, "paths"),
            *_unprobed_pairs(plan, pod_paths),
            *(_path_gap(path, "the pod MTU") for path in pod_paths if path.effective_mtu is None),
            *underlay.unmeasured(),
        ],
        remarks=[
            *underlay.remarks(),
            *_adaptation_remarks(plan, pod_paths),
            *dict.fromkeys(_padding_remarks(plan, pod_paths, underlay)),
        ],
    )


def _pod_mtus_above_limit(plan: Plan, pod_paths: Sequence[PathMtu], underlay: _NodePaths) -> list[Finding]:
    """Return findings for the pod MTUs that, with the tunnel's overhead, exceed the path MTU between nodes.

    The findings are advisories if all these MTUs work in practice, and the planned path MTU is merely assumed.
    """
    deviations: dict[tuple[RegionPair, tuple[str, str, str]], list[PathMtu]] = defaultdict(list)
    only_assumed = True
    for path in pod_paths:
        node_path = underlay.between(path.source, path.target)
        limit = pod_mtu_limit(plan, node_path)
        if path.effective_mtu is None or path.effective_mtu <= limit.pod_mtu or _adapts_to_path(plan, path):
            continue
        expected = f"an MTU of at most {limit.pod_mtu} (underlay PMTU {limit.underlay_mtu}, overhead {plan.overhead})"
        deviations[_pair(path), (expected, f"pod MTU {path.effective_mtu}", limit.reason)].append(path)
        only_assumed &= _exceeds_only_assumption(plan, path, node_path)
    return [replace(finding, advisory=only_assumed) for finding in _merge_deviations(deviations, pod_paths)]


@requirement("NET-MTU-002")
def test_path_mtu_equals_pod_mtu(plan: Plan, mtu: Mtu) -> Verdict:
    """Verify that packets of the pod MTU pass with DF set, and larger ones return an error (NET-MTU-002)."""
    underlay = _NodePaths(plan, mtu)
    pod_paths = _cross_region_paths(plan, mtu, on_host=False)
    unmeasured = [path for path in pod_paths if not _is_measured(path)]
    compared = [path for path in pod_paths if _is_measured(path) and not _adapts_to_path(plan, path)]
    deviations, conforming = _compare_with_pod_mtu(plan, compared, underlay)
    return conclude(
        expected="packets of exactly the pod MTU pass between all regions with DF set; larger ones are rejected",
        examined=len(pod_paths) - len(unmeasured),
        measured=_describe_path_mtus(pod_paths, mtu.database_pods),
        what=_describe_paths(pod_paths),
        violations=[
            *_merge_deviations(deviations, pod_paths),
            *_database_pod_mtu_faults(mtu, failing_paths=bool(deviations)),
        ],
        gaps=[
            *gap_findings(mtu.gaps, "paths", "database_pods"),
            *_unprobed_pairs(plan, pod_paths),
            *(_path_gap(path, "a PMTU measurement") for path in unmeasured),
        ],
        remarks=[
            *_fragmentation_remarks(plan, conforming, underlay),
            *_oversized_mss_remarks(compared),
            *underlay.black_holes(),
            *_adaptation_remarks(plan, pod_paths),
        ],
    )


def _is_measured(path: PathMtu) -> bool:
    return path.effective_mtu is not None and path.largest is not None


def _compare_with_pod_mtu(
    plan: Plan, measured: Iterable[PathMtu], underlay: _NodePaths
) -> tuple[dict[tuple[RegionPair, tuple[str, str, str]], list[PathMtu]], list[PathMtu]]:
    """Compare each path's PMTU with the pod MTU; return (deviating paths, conforming paths).

    The deviating paths are grouped by (region pair, (expected, observed, cause)).
    """
    deviations: dict[tuple[RegionPair, tuple[str, str, str]], list[PathMtu]] = defaultdict(list)
    conforming = []
    for path in measured:
        node_path = underlay.between(path.source, path.target)
        problem = _pmtu_deviation(path, path.effective_mtu or 0, node_path, plan.overhead)
        if problem is None:
            conforming.append(path)
        else:
            deviations[_pair(path), problem].append(path)
    return deviations, conforming


def _describe_path_mtus(pod_paths: Iterable[PathMtu], database_pods: Sequence[DatabasePodMtu]) -> str:
    sizes = format_list(sorted({path.largest for path in pod_paths if path.largest}))
    if database_pods:
        return f"path MTU {sizes} bytes; also measured in {pluralize(len(database_pods), 'real database pod')}"
    return f"path MTU {sizes} bytes; probe pods only"


def _fragmentation_remarks(plan: Plan, measured: Iterable[PathMtu], underlay: _NodePaths) -> Iterator[str]:
    fragmented: dict[tuple[int, int], set[RegionPair]] = defaultdict(set)
    for path in measured:
        node_path = underlay.between(path.source, path.target)
        outer = (path.effective_mtu or 0) + plan.overhead
        outer += -outer % _alignment(plan)
        if node_path is not None and node_path.largest is not None and outer > node_path.largest:
            fragmented[outer, node_path.largest].add(_pair(path))
    for (outer, pmtu), pairs in sorted(fragmented.items()):
        yield (
            f"{_format_pairs(pairs)}: encapsulated packets of {outer} bytes exceed the underlay PMTU of {pmtu} "
            "and are fragmented, which reduces throughput and fails if fragments are filtered"
        )


def _oversized_mss_remarks(paths: Iterable[PathMtu]) -> Iterator[str]:
    oversized: dict[tuple[int, int, int], set[RegionPair]] = defaultdict(set)
    for path in paths:
        if path.mss is not None and path.largest is not None and path.tcp_packet_size > path.largest:
            oversized[path.mss, path.tcp_packet_size, path.largest].add(_pair(path))
    for (mss, size, largest), pairs in sorted(oversized.items()):
        yield (
            f"{_format_pairs(pairs)}: TCP MSS {mss} needs packets of {size} bytes, but "
            f"the PMTU is {largest}; connections stall on the first full segment unless PMTU discovery works"
        )


@requirement("NET-MTU-003")
def test_bulk_transfers_do_not_stall(plan: Plan, mtu: Mtu) -> Verdict:
    """Verify that bulk transfers between all regions arrive unchanged, within the stall budget (NET-MTU-003)."""
    budget = plan.budgets.stall.total_seconds()
    names = {region.name for region in plan.regions}
    attempted = [transfer for transfer in mtu.transfers if {transfer.source.region, transfer.target.region} <= names]
    started = [transfer for transfer in attempted if transfer.seconds > 0]
    return conclude(
        expected=f"{format_megabytes(plan.bulk_bytes)} transfers between "
        f"all regions arrive unchanged, with no stall over {budget:g} s",
        examined=len(started),
        what="cross-region bulk transfers",
        measured=_describe_transfers(started, budget),
        violations=[finding for transfer in started for finding in _transfer_failures(transfer, budget)],
        gaps=[
            *gap_findings(mtu.gaps, "transfers"),
            *_inconclusive_transfers(attempted),
            *_unattempted_transfers(plan, attempted),
        ],
    )


def _describe_transfers(started: Sequence[BulkTransfer], budget: float) -> str:
    compared = sum(transfer.sent for transfer in started if transfer.changed is not None)
    longest = max((transfer.longest_stall for transfer in started), default=0)
    return f"longest stall {longest:.2f} s, budget {budget:g} s" + describe_compared(compared)


def _inconclusive_transfers(attempted: Iterable[BulkTransfer]) -> Iterator[Finding]:
    for transfer in attempted:
        if transfer.seconds <= 0 or (transfer.detail and transfer.sent >= transfer.requested):
            path = PathRef(RegionRef(transfer.source.region), RegionRef(transfer.target.region))
            yield Finding(path, "a transfer", transfer.detail or "failed to start")


def _unattempted_transfers(plan: Plan, attempted: Iterable[BulkTransfer]) -> Iterable[Finding]:
    seen = {(transfer.source.region, transfer.target.region) for transfer in attempted}
    return missing_pair_gaps(plan, seen, "a transfer", "not attempted")


@requirement("NET-MTU-006", predicted_skip=skips.native_routing_without_node_probes)
def test_encapsulation_is_consistent(
    plan: Plan, inventory: Inventory, addressing: Addressing, components: Components
) -> Verdict:
    """Verify that all nodes and IP pools use the planned encapsulation, in the same mode (NET-MTU-006)."""
    if components.configured_only and plan.cni is Cni.NATIVE:
        return skips.NEEDS_NODE_INTERFACES
    nodes = _observed_datapaths(plan, components)
    pools = own_pools(plan, addressing)
    encapsulation = plan.encapsulation.value
    seen = {datapath.region for datapath in nodes} | {pool.region for pool in pools}
    # If no node was read, the verdict is based on the pools alone.
    fact_gaps = [*addressing.gaps, *(gap for gap in components.gaps if nodes or gap.region not in seen)]
    return conclude(
        expected=f"all clusters encapsulate as planned ({encapsulation}), in the same mode",
        examined=len(nodes) + len(pools),
        what="nodes and IP pools",
        measured=_describe_encapsulations(nodes, pools),
        violations=[
            *_encapsulation_dropped_by_cloud(plan),
            *_nodes_with_other_encapsulation(encapsulation, nodes, inventory),
            *_pools_with_other_encapsulation_or_mode(plan, pools),
            *_differing_tunnel_settings(plan, inventory, components),
        ],
        gaps=[*gap_findings(fact_gaps), *missing_region_gaps(plan, seen, "its encapsulation")],
        remarks=unread_interfaces(components),
    )


def _observed_datapaths(plan: Plan, components: Components) -> list[Datapath]:
    if components.configured_only:  # those only repeat the pools
        return []
    planned = {region.name for region in plan.regions}
    return [datapath for datapath in components.datapaths if datapath.region in planned]


def _describe_encapsulations(nodes: Iterable[Datapath], pools: Iterable[AddressPool]) -> str:
    kinds = Counter(datapath.encapsulation for datapath in nodes)
    return format_counts([*kinds.elements(), *(f"pool mode {pool.encapsulation_mode}" for pool in pools)])


def _encapsulation_dropped_by_cloud(plan: Plan) -> Iterator[Finding]:
    if plan.underlay.cloud == CLOUD_WITHOUT_IPIP and plan.encapsulation is Encapsulation.IPIP:
        cause = "Azure drops IP protocol 4"
        yield Finding("the plan", "another encapsulation", plan.encapsulation.value, cause=cause)


def _nodes_with_other_encapsulation(planned: str, nodes: Sequence[Datapath], inventory: Inventory) -> Iterator[Finding]:
    by_kind = grouped((datapath.encapsulation, (datapath.region, datapath.node)) for datapath in nodes)
    if len(by_kind) > 1:
        cause = "tunnel endpoints drop packets with a different encapsulation"
    else:
        cause = "all nodes agree: check cni.encapsulation in the environment file"
    conforming = by_kind.pop(planned, [])
    expected = f"{planned}, as on {len(conforming)} of {len(nodes)} nodes"
    for kind, affected in sorted(by_kind.items()):
        yield Finding(describe_nodes(affected, inventory), expected, kind, cause=cause)


def _differing_tunnel_settings(plan: Plan, inventory: Inventory, components: Components) -> Iterable[Finding]:
    """Report the tunnel settings that differ between nodes now, or will after a restart."""
    findings: dict[tuple[str, str], Finding] = {}
    for datapaths in (components.configured, components.datapaths):
        comparable = [datapath for datapath in datapaths if datapath.encapsulation == plan.encapsulation.value]
        for finding in differing_settings(plan, inventory, comparable):
            findings.setdefault((finding.subject, finding.observed), finding)
    return findings.values()


def _pools_with_other_encapsulation_or_mode(plan: Plan, pools: Sequence[AddressPool]) -> Iterator[Finding]:
    """Report the pools that differ from the environment file. A mode that all clusters share is no violation."""
    planned = planned_tunnel(plan)
    agreeing = sorted({pool.region for pool in pools if tunnel_of(pool) == planned})
    for pool in pools:
        if tunnel_of(pool) == planned or (not agreeing and pool.encapsulation == plan.encapsulation.value):
            continue
        subject = ObjectRef(pool.region, f"pool {pool.name} ({pool.cidr})")
        finding = Finding(subject, describe_tunnel(planned), describe_tunnel(tunnel_of(pool)))
        if agreeing and plan.cni is Cni.CALICO_BGP:
            advice = NextCheck(f"Find out who changed it. The pools of {format_list(agreeing)} agree with the file.")
            finding = replace(finding, setting=tunnel_setting(plan, pool), advice=advice)
        yield finding


@requirement("NET-MTU-008")
def test_pod_mtu_is_consistent(plan: Plan, inventory: Inventory, mtu: Mtu) -> Verdict:
    """Verify that pods have the same MTU on all nodes (NET-MTU-008)."""
    pod_paths = _cross_region_paths(plan, mtu, on_host=False)
    by_node = _pod_mtus_by_node(pod_paths)
    sizes = Counter(size for mtus in by_node.values() for size in mtus)
    # An MTU that the declared path cannot carry is no standard for other pods, however many have it.
    fitting = [size for size in sizes if size + plan.overhead <= plan.underlay.path_mtu]
    candidates = fitting if fitting and not plan.underlay.is_path_mtu_assumed else list(sizes)
    majority = max(candidates, key=lambda size: (sizes[size], -size), default=None)
    return conclude(
        expected="pods have the same MTU in all clusters" + (f" ({majority})" if majority else ""),
        examined=len(by_node),
        what="nodes with probe pods",
        measured=f"pod MTU {majority}",
        violations=() if majority is None else _nodes_with_other_mtu(majority, by_node, inventory),
        gaps=[
            *gap_findings(mtu.gaps, "paths"),
            *missing_region_gaps(plan, {region for region, _ in by_node}, "the MTU of its pods"),
            *(
                _path_gap(path, "the MTU of the pod")
                for path in pod_paths
                if (path.source.region, path.source.node) not in by_node
            ),
        ],
    )


def _pod_mtus_by_node(pod_paths: Iterable[PathMtu]) -> Mapping[NodeKey, set[int]]:
    by_node: defaultdict[NodeKey, set[int]] = defaultdict(set)
    for path in pod_paths:
        if path.effective_mtu is not None:
            by_node[path.source.region, path.source.node].add(path.effective_mtu)
    return by_node


def _nodes_with_other_mtu(
    majority: int, by_node: Mapping[NodeKey, set[int]], inventory: Inventory
) -> Iterator[Finding]:
    conforming = sum(majority in mtus for mtus in by_node.values())
    outliers = grouped((size, node) for node, mtus in sorted(by_node.items()) for size in sorted(mtus - {majority}))
    for size, nodes in sorted(outliers.items()):
        yield Finding(
            "pods on " + describe_nodes(nodes, inventory),
            f"an MTU of {majority}, as on {conforming} of {len(by_node)} nodes",
            f"an MTU of {size}",
            cause="the CNI has a different MTU on these nodes, or the pods predate an MTU change",
        )


class _NodePaths:
    """An index of the PMTUs measured between nodes."""

    def __init__(self, plan: Plan, mtu: Mtu) -> None:
        self._planned = plan.underlay.path_mtu
        self._paths = _cross_region_paths(plan, mtu, on_host=True)
        self._by_nodes = {_nodes(path.source, path.target): path for path in self._paths}
        self._lowest: dict[RegionPair, PathMtu] = {}
        for path in self._paths:
            known = self._lowest.get(_pair(path))
            if path.largest is not None and (known is None or path.largest < (known.largest or 0)):
                self._lowest[_pair(path)] = path

    def between(self, source: ProbeEndpoint, target: ProbeEndpoint) -> PathMtu | None:
        """Return the PMTU measurement between two pods' nodes, else the lowest one between their regions, else None."""
        direct = self._by_nodes.get(_nodes(source, target))
        if direct is not None and direct.largest is not None:
            return direct
        return self._lowest.get((source.region, target.region))

    def unmeasured(self) -> list[Finding]:
        """Return a gap for each region pair whose node probes all failed."""
        pairs = {_pair(path): path for path in self._paths if _pair(path) not in self._lowest}
        return [_path_gap(path, "a PMTU measurement") for path in pairs.values()]

    def remarks(self) -> list[str]:
        """Return remarks if the underlay PMTU was not measured, or is lower than planned."""
        if not self._paths:
            return ["underlay PMTU not measured (no host-network probe pods); assuming underlay.path_mtu"]
        below_plan: defaultdict[str, set[RegionPair]] = defaultdict(set)
        for pair, path in self._lowest.items():
            if path.largest is not None and path.largest < self._planned:
                below_plan[_describe_pmtu(path)].add(pair)
        return [
            f"{_format_pairs(pairs)}, between nodes: {limit}; planned {self._planned}"
            for limit, pairs in below_plan.items()
        ]

    def black_holes(self) -> list[str]:
        """Return a remark for each PMTU at which paths between nodes drop larger packets silently."""
        holes: defaultdict[str, set[RegionPair]] = defaultdict(set)
        for path in self._paths:
            if path.refusal is OversizeFailure.SILENT_DROP:
                holes[_describe_pmtu(path)].add(_pair(path))
        return [f"{_format_pairs(pairs)}, between nodes: {limit}" for limit, pairs in sorted(holes.items())]


def _adapts_to_path(plan: Plan, path: PathMtu) -> bool:
    """Return whether unencapsulated TCP adapts to a PMTU that is below the pod MTU but no lower than planned.

    The Amazon VPC CNI gives pods an MTU of 9001 by default, which no path between regions carries.
    """
    if plan.encapsulation is not Encapsulation.NONE or plan.encrypted or path.largest is None:
        return False
    clamped = path.mss is not None and path.tcp_packet_size <= path.largest
    discovered = path.refusal is OversizeFailure.FRAGMENTATION_NEEDED
    return plan.underlay.path_mtu <= path.largest < (path.effective_mtu or 0) and (discovered or clamped)


def _adaptation_remarks(plan: Plan, paths: Iterable[PathMtu]) -> list[str]:
    sizes = {(path.effective_mtu, path.largest) for path in paths if _adapts_to_path(plan, path)}
    return [
        f"pods with MTU {mtu} rely on PMTU discovery or MSS clamping for a PMTU of {pmtu}"
        for mtu, pmtu in sorted(sizes)
    ]


def _pmtu_deviation(
    path: PathMtu, pod_mtu: int, node_path: PathMtu | None, overhead: int
) -> tuple[str, str, str] | None:
    """Return the (expected, observed, cause) texts if a pod path handles packet sizes wrongly; otherwise None.

    Packets of `pod_mtu` bytes must pass, and larger ones must fail with EMSGSIZE or ICMP Fragmentation Needed.
    """
    largest = path.largest or 0
    if largest < pod_mtu:
        expected = f"packets of {pod_mtu} bytes pass unfragmented"
        if node_path is not None and (limit := _tunnel_limit(path, node_path, overhead)):
            return expected, *limit
        return expected, _describe_pmtu(path), _cause(path, node_path, overhead)
    if path.refused is None:
        return f"packets of {pod_mtu + 1} bytes are rejected", "oversized packets were delivered", "a hop ignores DF"
    if path.refusal in (OversizeFailure.LOCAL, OversizeFailure.FRAGMENTATION_NEEDED):
        return None
    expected = f"EMSGSIZE or ICMP Fragmentation Needed at {path.refused} bytes"
    if path.refusal is OversizeFailure.SILENT_DROP:
        return expected, _describe_pmtu(path), _cause(path, node_path, overhead)
    return expected, path.detail or "unknown error", ""


def _tunnel_limit(path: PathMtu, node_path: PathMtu, overhead: int) -> tuple[str, str] | None:
    """Return (observed, cause) if the underlay's current or cached PMTU explains a pod path's low PMTU; else None.

    The kernel's tunnels send the ICMP error from the pod's own node, which is not where the path is narrow.
    """
    if not overhead or path.largest is None or node_path.largest is None:
        return None
    outer = path.largest + overhead
    if path.refusal is OversizeFailure.FRAGMENTATION_NEEDED and outer == node_path.largest:
        return (
            f"PMTU {path.largest}; between nodes: {_describe_pmtu(node_path)}",
            f"with {overhead} bytes of overhead, packets exceed the underlay PMTU of {outer}. "
            f"The nodes cache that value: after a repair, {FLUSH_PMTU}",
        )
    if node_path.source.node == path.source.node and node_path.cached == outer < node_path.largest:
        node = NodeRef(path.source.region, path.source.node)
        return (
            f"PMTU {path.largest}, although {node_path.largest} bytes pass between nodes",
            f"node {node} has cached an earlier underlay PMTU of {outer}: {FLUSH_PMTU}",
        )
    return None


def _cause(path: PathMtu, node_path: PathMtu | None, overhead: int) -> str:
    exceeds_underlay = (
        node_path is not None and node_path.largest is not None and (path.refused or 0) + overhead > node_path.largest
    )
    if path.refusal is OversizeFailure.SILENT_DROP and exceeds_underlay and node_path is not None:
        return (
            f"with {overhead} bytes of overhead, packets exceed the underlay PMTU of {node_path.largest}; "
            "the outer header has DF set, and no ICMP error reaches the pods"
        )
    if path.refusal is OversizeFailure.SILENT_DROP:
        return "a hop has a lower MTU and its ICMP errors (type 3, code 4) are filtered, or a firewall filters by size"
    if path.refusal is OversizeFailure.FRAGMENTATION_NEEDED:
        return "the pod MTU exceeds the MTU of the tunnel or a later hop"
    return path.detail


def _describe_pmtu(path: PathMtu) -> str:
    if path.refusal is OversizeFailure.SILENT_DROP:
        return f"PMTU {path.largest}, black hole from {path.refused} bytes"
    if path.refusal is OversizeFailure.FRAGMENTATION_NEEDED:
        next_hop = f" (next-hop MTU {path.reported})" if path.reported else ""
        return f"PMTU {path.largest}, ICMP Fragmentation Needed from {path.refused_by}{next_hop}"
    if path.refusal is OversizeFailure.LOCAL:
        return f"PMTU {path.largest}, limited by the sender's MTU"
    return f"PMTU {path.largest}" + (f" ({path.detail})" if path.detail else "")


def _transfer_failures(transfer: BulkTransfer, budget: float) -> Iterable[Finding]:
    progress = (
        f"{format_megabytes(transfer.sent)} of {format_megabytes(transfer.requested)} in {transfer.seconds:.1f} s"
    )
    retransmits = f", {pluralize(transfer.retransmits, 'segment')} retransmitted" if transfer.retransmits else ""
    # One transfer stands for two regions, but is evidence only about its own nodes.
    subject = PathRef(*(Subject(end.region, Place(end.region, end.node)) for end in (transfer.source, transfer.target)))
    has_stalled = transfer.longest_stall > budget
    if transfer.changed:
        yield corruption_finding(subject, changed=transfer.changed, compared=transfer.sent)
    elif has_stalled and _lacks_only_the_fin(transfer):
        missing = transfer.requested - transfer.sent
        exception = f", except for {missing} bytes in the segment with the FIN" if missing > 0 else ""
        yield Finding(
            subject,
            "the connection to close",
            f"all {format_megabytes(transfer.requested)} arrived{exception}, but the connection did not close "
            f"within {transfer.longest_stall:.1f} s",
            cause="a packet filter or a middlebox drops segments with the flag FIN",
            advice=NextCheck(
                "Look for rules that match TCP flags or the conntrack state, on both nodes and between them."
            ),
        )
    elif has_stalled:
        yield Finding(
            subject,
            f"no stall over {budget:g} s",
            f"stalled for {transfer.longest_stall:.1f} s: {progress}{retransmits}",
            cause="full-size segments are lost repeatedly: a PMTU black hole or a traffic policer",
        )
    elif transfer.sent < transfer.requested:
        yield Finding(
            subject,
            f"{format_megabytes(transfer.requested)} to arrive",
            f"{progress}{retransmits}",
            cause="throughput is too low",
            advice=NextCheck("Check the path for packet loss and bandwidth limits (`tc -s qdisc`)."),
        )


def _lacks_only_the_fin(transfer: BulkTransfer) -> bool:
    """Return whether a transfer sent all but at most its last segment, yet got no final report from the receiver.

    The receiver reports only after the FIN, which travels in the last data segment.
    """
    return transfer.changed is None and transfer.requested - transfer.sent < MAX_SEGMENT


def _cross_region_paths(plan: Plan, mtu: Mtu, *, on_host: bool) -> list[PathMtu]:
    names = {region.name for region in plan.regions}
    return [
        path
        for path in mtu.paths
        if path.source.on_host is on_host
        and path.source.region != path.target.region
        and {path.source.region, path.target.region} <= names
    ]


def _describe_paths(paths: Iterable[PathMtu]) -> str:
    pairs = {((path.source.region, path.source.node), (path.target.region, path.target.node)) for path in paths}
    return f"cross-region pod paths{coverage_note(pairs)}"


def _unprobed_pairs(plan: Plan, paths: Iterable[PathMtu]) -> list[Finding]:
    attempted = {_pair(path) for path in paths}
    return missing_pair_gaps(plan, attempted, "a PMTU probe", "not probed")


def _path_gap(path: PathMtu, expected: str) -> Finding:
    ends = [NodeRef(end.region, end.node) for end in (path.source, path.target)]
    kind = "node" if path.source.on_host else "pod on"
    return Finding(f"{kind} " + PathRef(*ends), expected, path.detail or "no reply at any packet size")


def _merge_deviations(
    deviations: Mapping[tuple[RegionPair, tuple[str, str, str]], Collection[PathMtu]], paths: Iterable[PathMtu]
) -> list[Finding]:
    """Return one finding per distinct MTU deviation, naming whole regions, or nodes if only some are affected."""
    probed = grouped((_pair(path), path) for path in paths)

    def describe(affected: Iterable[ProbeEndpoint], ends: Iterable[ProbeEndpoint]) -> str:
        nodes = sorted({(end.region, end.node) for end in affected})
        whole_region = len(nodes) == len({end.node for end in ends})
        return RegionRef(nodes[0][0]) if whole_region else format_list(map(qualify_name, nodes))

    pairs: defaultdict[tuple[str, str, str], list[RegionPair]] = defaultdict(list)
    for (pair, deviation), affected in deviations.items():
        sources = describe((path.source for path in affected), (path.source for path in probed[pair]))
        targets = describe((path.target for path in affected), (path.target for path in probed[pair]))
        pairs[deviation].append((sources, targets))
    return [
        Finding(_format_pairs(ends), expected, observed, cause=cause or None)
        for (expected, observed, cause), ends in sorted(pairs.items(), key=lambda entry: -len(entry[1]))
    ]


def _format_pairs(pairs: Iterable[RegionPair]) -> str:
    return format_list(PathRef(*pair) for pair in sorted(pairs))


def _pair(path: PathMtu) -> RegionPair:
    return path.source.region, path.target.region


def _nodes(source: ProbeEndpoint, target: ProbeEndpoint) -> tuple[str, str, str, str]:
    return source.region, source.node, target.region, target.node


def _database_pod_mtu_faults(mtu: Mtu, *, failing_paths: bool) -> Iterator[Finding]:
    """Report the database pods whose MTU differs from that of newly created pods.

    If there are none, report the database pods that lose full-size TCP segments, unless `failing_paths` is set: the
    probe pods have then shown a path fault that explains the loss.
    """
    deviating = list(_database_pods_with_other_mtu(mtu))
    yield from deviating
    if not deviating and not failing_paths:
        yield from _database_pods_losing_segments(mtu.database_pods)


def _database_pods_with_other_mtu(mtu: Mtu) -> Iterator[Finding]:
    new_pods = {
        (path.source.region, path.source.node): path.effective_mtu for path in mtu.paths if not path.source.on_host
    }
    for pod in mtu.database_pods:
        if (expected := new_pods.get((pod.region, pod.node))) and (observed := _pod_mtu_deviation(pod, expected)):
            yield Finding(
                PodRef(pod.region, pod.name),
                f"an MTU of {expected}, as in new pods on node {pod.node}",
                observed,
                cause="the pod predates a change of the CNI's MTU, or its interface was changed",
                advice=NextCheck("Compare the pod's age with that of the CNI's MTU setting."),
            )


def _database_pods_losing_segments(pods: Iterable[DatabasePodMtu]) -> Iterator[Finding]:
    for pod in pods:
        if peers := [
            PodRef(exchange.pair.target[0], exchange.pod) for exchange in pod.exchanges if exchange.size_dependent
        ]:
            observed = f"full-size segments to or from {format_list(peers)} are lost; small ones arrive"
            cause = "a filter on the packet length, or a path MTU black hole between these pods"
            yield Finding(PodRef(pod.region, pod.name), "a complete exchange", observed, cause=cause)


def _pod_mtu_deviation(pod: DatabasePodMtu, expected: int) -> str:
    """Describe how a pod's MTU differs from `expected`, or return "".

    An MTU on the pod's route takes precedence over its interface's, because Cilium gives the veth the underlay's MTU.
    """
    if (pod.route_mtu or pod.interface_mtu) != expected:
        return f"its {'route' if pod.route_mtu else 'interface'} has the MTU {pod.route_mtu or pod.interface_mtu}"
    if pod.interface_mtu < expected:
        return f"its interface has the MTU {pod.interface_mtu}"
    if pod.node_interface and pod.node_interface[1] < expected:
        return "the node's end of its interface, {}, has the MTU {}".format(*pod.node_interface)
    return ""


@requirement("NET-MTU-010", needs=["database"])
def test_large_rows_cross_between_regions(plan: Plan, database: Database) -> Verdict:
    """Verify that large rows cross regions intact, with small rows as the control."""
    reads = {read.written_in: read for read in database.large_rows}
    controls = {(read.written_in, read.read_in) for read in database.cross_region_reads if read.seen}
    found = Findings(gaps=gap_findings(database.gaps, "large_rows"))
    for region in plan.regions:
        if region.name in reads:
            found.add(_check_large_row(reads[region.name], controls))
        elif not found.gaps:
            subject = "written in " + RegionRef(region.name)
            found.gaps.append(Finding(subject, "a write of a large row", "not attempted"))
    return conclude(
        expected="a large row written in one region is read intact in another",
        examined=len(reads),
        what="large rows",
        measured=format_values(f"{read.size} bytes" for read in reads.values()),
        violations=found.violations,
        gaps=found.gaps,
        remarks=found.remarks,
    )


def _check_large_row(read: CrossRegionRead, controls: Collection[RegionPair]) -> Findings:
    """Check that a large row was read intact. `controls` has the pairs of regions that a small row has crossed."""
    subject = "written in " + RegionRef(read.written_in) + ", read in " + RegionRef(read.read_in)
    error = read.detail or "the row is missing or differs"
    if reason := _why_row_is_undecided(read, error, controls):
        return Findings(gaps=[Finding(subject, "an intact large row", reason)])
    if read.seen:
        return Findings(remarks=[f"{subject}: {read.repetition.describe('intact')}"] if read.repetition else [])
    violation = Finding(
        subject,
        f"an intact row of {format_megabytes(read.size)}",
        read.repetition.describe(error) if read.repetition else f"{error}; the small control row passed",
        cause="full-size packets are dropped (PMTU black hole), or throughput is too low",
        controls=None if read.seen is None else (),  # only a timeout can be due to a slow server
    )
    return Findings(violations=[violation])


def _why_row_is_undecided(read: CrossRegionRead, error: str, controls: Collection[RegionPair]) -> str:
    """Return why the read of a large row says nothing about the network path; "" if it is conclusive."""
    if refusal := explain_rejection(error, read.code):
        return refusal
    if read.seen:
        return ""
    if (read.written_in, read.read_in) not in controls:
        return f"{error}; the small control row also failed"
    if read.repetition and read.repetition.control_failure:
        return read.repetition.describe(error)
    return ""
