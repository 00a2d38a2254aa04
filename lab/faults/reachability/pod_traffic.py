"""Pod traffic faults on any CNI (NET-POD): drops, SNAT, an extra hop, latency and throughput."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import timedelta

from analysis.core.layer import Layer
from analysis.core.plan import Cni
from lab.calico import birdconfig
from lab.cilium import datapath
from lab.faults.expectations import MESH_PATHS, REMOTE_NAMES, SENDERS_HIDDEN
from lab.faults.model import Command, Confirm, Control, Create, Fault, Filter
from lab.faults.steps.node import FullMap, between, dropped, dropped_in, place, table_is_loaded
from lab.faults.steps.objects import PODS, object_is_there, stray_pod
from lab.faults.steps.tun_relay import Detour, is_led_astray, tunnels_to
from lab.topology import CILIUM_PORT, VXLAN_PORT, LabNode, LabRegion, LabTopology

_RUN_LABEL = "meshproof/run"
_SLOW = "tbf rate 2mbit burst 16kb latency 400ms"


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """The faults of this module for that lab."""
    first, second, third = lab.regions[:3]
    a, b = first.nodes[-3:-1]
    calico = lab.cni is Cni.CALICO_BGP
    tunnel, port = (birdconfig.TUNNEL_DEVICE, VXLAN_PORT) if calico else (datapath.TUNNEL_DEVICE, CILIUM_PORT)
    return (
        one_way_drop(first, second),
        tcp_blocked(first, third),
        udp_blocked(third, second),
        source_nat(a, first, second, tunnel),
        one_node_pair_dropped(a, second.nodes[1]),
        neighbour_dropped(a, b),
        hidden_hop(a, second, tunnel),
        no_room_for_new_pods(second.nodes[-1]),
        slow_tunnel(first, second, port),
        throttled_tunnel(first.nodes, tunnel),
        probe_pod_left_behind(a),
    )


def one_way_drop(source: LabRegion, target: LabRegion) -> Fault:
    """What pods of one region begin towards another is dropped."""
    return Fault(
        name="one-way-drop",
        summary=f"nodes of {source.name} drop what pods there begin towards {target.name}; the other way is open",
        layer=Layer.POLICY,
        requirement="NET-POD-001",
        steps=dropped_in(source, f"{between(source, target)} ct state new"),
        confirm=table_is_loaded(place(source.nodes[-1])),
        follows=MESH_PATHS
        | {"NET-ROUTE-014", "NET-POD-010", "NET-POD-011", "NET-POD-012", "NET-POD-013", "MESH-CP-010", "MESH-CP-011"},
    )


def tcp_blocked(source: LabRegion, target: LabRegion) -> Fault:
    """TCP is dropped, ping is not."""
    return Fault(
        name="tcp-blocked",
        summary=f"TCP from pods of {source.name} to pods of {target.name} is dropped; ping works",
        layer=Layer.POLICY,
        requirement="NET-POD-002",
        steps=dropped_in(source, f"{between(source, target)} meta l4proto tcp ct state new"),
        confirm=table_is_loaded(place(source.nodes[-1])),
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


def udp_blocked(source: LabRegion, target: LabRegion) -> Fault:
    """UDP is dropped, TCP and ping are not."""
    return Fault(
        name="udp-blocked",
        summary=f"UDP from pods of {source.name} to pods of {target.name} is dropped; TCP and ping work",
        layer=Layer.POLICY,
        requirement="NET-POD-003",
        steps=dropped_in(source, f"{between(source, target)} meta l4proto udp ct state new"),
        confirm=table_is_loaded(place(source.nodes[-1])),
        follows=frozenset({"NET-POD-004", "NET-POD-005"}),
    )


def source_nat(node: LabNode, source: LabRegion, target: LabRegion, tunnel_device: str) -> Fault:
    """A node hides its pods behind its own address."""
    return Fault(
        name="source-nat",
        summary=f"{node.name} masquerades its pods towards {target.name}",
        layer=Layer.POLICY,
        requirement="NET-POD-004",
        steps=(
            Filter(
                place(node),
                "  chain postrouting { type nat hook postrouting priority 90; "
                f'oifname "{tunnel_device}" {between(source, target)} counter snat ip to {node.tunnel_address}; }}',
            ),
        ),
        confirm=table_is_loaded(place(node)),
        # One observation, two promises: addresses survive, and the mesh is not masqueraded.
        follows=SENDERS_HIDDEN | {"NET-ROUTE-014"},
    )


def one_node_pair_dropped(node: LabNode, remote: LabNode) -> Fault:
    """One node drops what it sends to one other, of another region."""
    return Fault(
        name="one-node-pair-dropped",
        summary=f"{node.name} drops what its pods send to those of {remote.name}, and to no other node's",
        layer=Layer.POLICY,
        requirement="NET-POD-005",
        steps=(dropped(node, f"ip saddr {node.block} ip daddr {remote.block}"),),
        confirm=table_is_loaded(place(node)),
        follows=MESH_PATHS,
    )


def neighbour_dropped(node: LabNode, neighbour: LabNode) -> Fault:
    """One node drops what it sends to one other, of its own cluster."""
    return Fault(
        name="neighbour-dropped",
        summary=f"{node.name} and {neighbour.name} of one cluster cannot exchange pod traffic",
        layer=Layer.POLICY,
        requirement="NET-POD-006",
        steps=(dropped(node, f"ip saddr {node.block} ip daddr {neighbour.block}"),),
        confirm=table_is_loaded(place(node)),
        # Among the pods are those that answer for names.
        follows=REMOTE_NAMES | {"NET-POD-005", "NET-POD-008", "NET-DNS-012", "NET-DNS-015"},
    )


def hidden_hop(node: LabNode, other: LabRegion, tunnel: str) -> Fault:
    """Echoes come back with one hop less to live than they should."""
    return Fault(
        name="hidden-hop",
        summary=f"something between {node.name} and {other.name} takes one more hop off the TTL",
        layer=Layer.FIB,
        requirement="NET-POD-007",
        # Told by the device, not by their receivers: where a node looks whether a pod's packets come from where its
        # answers go, those would not fit.
        steps=(Detour(node, f"iif {tunnel} from {other.plan.pod_cidr} ipproto icmp"),),
        confirm=is_led_astray(node),
    )


def no_room_for_new_pods(node: LabNode) -> Fault:
    """A node's table of pods is full. It should be the last of a region in the middle: others serve more checks."""
    return Fault(
        name="endpoint-map-full",
        summary=f"a table of {node.name} is full: pods that were there are delivered to, a further one is not",
        layer=Layer.FIB,
        requirement="NET-POD-010",
        steps=(FullMap(node),),
        confirm=table_is_loaded(place(node)),
    )


