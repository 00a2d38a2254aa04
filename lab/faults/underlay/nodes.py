"""Node-level underlay faults (NET-UNDR): node-to-node paths, filtered ports, sysctls, capacity and clock offset."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Address

from analysis.core.layer import Layer
from lab.faults.expectations import MESH_PATHS, UNDERLAY_DOWN
from lab.faults.model import Confirm, Control, Fault, NftFilter, Patch, RunCommand
from lab.faults.steps.cloud import (
    EditRouterChain,
    edit_security_group,
    router_location,
    security_group_has,
    with_sources,
    without_rule,
)
from lab.faults.steps.node import command_succeeds, node_location, table_is_loaded
from lab.faults.steps.objects import field_equals
from lab.faults.steps.tunnel import Tunnel, tunnel_of
from lab.network.cloud import NOT_TRANSITIVE
from lab.runtime.paths import host_tree
from lab.topology import ADMIN_ADDRESS, API_SERVER_PORT, AWS, LabNode, LabRegion, LabTopology

KUBELET_PORT, _SSH_PORT = 10250, 22
_PUBLIC_HOP = IPv4Address("203.0.113.7")
_INSUFFICIENT_CPU = "300m"
_SECONDS_AHEAD = 30
_CLOCK_OFFSET_WRAPPER = """\
#!/bin/sh
# python3 -I -S -c PROGRAM ARGUMENTS, as probes are started
program="$4"; shift 4
exec {python} -I -S -c "import time; now = time.time; time.time = lambda: now() + {seconds}
$program" "$@"
"""


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the faults on and between a lab's nodes."""
    first, second, third = lab.regions[:3]
    return (
        _node_pair_cut(first, second),
        _public_hop(first, second),
        _transit_bypasses_peering(first, second, third),
        *_bgp_closed(lab, third),
        _mesh_port_filtered(lab, second, first),
        _tunnel_filtered(first.nodes[-2], third.nodes[:3][-1], tunnel_of(lab)),
        _ssh_closed(third.nodes[-1]),
        _no_forwarding_after_a_reboot(second.nodes[-1]),
        _kubelet_filtered(first.nodes[-1]),
        _small_node(third.nodes[-1]),
        _clock_ahead(second.nodes[-1]),
    )


def _drop_between(region: LabRegion, a: LabNode, b: LabNode) -> NftFilter:
    """Drop all packets between two nodes on a VPC router, in a table separate from the cloud's rules."""
    rules = "; ".join(
        f"ip saddr {source.address} ip daddr {target.address} counter drop" for source, target in ((a, b), (b, a))
    )
    return NftFilter(router_location(region), f"  chain forward {{ type filter hook forward priority -10; {rules}; }}")


def _node_pair_cut(region: LabRegion, other: LabRegion) -> Fault:
    a, b = region.nodes[1], other.nodes[1]
    return Fault(
        name="node-pair-cut-on-the-underlay",
        summary=f"the VPC of {region.name} drops all traffic between {a.name} and {b.name}",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-006",
        steps=(_drop_between(region, a, b),),
        confirm=command_succeeds(node_location(a), ("ping", "-c", "1", "-W", "1", str(b.address)), succeeds=False),
        follows=UNDERLAY_DOWN | {"NET-UNDR-010", "NET-UNDR-011", "NET-MTU-002", "MESH-CP-012", "MESH-CP-015"},
    )


def _public_hop(region: LabRegion, other: LabRegion) -> Fault:
    """Simulate a path over the internet by making the remote router respond from a public address."""
    location, vpc_cidr = router_location(other), str(region.plan.network)
    shell = ("sh", "-ec")
    return Fault(
        name="peering-over-the-internet",
        summary=f"the path from {region.name} to {other.name} has a public hop",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-007",
        steps=(
            RunCommand(
                location,
                (
                    *shell,
                    f"ip address add {_PUBLIC_HOP}/32 dev lo; "
                    f"ip route replace $(ip -4 route show exact {vpc_cidr}) src {_PUBLIC_HOP}",
                ),
                (
                    *shell,
                    f"ip route replace $(ip -4 route show exact {vpc_cidr} | sed 's/ src [0-9.]*//'); "
                    f"ip address del {_PUBLIC_HOP}/32 dev lo",
                ),
            ),
        ),
        confirm=lambda control: str(_PUBLIC_HOP) in control.run(location, ["ip", "-4", "route", "show"]).out,
    )


