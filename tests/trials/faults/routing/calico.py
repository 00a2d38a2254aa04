"""BGP session, route reflector, RIB and FIB faults on Calico (NET-ROUTE)."""

from collections.abc import Iterator

from meshproof.lab.admin import in_node, node_location
from meshproof.lab.calico.birdconfig import IPIP_DEVICE
from meshproof.lab.calico.resources import REFLECTOR_ANNOTATION
from meshproof.lab.topology import LabNode, LabTopology
from meshproof.model.layer import Layer
from meshproof.model.plan import REFLECTOR_LABEL
from tests.trials.faults.expectations import BGP_DOWN, MESH_PATHS, PATH_QUALITY, REMOTE_DNS, ids
from tests.trials.faults.model import Delete, Fault, NftFilter, Patch
from tests.trials.faults.steps.calico import (
    BGP_CONFIGURATION,
    BIRDCL,
    CALICO,
    FELIX_CONFIGURATION,
    LOCAL_POOL,
    AwaitBirdUptime,
    EditBirdConfig,
    bird_shows,
    disable_session,
    reject_statement,
    rejects_after_restart,
    restart_session_every,
    session_is_down,
    session_name,
)
from tests.trials.faults.steps.node import (
    SYN,
    chain,
    drop_on_node,
    ip_add,
    node_path,
    pings,
    prints,
    route_exists,
    route_is_absent,
    when_cordoned,
    while_cordoned,
)

_EXPORT_FILTER = "filter calico_export_to_bgp_peers {"
_IMPORT_FILTER = "filter calico_next_hops {"

_STATIC_PROTOCOL = "static1"
"""The BIRD protocol that originates a node's blocks."""

_NO_PEERING = frozenset({"NET-ROUTE-018", "MESH-CP-015"})
"""Affected when two regions do not peer and the third provides transit."""

_LEARNED = frozenset({"NET-ROUTE-016", "NET-ROUTE-018"})
"""Affected because BIRD learns and advertises routes that are added to the kernel."""


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the routing faults of a Calico lab. A region's first node is its route reflector."""
    for kind in (_sessions, _routes, _pools, _convergence):
        yield from kind(lab)


def _add_to_filter(
    node: LabNode, header: str, statement: str, *, append: str = "", loaded: bool = True
) -> EditBirdConfig:
    return EditBirdConfig(node, append, replace=((header, f"{header}\n  {statement}"),), loaded=loaded)


def _advertise(node: LabNode, prefix: object) -> EditBirdConfig:
    route = f"protocol static static_planted {{ ipv4; route {prefix} blackhole; }}"
    return _add_to_filter(node, _EXPORT_FILTER, f"if net = {prefix} then accept;", append=route)


