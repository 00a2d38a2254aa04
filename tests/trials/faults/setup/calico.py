"""Calico's steps of the set-up, each left out or mistyped in one region."""

from collections.abc import Iterator

from meshproof.lab.calico.resources import REFLECTOR_ANNOTATION
from meshproof.lab.topology import LabTopology
from meshproof.model.plan import REFLECTOR_LABEL
from meshproof.model.setup import SetupStep
from tests.trials.faults.model import Delete, Fault, Patch, Step
from tests.trials.faults.steps.calico import (
    BGP_CONFIGURATION,
    CALICO,
    FELIX_CONFIGURATION,
    restart_sessions,
    session_is_down,
)
from tests.trials.faults.steps.cloud import edit_security_group, with_sources
from tests.trials.faults.steps.node import node_path, route_is_absent
from tests.trials.faults.steps.setup import left_out


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults in Calico's set-up. A region's first node is its route reflector."""
    yield from _sessions(lab)
    yield from _routes(lab)


def _sessions(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    is_down = session_is_down(first.nodes[0], third.nodes[0])
    # A stateful rule that is missing at one end is not enough: that end opens the session itself.
    closed = [
        edit_security_group(lab, region, with_sources("bgp", str(region.plan.node_cidr))) for region in (first, third)
    ]
    rule = f"allow TCP 179 .*from {third.plan.node_cidr} to {first.plan.node_cidr}"
    steps: tuple[Step, ...] = (*closed, *restart_sessions(first, third))
    yield left_out("bgp-firewall", SetupStep.BGP_FIREWALL, steps, rule, confirm=is_down)

    unnumbered = Delete(third.name, BGP_CONFIGURATION)
    names = third.name, f"asNumber: {third.plan.as_number}"
    yield left_out("as-number", SetupStep.AS_NUMBERS, (unnumbered,), *names, confirm=is_down)

    peer = f"{CALICO}/bgppeers/remote-rr-{third.name}"
    mistyped = Patch(first.name, peer, {"spec": {"asNumber": 64599}})
    names = f"remote-rr-{third.name} in {first.name}", f"asNumber: {third.plan.as_number}"
    yield left_out("peer-as-number", SetupStep.AS_NUMBERS, (mistyped,), *names, confirm=is_down)

    plain = {"labels": {REFLECTOR_LABEL: None}, "annotations": {REFLECTOR_ANNOTATION: None}}
    demoted = Patch(third.name, node_path(third.nodes[0]), {"metadata": plain})
    yield left_out("reflectors", SetupStep.ROUTE_REFLECTORS, (demoted,), third.nodes[0].name, confirm=is_down)

    unpeered = tuple(Delete(first.name, f"{CALICO}/bgppeers/remote-rr-{region.name}") for region in (second, third))
    yield left_out("bgp-peers", SetupStep.BGP_PEERS, unpeered, f"Give {first.name} a BGPPeer", confirm=is_down)

    mistyped = Patch(first.name, peer, {"spec": {"peerIP": str(third.plan.node_cidr[99])}})
    names = first.name, str(third.nodes[0].address)
    yield left_out("peer-address", SetupStep.BGP_PEERS, (mistyped,), *names, confirm=is_down)


def _routes(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    worker = first.nodes[-1]
    pools = (f"{CALICO}/ippools/fed-{kind}-cluster{letter}" for kind in ("ipv4", "serviceips") for letter in "bc")
    steps = tuple(Delete(first.name, pool) for pool in pools)
    is_unrouted = route_is_absent(worker, third.nodes[-1].block)
    yield left_out("ip-pools", SetupStep.IP_POOLS, steps, f"IPPool for .* in {first.name}", confirm=is_unrouted)

    silent = Patch(second.name, BGP_CONFIGURATION, {"spec": {"serviceClusterIPs": []}})
    is_unrouted = route_is_absent(worker, second.plan.service_cidr)
    name = f"Add {second.plan.service_cidr} to `serviceClusterIPs`"
    yield left_out("service-cidr", SetupStep.SERVICE_CIDRS, (silent,), name, confirm=is_unrouted)

    closed = Patch(first.name, FELIX_CONFIGURATION, {"spec": {"externalNodesList": []}})
    yield left_out("external-nodes", SetupStep.TUNNEL_FIREWALL, (closed,), f"externalNodesList.* of {first.name}")
