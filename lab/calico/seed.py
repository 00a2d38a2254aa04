"""Build the initial Calico objects of a lab cluster: CRDs, IP pools, BGP peerings and workloads.

Names and fields follow the reference environment, tigera-solutions/calico-cockroachdb-service-federation.
"""

from ipaddress import IPv4Network
from string import ascii_lowercase
from typing import Any
from uuid import NAMESPACE_DNS, uuid5

from meshproof.lab.calico import control_plane
from meshproof.lab.calico.control_plane import BGP_PASSWORD_KEY, BGP_SECRET, NAMESPACE, OPERATOR_GROUP
from meshproof.lab.calico.policy import seed as policy
from meshproof.lab.calico.policy.seed import schema_of
from meshproof.lab.calico.resources import (
    ADDRESS_ANNOTATION,
    GROUP,
    IPIP_ADDRESS_ANNOTATION,
    REFLECTOR_ANNOTATION,
    block_affinity,
    cluster_object,
    empty_block,
)
from meshproof.lab.cluster.manifests import (
    TOLERATE_ALL,
    WorkloadSpec,
    custom_resource_definition,
    daemon_set,
    host_path,
    namespace,
)
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import LabNode, LabRegion, LabTopology
from meshproof.model.plan import REFLECTOR_LABEL

CALICO_VERSION = "v3.24.5"
CALICO_NODE_IMAGE = f"docker.io/calico/node:{CALICO_VERSION}"

_NAMESPACED_KINDS = {"networkpolicies": "NetworkPolicy", "networksets": "NetworkSet"}
_CLUSTER_KINDS = {
    "bgpconfigurations": "BGPConfiguration",
    "bgppeers": "BGPPeer",
    "blockaffinities": "BlockAffinity",
    "clusterinformations": "ClusterInformation",
    "felixconfigurations": "FelixConfiguration",
    "globalnetworkpolicies": "GlobalNetworkPolicy",
    "globalnetworksets": "GlobalNetworkSet",
    "hostendpoints": "HostEndpoint",
    "ipamblocks": "IPAMBlock",
    "ipamconfigs": "IPAMConfig",
    "ipamhandles": "IPAMHandle",
    "ippools": "IPPool",
    "ipreservations": "IPReservation",
    "remoteclusterconfigurations": "RemoteClusterConfiguration",
    "tiers": "Tier",
}


def _definitions() -> list[KubeObject]:
    """Return the CRDs of `crd.projectcalico.org` and `operator.tigera.io`."""
    return [
        *(
            custom_resource_definition(
                GROUP, "v1", plural, kind, namespaced=kinds is _NAMESPACED_KINDS, schema=schema_of(kind)
            )
            for kinds in (_CLUSTER_KINDS, _NAMESPACED_KINDS)
            for plural, kind in kinds.items()
        ),
        custom_resource_definition(GROUP, "v1", "caliconodestatuses", "CalicoNodeStatus", status=True),
        custom_resource_definition(OPERATOR_GROUP, "v1", "installations", "Installation"),
        custom_resource_definition(OPERATOR_GROUP, "v1", "tigerastatuses", "TigeraStatus", status=True),
    ]


def _node(topology: LabTopology, node: LabNode) -> KubeObject:
    """Build the labels and annotations that the operator and calico-node set on a Node."""
    region = topology.region(node.region)
    values = {
        ADDRESS_ANNOTATION: f"{node.address}/{region.plan.node_cidr.prefixlen}",
        IPIP_ADDRESS_ANNOTATION: str(node.tunnel_address),
    }
    if node.is_reflector:
        values[REFLECTOR_ANNOTATION] = str(region.plan.cluster_id)
    labels = {REFLECTOR_LABEL: "true"} if node.is_reflector else {}
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": {"name": node.name, "labels": labels, "annotations": values},
    }


def objects(topology: LabTopology, region: LabRegion) -> list[KubeObject]:
    """Return a cluster's CRDs, its RBAC, BGP, Felix, IPAM and policy objects, and the workloads, in creation order."""
    remotes = [remote for remote in topology.regions if remote is not region]
    plan = region.plan
    return [
        *map(namespace, (NAMESPACE, control_plane.OPERATOR_NAMESPACE)),
        *_definitions(),
        *(_node(topology, node) for node in region.nodes),
        *control_plane.objects(region, CALICO_VERSION),
        _cluster_information(topology, region),
        _bgp_configuration(region),
        _reflector_peering(),
        *(_remote_peering(remote, node) for remote in remotes for node in remote.reflectors),
        _felix_configuration(remotes),
        _pool("default-ipv4-ippool", plan.pod_cidr, blockSize=plan.block_size, natOutgoing=True),
        *(pool for remote in remotes for pool in _remote_pools(remote)),
        *(block_affinity(node.name, node.block) for node in region.nodes),
        *(_first_block(node) for node in region.nodes),
        *policy.objects(topology, region),
        _calico_node(),
        *control_plane.workloads(CALICO_VERSION),
    ]


