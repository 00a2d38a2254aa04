"""The addresses and API objects of a cluster whose nodes each run 20 pods."""

import hashlib
import uuid
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from meshproof.kube.objects import KubeObject

HOST = "10.0.0.1"
"""The address of all servers, and the gateway of all pods. Its /14 holds the nodes' addresses."""

NODE_NUMBER = "lab.meshproof/number"
DNS_NODES, DNS_HOST = (0, 1), 53
REPLICAS, TEAMS = 19, 50
_CREATED = "2026-01-01T00:00:00Z"


@dataclass(frozen=True)
class Region:
    """One cluster. Its `number`, from 1, selects its CIDRs and ports."""

    number: int
    name: str

    @property
    def pod_cidr(self) -> str:
        """The cluster's pod CIDR, a /14 with room for 1,024 nodes."""
        return f"10.{60 + 4 * self.number}.0.0/14"

    @property
    def api_port(self) -> int:
        """The API server's own port."""
        return 7000 + self.number

    @property
    def distant_api_port(self) -> int:
        """The port of the relay that forwards to the API server with an added delay."""
        return 6000 + self.number

    @property
    def kubelet_port(self) -> int:
        """The port of every node's kubelet."""
        return 10250 + self.number

    @property
    def dns_address(self) -> str:
        """The ClusterIP of kube-dns."""
        return self.service_address(10)

    def service_address(self, index: int) -> str:
        """Return the address with this index in the region's Service CIDR, which is a /16."""
        return f"172.{20 + self.number}.{index // 250}.{index % 250}"

    def node_name(self, node: int) -> str:
        """Return the AWS-style name of a node, by its number from 0. It is as long as real names are."""
        return f"ip-{self.node_address(node).replace('.', '-')}.{self.name}.compute.internal"

    def node_address(self, node: int) -> str:
        """Return the InternalIP of a node, by its number from 0."""
        return f"10.{self.number}.{node // 250}.{node % 250 + 4}"

    def pod_address(self, node: int, host: int) -> str:
        """Return the address that ends in `host` in the pod CIDR (a /24) of the node with this number."""
        return f"10.{60 + 4 * self.number + node // 256}.{node % 256}.{host}"


REGIONS = (Region(1, "north"), Region(2, "south"), Region(3, "west"))


def cluster_objects(region: Region, nodes: int) -> Iterator[KubeObject]:
    """Yield a cluster's API objects: nodes, namespaces, kube-proxy, CoreDNS, and as many applications as nodes."""
    yield from (_node(region, node) for node in range(nodes))
    for name in ("kube-system", region.name, *(f"team-{team}" for team in range(min(nodes, TEAMS)))):
        yield _object("Namespace", "", name, status={"phase": "Active"})
    yield from _kube_proxy(region, nodes)
    yield from _coredns(region)
    for app in range(nodes):
        yield from _application(region, app, nodes)


def corefile(region: Region, kubeconfig: str = "") -> str:
    """Return a Corefile that forwards the other regions' zones. A server outside a pod needs the `kubeconfig`."""
    access = f"  kubeconfig {kubeconfig} {region.name}\n" if kubeconfig else ""
    kubernetes = f"kubernetes cluster.local in-addr.arpa {{\n  pods insecure\n{access} }}"
    zones = (
        f"{other.name}.svc.cluster.local:53 {{\n cache 30\n forward . {other.dns_address} {{\n  force_tcp\n }}\n}}\n"
        for other in REGIONS
        if other != region
    )
    return f".:53 {{\n errors\n ready\n {kubernetes}\n cache 30\n reload\n}}\n" + "".join(zones)


def running_status(spec: KubeObject, address: str, node_address: str, since: str = _CREATED) -> KubeObject:
    """Return the `status` of a pod that has been running and ready since the timestamp `since`."""
    conditions = ("PodScheduled", "Initialized", "PodReadyToStartContainers", "ContainersReady", "Ready")
    containers = [
        {
            "name": container["name"],
            "image": container["image"],
            "imageID": f"sha256:{_digest(container['image'])}",
            "containerID": f"containerd://{_digest(address, container['name'])}",
            "ready": True,
            "started": True,
            "restartCount": 0,
            "state": {"running": {"startedAt": since}},
        }
        for container in spec["containers"]
    ]
    return {
        "phase": "Running",
        "podIP": address,
        "podIPs": [{"ip": address}],
        "hostIP": node_address,
        "startTime": since,
        "conditions": [{"type": condition, "status": "True", "lastTransitionTime": since} for condition in conditions],
        "containerStatuses": containers,
    }


def _digest(*values: object) -> str:
    return hashlib.sha256(repr(values).encode()).hexdigest()


def _object(kind: str, namespace: str, name: str, metadata: KubeObject | None = None, **fields: Any) -> KubeObject:
    identity = {"name": name, "uid": str(uuid.uuid4()), "creationTimestamp": _CREATED}
    scope = {"namespace": namespace} if namespace else {}
    return {"apiVersion": "v1", "kind": kind, "metadata": identity | scope | (metadata or {}), **fields}


