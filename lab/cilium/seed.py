"""Build the initial Cilium objects of a lab cluster: CRDs, cilium-config, CiliumNodes and workloads.

Names and fields follow the Cilium Helm chart with Cluster Mesh enabled. `meshproof.lab.cilium.pki` builds the Secrets.
"""

from ipaddress import IPv4Address, IPv4Network

from meshproof.lab.cilium.clustermesh_apiserver import ETCD_COMMAND
from meshproof.lab.cilium.policy.seed import isolation_policy, policy_schema
from meshproof.lab.cilium.settings import FOLDER
from meshproof.lab.cluster.manifests import (
    READ,
    READ_WRITE,
    TOLERATE_ALL,
    WorkloadSpec,
    config_map,
    custom_resource_definition,
    daemon_set,
    deployment,
    host_path,
    role_with_binding,
    rule,
    service,
    service_account,
)
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import LabRegion, LabTopology

CILIUM_VERSION = "v1.19.4"
AGENT_IMAGE = f"quay.io/cilium/cilium:{CILIUM_VERSION}"
OPERATOR_IMAGE = f"quay.io/cilium/operator-generic:{CILIUM_VERSION}"
CLUSTERMESH_IMAGE = f"quay.io/cilium/clustermesh-apiserver:{CILIUM_VERSION}"
ETCD_IMAGE = f"{CLUSTERMESH_IMAGE.rpartition('/')[0]}/etcd:v3.5.1"

GROUP = "cilium.io"
NAMESPACE = "kube-system"
APISERVER = "clustermesh-apiserver"
ETCD_PORT = 2379

_CLUSTER_KINDS = {
    "ciliumbgppeeringpolicies": ("v2alpha1", "CiliumBGPPeeringPolicy"),
    "ciliumcidrgroups": ("v2alpha1", "CiliumCIDRGroup"),
    "ciliumclusterwideenvoyconfigs": ("v2", "CiliumClusterwideEnvoyConfig"),
    "ciliumclusterwidenetworkpolicies": ("v2", "CiliumClusterwideNetworkPolicy"),
    "ciliumegressgatewaypolicies": ("v2", "CiliumEgressGatewayPolicy"),
    "ciliumendpointslices": ("v2alpha1", "CiliumEndpointSlice"),
    "ciliumexternalworkloads": ("v2", "CiliumExternalWorkload"),
    "ciliumidentities": ("v2", "CiliumIdentity"),
    "ciliuml2announcementpolicies": ("v2alpha1", "CiliumL2AnnouncementPolicy"),
    "ciliumloadbalancerippools": ("v2alpha1", "CiliumLoadBalancerIPPool"),
    "ciliumnodes": ("v2", "CiliumNode"),
    "ciliumpodippools": ("v2alpha1", "CiliumPodIPPool"),
}
_NAMESPACED_KINDS = {
    "ciliumendpoints": ("v2", "CiliumEndpoint"),
    "ciliumenvoyconfigs": ("v2", "CiliumEnvoyConfig"),
    "ciliumlocalredirectpolicies": ("v2", "CiliumLocalRedirectPolicy"),
    "ciliumnetworkpolicies": ("v2", "CiliumNetworkPolicy"),
    "ciliumnodeconfigs": ("v2", "CiliumNodeConfig"),
}
_POLICIES = {"CiliumClusterwideNetworkPolicy": ("ccnp",), "CiliumNetworkPolicy": ("cnp", "ciliumnp")}
"""The policy kinds and their short names."""

_WITH_STATUS = frozenset({*_POLICIES, "CiliumNode"})
_ROLES = {
    # One process simulates the agents and clustermesh-apiserver, so it needs the permissions of both.
    "cilium": (
        rule("", ["nodes", "pods", "namespaces", "services", "configmaps", "secrets"], READ),
        rule("", ["nodes/status"], ["patch"]),
        rule("discovery.k8s.io", ["endpointslices"], READ),
        rule("networking.k8s.io", ["networkpolicies"], READ),
        rule(GROUP, ["*"], READ_WRITE),
    ),
    "cilium-operator": (rule("", ["configmaps"], READ), rule(GROUP, ["ciliumnodes", "ciliumnodes/status"], READ_WRITE)),
}


def _definitions() -> list[KubeObject]:
    """Return the CRDs of `cilium.io`."""
    return [
        custom_resource_definition(
            GROUP,
            version,
            plural,
            kind,
            namespaced=namespaced,
            status=kind in _WITH_STATUS,
            schema=policy_schema(clusterwide=not namespaced) if kind in _POLICIES else None,
            short_names=_POLICIES.get(kind, ()),
        )
        for namespaced, group in ((False, _CLUSTER_KINDS), (True, _NAMESPACED_KINDS))
        for plural, (version, kind) in group.items()
    ]


def objects(topology: LabTopology, region: LabRegion) -> list[KubeObject]:
    """Return the CRDs, RBAC, CiliumNodes with their pod CIDRs, cilium-config, policy and workloads, in order."""
    policy = isolation_policy(topology, region)
    return [
        *_definitions(),
        *(service_account(NAMESPACE, name) for name in (*_ROLES, APISERVER)),
        *(manifest for name, rules in _ROLES.items() for manifest in role_with_binding(name, (NAMESPACE, name), rules)),
        *(cilium_node(node.name, node.address, node.block, node.tunnel_address) for node in region.nodes),
        config_map(NAMESPACE, "cilium-config", settings(region)),  # with it, the operator creates missing CiliumNodes
        *([policy] if policy is not None else []),
        daemon_set(_agent(topology, region)),
        deployment(_operator()),
        _apiserver_service(region),
        deployment(_apiserver()),
    ]


