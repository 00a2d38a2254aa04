"""Pod traffic faults on any CNI (NET-POD): drops, SNAT, an extra hop, latency and throughput."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import timedelta

from analysis.core.layer import Layer
from lab.faults.expectations import MESH_PATHS, POD_SNAT, REMOTE_DNS
from lab.faults.model import Confirm, Control, Create, Fault, NftFilter, RunCommand
from lab.faults.steps.node import (
    FillEndpointMap,
    drop_in_region,
    drop_on_node,
    match_pod_traffic,
    node_location,
    table_is_loaded,
)
from lab.faults.steps.objects import PODS, object_exists, pause_pod
from lab.faults.steps.tun_relay import TunRelay, relay_is_active
from lab.faults.steps.tunnel import Tunnel, tunnel_of
from lab.topology import LabNode, LabRegion, LabTopology

_RUN_LABEL = "meshproof/run"
_RATE_LIMIT = "tbf rate 2mbit burst 16kb latency 400ms"


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the pod traffic faults for a lab."""
    first, second, third = lab.regions[:3]
    a, b = first.nodes[-3:-1] if len(first.nodes) > 2 else reversed(first.nodes)
    tunnel = tunnel_of(lab).device
    return (
        _one_way_drop(first, second),
        _tcp_blocked(first, third),
        _udp_blocked(third, second),
        _source_nat(a, first, second, tunnel),
        _one_node_pair_dropped(a, second.nodes[1]),
        _neighbour_dropped(a, b),
        _hidden_hop(a, second, tunnel),
        _endpoint_map_full(second.nodes[-1]),
        _slow_tunnel(first, second, tunnel_of(lab)),
        _throttled_tunnel(first.nodes, tunnel),
        _probe_pod_left_behind(a),
    )


def _one_way_drop(source: LabRegion, target: LabRegion) -> Fault:
    return Fault(
        name="one-way-drop",
        summary=f"new pod connections from {source.name} to {target.name} are dropped; the reverse direction works",
        layer=Layer.POLICY,
        requirement="NET-POD-001",
        steps=drop_in_region(source, f"{match_pod_traffic(source, target)} ct state new"),
        confirm=table_is_loaded(node_location(source.nodes[-1])),
        follows=MESH_PATHS
        | {"NET-ROUTE-014", "NET-POD-010", "NET-POD-011", "NET-POD-012", "NET-POD-013", "MESH-CP-010", "MESH-CP-011"},
    )


def _tcp_blocked(source: LabRegion, target: LabRegion) -> Fault:
    return Fault(
        name="tcp-blocked",
        summary=f"TCP from pods of {source.name} to pods of {target.name} is dropped; ping works",
        layer=Layer.POLICY,
        requirement="NET-POD-002",
        steps=drop_in_region(source, f"{match_pod_traffic(source, target)} meta l4proto tcp ct state new"),
        confirm=table_is_loaded(node_location(source.nodes[-1])),
        follows=frozenset(
            {
                "NET-POD-004",
                "NET-POD-005",
                "NET-POD-010",
                "NET-POD-011",
                "NET-POD-013",
                "NET-ROUTE-014",
                "NET-MTU-003",
                "MESH-CP-010",
                "MESH-CP-011",
            }
        ),
    )


def _udp_blocked(source: LabRegion, target: LabRegion) -> Fault:
    return Fault(
        name="udp-blocked",
        summary=f"UDP from pods of {source.name} to pods of {target.name} is dropped; TCP and ping work",
        layer=Layer.POLICY,
        requirement="NET-POD-003",
        steps=drop_in_region(source, f"{match_pod_traffic(source, target)} meta l4proto udp ct state new"),
        confirm=table_is_loaded(node_location(source.nodes[-1])),
        follows=frozenset({"NET-POD-004", "NET-POD-005"}),
    )


def _source_nat(node: LabNode, source: LabRegion, target: LabRegion, tunnel_device: str) -> Fault:
    return Fault(
        name="source-nat",
        summary=f"{node.name} masquerades its pods towards {target.name}",
        layer=Layer.POLICY,
        requirement="NET-POD-004",
        steps=(
            NftFilter(
                node_location(node),
                "  chain postrouting { type nat hook postrouting priority 90; "
                f'oifname "{tunnel_device}" {match_pod_traffic(source, target)} '
                f"counter snat ip to {node.tunnel_address}; }}",
            ),
        ),
        confirm=table_is_loaded(node_location(node)),
        # NET-ROUTE-014 judges the same observed source addresses.
        follows=POD_SNAT | {"NET-ROUTE-014"},
    )


