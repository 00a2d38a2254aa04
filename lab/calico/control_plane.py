"""Build the manifests of Calico's control plane: Installation, Typha, kube-controllers and their RBAC.

Names follow the Tigera operator. The lab has no operator pod, aggregated API server or APIServer resource.
"""

from typing import Any

from meshproof.lab.cluster.manifests import (
    READ,
    READ_WRITE,
    TOLERATE_ALL,
    WorkloadSpec,
    deployment,
    host_path,
    role_with_binding,
    rule,
    service_account,
)
from meshproof.lab.kube.objects import KubeObject, Resource
from meshproof.lab.topology import LabRegion

NAMESPACE = "calico-system"
OPERATOR_NAMESPACE = "tigera-operator"
OPERATOR_GROUP = "operator.tigera.io"
TIGERA_STATUSES = Resource(OPERATOR_GROUP, "v1", "tigerastatuses", "TigeraStatus", namespaced=False)
CALICO_NODE = "calico-node"
TYPHA = "calico-typha"
KUBE_CONTROLLERS = "calico-kube-controllers"
FELIX_HEALTH_PORT = 9099
TYPHA_HEALTH_PORT = 9098
LOOPBACK = "127.0.0.1"
FELIX_READINESS = {"host": LOOPBACK, "path": "/readiness", "port": FELIX_HEALTH_PORT}
"""Felix's readiness probe, on the node's loopback. The agents process serves it for Felix, confd and BIRD."""

TYPHA_LOGS = "var/log/calico/typha"
"""Directory in a node's host tree with one log file per Typha pod, which that pod's container prints."""

BGP_SECRET = "bgp-secrets"  # noqa: S105 - a name
"""The only Secret that calico-node's Role may read, and so the only one that a BGPPeer can reference."""

BGP_PASSWORD_KEY = "mesh"  # noqa: S105 - a name

FEDERATION_NAMESPACE = "kube-system"
FEDERATION_ACCOUNT = "tigera-federation-remote-cluster"

_CALICO_GROUP = "crd.projectcalico.org"
_CALICO_KINDS = (
    "bgpconfigurations",
    "bgppeers",
    "clusterinformations",
    "felixconfigurations",
    "globalnetworkpolicies",
    "globalnetworksets",
    "hostendpoints",
    "ippools",
    "ipreservations",
    "networkpolicies",
    "networksets",
    "remoteclusterconfigurations",
)

CONTROLLERS_RULES = (
    rule("", ["nodes", "pods", "services"], READ),
    rule("discovery.k8s.io", ["endpointslices"], (*READ, "create", "update", "delete")),
    rule(_CALICO_GROUP, ["remoteclusterconfigurations"], READ),
)
"""Cluster-wide permissions of kube-controllers, mainly for writing the endpoints of federated services."""


def remote_cluster_name(region: str) -> str:
    """Return the name of the RemoteClusterConfiguration for a region."""
    return f"calico-cluster-{region}"


def remote_log_name(name: str) -> str:
    """Format the name of a RemoteClusterConfiguration as Typha logs it."""
    return f"RemoteClusterConfiguration({name})"


def objects(region: LabRegion, version: str) -> list[KubeObject]:
    """Return Calico's RBAC objects and the Tigera operator's Installation object. `version` is Calico's image tag."""
    return [*_rbac_objects(), _installation(region, version)]


def workloads(version: str) -> list[KubeObject]:
    """Return the Deployments of Typha and kube-controllers."""
    return [_typha(version), _kube_controllers(version)]