def _sessions(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    reflector, worker = first.nodes[0], first.nodes[-1]
    yield Fault(
        name="duplicate-asn",
        summary=f"{second.name} uses the ASN of {first.name}",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-001",
        steps=(Patch(second.name, BGP_CONFIGURATION, {"spec": {"asNumber": first.plan.as_number}}),),
        confirm=session_is_down(reflector, second.nodes[0]),
        follows=BGP_DOWN | {"NET-ROUTE-005", "NET-ROUTE-006"},
    )
    yield Fault(
        name="full-node-mesh-on",
        summary=f"{third.name} has both route reflectors and the node-to-node mesh",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-002",
        steps=(Patch(third.name, BGP_CONFIGURATION, {"spec": {"nodeToNodeMeshEnabled": True}}),),
    )
    same_id = {"metadata": {"annotations": {REFLECTOR_ANNOTATION: first.plan.cluster_id}}}
    yield Fault(
        name="reflector-id-used-twice",
        summary=f"the reflector of {second.name} has the cluster id that is planned for {first.name}",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-003",
        steps=(Patch(second.name, node_path(second.nodes[0]), same_id),),
        follows=frozenset({"NET-ROUTE-018"}),
    )
    yield Fault(
        name="reflector-unlabelled",
        summary=f"the route reflector of {second.name} lacks its label, so no node peers with it",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-004",
        steps=(Patch(second.name, node_path(second.nodes[0]), {"metadata": {"labels": {REFLECTOR_LABEL: None}}}),),
        confirm=session_is_down(second.nodes[-1], second.nodes[0]),
        follows=BGP_DOWN | ids("NET-ROUTE", 3, 5, 6, 7) | {"NET-UNDR-011"},
    )
    yield Fault(
        name="worker-session-down",
        summary=f"{worker.name} has disabled its BGP session to the route reflector",
        layer=Layer.SESSION,
        requirement="NET-ROUTE-005",
        steps=(disable_session(worker, reflector),),
        confirm=route_is_absent(worker, second.nodes[-1].block),
        follows=BGP_DOWN,
    )
    yield Fault(
        name="worker-session-flaps",
        summary=f"the BGP session of {worker.name} is restarted every 25 s",
        layer=Layer.SESSION,
        requirement="NET-ROUTE-005",
        steps=(
            AwaitBirdUptime(worker),
            AwaitBirdUptime(reflector),
            restart_session_every(worker, reflector, seconds=25),
        ),
        follows=BGP_DOWN | PATH_QUALITY | {"NET-POD-023"},
        place=f"{worker.name} -> {reflector.name} ({reflector.address})",
    )
    yield Fault(
        name="new-bgp-connections-dropped",
        summary=f"{reflector.name} drops new BGP connections from {second.name}; the established session persists",
        layer=Layer.UNDERLAY,
        requirement="NET-UNDR-011",
        steps=(drop_on_node(reflector, f"ip saddr {second.plan.node_cidr} tcp dport 179 {SYN}", "input"),),
        place=f"{second.nodes[0].name} -> {reflector.name} (bgp, 179)",
    )
    peer = f"{CALICO}/bgppeers/remote-rr-{third.name}"
    wrong_asn = Patch(first.name, peer, {"spec": {"asNumber": 64599}})
    stale_ip = Patch(first.name, peer, {"spec": {"peerIP": str(third.plan.node_cidr[99])}})
    for name, layer, requirement, step, description in (
        (
            "reflector-peering-down",
            Layer.SESSION,
            "NET-ROUTE-006",
            disable_session(reflector, third.nodes[0]),
            "is disabled",
        ),
        ("wrong-remote-as", Layer.SESSION, "NET-ROUTE-006", wrong_asn, "has the wrong ASN"),
        ("peering-deleted", Layer.CONTROL, "NET-ROUTE-006", Delete(first.name, peer), "has lost its BGPPeer"),
        ("stale-peer-address", Layer.CONTROL, "NET-ROUTE-007", stale_ip, "has a stale address"),
    ):
        yield Fault(
            name=name,
            summary=f"the BGP session from {first.name} to {third.name} {description}",
            layer=layer,
            requirement=requirement,
            steps=(step,),
            confirm=session_is_down(reflector, third.nodes[0]),
            follows=_NO_PEERING | (ids("NET-ROUTE", 6, 7) if layer is Layer.CONTROL else set()),
        )


def _routes(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    reflector, worker, remote = first.nodes[0], first.nodes[-1], second.nodes[-1]
    location = node_location(worker)
    yield Fault(
        name="route-withheld-from-one-node",
        summary=f"{worker.name} rejects one block of {second.name}; every other node has it",
        layer=Layer.RIB,
        requirement="NET-ROUTE-008",
        steps=(_add_to_filter(worker, _IMPORT_FILTER, reject_statement(remote.block)),),
        confirm=route_is_absent(worker, remote.block),
        follows=MESH_PATHS,
    )
    yield Fault(
        name="route-unreachable",
        summary=f"{worker.name} has an unreachable route for a block of {third.name}",
        layer=Layer.FIB,
        requirement="NET-ROUTE-008",
        steps=(ip_add(location, "route", f"unreachable {third.nodes[-1].block} metric 1"),),
        follows=MESH_PATHS | _LEARNED,
    )
    yield Fault(
        name="next-hop-is-the-reflector",
        summary=f"the route reflector of {first.name} uses next-hop-self towards {second.name}",
        layer=Layer.RIB,
        requirement="NET-ROUTE-008",
        steps=(
            Patch(first.name, f"{CALICO}/bgppeers/remote-rr-{second.name}", {"spec": {"keepOriginalNextHop": False}}),
        ),
        confirm=bird_shows(remote, f"route all {worker.block}", str(reflector.address)),
        follows=MESH_PATHS | {"NET-POD-012"},  # only one direction passes the reflector's stateful rules
    )
    yield Fault(
        name="route-bypasses-tunnel",
        summary=f"{worker.name} routes a block of {second.name} without encapsulation",
        layer=Layer.FIB,
        requirement="NET-ROUTE-008",
        steps=(ip_add(location, "route", f"{remote.block} via {first.gateway} metric 1"),),
        confirm=prints(location, ("ip", "route", "get", str(remote.block[2])), "eth0"),
        follows=MESH_PATHS | _LEARNED,
    )
    yield Fault(
        name="service-cidr-not-advertised",
        summary=f"{second.name} does not advertise its service CIDR",
        layer=Layer.RIB,
        requirement="NET-ROUTE-011",
        steps=(Patch(second.name, BGP_CONFIGURATION, {"spec": {"serviceClusterIPs": []}}),),
        confirm=route_is_absent(worker, second.plan.service_cidr),
        follows=REMOTE_DNS | {"NET-POD-008"},
    )
    not_in_kernel = f'  if proto = "{_STATIC_PROTOCOL}" && net ~ {first.plan.service_cidr} then reject;\n'
    yield Fault(
        name="local-service-cidr-in-fib",
        summary=f"{worker.name} has the local service CIDR in its FIB",
        layer=Layer.FIB,
        requirement="NET-ROUTE-011",
        steps=(EditBirdConfig(worker, replace=((not_in_kernel, ""),)),),
        confirm=route_exists(worker, first.plan.service_cidr),
    )
    hijacked = MESH_PATHS | ids("NET-POD", 6, 8) | ids("NET-ROUTE", 8) | ids("NET-POL", 5, 9) | {"NET-DNS-015"}
    for name, prefix, description, follows in (
        ("default-route-exchanged", "0.0.0.0/0", "a default route", frozenset[str]()),
        ("foreign-prefix-leaked", "203.0.113.0/24", "an unplanned prefix", frozenset[str]()),
        ("more-specific-hijack", str(next(remote.block.subnets())), f"half of a block of {remote.name}", hijacked),
    ):
        yield Fault(
            name=name,
            summary=f"{worker.name} advertises {description}",
            layer=Layer.RIB,
            requirement="NET-ROUTE-016",
            steps=(_advertise(worker, prefix),),
            confirm=bird_shows(reflector, f"route protocol {session_name(worker)}", prefix),
            follows=follows,
        )
    unallocated = f"{third.plan.pod_cidr[40 * 256]}/{third.plan.block_size}"
    yield Fault(
        name="stale-route",
        summary=f"{worker.name} has a stale route to an unallocated block of {third.name}",
        layer=Layer.FIB,
        requirement="NET-ROUTE-016",
        steps=(ip_add(location, "route", f"{unallocated} via {third.nodes[-1].address} dev {IPIP_DEVICE} onlink"),),
        follows=frozenset({"NET-ROUTE-008"}),
    )
    demote_direct = f"if bgp_path.len = 1 && net ~ {second.plan.pod_cidr} then bgp_local_pref = 50;"
    yield Fault(
        name="transit-path-preferred",
        summary=f"the route reflector of {first.name} prefers transit through a third cluster",
        layer=Layer.RIB,
        requirement="NET-ROUTE-018",
        steps=(_add_to_filter(reflector, _IMPORT_FILTER, demote_direct),),
        confirm=bird_shows(
            worker, f"route primary all {remote.block}", f"{third.plan.as_number} {second.plan.as_number}"
        ),
    )


def _pools(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    second_pool, third_pool = (f"{CALICO}/ippools/fed-ipv4-cluster{letter}" for letter in "bc")
    yield Fault(
        name="remote-pool-missing",
        summary=f"{first.name} has no IPPool for the pod CIDR of {second.name}",
        layer=Layer.RIB,
        requirement="NET-ROUTE-013",
        steps=(Delete(first.name, second_pool),),
        follows=BGP_DOWN | {"NET-ROUTE-008", "NET-ROUTE-014"},
    )
    yield Fault(
        name="pool-not-exported",
        summary=f"the IPPool of {second.name} has disableBGPExport",
        layer=Layer.RIB,
        requirement="NET-ROUTE-008",
        steps=(Patch(second.name, LOCAL_POOL, {"spec": {"disableBGPExport": True}}),),
        confirm=route_is_absent(first.nodes[-1], second.nodes[-1].block),
        follows=BGP_DOWN,
    )
    yield Fault(
        name="remote-pool-enabled",
        summary=f"{first.name} may allocate addresses from the pod CIDR of {third.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ROUTE-013",
        steps=(Patch(first.name, third_pool, {"spec": {"disabled": False}}),),
        follows=frozenset({"NET-ADDR-005"}),
    )
    yield Fault(
        name="nat-for-a-remote-pool",
        summary=f"{first.name} masquerades traffic from the pod CIDR of {third.name}",
        layer=Layer.NAT,
        requirement="NET-ROUTE-014",
        steps=(Patch(first.name, third_pool, {"spec": {"natOutgoing": True}}),),
        follows=frozenset({"NET-ROUTE-013"}),
    )
    sender = third.nodes[-1]
    yield Fault(
        name="tunnel-source-not-accepted",
        summary=f"Felix in {first.name} does not accept tunnels from {third.name}'s nodes",
        layer=Layer.ENCAPSULATION,
        requirement="NET-ROUTE-015",
        steps=(Patch(first.name, FELIX_CONFIGURATION, {"spec": {"externalNodesList": [str(second.plan.node_cidr)]}}),),
        confirm=pings(sender, first.nodes[-1].tunnel_address, "-I", str(sender.tunnel_address), succeeds=False),
        follows=BGP_DOWN,
    )


def _convergence(lab: LabTopology) -> Iterator[Fault]:
    """The checks drain and restart the last node of the first region, so the faults concern that node."""
    region, remote = lab.regions[0], lab.regions[1].nodes[-1]
    node, blocks = region.nodes[-1], ", ".join(str(node.block) for node in region.nodes)
    only_known = f"if net ~ {region.plan.pod_cidr} && !(net ~ [ {blocks} ]) then reject;"
    yield Fault(
        name="new-blocks-withheld",
        summary=f"the route reflector of {region.name} exports existing blocks but not new ones",
        layer=Layer.RIB,
        requirement="NET-ROUTE-017",
        steps=(_add_to_filter(region.nodes[0], _EXPORT_FILTER, only_known),),
    )
    withdraw, announce = (in_node(node, *BIRDCL, action, _STATIC_PROTOCOL) for action in ("disable", "enable"))
    yield Fault(
        name="cordoned-node-withdrawn",
        summary=f"automation withdraws the routes of {node.name} on cordon, before it is drained",
        layer=Layer.RIB,
        requirement="NET-ROUTE-017",
        steps=(while_cordoned(node, region, lambda _: (withdraw, announce)),),
        confirm=when_cordoned(node, route_is_absent(remote, node.block)),
    )
    no_new_sessions = "".join(chain(hook, f"tcp dport 179 {SYN} counter drop") for hook in ("input", "output"))
    yield Fault(
        name="agent-cannot-reconnect",
        summary=f"{node.name} drops new BGP connections; the established session persists",
        layer=Layer.SESSION,
        requirement="NET-ROUTE-021",
        steps=(NftFilter(node_location(node), no_new_sessions),),
        # Checks run concurrently; those after the restart observe a node without sessions.
        follows=BGP_DOWN | {"NET-ROUTE-005", "NET-ROUTE-008"},
    )
    yield Fault(
        name="route-lost-on-restart",
        summary=f"{node.name} rejects a block of {remote.region} after its next BIRD restart",
        layer=Layer.RIB,
        requirement="NET-ROUTE-021",
        steps=(_add_to_filter(node, _IMPORT_FILTER, reject_statement(remote.block), loaded=False),),
        confirm=rejects_after_restart(node, remote.block),
        # No consequences: the restart comes after all other checks of a trial.
    )
