"""Path MTU faults on any CNI (NET-MTU): reduced link MTUs, PMTU black holes and dropped large segments."""

from __future__ import annotations

from collections.abc import Sequence

from analysis.core.layer import Layer
from analysis.core.plan import DatabasePlan
from lab.faults.model import Confirm, Control, Fault, NftFilter, RunCommand, Step
from lab.faults.steps.cloud import router_location
from lab.faults.steps.node import drop_in_region, match_pod_traffic, node_location, table_is_loaded
from lab.topology import UNDERLAY_MTU, LabNode, LabRegion, LabTopology

LOW_MTU = 1400
"""In bytes: enough for route exchange, too small for an encapsulated full-size pod packet."""

_IP_ICMP_HEADER_BYTES = 28
_PERFORMANCE = frozenset({"NET-POD-012", "NET-POD-013"})
"""Latency and throughput, which fragmentation and retransmission degrade."""


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the faults without CNI-specific steps. The modules `calico` and `cilium` build the others."""
    first, _, third = lab.regions[:3]
    return _hop_lowered(first, third), _transfers_stall(third, first), _large_rows_throttled(third)


def _hop_lowered(a: LabRegion, b: LabRegion) -> Fault:
    return Fault(
        name="mtu-lowered-on-a-hop",
        summary=f"the peering of {a.name} and {b.name} has an MTU of {LOW_MTU}; PMTU discovery works",
        layer=Layer.MTU,
        requirement="NET-MTU-001",
        steps=_lower_peering_mtu(a, b),
        confirm=_pmtu_is_reduced(a.nodes[-1], b.nodes[-1]),
        follows=_PERFORMANCE,
    )


def frag_needed_filtered(a: LabRegion, b: LabRegion, follows: frozenset[str]) -> Fault:
    """Return a PMTU black hole between nodes: a reduced MTU without ICMP Fragmentation Needed (RFC 2923)."""
    rule = "icmp type destination-unreachable icmp code frag-needed counter drop;"
    return Fault(
        name="frag-needed-filtered",
        summary=f"the peering of {a.name} and {b.name} has an MTU of {LOW_MTU} and drops ICMP Fragmentation Needed",
        layer=Layer.MTU,
        requirement="NET-MTU-001",
        steps=(
            *_lower_peering_mtu(a, b),
            *(
                NftFilter(
                    router_location(region),
                    f"  chain output {{ type filter hook output priority -10; {rule} }}\n"
                    f"  chain forward {{ type filter hook forward priority -10; {rule} }}",
                )
                for region in (a, b)
            ),
        ),
        confirm=_pmtu_is_reduced(a.nodes[-1], b.nodes[-1]),
        follows=_PERFORMANCE | follows,
    )


def outer_df_set(a: LabRegion, b: LabRegion, steps: Sequence[Step], confirm: Confirm) -> Fault:
    """Return a PMTU black hole between pods: tunnel packets with DF exceed the MTU of the peering.

    `steps` make the nodes of `a` set DF in the outer header, and `confirm` verifies that they do.
    """
    return Fault(
        name="outer-packets-not-fragmented",
        summary=f"nodes in {a.name} set DF on tunnel packets that exceed the MTU of the peering to {b.name}",
        layer=Layer.MTU,
        requirement="NET-MTU-002",
        steps=(*_lower_peering_mtu(a, b), *steps),
        confirm=lambda control: confirm(control) and _pmtu_is_reduced(a.nodes[-1], b.nodes[-1])(control),
        follows=_PERFORMANCE | {"NET-MTU-001", "NET-MTU-003"},
    )


def tunnel_mtu_too_small(nodes: Sequence[LabNode], steps: Sequence[Step], confirm: Confirm) -> Fault:
    """Return the fault for steps that lower the tunnel MTU below the pod MTU."""
    return Fault(
        name="tunnel-mtu-below-pod-mtu",
        summary=f"the tunnel MTU in {nodes[0].region} is {LOW_MTU - 50}, below the pod MTU",
        layer=Layer.MTU,
        requirement="NET-MTU-002",
        steps=tuple(steps),
        confirm=confirm,
    )


def pod_mtu_too_large(region: LabRegion, steps: Sequence[Step], confirm: Confirm) -> Fault:
    """Return the fault for steps that raise the pod MTU to the underlay MTU."""
    return Fault(
        name="pod-mtu-too-large",
        summary=f"the pod MTU in {region.name} equals the underlay MTU, ignoring the encapsulation overhead",
        layer=Layer.MTU,
        requirement="NET-MTU-001",
        steps=tuple(steps),
        confirm=confirm,
        follows=_PERFORMANCE | {"NET-MTU-002", "NET-MTU-008"},
    )


def pod_mtu_unequal(region: LabRegion, steps: Sequence[Step], confirm: Confirm) -> Fault:
    """Return the fault for steps that lower the pod MTU of one cluster."""
    return Fault(
        name="pod-mtu-unequal",
        summary=f"the pod MTU in {region.name} is lower than in the other clusters",
        layer=Layer.MTU,
        requirement="NET-MTU-008",
        steps=tuple(steps),
        confirm=confirm,
        # Remote pods send packets that exceed this MTU.
        follows=frozenset({"NET-MTU-002"}),
    )


def _transfers_stall(source: LabRegion, target: LabRegion) -> Fault:
    match = f"{match_pod_traffic(source, target)} meta l4proto tcp meta length > 1000"
    return Fault(
        name="transfers-stall",
        summary=f"nodes in {source.name} drop large TCP segments to {target.name} after 500 kB",
        layer=Layer.MTU,
        requirement="NET-MTU-003",
        steps=drop_in_region(source, f"{match} quota over 500 kbytes"),
        confirm=table_is_loaded(node_location(source.nodes[-1])),
        follows=_PERFORMANCE,
    )


def _large_rows_throttled(source: LabRegion) -> Fault:
    match = f"ip saddr {source.plan.pod_cidr} tcp dport {DatabasePlan().sql_port} meta length > 1000"
    return Fault(
        name="large-rows-throttled",
        summary=f"nodes in {source.name} police large TCP segments to the database at 100 kB/s",
        layer=Layer.MTU,
        requirement="NET-MTU-010",
        steps=drop_in_region(source, f"{match} limit rate over 100 kbytes/second burst 300 kbytes"),
        confirm=table_is_loaded(node_location(source.nodes[-1])),
        database=True,
    )


def flannel_left_behind(node: LabNode) -> Fault:
    """Return a fault that adds Flannel's `cni0` bridge to a node."""
    return Fault(
        name="flannel-left-behind",
        summary=f"{node.name} still has the bridge of Flannel, which k3s installs by default",
        layer=Layer.CONTROL,
        requirement="NET-MTU-011",
        steps=(
            RunCommand(
                node_location(node), ("ip", "link", "add", "cni0", "type", "bridge"), ("ip", "link", "del", "cni0")
            ),
        ),
        confirm=lambda control: control.run(node_location(node), ["ip", "link", "show", "cni0"], check=False).code == 0,
        follows=frozenset({"MESH-CP-017"}),
    )


