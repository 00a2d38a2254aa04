"""Build the state of a sample Cilium agent: three clusters, one of them unreachable."""

from ipaddress import IPv4Address, IPv4Network

from meshproof.lab.cilium.state import (
    AgentState,
    Backend,
    ControllerState,
    EndpointEntry,
    IdentityEntry,
    IpcacheRecord,
    NodeEntry,
    NodeSource,
    RemoteState,
    ServiceEntry,
)

HEALTHY_STATUS = (
    "etcd: 1/1 connected, leases=0, lock leases=0, has-quorum=true: endpoint status checks are disabled, ID: 7"
)

EAST, WEST, NORTH = "crdb-cilium-eastus", "crdb-cilium-westus", "crdb-cilium-northeurope"
LABELS = (
    "k8s:app=demo",
    f"k8s:io.cilium.k8s.policy.cluster={EAST}",
    "k8s:io.cilium.k8s.policy.serviceaccount=default",
    "k8s:io.kubernetes.pod.namespace=default",
)


def node(cluster: str, cluster_id: int, number: int, source: NodeSource) -> NodeEntry:
    return NodeEntry(
        cluster=cluster,
        name=f"crdb-{cluster.removeprefix('crdb-cilium-')}-node{number}",
        cluster_id=cluster_id,
        address=IPv4Address(f"10.{cluster_id}.1.{3 + number}"),
        pod_cidr=IPv4Network(f"10.{9 + cluster_id}.{number - 1}.0/24"),
        router=IPv4Address(f"10.{9 + cluster_id}.{number - 1}.1"),
        source=source,
    )


def remote_ready() -> RemoteState:
    return RemoteState(
        name=WEST,
        connected=True,
        ready=True,
        status=HEALTHY_STATUS,
        cluster_id=2,
        synced=True,
        nodes=3,
        endpoints=14,
        identities=9,
    )


def remote_unreachable() -> RemoteState:
    return RemoteState(
        name=NORTH,
        connected=False,
        ready=False,
        status="Waiting for initial connection to be established",
        failures=4,
        last_error="dial tcp 10.3.1.4:32381: connect: connection refused",
    )


def agent_state() -> AgentState:
    local = node(EAST, 1, 1, NodeSource.LOCAL)
    return AgentState(
        version="1.19.1",
        cluster=EAST,
        cluster_id=1,
        node=local.name,
        settings={
            "cluster-name": EAST,
            "cluster-id": "1",
            "routing-mode": "tunnel",
            "tunnel-protocol": "vxlan",
            "kube-proxy-replacement": "false",
            "enable-ipv4-masquerade": "true",
        },
        nodes=(
            local,
            node(EAST, 1, 2, NodeSource.CUSTOM_RESOURCE),
            node(WEST, 2, 1, NodeSource.CLUSTERMESH),
        ),
        ipcache=(
            IpcacheRecord(IPv4Network("10.1.1.4/32"), 1),
            IpcacheRecord(IPv4Network("10.10.0.17/32"), 110119),
            IpcacheRecord(IPv4Network("10.11.0.17/32"), 131912, IPv4Address("10.2.1.4")),
        ),
        identities=(IdentityEntry(1, ("reserved:host",)), IdentityEntry(110119, LABELS)),
        endpoints=(
            EndpointEntry(
                namespace="default",
                pod="demo-1-1",
                address=IPv4Address("10.10.0.17"),
                identity=110119,
                labels=LABELS,
                device="lxc0123456789ab",
            ),
        ),
        services=(
            ServiceEntry(
                namespace="default",
                name="echo",
                backends=(
                    Backend(IPv4Address("10.10.0.17"), 8080, EAST),
                    Backend(IPv4Address("10.11.0.17"), 8080, WEST),
                ),
            ),
        ),
        remotes=(remote_unreachable(), remote_ready()),
        controllers=(
            ControllerState("sync-datapath"),
            ControllerState(f"remote-etcd-{NORTH}", 4, "dial tcp 10.3.1.4:32381: connect: connection refused"),
        ),
    )
