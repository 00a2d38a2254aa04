"""Pod traffic faults on any CNI (NET-POD): drops, SNAT, latency and throughput."""

import re
from collections.abc import Iterator
from datetime import timedelta

from meshproof.lab.admin import LabAdmin, node_location
from meshproof.lab.topology import LabNode, LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import MESH_PATHS, POD_SNAT, REMOTE_DNS, ids
from tests.trials.faults.model import Confirm, Fault
from tests.trials.faults.steps.node import (
    FillEndpointMap,
    drop_in_region,
    drop_on_node,
    limit_rate,
    match_pod_traffic,
    source_nat,
)
from tests.trials.faults.steps.tunnel import TunRelay, tunnel_of

_TCP_DOWN = ids("NET-POD", 2, 4, 10, 11, 13) | ids("MESH-CP", 10, 11) | {"NET-ROUTE-014", "NET-MTU-003"}
"""Affected when pods cannot open TCP connections to another region."""


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults that drop, translate or slow down pod traffic."""
    first, second, third = lab.regions
    node, neighbour, remote, tunnel = first.nodes[-1], first.nodes[0], second.nodes[-1], tunnel_of(lab)
    for name, requirement, source, target, protocols, follows in (
        ("one-way-drop", "NET-POD-002", first, second, "icmp, tcp, udp", MESH_PATHS | _TCP_DOWN | {"NET-POD-012"}),
        ("tcp-blocked", "NET-POD-002", first, third, "tcp", _TCP_DOWN),
        ("udp-blocked", "NET-POD-002", third, second, "udp", ids("NET-POD", 2, 4)),
    ):
        yield Fault(
            name=name,
            summary=f"new pod flows ({protocols}) from {source.name} to {target.name} are dropped; all others work",
            layer=Layer.POLICY,
            requirement=requirement,
            steps=drop_in_region(
                source, f"{match_pod_traffic(source, target)} meta l4proto {{ {protocols} }} ct state new"
            ),
            follows=follows,
        )
    tunnelled = f'oifname "{tunnel.device}" {match_pod_traffic(first, second)}'
    yield Fault(
        name="source-nat",
        summary=f"{node.name} masquerades its pods towards {second.name}",
        layer=Layer.NAT,
        requirement="NET-POD-004",
        steps=(source_nat(node, f"{tunnelled} snat ip to {node.tunnel_address}"),),
        # NET-ROUTE-014 evaluates the same observed source addresses.
        follows=POD_SNAT | {"NET-ROUTE-014"},
    )
    yield Fault(
        name="one-node-pair-dropped",
        summary=f"{node.name} drops pod traffic to {remote.name} only",
        layer=Layer.POLICY,
        requirement="NET-POD-002",
        steps=(drop_on_node(node, f"ip saddr {node.block} ip daddr {remote.block}"),),
        follows=MESH_PATHS,
    )
    yield Fault(
        name="neighbour-dropped",
        summary=f"{node.name} and {neighbour.name} of one cluster cannot exchange pod traffic",
        layer=Layer.POLICY,
        requirement="NET-POD-006",
        steps=(drop_on_node(node, f"ip saddr {node.block} ip daddr {neighbour.block}"),),
        # The affected pods include DNS servers.
        follows=REMOTE_DNS | {"NET-POD-002", "NET-POD-008", "NET-DNS-012", "NET-DNS-015"},
    )
    yield Fault(
        name="endpoint-map-full",
        summary=f"the endpoint map of {remote.name} is full: existing pods are reachable, new pods are not",
        layer=Layer.FIB,
        requirement="NET-POD-010",
        # The fewest other checks depend on the last node of a middle region.
        steps=(FillEndpointMap(remote),),
    )
    delay_ms = 20 * lab.slowdown  # it grows with the budget
    yield Fault(
        name="slow-tunnel",
        summary=f"tunnels from {first.name} to {second.name} add {delay_ms:g} ms of latency over the underlay",
        layer=Layer.ENCAPSULATION,
        requirement="NET-POD-012",
        steps=tuple(
            TunRelay(node, tunnel.selector_to(second), timedelta(milliseconds=delay_ms)) for node in first.nodes
        ),
        confirm=_rtt_exceeds(neighbour, second.nodes[0], milliseconds=0.75 * delay_ms),
        follows=frozenset({"NET-POD-013"}),
    )
    yield Fault(
        name="throttled-tunnel",
        summary=f"the tunnel devices in {first.name} are limited to 2 Mbit/s",
        layer=Layer.ENCAPSULATION,
        requirement="NET-POD-013",
        steps=tuple(limit_rate(node_location(node), tunnel.device, "2mbit") for node in first.nodes),
        follows=frozenset({"NET-POD-012", "NET-MTU-003"}),
    )


def _rtt_exceeds(source: LabNode, target: LabNode, milliseconds: float) -> Confirm:
    ping = ("ping", "-c", "1", "-W", "1", "-I", str(source.tunnel_address), str(target.tunnel_address))

    def confirm(admin: LabAdmin) -> bool:
        rtt = re.search(r"time=([\d.]+) ms", admin.run(node_location(source), ping, check=False).out)
        return rtt is not None and float(rtt[1]) > milliseconds

    return confirm