def _lower_peering_mtu(a: LabRegion, b: LabRegion) -> tuple[Step, ...]:
    """Lower the MTU at both ends of a peering. Healing also flushes the nodes' PMTU caches."""
    flush = ("ip", "route", "flush", "cache")
    return (
        *(RunCommand(node_location(node), ("true",), flush) for region in (a, b) for node in region.nodes),
        *(
            RunCommand(router_location(local), _set_mtu(remote.name, LOW_MTU), _set_mtu(remote.name, UNDERLAY_MTU))
            for local, remote in ((a, b), (b, a))
        ),
    )


def _set_mtu(device: str, mtu: int) -> tuple[str, ...]:
    return ("ip", "link", "set", "dev", device, "mtu", str(mtu))


def _pmtu_is_reduced(source: LabNode, target: LabNode) -> Confirm:
    """Confirm with DF pings that the PMTU between two nodes is exactly `LOW_MTU`."""

    def passes(control: Control, size: int) -> bool:
        ping = ["ping", "-M", "do", "-c", "1", "-W", "1", "-s", str(size - _IP_ICMP_HEADER_BYTES), str(target.address)]
        return control.run(node_location(source), ping, check=False).code == 0

    return lambda control: passes(control, LOW_MTU) and not passes(control, LOW_MTU + 1)
