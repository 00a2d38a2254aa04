"""BGP session, route reflector, RIB and FIB faults on Calico (NET-ROUTE)."""

from __future__ import annotations

from analysis.core.layer import Layer
from analysis.core.plan import REFLECTOR_LABEL
from lab.calico.bird import BIRD_CONFIG
from lab.calico.birdconfig import TUNNEL_DEVICE
from lab.calico.resources import REFLECTOR_ANNOTATION
from lab.faults.expectations import BGP_DOWN, MESH_PATHS, REMOTE_DNS
from lab.faults.model import Delete, Fault, NftFilter, Patch, RunCommand
from lab.faults.steps.calico.bird import (
    BIRDCL,
    EditBirdConfig,
    RunBirdcl,
    SuspendBird,
    birdcl,
    reject_statement,
    rejects_after_restart,
    session_is,
    session_is_absent,
    session_name,
)
from lab.faults.steps.calico.topology import CALICO, EAST, OHIO, WEST
from lab.faults.steps.node import (
    WhileCordoned,
    node_location,
    route_exists,
    route_is_absent,
    table_is_loaded,
    when_cordoned,
)
from lab.faults.steps.objects import field_equals, object_is_absent
from lab.topology import LabNode

_BGP = f"{CALICO}/bgpconfigurations/default"
_FELIX = f"{CALICO}/felixconfigurations/default"
_UNALLOCATED_BLOCK = "192.168.130.0/26"
"""An unallocated block in the third region's pod CIDR."""

_EXPORT_FILTER = "filter calico_export_to_bgp_peers {"
_IMPORT_FILTER = "filter calico_next_hops {"

_TO_OHIO = f"{CALICO}/bgppeers/remote-rr-{OHIO.name}"
_TO_WEST = f"{CALICO}/bgppeers/remote-rr-{WEST.name}"

_STATIC_PROTOCOL = "static1"
"""The BIRD protocol that originates a node's blocks."""

_EAST_RR, _EAST_A, _EAST_B, _EAST_LAST = EAST.nodes
_OHIO_RR, _OHIO_A = OHIO.nodes[0], OHIO.nodes[1]
_WEST_RR, _WEST_A = WEST.nodes[0], WEST.nodes[1]


_NO_PEERING = frozenset({"NET-ROUTE-018", "MESH-CP-015"})
"""Affected when two regions do not peer and the third provides transit."""


_LEARNED = {"NET-ROUTE-016", "NET-ROUTE-018"}
"""Affected because BIRD learns and advertises routes that are added to the kernel."""


_NO_NEW_BGP = "\n".join(
    f"  chain {hook} {{ type filter hook {hook} priority -10; "
    "tcp dport 179 tcp flags & (syn | ack) == syn counter drop; }"
    for hook in ("input", "output")
)


def _advertise(prefix: str) -> EditBirdConfig:
    """Advertise a foreign prefix from a worker in the first region."""
    return EditBirdConfig(
        _EAST_A,
        append=f"protocol static planted {{ ipv4; route {prefix} blackhole; }}",
        replace=((_EXPORT_FILTER, f"{_EXPORT_FILTER}\n  if net = {prefix} then accept;"),),
    )


def _reject_import(node: LabNode, prefix: object, *, loaded: bool = True) -> EditBirdConfig:
    """Reject a prefix in a node's import filter."""
    return EditBirdConfig(
        node, replace=((_IMPORT_FILTER, f"{_IMPORT_FILTER}\n  {reject_statement(prefix)}"),), loaded=loaded
    )