def _node(region: Region, node: int) -> KubeObject:
    name, block = region.node_name(node), f"{region.pod_address(node, 0)}/24"
    labels = {
        "kubernetes.io/os": "linux",
        "kubernetes.io/hostname": name,
        "topology.kubernetes.io/region": region.name,
        "topology.kubernetes.io/zone": region.name + "abc"[node % 3],
        NODE_NUMBER: str(node),
    }
    capacity = {"cpu": "16", "memory": "64Gi", "pods": "110"}
    status = {
        "addresses": [{"type": "InternalIP", "address": region.node_address(node)}],
        "capacity": capacity,
        "allocatable": capacity,
        "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady", "lastTransitionTime": _CREATED}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": region.kubelet_port}},
        "nodeInfo": {"kubeletVersion": "v1.34.3", "kernelVersion": "6.12.0", "operatingSystem": "linux"},
        "images": [{"names": [f"app-{n}@sha256:{_digest(n)}", f"app-{n}:1"], "sizeBytes": 10**8} for n in range(40)],
    }
    return _object("Node", "", name, {"labels": labels}, spec={"podCIDR": block, "podCIDRs": [block]}, status=status)


def _kube_proxy(region: Region, nodes: int) -> Iterator[KubeObject]:
    command = ["kube-proxy", f"--cluster-cidr={region.pod_cidr}"]
    spec = {"hostNetwork": True, "containers": [{"name": "kube-proxy", "image": "kube-proxy:1", "command": command}]}
    owner = _controller("DaemonSet", "kube-system", "kube-proxy", {"k8s-app": "kube-proxy"}, spec)
    yield from _with_pods(region, owner, ((node, region.node_address(node)) for node in range(nodes)))


def _coredns(region: Region) -> Iterator[KubeObject]:
    labels = {"k8s-app": "kube-dns"}
    server = {
        "name": "coredns",
        "image": "coredns:1.8.4",
        "args": ["-conf", "/etc/coredns/Corefile"],
        "volumeMounts": [{"name": "config", "mountPath": "/etc/coredns"}],
    }
    spec = {"containers": [server], "volumes": [{"name": "config", "configMap": {"name": "coredns"}}]}
    owner = _controller("ReplicaSet", "kube-system", "coredns-5d7", labels, spec)
    yield from _with_pods(region, owner, ((node, region.pod_address(node, DNS_HOST)) for node in DNS_NODES))
    yield _object("ConfigMap", "kube-system", "coredns", data={"Corefile": corefile(region)})
    ports = [{"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53}]
    service = {"selector": labels, "clusterIP": region.dns_address, "ports": ports}
    yield _object("Service", "kube-system", "kube-dns", {"labels": labels}, spec=service)


def _application(region: Region, app: int, nodes: int) -> Iterator[KubeObject]:
    containers = [
        {
            "name": name,
            "image": f"{name}-{app}:1",
            "ports": [{"name": name, "containerPort": port}],
            "env": [{"name": f"SETTING_{n}", "value": _digest(app, n)[:30]} for n in range(15)],
            "resources": {"requests": {"cpu": "100m", "memory": "256Mi"}},
            "readinessProbe": {"httpGet": {"path": "/ready", "port": port}},
        }
        for name, port in (("web", 8000), ("side", 9000))
    ]
    labels, namespace = {"app": f"app-{app}"}, f"team-{app % TEAMS}"
    owner = _controller("ReplicaSet", namespace, f"app-{app}-7c9", labels, {"containers": containers})
    places = (((app + replica) % nodes, 100 + replica) for replica in range(REPLICAS))
    yield from _with_pods(region, owner, ((node, region.pod_address(node, host)) for node, host in places))
    service = {"selector": labels, "clusterIP": region.service_address(251 + app), "ports": [{"port": 8000}]}
    yield _object("Service", namespace, f"app-{app}", spec=service)


def _controller(kind: str, namespace: str, name: str, labels: dict[str, str], pod_spec: KubeObject) -> KubeObject:
    spec = {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod_spec}}
    return _object(kind, namespace, name, apiVersion="apps/v1", spec=spec)


def _with_pods(region: Region, owner: KubeObject, places: Iterable[tuple[int, str]]) -> Iterator[KubeObject]:
    """Yield the workload object `owner`, and then one of its pods for each (node number, pod address) in `places`."""
    yield owner
    identity, template = owner["metadata"], owner["spec"]["template"]
    reference = {"apiVersion": "apps/v1", "kind": owner["kind"], "name": identity["name"], "uid": identity["uid"]}
    fields = {"fieldsType": "FieldsV1", "fieldsV1": _managed_fields({"spec": template["spec"]})}
    metadata = template["metadata"] | {
        "ownerReferences": [reference | {"controller": True}],
        "managedFields": [{"manager": "kube-controller-manager", "operation": "Update", "apiVersion": "v1", **fields}],
    }
    for node, address in places:
        spec = template["spec"] | {"nodeName": region.node_name(node)}
        status = running_status(spec, address, region.node_address(node))
        name = f"{identity['name']}-{_digest(address)[:8]}"
        yield _object("Pod", identity["namespace"], name, metadata, spec=spec, status=status)


def _managed_fields(value: object) -> KubeObject:
    """Such trees make up much of a real pod's size."""
    if isinstance(value, dict):
        return {f"f:{key}": _managed_fields(child) for key, child in value.items()}
    items = value if isinstance(value, list) else []
    named = (item for item in items if isinstance(item, dict) and "name" in item)
    return {f'k:{{"name":"{item["name"]}"}}': _managed_fields(item) for item in named}
