"""Path MTU faults on any CNI (NET-MTU): reduced link MTUs, PMTU black holes and dropped large segments."""

from collections.abc import Iterator, Sequence

from meshproof.analysis.formation.members import database_of
from meshproof.lab.admin import node_location
from meshproof.lab.topology import UNDERLAY_MTU, LabRegion, LabTopology
from meshproof.model.cni import Cni
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import ids
from tests.trials.faults.model import Confirm, Fault, NftFilter, RunCommand, Step
from tests.trials.faults.steps.cloud import router_location
from tests.trials.faults.steps.node import chain, drop_in_region, match_pod_traffic, pings
from tests.trials.faults.steps.objects import all_of
from tests.trials.faults.steps.policy import OnDatabasePod

LOW_MTU, LOW_TUNNEL_MTU = 1400, 1350
"""Reduced MTUs in bytes: enough for route exchange, too small for an encapsulated full-size pod packet."""

PERFORMANCE = frozenset({"NET-POD-012", "NET-POD-013"})
"""Latency and throughput, which fragmentation and retransmission degrade."""

_IP_ICMP_HEADER_BYTES = 28


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the path MTU faults that need no CNI-specific steps; modules `calico` and `cilium` have the others."""
    first, second, third = lab.regions
    calico = lab.cni is Cni.CALICO_BGP
    # IP-in-IP copies DF to the outer header (RFC 2003, section 3.1), so a narrow hop between nodes affects pods too.
    narrow = PERFORMANCE | (ids("NET-MTU", 2, 3) if calico else set())
    yield Fault(
        name="mtu-lowered-on-a-hop",
        summary=f"the peering of {first.name} and {third.name} has an MTU of {LOW_MTU}; PMTU discovery works",
        layer=Layer.MTU,
        requirement="NET-MTU-001",
        steps=lower_peering_mtu(first, third),
        confirm=pmtu_is_reduced(first, third),
        follows=narrow,
    )
    rule = "icmp type destination-unreachable icmp code frag-needed counter drop"
    filters = (
        NftFilter(router_location(region), chain("output", rule) + chain("forward", rule)) for region in (first, second)
    )
    yield Fault(
        name="frag-needed-filtered",
        summary=f"the peering of {first.name} and {second.name} is a PMTU black hole at {LOW_MTU} bytes (RFC 2923)",
        layer=Layer.MTU,
        requirement="NET-MTU-001",
        steps=(*lower_peering_mtu(first, second), *filters),
        confirm=pmtu_is_reduced(first, second),
        # The certificates and responses of remote control planes exceed the PMTU.
        follows=narrow | (ids("MESH-CP", 6, 18) if calico else ids("MESH-CP", 2, 3, 4, 5, 6, 8, 18)),
    )
    large = "meta l4proto tcp meta length > 1000"
    yield Fault(
        name="database-pod-mtu-lowered",
        summary=f"the node's end of the veth pair of a database pod in {third.name} has an MTU of {LOW_MTU}",
        layer=Layer.MTU,
        requirement="NET-MTU-002",
        steps=(OnDatabasePod(third, lambda pod: set_mtu(node_location(pod.node), pod.device, LOW_MTU, pod.mtu)),),
        follows=frozenset({"NET-POD-022", "NET-MTU-010"}),
        place=f"{third.name}/{database_of(lab.plan).service}-0",
    )
    yield Fault(
        name="transfers-stall",
        summary=f"nodes in {third.name} drop large TCP segments to {first.name} after 500 kB",
        layer=Layer.MTU,
        requirement="NET-MTU-003",
        steps=drop_in_region(third, f"{match_pod_traffic(third, first)} {large} quota over 500 kbytes"),
        follows=PERFORMANCE,
    )
    # Replication is exempt: if the primary is in this region, the check could not even create its database.
    from_pods = f"ip saddr {third.plan.pod_cidr} tcp sport != {database_of(lab.plan).sql_port} meta length > 1000"
    yield Fault(
        name="large-rows-throttled",
        summary=f"nodes in {third.name} police the large TCP segments of their clients at 100 kB/s",
        layer=Layer.ENCAPSULATION,
        requirement="NET-MTU-010",
        steps=drop_in_region(third, f"{from_pods} limit rate over 100 kbytes/second burst 300 kbytes"),
        follows=PERFORMANCE | {"NET-MTU-003"},
        database=True,
    )


def tunnel_mtu_too_small(region: LabRegion, steps: Sequence[Step]) -> Fault:
    """Return a `Fault` made of `steps`, which must lower the region's tunnel MTU below the pod MTU."""
    summary = f"the tunnel MTU in {region.name} is {LOW_TUNNEL_MTU}, below the pod MTU"
    return Fault("tunnel-mtu-below-pod-mtu", summary, Layer.MTU, "NET-MTU-002", tuple(steps))


def pod_mtu_too_large(region: LabRegion, step: Step, confirm: Confirm) -> Fault:
    """Return a `Fault` made of `step`, which must raise the region's pod MTU to the underlay MTU."""
    summary = f"the pod MTU in {region.name} equals the underlay MTU, ignoring the encapsulation overhead"
    follows = PERFORMANCE | {"NET-MTU-002", "NET-MTU-008"}
    return Fault(
        name="pod-mtu-too-large",
        summary=summary,
        layer=Layer.MTU,
        requirement="NET-MTU-001",
        steps=(step,),
        confirm=confirm,
        follows=follows,
    )


def pod_mtu_unequal(region: LabRegion, step: Step, confirm: Confirm) -> Fault:
    """Return a `Fault` made of `step`, which must lower the region's pod MTU below that of the other clusters."""
    summary = f"the pod MTU in {region.name} is lower than in the other clusters"
    return Fault(
        name="pod-mtu-unequal",
        summary=summary,
        layer=Layer.MTU,
        requirement="NET-MTU-008",
        steps=(step,),
        confirm=confirm,
        follows=frozenset({"NET-MTU-002"}),
    )


def set_mtu(location: str, device: str, mtu: int, original: int) -> RunCommand:
    """Return a step that sets the MTU of a device to `mtu`, and back to `original` on healing."""
    command = ("ip", "link", "set", "dev", device, "mtu")
    return RunCommand(location, (*command, str(mtu)), (*command, str(original)))


def lower_peering_mtu(a: LabRegion, b: LabRegion) -> tuple[Step, ...]:
    """Return steps that lower the MTU at both ends of a peering. Healing also flushes the nodes' PMTU caches."""
    flush = ("ip", "route", "flush", "cache")
    return (
        *(RunCommand(node_location(node), ("true",), flush) for node in (*a.nodes, *b.nodes)),
        *(set_mtu(router_location(local), remote.name, LOW_MTU, UNDERLAY_MTU) for local, remote in ((a, b), (b, a))),
    )


def pmtu_is_reduced(source: LabRegion, target: LabRegion) -> Confirm:
    """Return a condition, tested with DF pings, that the PMTU between two regions is exactly `LOW_MTU`."""
    node, address, payload = source.nodes[-1], target.nodes[-1].address, LOW_MTU - _IP_ICMP_HEADER_BYTES
    return all_of(
        pings(node, address, "-M", "do", "-s", str(payload)),
        pings(node, address, "-M", "do", "-s", str(payload + 1), succeeds=False),
    )
