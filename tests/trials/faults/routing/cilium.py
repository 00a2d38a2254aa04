"""Routing faults on Cilium (NET-ROUTE): cluster identity, node discovery and the tunnel map."""

from collections.abc import Iterator

from meshproof.lab.admin import node_location
from meshproof.lab.cilium.datapath import HOST_DEVICE, ROUTE_MTU, TUNNEL_DEVICE
from meshproof.lab.cilium.keys import NODES
from meshproof.lab.cilium.settings import CLUSTERMESH_SECRET
from meshproof.lab.topology import API_SERVER_PORT, LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import KVSTORE_UNREACHABLE, MESH_PATHS, POD_SNAT, REMOTE_STATE_LOST, ids
from tests.trials.faults.model import Create, Delete, Fault, Patch, RunCommand
from tests.trials.faults.steps.cilium import (
    CILIUM_NODES,
    DEPLOYMENTS,
    IDENTITIES,
    KVSTORE,
    SYSTEM,
    CleanUpIdentities,
    SetTunnelMapEntry,
    WithRestart,
    kvstores_run_on,
    reconfigure_agents,
    tunnel_map_has,
    tunnel_route,
)
from tests.trials.faults.steps.kvstore import is_restoring, remove_key, restore_deleted
from tests.trials.faults.steps.node import (
    SYN,
    cannot_connect,
    drop_on_node,
    ip_add,
    prints,
    source_nat,
    when_cordoned,
    while_cordoned,
)
from tests.trials.faults.steps.objects import EditSecret, SecretData

_MISSPELT = "crdb-cilium-wetsus"
_MISDIRECTED = MESH_PATHS | {"NET-POD-012", "NET-POD-013", "MESH-CP-015"}
"""Affected when one tunnel map entry is wrong or missing."""