def slow_tunnel(source: LabRegion, target: LabRegion, port: int) -> Fault:
    """Encapsulated packets are delayed, others are not."""
    asking = source.nodes[0]
    return Fault(
        name="slow-tunnel",
        summary=f"the tunnels from {source.name} to {target.name} take 20 ms longer than the way beside them",
        layer=Layer.ENCAPSULATION,
        requirement="NET-POD-012",
        steps=tuple(Detour(node, tunnels_to(target, port), delay=timedelta(milliseconds=20)) for node in source.nodes),
        confirm=_takes_longer_than(asking, target.nodes[0].tunnel_address, milliseconds=15),
        follows=frozenset({"NET-POD-013"}),
    )


def _takes_longer_than(node: LabNode, address: object, milliseconds: int) -> Confirm:
    """A ping from the node is answered, and not before that time."""

    def confirm(control: Control) -> bool:
        ping = control.run(
            place(node), ["ping", "-c", "1", "-W", "1", "-I", str(node.tunnel_address), str(address)], check=False
        )
        told = re.search(r"time=([\d.]+) ms", ping.out)
        return told is not None and float(told[1]) > milliseconds

    return confirm


def throttled_tunnel(nodes: Sequence[LabNode], tunnel_device: str) -> Fault:
    """The tunnel devices carry little."""
    return Fault(
        name="throttled-tunnel",
        summary=f"the tunnel devices of {nodes[0].region} carry no more than 2 Mbit/s",
        layer=Layer.ENCAPSULATION,
        requirement="NET-POD-013",
        steps=tuple(
            Command(
                place(node),
                ("tc", "qdisc", "add", "dev", tunnel_device, "root", *_SLOW.split()),
                ("tc", "qdisc", "del", "dev", tunnel_device, "root"),
            )
            for node in nodes
        ),
        confirm=lambda control: (
            "tbf" in control.run(place(nodes[0]), ["tc", "qdisc", "show", "dev", tunnel_device]).out
        ),
        follows=frozenset({"NET-POD-012", "NET-MTU-003"}),
    )


def probe_pod_left_behind(node: LabNode) -> Fault:
    """A pod of an earlier run was never removed."""
    pod = stray_pod(node, "network-test-1", labels={_RUN_LABEL: "run-of-last-month"})
    return Fault(
        name="probe-pod-left-behind",
        summary=f"a probe pod of an earlier run is still in {node.region}",
        layer=Layer.HYGIENE,
        requirement="NET-POD-014",
        steps=(Create(node.region, PODS, pod),),
        confirm=object_is_there(node.region, f"{PODS}/network-test-1"),
    )
