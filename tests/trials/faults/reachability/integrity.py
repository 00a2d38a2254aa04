"""Faults that let every connection succeed, but change its payload or its handshake."""

from collections.abc import Iterator

from meshproof.lab.admin import node_location
from meshproof.lab.topology import LabNode, LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import DATABASE_POD_DOWN
from tests.trials.faults.model import Fault, NftFilter
from tests.trials.faults.steps.node import chain


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults that corrupt TCP payloads or tamper with TCP handshakes, while connections still succeed.

    Some faults are on workers. Others are on control plane nodes, which the checks' bulk transfers do not use.
    """
    yield from _payloads(lab)
    yield from _handshakes(lab)


def _overwrite(node: LabNode, match: str, *, every: int) -> NftFilter:
    """Return a step that zeroes two payload bytes in every Nth large TCP packet that matches; N is `every`.

    nftables corrects the checksum, so TCP does not detect the corruption.
    """
    rule = f"{match} meta l4proto tcp meta length > 1000 numgen inc mod {every} == 0 @ih,800,16 set 0"
    return NftFilter(node_location(node), chain("forward", rule))


def _payloads(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    worker, control_plane = first.nodes[-1], third.nodes[0]
    yield Fault(
        name="payload-changed-between-regions",
        summary=f"{worker.ref} overwrites two bytes of every 20th large TCP packet to {second.name}",
        layer=Layer.ENCAPSULATION,
        requirement="NET-MTU-003",
        steps=(_overwrite(worker, f"ip daddr {second.plan.pod_cidr}", every=20),),
        follows=DATABASE_POD_DOWN | {"NET-POD-019", "NET-POD-022", "NET-MTU-010"},
        place=f"{first.name} -> {second.name}",
    )
    yield Fault(
        name="payload-changed-on-one-node",
        summary=f"{control_plane.ref} overwrites two bytes of every large TCP packet from its pods to others",
        layer=Layer.ENCAPSULATION,
        requirement="NET-POD-019",
        steps=(_overwrite(control_plane, f"ip saddr {control_plane.block}", every=1),),
        follows=frozenset({"NET-POD-022"}),
        place=f"{control_plane.ref} -> any node",
    )


def _handshakes(lab: LabTopology) -> Iterator[Fault]:
    first, second, _ = lab.regions
    node = second.nodes[0]
    rule = f"ip saddr {node.block} tcp flags & (syn | ack) == syn | ack reset tcp option window"
    yield Fault(
        name="window-scale-removed",
        summary=f"{node.ref} removes the window scale option from the SYN-ACKs of its pods",
        layer=Layer.ENCAPSULATION,
        requirement="NET-POD-019",
        steps=(NftFilter(node_location(node), chain("forward", rule)),),
        place=f"any node -> {node.ref}",
    )
    node, flow = first.nodes[1], "ip saddr . tcp sport . tcp sequence"
    seen = f"  set seen {{ typeof {flow}; flags dynamic, timeout; timeout 10s; size 65536; }}\n"
    rule = f"ip daddr {first.plan.service_cidr} tcp flags syn {flow} != @seen add @seen {{ {flow} }} counter drop"
    yield Fault(
        name="first-syn-to-services-dropped",
        summary=f"{node.ref} drops the first SYN of every connection to a ClusterIP",
        layer=Layer.POLICY,
        requirement="NET-POD-022",
        steps=(NftFilter(node_location(node), seen + chain("prerouting", rule, priority=-300)),),
        database=True,
        place=node.ref,
    )