def _calico_node() -> KubeObject:
    spec = {
        "containers": [
            {
                "name": "calico-node",
                "image": CALICO_NODE_IMAGE,
                "env": [{"name": "CALICO_NETWORKING_BACKEND", "value": "bird"}],
                "readinessProbe": {"httpGet": control_plane.FELIX_READINESS},
                "securityContext": {"privileged": True},
                "volumeMounts": [{"name": "var-run-calico", "mountPath": "/var/run/calico"}],
            }
        ],
        "hostNetwork": True,
        "priorityClassName": "system-node-critical",
        "serviceAccountName": "calico-node",
        "terminationGracePeriodSeconds": 1,
        "tolerations": TOLERATE_ALL,
        "volumes": [host_path("var-run-calico", "/var/run/calico")],
    }
    return daemon_set(WorkloadSpec(NAMESPACE, "calico-node", spec, {"k8s-app": "calico-node"}))


def _first_block(node: LabNode) -> KubeObject:
    """Build the node's first IPAMBlock, with its first IP allocated to the tunnel device."""
    block = empty_block(node.name, node.block)
    block["spec"]["allocations"][0] = 0
    block["spec"]["unallocated"].remove(0)
    secondary = {"node": node.name, "type": "ipipTunnelAddress"}
    block["spec"]["attributes"] = [{"handle_id": f"ipip-tunnel-addr-{node.name}", "secondary": secondary}]
    return block


def _cluster_letter(region: LabRegion) -> str:
    """Return the cluster's letter in the reference environment: a, b or c."""
    return ascii_lowercase[region.index]


def _pool(name: str, cidr: IPv4Network, **fields: Any) -> KubeObject:
    spec = {"cidr": str(cidr), "ipipMode": "Always", "vxlanMode": "Never", "nodeSelector": "all()", **fields}
    return cluster_object("IPPool", name, spec)


def _remote_pools(remote: LabRegion) -> tuple[KubeObject, KubeObject]:
    """Build disabled IPPools for a remote cluster's pod and service CIDRs.

    Calico then exempts traffic to these CIDRs from SNAT, but allocates no IPs from them.
    """
    letter = _cluster_letter(remote)
    return (
        _pool(f"fed-ipv4-cluster{letter}", remote.plan.pod_cidr, natOutgoing=False, disabled=True),
        _pool(f"fed-serviceips-cluster{letter}", remote.plan.service_cidr, natOutgoing=False, disabled=True),
    )


def _bgp_configuration(region: LabRegion) -> KubeObject:
    spec = {
        "asNumber": region.plan.as_number,
        "logSeverityScreen": "Info",
        "nodeToNodeMeshEnabled": False,
        "serviceClusterIPs": [{"cidr": str(region.plan.service_cidr)}],
    }
    return cluster_object("BGPConfiguration", "default", spec)


def _reflector_peering() -> KubeObject:
    spec = {"nodeSelector": "all()", "peerSelector": f"{REFLECTOR_LABEL} == 'true'", "password": _bgp_password()}
    return cluster_object("BGPPeer", "peer-with-route-reflectors", spec)


def _bgp_password() -> dict[str, Any]:
    return {"secretKeyRef": {"name": BGP_SECRET, "key": BGP_PASSWORD_KEY}}


def _remote_peering(remote: LabRegion, reflector: LabNode) -> KubeObject:
    spec = {
        "asNumber": remote.plan.as_number,
        "keepOriginalNextHop": True,
        "nodeSelector": f"{REFLECTOR_LABEL} == 'true'",
        "password": _bgp_password(),
        "peerIP": str(reflector.address),
    }
    return cluster_object("BGPPeer", f"remote-rr-{remote.name if reflector.number == 1 else reflector.name}", spec)


def _felix_configuration(remotes: list[LabRegion]) -> KubeObject:
    spec = {
        # The operator's default. Felix's own default drops traffic from pods to their node.
        "defaultEndpointToHostAction": "Accept",
        "externalNodesList": [str(remote.plan.node_cidr) for remote in remotes],
        "logSeverityScreen": "Info",
    }
    return cluster_object("FelixConfiguration", "default", spec)


def _cluster_information(topology: LabTopology, region: LabRegion) -> KubeObject:
    spec = {
        "calicoVersion": CALICO_VERSION,
        "clusterGUID": uuid5(NAMESPACE_DNS, f"{topology.name}.{region.name}").hex,
        "clusterType": "typha,kdd,k8s,operator,bgp,kubeadm",
        "datastoreReady": True,
        "variant": "Calico",
    }
    return cluster_object("ClusterInformation", "default", spec)
