"""Routing faults on Cilium (NET-ROUTE): cluster identity, node discovery and the tunnel map."""

from __future__ import annotations

from analysis.core.layer import Layer
from lab.cilium.datapath import HOST_DEVICE, ROUTE_MTU, TUNNEL_DEVICE
from lab.cilium.keys import NODES
from lab.cilium.names import CLUSTERMESH_SECRET
from lab.faults.expectations import KVSTORE_UNREACHABLE, MESH_PATHS, POD_SNAT, REMOTE_STATE_LOST
from lab.faults.model import Create, Delete, Fault, NftFilter, Patch, RunCommand
from lab.faults.steps.cilium.components import (
    AGENT,
    KVSTORE,
    CleanUpIdentities,
    MirrorKvstore,
    RetainStaleAddresses,
    SetTunnelMapEntry,
    WithRestart,
    key_removal_commands,
    redirect_to_mirror,
    tunnel_map_has,
    tunnel_route,
)
from lab.faults.steps.cilium.topology import (
    CONFIG,
    DEPLOYMENTS,
    EASTUS,
    EUROPE,
    IDENTITIES,
    SYSTEM,
    WESTUS,
    cilium_node_path,
)
from lab.faults.steps.node import (
    WhileCordoned,
    command_succeeds,
    node_location,
    route_exists,
    table_is_loaded,
    when_cordoned,
)
from lab.faults.steps.objects import EditSecret, field_equals, object_exists, object_is_absent, secret_contains
from lab.topology import API_SERVER_PORT, LabNode

_A, _B, _C = EASTUS.nodes
_WEST_A, _WEST_B = WESTUS.nodes[0], WESTUS.nodes[1]
_REPLACED = EUROPE.nodes[1]
_OLD_ADDRESS = EUROPE.plan.node_cidr[99]
_OUTSIDE = "10.200.1.7"
_STALE_ADDRESSES = RetainStaleAddresses(EASTUS)

_DROP_KVSTORE_SYN = (
    "  chain output { type filter hook output priority -10; "
    f"tcp dport {WESTUS.kvstore_port}-{EUROPE.kvstore_port} tcp flags & (syn | ack) == syn counter drop; }}"
)


def _addresses(internal: object, node: LabNode) -> list[dict[str, str]]:
    return [
        {"type": "InternalIP", "ip": str(internal)},
        {"type": "CiliumInternalIP", "ip": str(node.tunnel_address)},
    ]


def _wrong_vtep(node: LabNode, address: object, name: str, summary: str, requirement: str, *follows: str) -> Fault:
    """Publish a wrong VTEP address in a CiliumNode."""
    return Fault(
        name=name,
        summary=summary,
        layer=Layer.RIB,
        requirement=requirement,
        steps=(Patch(node.region, cilium_node_path(node), {"spec": {"addresses": _addresses(address, node)}}),),
        confirm=tunnel_map_has(_A, node.block, f"dst {address} "),
        follows=MESH_PATHS.union(
            follows,
            {
                "NET-ROUTE-009",
                "NET-ROUTE-014",
                "NET-POD-006",
                "NET-POD-008",
                "NET-POD-010",
                "NET-POD-011",
                "NET-POD-012",
                "NET-POD-013",
                "NET-ROUTE-017",
                "NET-ROUTE-021",
                "MESH-CP-010",
                "MESH-CP-011",
                "MESH-CP-012",
                "MESH-CP-015",
                "NET-DNS-012",
                "NET-MTU-005",
                "NET-UNDR-011",
            },
        )
        - {requirement},
    )


_WITHOUT_WEST_B = MirrorKvstore(_C, WESTUS, f"{NODES}/{WESTUS.plan.cluster_name}/{_WEST_B.name}")