FAULTS: tuple[Fault, ...] = (
    Fault(
        name="duplicate-asn",
        summary=f"{OHIO.name} uses the ASN of {EAST.name}",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-001",
        steps=(Patch(OHIO.name, _BGP, {"spec": {"asNumber": EAST.plan.as_number}}),),
        confirm=session_is(_EAST_RR, session_name(_OHIO_RR), up=False),
        follows=BGP_DOWN | {"NET-ROUTE-005", "NET-ROUTE-006"},
    ),
    Fault(
        name="full-node-mesh-on",
        summary=f"{WEST.name} has both route reflectors and the node-to-node mesh",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-002",
        steps=(Patch(WEST.name, _BGP, {"spec": {"nodeToNodeMeshEnabled": True}}),),
        confirm=lambda control: "Mesh_" in birdcl(control, _WEST_A, "show", "protocols"),
    ),
    Fault(
        name="reflector-id-used-twice",
        summary=f"the reflectors of {EAST.name} and {OHIO.name} share a cluster id",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-003",
        steps=(
            Patch(
                OHIO.name,
                f"/api/v1/nodes/{_OHIO_RR.name}",
                {"metadata": {"annotations": {REFLECTOR_ANNOTATION: EAST.plan.cluster_id}}},
            ),
        ),
        confirm=field_equals(
            OHIO.name,
            f"/api/v1/nodes/{_OHIO_RR.name}",
            ("metadata", "annotations", REFLECTOR_ANNOTATION),
            EAST.plan.cluster_id,
        ),
        follows=frozenset({"NET-ROUTE-018"}),
    ),
    Fault(
        name="reflector-unlabelled",
        summary=f"the route reflector of {OHIO.name} lacks its label, so no node peers with it",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-004",
        steps=(Patch(OHIO.name, f"/api/v1/nodes/{_OHIO_RR.name}", {"metadata": {"labels": {REFLECTOR_LABEL: None}}}),),
        confirm=session_is_absent(_OHIO_A, session_name(_OHIO_RR)),
        follows=BGP_DOWN | {"NET-ROUTE-003", "NET-ROUTE-005", "NET-ROUTE-006", "NET-ROUTE-007", "MESH-CP-016"},
    ),
    Fault(
        name="worker-session-down",
        summary=f"{_EAST_A.name} has disabled its BGP session to the route reflector",
        layer=Layer.SESSION,
        requirement="NET-ROUTE-005",
        steps=(RunBirdcl(_EAST_A, ("disable", session_name(_EAST_RR)), ("enable", session_name(_EAST_RR))),),
        confirm=route_is_absent(_EAST_A, _OHIO_A.block),
        follows=BGP_DOWN,
    ),
    Fault(
        name="reflector-lost",
        summary=f"BIRD hangs on the route reflector of {WEST.name}",
        layer=Layer.SESSION,
        requirement="NET-ROUTE-005",
        steps=(SuspendBird(_WEST_RR),),
        confirm=session_is(_WEST_A, session_name(_WEST_RR), up=False),
        follows=BGP_DOWN
        | {"NET-ROUTE-002", "NET-ROUTE-006", "NET-ROUTE-009", "NET-ROUTE-012", "NET-ROUTE-016", "MESH-CP-016"},
    ),
    Fault(
        name="reflector-peering-down",
        summary=f"the BGP session between the route reflectors of {EAST.name} and {WEST.name} is disabled",
        layer=Layer.SESSION,
        requirement="NET-ROUTE-006",
        steps=(RunBirdcl(_EAST_RR, ("disable", session_name(_WEST_RR)), ("enable", session_name(_WEST_RR))),),
        confirm=session_is(_WEST_RR, session_name(_EAST_RR), up=False),
        follows=_NO_PEERING,
    ),
    Fault(
        name="wrong-remote-as",
        summary=f"the BGPPeer for {WEST.name} in {EAST.name} has the wrong ASN",
        layer=Layer.SESSION,
        requirement="NET-ROUTE-006",
        steps=(Patch(EAST.name, _TO_WEST, {"spec": {"asNumber": 64599}}),),
        confirm=session_is(_EAST_RR, session_name(_WEST_RR), up=False),
        follows=_NO_PEERING,
    ),
    Fault(
        name="peering-deleted",
        summary=f"{OHIO.name} has lost its BGPPeer for {WEST.name}",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-006",
        steps=(Delete(OHIO.name, _TO_WEST),),
        confirm=session_is_absent(_OHIO_RR, session_name(_WEST_RR)),
        follows=_NO_PEERING | {"NET-ROUTE-007"},
    ),
    Fault(
        name="stale-peer-address",
        summary=f"the BGPPeer for {WEST.name} in {EAST.name} has a stale address",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-007",
        steps=(Patch(EAST.name, _TO_WEST, {"spec": {"peerIP": "10.2.1.99"}}),),
        confirm=session_is_absent(_EAST_RR, session_name(_WEST_RR)),
        follows=_NO_PEERING | {"NET-ROUTE-006"},
    ),
    Fault(
        name="route-withheld-from-one-node",
        summary=f"{_EAST_A.name} rejects one block of {OHIO.name}; every other node has it",
        layer=Layer.RIB,
        requirement="NET-ROUTE-008",
        steps=(_reject_import(_EAST_A, _OHIO_A.block),),
        confirm=route_is_absent(_EAST_A, _OHIO_A.block),
        follows=MESH_PATHS | {"NET-MTU-005"},
    ),
    Fault(
        name="route-unreachable",
        summary=f"{_EAST_B.name} has an unreachable route for a block of {WEST.name}",
        layer=Layer.FIB,
        requirement="NET-ROUTE-008",
        steps=(
            RunCommand(
                node_location(_EAST_B),
                ("ip", "route", "add", "unreachable", str(_WEST_A.block), "metric", "1"),
                ("ip", "route", "del", "unreachable", str(_WEST_A.block), "metric", "1"),
            ),
        ),
        confirm=route_exists(_EAST_B, _WEST_A.block),
        follows=MESH_PATHS | {"NET-ROUTE-009", "NET-ROUTE-010"} | _LEARNED,
    ),
    Fault(
        name="next-hop-is-the-reflector",
        summary=f"the route reflector of {EAST.name} uses next-hop-self towards {OHIO.name}",
        layer=Layer.RIB,
        requirement="NET-ROUTE-009",
        steps=(Patch(EAST.name, _TO_OHIO, {"spec": {"keepOriginalNextHop": False}}),),
        confirm=lambda control: (
            str(_EAST_RR.address) in birdcl(control, _OHIO_A, "show", "route", "all", str(_EAST_A.block))
        ),
        follows=frozenset({"NET-POD-007", "NET-POD-012", "NET-MTU-004"}),
    ),
    Fault(
        name="route-bypasses-tunnel",
        summary=f"{_EAST_A.name} routes a block of {OHIO.name} without encapsulation",
        layer=Layer.ENCAPSULATION,
        requirement="NET-ROUTE-010",
        steps=(
            RunCommand(
                node_location(_EAST_A),
                ("ip", "route", "add", str(_OHIO_A.block), "via", str(EAST.gateway), "metric", "1"),
                ("ip", "route", "del", str(_OHIO_A.block), "via", str(EAST.gateway), "metric", "1"),
            ),
        ),
        confirm=lambda control: (
            "eth0" in control.run(node_location(_EAST_A), ["ip", "route", "get", str(_OHIO_A.block[2])]).out
        ),
        follows=MESH_PATHS | {"NET-ROUTE-009", "NET-MTU-005"} | _LEARNED,
    ),
    Fault(
        name="service-cidr-not-advertised",
        summary=f"{OHIO.name} does not advertise its service CIDR",
        layer=Layer.RIB,
        requirement="NET-ROUTE-011",
        steps=(Patch(OHIO.name, _BGP, {"spec": {"serviceClusterIPs": []}}),),
        confirm=route_is_absent(_EAST_A, OHIO.plan.service_cidr),
        follows=REMOTE_DNS | {"NET-POD-008"},
    ),
    Fault(
        name="local-service-cidr-in-fib",
        summary=f"{_EAST_A.name} has the local service CIDR in its FIB",
        layer=Layer.FIB,
        requirement="NET-ROUTE-012",
        steps=(
            EditBirdConfig(
                _EAST_A,
                replace=((f'  if proto = "static1" && net ~ {EAST.plan.service_cidr} then reject;\n', ""),),
            ),
        ),
        confirm=route_exists(_EAST_A, EAST.plan.service_cidr),
    ),
    Fault(
        name="remote-pool-missing",
        summary=f"{EAST.name} has no IPPool for the pod CIDR of {OHIO.name}",
        layer=Layer.RIB,
        requirement="NET-ROUTE-013",
        steps=(Delete(EAST.name, f"{CALICO}/ippools/fed-ipv4-clusterb"),),
        confirm=object_is_absent(EAST.name, f"{CALICO}/ippools/fed-ipv4-clusterb"),
        follows=BGP_DOWN | {"NET-ROUTE-009", "NET-ROUTE-010", "NET-ROUTE-014"},
    ),
    Fault(
        name="remote-pool-enabled",
        summary=f"{EAST.name} may allocate addresses from the pod CIDR of {WEST.name}",
        layer=Layer.ADDRESSING,
        requirement="NET-ROUTE-013",
        steps=(Patch(EAST.name, f"{CALICO}/ippools/fed-ipv4-clusterc", {"spec": {"disabled": False}}),),
        confirm=field_equals(EAST.name, f"{CALICO}/ippools/fed-ipv4-clusterc", ("spec", "disabled"), False),
        follows=frozenset({"NET-ADDR-003", "NET-ADDR-005"}),
    ),
    Fault(
        name="nat-for-a-remote-pool",
        summary=f"{EAST.name} masquerades traffic from the pod CIDR of {WEST.name}",
        layer=Layer.POLICY,
        requirement="NET-ROUTE-014",
        steps=(Patch(EAST.name, f"{CALICO}/ippools/fed-ipv4-clusterc", {"spec": {"natOutgoing": True}}),),
        confirm=field_equals(EAST.name, f"{CALICO}/ippools/fed-ipv4-clusterc", ("spec", "natOutgoing"), True),
        follows=frozenset({"NET-ROUTE-013"}),
    ),
    Fault(
        name="tunnel-source-not-accepted",
        summary=f"Felix in {EAST.name} does not accept tunnels from {WEST.name}'s nodes",
        layer=Layer.ENCAPSULATION,
        requirement="NET-ROUTE-015",
        steps=(Patch(EAST.name, _FELIX, {"spec": {"externalNodesList": [str(OHIO.plan.node_cidr)]}}),),
        confirm=lambda control: (
            control.run(
                node_location(_WEST_A),
                ["ping", "-c", "1", "-W", "1", "-I", str(_WEST_A.tunnel_address), str(_EAST_A.tunnel_address)],
                check=False,
            ).code
            != 0
        ),
        follows=BGP_DOWN,
    ),
    Fault(
        name="default-route-exchanged",
        summary=f"{_EAST_A.name} advertises a default route",
        layer=Layer.RIB,
        requirement="NET-ROUTE-016",
        steps=(_advertise("0.0.0.0/0"),),
        confirm=lambda control: (
            "0.0.0.0/0" in birdcl(control, _EAST_RR, "show", "route", "protocol", session_name(_EAST_A))
        ),
    ),
    Fault(
        name="foreign-prefix-leaked",
        summary=f"{_EAST_A.name} advertises the unplanned prefix 203.0.113.0/24",
        layer=Layer.RIB,
        requirement="NET-ROUTE-016",
        steps=(_advertise("203.0.113.0/24"),),
        confirm=lambda control: (
            "203.0.113.0/24" in birdcl(control, _EAST_RR, "show", "route", "protocol", session_name(_EAST_A))
        ),
    ),
    Fault(
        name="more-specific-hijack",
        summary=f"{_EAST_A.name} advertises half of a block that {_OHIO_A.name} owns",
        layer=Layer.RIB,
        requirement="NET-ROUTE-016",
        steps=(_advertise(str(next(_OHIO_A.block.subnets(prefixlen_diff=1)))),),
        confirm=route_exists(_EAST_B, next(_OHIO_A.block.subnets(prefixlen_diff=1))),
        follows=MESH_PATHS
        | {"NET-POD-006", "NET-POD-008", "NET-ROUTE-008", "NET-ROUTE-009", "NET-DNS-015", "NET-POL-008", "NET-POL-009"},
    ),
    Fault(
        name="stale-route",
        summary=f"{_EAST_B.name} has a stale route to an unallocated block of {WEST.name}",
        layer=Layer.FIB,
        requirement="NET-ROUTE-016",
        steps=(
            RunCommand(
                node_location(_EAST_B),
                (
                    "ip",
                    "route",
                    "add",
                    _UNALLOCATED_BLOCK,
                    "via",
                    str(_WEST_A.tunnel_address),
                    "dev",
                    TUNNEL_DEVICE,
                    "onlink",
                ),
                ("ip", "route", "del", _UNALLOCATED_BLOCK),
            ),
        ),
        confirm=route_exists(_EAST_B, _UNALLOCATED_BLOCK),
        follows=frozenset({"NET-ROUTE-009"}),
    ),
    Fault(
        name="new-blocks-withheld",
        summary=f"the route reflector of {EAST.name} exports existing blocks but not new ones",
        layer=Layer.RIB,
        requirement="NET-ROUTE-017",
        steps=(
            EditBirdConfig(
                _EAST_RR,
                replace=(
                    (
                        _EXPORT_FILTER,
                        f"{_EXPORT_FILTER}\n  if net ~ {EAST.plan.pod_cidr} && "
                        f"!(net ~ [ {', '.join(str(node.block) for node in EAST.nodes)} ]) then reject;",
                    ),
                ),
            ),
        ),
        confirm=lambda control: "then reject" in control.run(node_location(_EAST_RR), ["cat", BIRD_CONFIG]).out,
    ),
    Fault(
        name="cordoned-node-withdrawn",
        summary=f"automation withdraws the routes of {_EAST_LAST.name} on cordon, before it is drained",
        layer=Layer.RIB,
        requirement="NET-ROUTE-017",
        steps=(
            WhileCordoned(
                _EAST_LAST,
                EAST,
                _EAST_LAST,
                lambda _: ((*BIRDCL, "disable", _STATIC_PROTOCOL), (*BIRDCL, "enable", _STATIC_PROTOCOL)),
            ),
        ),
        confirm=when_cordoned(_EAST_LAST, route_is_absent(_OHIO_A, _EAST_LAST.block)),
    ),
    Fault(
        name="agent-cannot-reconnect",
        summary=f"{_EAST_LAST.name} drops new BGP connections; the established session persists",
        layer=Layer.SESSION,
        requirement="NET-ROUTE-021",
        steps=(NftFilter(node_location(_EAST_LAST), _NO_NEW_BGP),),
        confirm=table_is_loaded(node_location(_EAST_LAST)),
        # Checks run concurrently; those after the restart observe a node without sessions.
        follows=BGP_DOWN | {"NET-ROUTE-005", "NET-ROUTE-009"},
    ),
    Fault(
        name="route-lost-on-restart",
        summary=f"{_EAST_LAST.name} rejects a block of {OHIO.name} after its next BIRD restart",
        layer=Layer.RIB,
        requirement="NET-ROUTE-021",
        steps=(_reject_import(_EAST_LAST, _OHIO_A.block, loaded=False),),
        confirm=rejects_after_restart(_EAST_LAST, _OHIO_A.block),
        # No consequences: the restart comes after all other checks of a trial.
    ),
    Fault(
        name="transit-path-preferred",
        summary=f"the route reflector of {EAST.name} prefers transit through a third cluster",
        layer=Layer.RIB,
        requirement="NET-ROUTE-018",
        steps=(
            EditBirdConfig(
                _EAST_RR,
                replace=(
                    (
                        _IMPORT_FILTER,
                        f"{_IMPORT_FILTER}\n"
                        f"  if bgp_path.len = 1 && net ~ {OHIO.plan.pod_cidr} then bgp_local_pref = 50;",
                    ),
                ),
            ),
        ),
        confirm=lambda control: (
            f"{WEST.plan.as_number} {OHIO.plan.as_number}"
            in birdcl(control, _EAST_A, "show", "route", "primary", "all", str(_OHIO_A.block))
        ),
    ),
)