def _one_node_pair_dropped(node: LabNode, remote: LabNode) -> Fault:
    return Fault(
        name="one-node-pair-dropped",
        summary=f"{node.name} drops pod traffic to {remote.name} only",
        layer=Layer.POLICY,
        requirement="NET-POD-005",
        steps=(drop_on_node(node, f"ip saddr {node.block} ip daddr {remote.block}"),),
        confirm=table_is_loaded(node_location(node)),
        follows=MESH_PATHS,
    )


def _neighbour_dropped(node: LabNode, neighbour: LabNode) -> Fault:
    return Fault(
        name="neighbour-dropped",
        summary=f"{node.name} and {neighbour.name} of one cluster cannot exchange pod traffic",
        layer=Layer.POLICY,
        requirement="NET-POD-006",
        steps=(drop_on_node(node, f"ip saddr {node.block} ip daddr {neighbour.block}"),),
        confirm=table_is_loaded(node_location(node)),
        # The affected pods include DNS servers.
        follows=REMOTE_DNS | {"NET-POD-005", "NET-POD-008", "NET-DNS-012", "NET-DNS-015"},
    )


def _hidden_hop(node: LabNode, other: LabRegion, tunnel: str) -> Fault:
    return Fault(
        name="hidden-hop",
        summary=f"an extra hop between {node.name} and {other.name} decrements the TTL",
        layer=Layer.FIB,
        requirement="NET-POD-007",
        # Match on the input device: a match on the destination would also divert reverse path lookups and fail RPF.
        steps=(TunRelay(node, f"iif {tunnel} from {other.plan.pod_cidr} ipproto icmp"),),
        confirm=relay_is_active(node),
    )


def _endpoint_map_full(node: LabNode) -> Fault:
    """Fill a node's endpoint map. Use the last node of a middle region, on which the fewest checks depend."""
    return Fault(
        name="endpoint-map-full",
        summary=f"the endpoint map of {node.name} is full: existing pods are reachable, new pods are not",
        layer=Layer.FIB,
        requirement="NET-POD-010",
        steps=(FillEndpointMap(node),),
        confirm=table_is_loaded(node_location(node)),
    )


def _slow_tunnel(source: LabRegion, target: LabRegion, tunnel: Tunnel) -> Fault:
    sender = source.nodes[0]
    return Fault(
        name="slow-tunnel",
        summary=f"tunnels from {source.name} to {target.name} add 20 ms of latency over the underlay",
        layer=Layer.ENCAPSULATION,
        requirement="NET-POD-012",
        steps=tuple(
            TunRelay(node, tunnel.selector_to(target), delay=timedelta(milliseconds=20)) for node in source.nodes
        ),
        confirm=_rtt_exceeds(sender, target.nodes[0].tunnel_address, milliseconds=15),
        follows=frozenset({"NET-POD-013"}),
    )


def _rtt_exceeds(node: LabNode, address: object, milliseconds: int) -> Confirm:

    def confirm(control: Control) -> bool:
        ping = control.run(
            node_location(node),
            ["ping", "-c", "1", "-W", "1", "-I", str(node.tunnel_address), str(address)],
            check=False,
        )
        rtt = re.search(r"time=([\d.]+) ms", ping.out)
        return rtt is not None and float(rtt[1]) > milliseconds

    return confirm


def _throttled_tunnel(nodes: Sequence[LabNode], tunnel_device: str) -> Fault:
    return Fault(
        name="throttled-tunnel",
        summary=f"the tunnel devices in {nodes[0].region} are limited to 2 Mbit/s",
        layer=Layer.ENCAPSULATION,
        requirement="NET-POD-013",
        steps=tuple(
            RunCommand(
                node_location(node),
                ("tc", "qdisc", "add", "dev", tunnel_device, "root", *_RATE_LIMIT.split()),
                ("tc", "qdisc", "del", "dev", tunnel_device, "root"),
            )
            for node in nodes
        ),
        confirm=lambda control: (
            "tbf" in control.run(node_location(nodes[0]), ["tc", "qdisc", "show", "dev", tunnel_device]).out
        ),
        follows=frozenset({"NET-POD-012", "NET-MTU-003"}),
    )


def _probe_pod_left_behind(node: LabNode) -> Fault:
    pod = pause_pod(node, "network-test-1", labels={_RUN_LABEL: "run-of-last-month"})
    return Fault(
        name="probe-pod-left-behind",
        summary=f"a probe pod of an earlier run is still in {node.region}",
        layer=Layer.HYGIENE,
        requirement="NET-POD-014",
        steps=(Create(node.region, PODS, pod),),
        confirm=object_exists(node.region, f"{PODS}/network-test-1"),
    )