FAULTS: tuple[Fault, ...] = (
    Fault(
        name="cluster-id-used-twice",
        summary=f"{WESTUS.name} was installed with the cluster id of {EASTUS.name}",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-001",
        steps=(
            CleanUpIdentities(WESTUS.name),
            WithRestart(
                Patch(WESTUS.name, CONFIG, {"data": {"cluster-id": str(EASTUS.plan.cluster_id)}}),
                WESTUS.name,
                (AGENT,),
            ),
        ),
        confirm=field_equals(WESTUS.name, CONFIG, ("data", "cluster-id"), str(EASTUS.plan.cluster_id)),
        follows=REMOTE_STATE_LOST,
    ),
    Fault(
        name="cluster-name-misspelt",
        summary=f"{WESTUS.name} has the misspelt cluster name crdb-cilium-wetsus",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-001",
        steps=(
            CleanUpIdentities(WESTUS.name),
            WithRestart(
                Patch(WESTUS.name, CONFIG, {"data": {"cluster-name": "crdb-cilium-wetsus"}}), WESTUS.name, (AGENT,)
            ),
        ),
        confirm=field_equals(WESTUS.name, CONFIG, ("data", "cluster-name"), "crdb-cilium-wetsus"),
        follows=REMOTE_STATE_LOST,
    ),
    Fault(
        name="agent-reads-one-remote-only",
        summary=f"the agent on {_B.name} restarted while its traffic to the kvstore of {WESTUS.name} was dropped",
        layer=Layer.UNDERLAY,
        requirement="NET-ROUTE-006",
        steps=(
            WithRestart(
                NftFilter(
                    node_location(_B),
                    "  chain output { type filter hook output priority -10; "
                    f"tcp dport {WESTUS.kvstore_port} counter drop; }}",
                ),
                EASTUS.name,
                (AGENT,),
                node=_B,
            ),
        ),
        confirm=table_is_loaded(node_location(_B)),
        follows=REMOTE_STATE_LOST | {"NET-UNDR-011"},
    ),
    Fault(
        name="kvstore-port-outdated",
        summary=f"{EASTUS.name} has a stale NodePort for the kvstore of {WESTUS.name}",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-007",
        steps=(
            EditSecret(
                EASTUS.name,
                f"{SYSTEM}/secrets/{CLUSTERMESH_SECRET}",
                lambda values, _: {
                    str(WESTUS.plan.cluster_name): values[str(WESTUS.plan.cluster_name)].replace(
                        f":{WESTUS.kvstore_port}".encode(), b":32399"
                    )
                },
            ),
        ),
        confirm=secret_contains(
            EASTUS.name, f"{SYSTEM}/secrets/{CLUSTERMESH_SECRET}", str(WESTUS.plan.cluster_name), b":32399"
        ),
        follows=REMOTE_STATE_LOST,
    ),
    Fault(
        name="tunnel-map-entry-missing",
        summary=f"the tunnel map of {_A.name} has no entry for the pods of {_WEST_A.name}",
        layer=Layer.FIB,
        requirement="NET-ROUTE-008",
        steps=(SetTunnelMapEntry(_A, _WEST_A.block, None),),
        confirm=tunnel_map_has(_A, _WEST_A.block, None),
        follows=MESH_PATHS | {"NET-ROUTE-010", "NET-POD-012", "NET-POD-013", "NET-POD-010", "MESH-CP-015"},
    ),
    Fault(
        name="tunnel-ends-at-the-wrong-node",
        summary=f"{_A.name} tunnels traffic for pods on {_WEST_A.name} to {_WEST_B.name}",
        layer=Layer.FIB,
        requirement="NET-ROUTE-009",
        steps=(SetTunnelMapEntry(_A, _WEST_A.block, tunnel_route(_A, _WEST_B)),),
        confirm=tunnel_map_has(_A, _WEST_A.block, f"dst {_WEST_B.address} "),
        # The wrong node forwards the traffic with SNAT.
        follows=MESH_PATHS
        | {"NET-ROUTE-014", "NET-POD-004", "NET-POD-007", "NET-POD-012", "NET-POD-013", "MESH-CP-015"},
    ),
    Fault(
        name="route-bypasses-tunnel",
        summary=f"{_A.name} routes traffic for pods on {_WEST_A.name} to its gateway without encapsulation",
        layer=Layer.ENCAPSULATION,
        requirement="NET-ROUTE-010",
        steps=(
            SetTunnelMapEntry(_A, _WEST_A.block, None),
            RunCommand(
                node_location(_A),
                ("ip", "route", "replace", str(_WEST_A.block), "via", str(EASTUS.gateway), "dev", "eth0"),
                (
                    *("ip", "route", "replace", str(_WEST_A.block), "via", str(_A.tunnel_address), "dev", HOST_DEVICE),
                    *("proto", "kernel", "src", str(_A.tunnel_address), "mtu", str(ROUTE_MTU)),
                ),
            ),
        ),
        confirm=lambda control: (
            "eth0" in control.run(node_location(_A), ["ip", "route", "get", str(_WEST_A.block[9])], check=False).out
        ),
        follows=MESH_PATHS
        | {"NET-ROUTE-008", "NET-ROUTE-009", "NET-POD-012", "NET-POD-013", "NET-MTU-005", "MESH-CP-015"},
    ),
    _wrong_vtep(
        EUROPE.nodes[2],
        _OUTSIDE,
        "vtep-outside-the-mesh",
        f"the VTEP of {EUROPE.nodes[2].name} is {_OUTSIDE}, outside the mesh",
        "NET-ROUTE-015",
        "NET-ROUTE-019",
    ),
    _wrong_vtep(
        _REPLACED,
        _OLD_ADDRESS,
        "vtep-stale",
        f"{_REPLACED.name} was replaced, but its peers still tunnel to its previous address {_OLD_ADDRESS}",
        "NET-ROUTE-019",
    ),
    Fault(
        name="node-missing-from-one-agents-list",
        summary=f"the agent on {_C.name} reads a mirror of the kvstore of {WESTUS.name} that lacks {_WEST_B.name}",
        layer=Layer.RIB,
        requirement="NET-ROUTE-019",
        steps=(
            _WITHOUT_WEST_B,
            WithRestart(redirect_to_mirror(_C, WESTUS), EASTUS.name, (AGENT,), node=_C),
        ),
        confirm=tunnel_map_has(_C, _WEST_B.block, None),
        # Packets to the missing node leave unencapsulated. The mirror has no RBAC, so its clients can write.
        follows=MESH_PATHS
        | {
            "NET-ROUTE-008",
            "NET-ROUTE-010",
            "NET-POD-010",
            "NET-POD-012",
            "NET-POD-013",
            "NET-MTU-005",
            "MESH-CP-004",
            "MESH-CP-015",
        },
    ),
    Fault(
        name="identity-of-a-misspelt-cluster",
        summary=f"{WESTUS.name} has an identity with the misspelt cluster name crdb-cilium-wetsus",
        layer=Layer.RIB,
        requirement="NET-ROUTE-020",
        steps=(
            Create(
                WESTUS.name,
                IDENTITIES,
                {
                    "apiVersion": "cilium.io/v2",
                    "kind": "CiliumIdentity",
                    "metadata": {"name": str((int(str(WESTUS.plan.cluster_id)) << 16) + 60000)},
                    "security-labels": {
                        "k8s:io.cilium.k8s.policy.cluster": "crdb-cilium-wetsus",
                        "k8s:io.kubernetes.pod.namespace": "default",
                    },
                },
            ),
        ),
        confirm=object_exists(WESTUS.name, f"{IDENTITIES}/{(int(str(WESTUS.plan.cluster_id)) << 16) + 60000}"),
        follows=frozenset({"MESH-CP-003"}),
    ),
    Fault(
        name="route-to-service-cidr",
        summary=f"{_A.name} has a route to the cluster-local service CIDR {EASTUS.plan.service_cidr}",
        layer=Layer.FIB,
        requirement="NET-ROUTE-011",
        steps=(
            RunCommand(
                node_location(_A),
                ("ip", "route", "add", str(EASTUS.plan.service_cidr), "via", str(EASTUS.gateway)),
                ("ip", "route", "del", str(EASTUS.plan.service_cidr), "via", str(EASTUS.gateway)),
            ),
        ),
        confirm=route_exists(_A, EASTUS.plan.service_cidr),
    ),
    Fault(
        name="mesh-masqueraded",
        summary=f"{_B.name} masquerades all tunnelled pod traffic",
        layer=Layer.POLICY,
        requirement="NET-ROUTE-014",
        steps=(
            NftFilter(
                node_location(_B),
                "  chain postrouting { type nat hook postrouting priority 90; "
                f'oifname "{TUNNEL_DEVICE}" ip saddr {_B.block} counter snat ip to {_B.tunnel_address}; }}',
            ),
        ),
        confirm=table_is_loaded(node_location(_B)),
        follows=POD_SNAT,
    ),
    Fault(
        name="kvstore-not-deployed",
        summary=f"{EUROPE.name} has no clustermesh API server",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-004",
        steps=(Delete(EUROPE.name, f"{DEPLOYMENTS}/{KVSTORE}"),),
        confirm=object_is_absent(EUROPE.name, f"{DEPLOYMENTS}/{KVSTORE}"),
        follows=REMOTE_STATE_LOST | {"MESH-CP-001"},
    ),
    Fault(
        name="cordoned-node-withdrawn",
        summary=f"automation removes {_C.name} from the kvstore on cordon, before it is drained",
        layer=Layer.RIB,
        requirement="NET-ROUTE-017",
        steps=(
            WhileCordoned(
                _C,
                EASTUS,
                EASTUS.nodes[0],
                key_removal_commands(EASTUS, f"{NODES}/{EASTUS.plan.cluster_name}/{_C.name}"),
            ),
        ),
        confirm=when_cordoned(_C, tunnel_map_has(_WEST_A, _C.block, None)),
    ),
    Fault(
        name="stale-ipcache-entries",
        summary=f"a script restores deleted pod IPs in the kvstore of {EASTUS.name}",
        layer=Layer.RIB,
        requirement="NET-ROUTE-017",
        steps=(_STALE_ADDRESSES,),
        confirm=_STALE_ADDRESSES.is_active,
    ),
    Fault(
        name="agent-cannot-reconnect",
        summary=f"{EASTUS.nodes[-1].name} drops new connections to remote kvstores; established ones persist",
        layer=Layer.UNDERLAY,
        requirement="NET-ROUTE-021",
        steps=(NftFilter(node_location(EASTUS.nodes[-1]), _DROP_KVSTORE_SYN),),
        confirm=table_is_loaded(node_location(EASTUS.nodes[-1])),
        follows=KVSTORE_UNREACHABLE | {"NET-UNDR-011"},
    ),
    Fault(
        name="route-lost-on-restart",
        summary=f"after its next restart, the agent on {_C.name} reads a kvstore mirror that lacks {_WEST_B.name}",
        layer=Layer.RIB,
        requirement="NET-ROUTE-021",
        steps=(_WITHOUT_WEST_B, redirect_to_mirror(_C, WESTUS)),
        confirm=lambda control: (
            _WITHOUT_WEST_B.serves_new_clients(control)
            and tunnel_map_has(_C, _WEST_B.block, f"dst {_WEST_B.address} ")(control)
        ),
        # No consequences: the restart comes after all other checks of a trial.
    ),
    Fault(
        name="api-server-blocked-from-one-node",
        summary=f"{_B.name} cannot connect to the API server of its own cluster",
        layer=Layer.UNDERLAY,
        requirement="NET-ROUTE-005",
        steps=(
            NftFilter(
                node_location(_B),
                "  chain output { type filter hook output priority -10; "
                f"ip daddr {_A.address} tcp dport {API_SERVER_PORT} counter drop; }}",
            ),
        ),
        confirm=command_succeeds(
            node_location(_B),
            ("timeout", "1", "bash", "-c", f": < /dev/tcp/{_A.address}/{API_SERVER_PORT}"),
            succeeds=False,
        ),
        follows=frozenset({"MESH-CP-001", "NET-UNDR-018"}),
    ),
)