_NODE_UNREACHABLE = (
    _MISDIRECTED
    | ids("NET-ROUTE", 8, 14, 17, 19, 21)
    | ids("NET-POD", 6, 8, 10, 11)
    | ids("MESH-CP", 10, 11, 12)
    | {"NET-DNS-012", "NET-MTU-004", "NET-UNDR-011"}
)
"""Affected when all peers of a node tunnel to the wrong address."""


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the routing faults of a Cilium lab."""
    for kind in (_clusters, _tunnels, _convergence):
        yield from kind(lab)


def _clusters(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    server, worker = first.nodes[0], first.nodes[-1]
    for name, setting, value in (
        ("cluster-id-used-twice", "cluster-id", first.plan.cluster_id),
        ("cluster-name-misspelt", "cluster-name", _MISSPELT),
    ):
        yield Fault(
            name=name,
            summary=f"{second.name} was installed with the {setting} {value}",
            layer=Layer.CONTROL,
            requirement="NET-ROUTE-001",
            steps=(CleanUpIdentities(second.name), reconfigure_agents(second, setting, value)),
            follows=REMOTE_STATE_LOST,
        )
    yield Fault(
        name="kvstore-not-deployed",
        summary=f"{third.name} has no clustermesh API server",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-004",
        steps=(Delete(third.name, f"{DEPLOYMENTS}/{KVSTORE}"),),
        confirm=cannot_connect(server, third.nodes[0].address, third.kvstore_port),
        follows=REMOTE_STATE_LOST | {"MESH-CP-001"},
    )
    yield Fault(
        name="kvstore-service-missing",
        summary=f"the Service of the clustermesh API server of {third.name} was deleted",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-007",
        steps=(Delete(third.name, f"{SYSTEM}/services/{KVSTORE}"),),
        confirm=cannot_connect(server, third.nodes[0].address, third.kvstore_port),
        follows=REMOTE_STATE_LOST,
    )
    host = third.nodes[-1].name
    pinned = {"replicas": 2, "template": {"spec": {"nodeSelector": {"kubernetes.io/hostname": host}}}}
    yield Fault(
        name="kvstore-replicas-on-one-node",
        summary=f"both clustermesh-apiserver replicas of {third.name} run on {host}",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-004",
        steps=(Patch(third.name, f"{DEPLOYMENTS}/{KVSTORE}", {"spec": pinned}),),
        confirm=kvstores_run_on(third, [host, host]),
    )
    yield Fault(
        name="api-server-blocked-from-one-node",
        summary=f"{worker.name} drops new connections to the API server of its own cluster",
        layer=Layer.UNDERLAY,
        requirement="NET-ROUTE-005",
        # The kubelet keeps its connection, or the node could run no probe pod.
        steps=(drop_on_node(worker, f"ip daddr {server.address} tcp dport {API_SERVER_PORT} {SYN}", "output"),),
        confirm=cannot_connect(worker, server.address, API_SERVER_PORT),
        follows=frozenset({"MESH-CP-001", "NET-UNDR-011"}),
    )
    yield Fault(
        name="agent-reads-one-remote-only",
        summary=f"the agent on {worker.name} restarted while its traffic to the kvstore of {second.name} was dropped",
        layer=Layer.UNDERLAY,
        requirement="NET-ROUTE-006",
        steps=(
            WithRestart(drop_on_node(worker, f"tcp dport {second.kvstore_port}", "output"), first.name, node=worker),
        ),
        follows=REMOTE_STATE_LOST | {"NET-UNDR-011"},
    )

    def stale_port(values: SecretData, _admin: object) -> SecretData:
        cluster = str(second.plan.cluster_name)
        return {cluster: values[cluster].replace(f":{second.kvstore_port}".encode(), b":32399")}

    yield Fault(
        name="kvstore-port-outdated",
        summary=f"{first.name} has a stale NodePort for the kvstore of {second.name}",
        layer=Layer.CONTROL,
        requirement="NET-ROUTE-007",
        steps=(EditSecret(first.name, f"{SYSTEM}/secrets/{CLUSTERMESH_SECRET}", stale_port),),
        follows=REMOTE_STATE_LOST,
    )
    identity = {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumIdentity",
        "metadata": {"name": str((int(str(second.plan.cluster_id)) << 16) + 60000)},
        "security-labels": {
            "k8s:io.cilium.k8s.policy.cluster": _MISSPELT,
            "k8s:io.kubernetes.pod.namespace": "default",
        },
    }
    yield Fault(
        name="identity-of-a-misspelt-cluster",
        summary=f"{second.name} has an identity with the misspelt cluster name {_MISSPELT}",
        layer=Layer.RIB,
        requirement="NET-ROUTE-020",
        steps=(Create(second.name, IDENTITIES, identity),),
        follows=frozenset({"MESH-CP-003"}),
    )


def _tunnels(lab: LabTopology) -> Iterator[Fault]:
    first, second, third = lab.regions
    node, worker, remote, other = first.nodes[0], first.nodes[-1], second.nodes[0], second.nodes[-1]
    location = node_location(node)
    yield Fault(
        name="tunnel-map-entry-missing",
        summary=f"the tunnel map of {node.name} has no entry for the pods of {remote.name}",
        layer=Layer.FIB,
        requirement="NET-ROUTE-008",
        steps=(SetTunnelMapEntry(node, remote.block, None),),
        follows=_MISDIRECTED | {"NET-POD-010"},
    )
    yield Fault(
        name="tunnel-ends-at-the-wrong-node",
        summary=f"{node.name} tunnels traffic for pods on {remote.name} to {other.name}",
        layer=Layer.FIB,
        requirement="NET-ROUTE-008",
        steps=(SetTunnelMapEntry(node, remote.block, tunnel_route(node, other)),),
        # The wrong node forwards the traffic with SNAT.
        follows=_MISDIRECTED | {"NET-ROUTE-014"},
    )
    replace = f"ip route replace {remote.block} via"
    original = f"{node.tunnel_address} dev {HOST_DEVICE} proto kernel src {node.tunnel_address} mtu {ROUTE_MTU}"
    yield Fault(
        name="route-bypasses-tunnel",
        summary=f"{node.name} routes traffic for pods on {remote.name} to its gateway without encapsulation",
        layer=Layer.FIB,
        requirement="NET-ROUTE-008",
        steps=(
            SetTunnelMapEntry(node, remote.block, None),
            RunCommand(
                location, ("sh", "-c", f"{replace} {first.gateway} dev eth0"), ("sh", "-c", f"{replace} {original}")
            ),
        ),
        confirm=prints(location, ("ip", "route", "get", str(remote.block[9])), "eth0"),
        follows=_MISDIRECTED,
    )
    yield Fault(
        name="route-to-service-cidr",
        summary=f"{node.name} has a route to the cluster-local service CIDR {first.plan.service_cidr}",
        layer=Layer.FIB,
        requirement="NET-ROUTE-011",
        steps=(ip_add(location, "route", f"{first.plan.service_cidr} via {first.gateway}"),),
    )
    yield Fault(
        name="mesh-masqueraded",
        summary=f"{worker.name} masquerades all tunnelled pod traffic",
        layer=Layer.NAT,
        requirement="NET-ROUTE-014",
        steps=(
            source_nat(worker, f'oifname "{TUNNEL_DEVICE}" ip saddr {worker.block} snat ip to {worker.tunnel_address}'),
        ),
        follows=POD_SNAT,
    )
    moved = third.nodes[-1]
    for name, requirement, address, description in (
        ("vtep-outside-the-mesh", "NET-ROUTE-015", "10.200.1.7", "outside the mesh"),
        ("vtep-stale", "NET-ROUTE-019", str(third.plan.node_cidr[99]), "the address of the node that it replaced"),
    ):
        addresses = [
            {"type": "InternalIP", "ip": address},
            {"type": "CiliumInternalIP", "ip": str(moved.tunnel_address)},
        ]
        yield Fault(
            name=name,
            summary=f"the VTEP of {moved.name} is {address}, {description}",
            layer=Layer.ADDRESSING,
            requirement=requirement,
            steps=(Patch(third.name, f"{CILIUM_NODES}/{moved.name}", {"spec": {"addresses": addresses}}),),
            confirm=tunnel_map_has(node, moved.block, f"dst {address} "),
            follows=_NODE_UNREACHABLE,
        )


def _convergence(lab: LabTopology) -> Iterator[Fault]:
    """The checks drain and restart the last node of the first region, so the faults concern that node."""
    first, second, third = lab.regions
    node = first.nodes[-1]
    yield Fault(
        name="cordoned-node-withdrawn",
        summary=f"automation removes {node.name} from the kvstore on cordon, before it is drained",
        layer=Layer.RIB,
        requirement="NET-ROUTE-017",
        steps=(while_cordoned(node, first, remove_key(first, f"{NODES}/{first.plan.cluster_name}/{node.name}")),),
        confirm=when_cordoned(node, tunnel_map_has(second.nodes[0], node.block, None)),
    )
    yield Fault(
        name="stale-ipcache-entries",
        summary=f"a script restores deleted pod IPs in the kvstore of {first.name}",
        layer=Layer.RIB,
        requirement="NET-ROUTE-017",
        steps=(restore_deleted(first, "addresses"),),
        confirm=is_restoring(first),
    )
    yield Fault(
        name="agent-cannot-reconnect",
        summary=f"{node.name} drops new connections to remote kvstores; established ones persist",
        layer=Layer.UNDERLAY,
        requirement="NET-ROUTE-021",
        steps=(drop_on_node(node, f"tcp dport {second.kvstore_port}-{third.kvstore_port} {SYN}", "output"),),
        follows=KVSTORE_UNREACHABLE | {"NET-UNDR-011"},
    )