def _rbac_objects() -> list[KubeObject]:
    """Build the accounts, roles and bindings. The federation account may read only what a remote Typha watches."""
    node, typha, controllers = (NAMESPACE, CALICO_NODE), (NAMESPACE, TYPHA), (NAMESPACE, KUBE_CONTROLLERS)
    tigera, federation = (OPERATOR_NAMESPACE, "tigera-operator"), (FEDERATION_NAMESPACE, FEDERATION_ACCOUNT)
    dataplane = [
        rule("", ["nodes", "pods", "namespaces", "services", "serviceaccounts"], READ),
        rule("", ["pods/status", "nodes/status"], ["patch"]),
        rule("networking.k8s.io", ["networkpolicies"], READ),
        rule(_CALICO_GROUP, ["*"], READ_WRITE),
    ]
    watched = [
        rule("", ["nodes", "pods", "namespaces", "serviceaccounts", "services", "endpoints"], READ),
        rule("discovery.k8s.io", ["endpointslices"], READ),
        rule("networking.k8s.io", ["networkpolicies"], READ),
        rule(_CALICO_GROUP, _CALICO_KINDS, READ),
    ]
    operator = [
        rule("apps", ["daemonsets", "deployments"], READ),
        rule(OPERATOR_GROUP, ["tigerastatuses", "tigerastatuses/status"], (*READ, "create", "update", "patch")),
    ]
    secrets = [rule("", ["secrets"], READ)]
    return [
        *(service_account(*account) for account in (node, typha, controllers, tigera, federation)),
        *role_with_binding(CALICO_NODE, node, dataplane),
        *role_with_binding("bgp-passwords", node, [rule("", ["secrets"], READ, [BGP_SECRET])], namespace=NAMESPACE),
        *role_with_binding(TYPHA, typha, watched),
        *role_with_binding("remote-cluster-secret-access", typha, secrets, namespace=NAMESPACE),
        *role_with_binding(KUBE_CONTROLLERS, controllers, CONTROLLERS_RULES),
        *role_with_binding("remote-cluster-service-access", controllers, secrets, namespace=NAMESPACE),
        *role_with_binding("tigera-operator", tigera, operator),
        *role_with_binding(FEDERATION_ACCOUNT, federation, watched),
    ]


def _installation(region: LabRegion, version: str) -> KubeObject:
    pool = {
        "name": "default-ipv4-ippool",
        "cidr": str(region.plan.pod_cidr),
        "blockSize": region.plan.block_size,
        "encapsulation": "IPIP",
        "natOutgoing": "Enabled",
        "nodeSelector": "all()",
    }
    return {
        "apiVersion": f"{OPERATOR_GROUP}/v1",
        "kind": "Installation",
        "metadata": {"name": "default"},
        "spec": {
            "variant": "Calico",
            "cni": {"type": "Calico", "ipam": {"type": "Calico"}},
            "calicoNetwork": {"bgp": "Enabled", "linuxDataplane": "Nftables", "ipPools": [pool]},
        },
        "status": {"variant": "Calico", "calicoVersion": version},
    }


def _typha(version: str) -> KubeObject:
    pod_name = {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}
    container = {
        "name": TYPHA,
        "image": f"docker.io/calico/typha:{version}",
        "env": [pod_name],
        "readinessProbe": {"httpGet": {"path": "/readiness", "port": TYPHA_HEALTH_PORT}},
        "volumeMounts": [{"name": "logs", "mountPath": f"/{TYPHA_LOGS}"}],
    }
    spec = {"hostNetwork": True, "containers": [container], "volumes": [host_path("logs", f"/{TYPHA_LOGS}")]}
    return _deployment(TYPHA, spec)


def _kube_controllers(version: str) -> KubeObject:
    image = f"docker.io/calico/kube-controllers:{version}"
    return _deployment(KUBE_CONTROLLERS, {"containers": [{"name": KUBE_CONTROLLERS, "image": image}]})


def _deployment(name: str, spec: dict[str, Any]) -> KubeObject:
    common = {"serviceAccountName": name, "terminationGracePeriodSeconds": 1, "tolerations": TOLERATE_ALL}
    return deployment(WorkloadSpec(NAMESPACE, name, common | spec, {"k8s-app": name}))