def _transit_bypasses_peering(a: LabRegion, b: LabRegion, via: LabRegion) -> Fault:
    """Add more specific routes between two regions' node subnets through a third region."""

    def transit_route(region: LabRegion, other: LabRegion) -> RunCommand:
        subnet = other.plan.node_cidr
        next_hop = f"$(ip -4 route show exact {via.plan.network} | sed 's/^[^ ]* //')"
        return RunCommand(
            router_location(region),
            ("sh", "-ec", f"ip route add {subnet} {next_hop}"),
            ("ip", "route", "del", str(subnet)),
        )

    def uses_transit(control: Control) -> bool:
        return (
            via.name
            in control.run(router_location(a), ["ip", "-4", "route", "show", "exact", str(b.plan.node_cidr)]).out
        )

    return Fault(
        name="transit-bypasses-peering",
        summary=f"traffic between {a.name} and {b.name} bypasses their peering through an appliance in {via.name}",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-008",
        steps=(
            EditRouterChain(via, "ip", "peerings", without_rule(NOT_TRANSITIVE)),
            transit_route(a, b),
            transit_route(b, a),
        ),
        confirm=uses_transit,
        follows=frozenset({"NET-UNDR-004"}),
    )


def _bgp_closed(lab: LabTopology, region: LabRegion) -> Iterator[Fault]:
    """Block new BGP connections on AWS. Security groups are stateful, so established sessions persist."""
    if lab.cloud != AWS:
        return
    yield Fault(
        name="bgp-closed-between-regions",
        summary=f"the security group of {region.name} opens the BGP port to its own nodes only",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-009",
        steps=(edit_security_group(lab, region, with_sources("bgp", str(region.plan.node_cidr))),),
        confirm=security_group_has(lab, region, rf'ip saddr {region.plan.node_cidr} tcp dport 179 .*comment "bgp"'),
        follows=frozenset({"NET-ROUTE-006", "NET-ROUTE-021"}),
    )


def _mesh_port_filtered(lab: LabTopology, region: LabRegion, other: LabRegion) -> Fault:
    """Drop only SYNs, so that the mesh keeps working over established connections."""
    node = region.nodes[0]
    port = API_SERVER_PORT if lab.cloud == AWS else region.kvstore_port
    match = f"ip saddr {other.plan.node_cidr} tcp dport {port} tcp flags & (syn | ack) == syn"
    return Fault(
        name="mesh-port-filtered",
        summary=f"{node.name} drops new connections from {other.name} to the mesh control plane",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-011",
        # Match before the NodePort's DNAT.
        steps=(drop_inbound(node, match),),
        confirm=table_is_loaded(node_location(node)),
        follows=frozenset({"MESH-CP-004", "MESH-CP-006", "MESH-CP-009", "MESH-CP-012", "MESH-CP-018"}),
    )


def _ssh_closed(node: LabNode) -> Fault:
    return Fault(
        name="admin-ssh-blocked",
        summary=f"{node.name} drops SSH from the administrator's address",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-012",
        steps=(drop_inbound(node, f"ip saddr {ADMIN_ADDRESS} tcp dport {_SSH_PORT}"),),
        confirm=table_is_loaded(node_location(node)),
        # This connection is the positive control of the exposure checks.
        follows=frozenset({"NET-UNDR-014", "NET-MTU-009", "NET-DNS-017"}),
    )