def settings(region: LabRegion) -> dict[str, str]:
    """Return the data of cilium-config."""
    return {
        "agent-health-port": "9879",
        "agent-not-ready-taint-key": "node.cilium.io/agent-not-ready",
        "auto-direct-node-routes": "false",
        "cluster-id": str(region.plan.cluster_id),
        "cluster-name": str(region.plan.cluster_name),
        "cluster-pool-ipv4-cidr": str(region.plan.pod_cidr),
        "cluster-pool-ipv4-mask-size": str(region.plan.block_size),
        "clustermesh-enable-endpoint-sync": "false",
        "clustermesh-enable-mcs-api": "false",
        "cni-exclusive": "true",
        "datapath-mode": "veth",
        "debug": "false",
        "enable-bpf-masquerade": "false",
        "enable-endpoint-health-checking": "true",
        "enable-health-checking": "true",
        "enable-ipv4": "true",
        "enable-ipv4-masquerade": "true",
        "enable-ipv6": "false",
        "enable-l7-proxy": "true",
        "enable-policy": "default",
        "identity-allocation-mode": "crd",
        "ipam": "cluster-pool",
        "kube-proxy-replacement": "false",
        "max-connected-clusters": "255",
        "monitor-aggregation": "medium",
        "policy-audit-mode": "false",
        "policy-default-local-cluster": "false",
        "routing-mode": "tunnel",
        "tunnel-protocol": "vxlan",
    }


def cilium_node(
    name: str, address: IPv4Address, pod_cidr: IPv4Network | None = None, router: IPv4Address | None = None
) -> KubeObject:
    """Build a CiliumNode. `address` is its InternalIP and `router` its CiliumInternalIP."""
    addresses = [{"type": "InternalIP", "ip": str(address)}]
    if router is not None:
        addresses.append({"type": "CiliumInternalIP", "ip": str(router)})
    return {
        "apiVersion": f"{GROUP}/v2",
        "kind": "CiliumNode",
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
        "spec": {
            "addresses": addresses,
            "encryption": {},
            "health": {},
            "ingress": {},
            "ipam": {"podCIDRs": [str(pod_cidr)] if pod_cidr is not None else []},
        },
        "status": {"ipam": {"operator-status": {}}},
    }


def _agent(topology: LabTopology, region: LabRegion) -> WorkloadSpec:
    spec = {
        "containers": [
            {
                "name": "cilium-agent",
                "image": AGENT_IMAGE,
                "securityContext": {"privileged": True},
                "volumeMounts": [
                    {"name": "cilium-run", "mountPath": "/var/run/cilium"},
                    {"name": "clustermesh-secrets", "mountPath": str(FOLDER), "readOnly": True},
                ],
            }
        ],
        "hostAliases": [
            {"ip": str(node.address), "hostnames": [other.kvstore_host]}
            for other in topology.regions
            if other is not region
            for node in other.nodes
        ],
        "hostNetwork": True,
        "priorityClassName": "system-node-critical",
        "serviceAccountName": "cilium",
        "terminationGracePeriodSeconds": 1,
        "tolerations": TOLERATE_ALL,
        "volumes": [host_path("cilium-run", "/var/run/cilium"), host_path("clustermesh-secrets", str(FOLDER))],
    }
    return WorkloadSpec(NAMESPACE, "cilium", spec, {"k8s-app": "cilium"}, _labels("cilium-agent"))


def _operator() -> WorkloadSpec:
    spec = {
        "containers": [{"name": "cilium-operator", "image": OPERATOR_IMAGE}],
        "hostNetwork": True,
        "priorityClassName": "system-cluster-critical",
        "serviceAccountName": "cilium-operator",
        "terminationGracePeriodSeconds": 1,
        "tolerations": TOLERATE_ALL,
    }
    match = {"io.cilium/app": "operator", "name": "cilium-operator"}
    return WorkloadSpec(NAMESPACE, "cilium-operator", spec, match, _labels("cilium-operator"))


def _apiserver() -> WorkloadSpec:
    spec = {
        "containers": [
            {
                "name": "etcd",
                "image": ETCD_IMAGE,
                "command": list(ETCD_COMMAND),
                "ports": [{"name": "etcd", "containerPort": ETCD_PORT, "protocol": "TCP"}],
                "volumeMounts": [
                    {"name": "etcd-server-secrets", "mountPath": "/var/lib/etcd-secrets", "readOnly": True},
                    {"name": "etcd-data-dir", "mountPath": "/var/run/etcd"},
                ],
            },
            {"name": "apiserver", "image": CLUSTERMESH_IMAGE},
        ],
        "serviceAccountName": APISERVER,
        "terminationGracePeriodSeconds": 1,
        "tolerations": TOLERATE_ALL,
        "volumes": [
            {"name": "etcd-server-secrets", "secret": {"secretName": f"{APISERVER}-server-cert", "defaultMode": 0o400}},
            {"name": "etcd-data-dir", "emptyDir": {}},
        ],
    }
    return WorkloadSpec(NAMESPACE, APISERVER, spec, {"k8s-app": APISERVER}, _labels(APISERVER))


def _apiserver_service(region: LabRegion) -> KubeObject:
    port = {"port": ETCD_PORT, "protocol": "TCP", "targetPort": ETCD_PORT, "nodePort": region.kvstore_port}
    address, selector = str(region.plan.service_cidr[ETCD_PORT]), {"k8s-app": APISERVER}
    spec = {"clusterIP": address, "clusterIPs": [address], "ports": [port], "selector": selector, "type": "NodePort"}
    return service(NAMESPACE, APISERVER, selector | _labels(APISERVER), **spec)


def _labels(name: str) -> dict[str, str]:
    return {"app.kubernetes.io/name": name, "app.kubernetes.io/part-of": "cilium"}