def _kubelet_filtered(node: LabNode) -> Fault:
    return Fault(
        name="kubelet-port-filtered",
        summary=f"{node.name} drops all traffic to its kubelet",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-018",
        steps=(drop_inbound(node, f"tcp dport {KUBELET_PORT}"),),
        confirm=table_is_loaded(node_location(node)),
    )


def _no_forwarding_after_a_reboot(node: LabNode) -> Fault:
    file = "/etc/sysctl.d/99-kubernetes.conf"
    return Fault(
        name="no-forwarding-after-a-reboot",
        summary=f"net.ipv4.ip_forward is not persistent on {node.name}",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-017",
        steps=(
            RunCommand(
                node_location(node),
                ("sed", "-i", "s/^net.ipv4.ip_forward/#&/", file),
                ("sed", "-i", "s/^#net.ipv4.ip_forward/net.ipv4.ip_forward/", file),
            ),
        ),
        confirm=command_succeeds(node_location(node), ("grep", "-q", "^#net.ipv4.ip_forward", file)),
    )


def _small_node(node: LabNode) -> Fault:
    path = f"/api/v1/nodes/{node.name}/status"
    return Fault(
        name="node-too-small-for-the-database",
        summary=f"{node.name} has only {_INSUFFICIENT_CPU} of allocatable CPU",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-019",
        steps=(Patch(node.region, path, {"status": {"allocatable": {"cpu": _INSUFFICIENT_CPU}}}),),
        confirm=field_equals(
            node.region, f"/api/v1/nodes/{node.name}", ("status", "allocatable", "cpu"), _INSUFFICIENT_CPU
        ),
    )


def clock_wrapper(python: str) -> str:
    """Return a script that runs a probe in the interpreter `python`, with its clock 30 s ahead."""
    return _CLOCK_OFFSET_WRAPPER.format(python=python, seconds=_SECONDS_AHEAD)


def _clock_ahead(node: LabNode) -> Fault:
    """Offset `time.time` with a wrapper for the node's Python: the lab shares the host's clock and cannot set it."""
    folder = host_tree(node.name) / "usr/local/bin"
    program = folder / "python3"
    script = clock_wrapper("/usr/bin/python3")
    return Fault(
        name="clock-ahead",
        summary=f"the clock of {node.name} is {_SECONDS_AHEAD} s ahead",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-020",
        steps=(
            RunCommand(
                node_location(node),
                ("sh", "-ec", f'mkdir -p {folder}; printf %s "$1" > {program}; chmod 755 {program}', "sh", script),
                ("rm", "-rf", str(folder)),
            ),
        ),
        confirm=_clock_is_ahead(node, str(program)),
    )


def _clock_is_ahead(node: LabNode, program: str) -> Confirm:
    args = ("-I", "-S", "-c", "import time; print(time.time())")

    def confirm(control: Control) -> bool:
        node_time = float(control.run(node_location(node), [program, *args]).out)
        return node_time - float(control.run(node_location(node), ["date", "+%s.%N"]).out) > _SECONDS_AHEAD / 2

    return confirm


def drop_inbound(node: LabNode, match: str) -> NftFilter:
    """Return a step that drops the inbound packets that an nftables expression matches."""
    return NftFilter(
        node_location(node),
        f"  chain prerouting {{ type filter hook prerouting priority -300; {match} counter drop; }}",
    )


def _tunnel_filtered(a: LabNode, b: LabNode, tunnel: Tunnel) -> Fault:
    region = a.region
    return Fault(
        name="tunnel-filtered-between-two-nodes",
        summary=f"the VPC drops only the tunnel traffic from {a.name} to {b.name}",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-010",
        steps=(
            NftFilter(
                f"{region}/vpc",
                "  chain forward { type filter hook forward priority -10; "
                f"ip saddr {a.address} ip daddr {b.address} {tunnel.nft_match} counter drop; }}",
            ),
        ),
        confirm=table_is_loaded(f"{region}/vpc"),
        follows=MESH_PATHS,
    )
