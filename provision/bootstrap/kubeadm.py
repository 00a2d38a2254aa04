"""Run `kubeadm init` and `kubeadm join` with kubeadm.k8s.io/v1beta4 configuration (Kubernetes 1.31 and later)."""

import hashlib
import json
import secrets
from base64 import b64decode
from datetime import UTC, datetime, timedelta
from typing import Any

import yaml
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from meshproof.provision.bootstrap.ssh import RemoteHost
from meshproof.provision.cluster_spec import ClusterSpec, Host
from meshproof.provision.steps import StepContext

_API_VERSIONS = {
    "InitConfiguration": "kubeadm.k8s.io/v1beta4",
    "ClusterConfiguration": "kubeadm.k8s.io/v1beta4",
    "JoinConfiguration": "kubeadm.k8s.io/v1beta4",
    "KubeletConfiguration": "kubelet.config.k8s.io/v1beta1",
    "KubeProxyConfiguration": "kubeproxy.config.k8s.io/v1alpha1",
}
_JOIN = "JoinConfiguration"
_TOKEN_TTL = timedelta(minutes=30)


class Kubeadm:
    """A builder of one kubeadm cluster on prepared hosts. After `init`, `kubeconfig` holds the admin kubeconfig."""

    def __init__(self, cluster: ClusterSpec, first: RemoteHost) -> None:
        self._cluster = cluster
        self._first = first
        self._token = f"{secrets.token_hex(3)}.{secrets.token_hex(8)}"
        self._join_overrides: dict[str, Any] = {}
        self.kubeconfig: dict[str, Any] = {}

    def init(self, step: StepContext) -> None:
        """Start the control plane."""
        cgroup_driver, _, overrides = self._first.call(step, "kubeadm:settings").partition("\n")
        self._join_overrides = (yaml.safe_load(overrides) or {}).get(_JOIN, {})
        config = init_configuration(self._cluster, cgroup_driver, overrides)
        secret = json.dumps(_token_secret(self._token))
        self.kubeconfig = yaml.safe_load(self._first.call(step, "kubeadm:init", config=config, token_secret=secret))

    def join(self, worker: RemoteHost, step: StepContext) -> None:
        """Join a worker."""
        manifest = json.dumps(_node(self._cluster, worker.host))
        self._first.call(step, "kubeadm:create_node", node=worker.host.name, manifest=manifest)
        ca_hash = _ca_hash(b64decode(self.kubeconfig["clusters"][0]["cluster"]["certificate-authority-data"]))
        endpoint = f"{self._first.host.private_address}:6443"
        discovery = {"apiServerEndpoint": endpoint, "token": self._token, "caCertHashes": [ca_hash]}
        config = {
            "discovery": {"bootstrapToken": discovery},
            "nodeRegistration": _registration(self._cluster, worker.host),
        }
        rendered = _render({_JOIN: _merge(config, self._join_overrides)})
        worker.call(step, "kubeadm:join", config=rendered, ca_hash=ca_hash)


def init_configuration(cluster: ClusterSpec, cgroup_driver: str, overrides: str = "") -> str:
    """Return the YAML for `kubeadm init --config`.

    Args:
        cluster: the cluster to create.
        cgroup_driver: containerd's, "systemd" or "cgroupfs".
        overrides: YAML that maps kinds to fields. Mappings are merged into ours and lists appended to ours.
    """
    first = cluster.hosts[0]
    documents = {
        "InitConfiguration": {
            "bootstrapTokens": [{"ttl": "1m"}],  # kubeadm always creates one; workers use that of `_token_secret`
            "localAPIEndpoint": {"advertiseAddress": str(first.private_address)},
            "nodeRegistration": _registration(cluster, first),
        },
        "ClusterConfiguration": {
            "clusterName": cluster.name,
            "kubernetesVersion": f"v{cluster.version}",
            "encryptionAlgorithm": "ECDSA-P256",
            "networking": {
                "podSubnet": str(cluster.pod_cidr),
                "serviceSubnet": str(cluster.service_cidr),
                "dnsDomain": cluster.cluster_domain,
            },
            "apiServer": {"certSANs": cluster.api_server_sans},
            "controllerManager": {"extraArgs": [{"name": "node-cidr-mask-size", "value": str(cluster.node_prefix)}]},
        },
        # Pods get no swap by default, so the host may keep its own.
        "KubeletConfiguration": {"cgroupDriver": cgroup_driver, "failSwapOn": False},
    }
    merged = _merge(documents, yaml.safe_load(overrides) or {})
    return _render({kind: fields for kind, fields in merged.items() if kind != _JOIN})


def _registration(cluster: ClusterSpec, host: Host) -> dict[str, Any]:
    labels = ",".join(map("=".join, cluster.labels(host).items()))
    return {
        "name": host.name,
        "criSocket": "unix:///run/containerd/containerd.sock",
        "taints": [],
        "kubeletExtraArgs": [
            {"name": "node-ip", "value": str(host.private_address)},
            {"name": "node-labels", "value": labels},
        ],
    }


def _node(cluster: ClusterSpec, host: Host) -> dict[str, Any]:
    """Build a Node object, to create before its host joins, with the pod CIDR, labels and placeholder resources.

    The pod CIDR is set because the VPC may already route it, and kube-controller-manager may allocate another block.

    The labels are set because the kubelet does not add its `--node-labels` to an existing Node. The kubelet replaces
    the resources, but may admit pods against its cached Node, and would reject them if that Node had no resources.
    """
    cidr = str(cluster.node_cidr(cluster.hosts.index(host)))
    metadata = {"name": host.name, "labels": cluster.labels(host)}
    resources = {"cpu": "2", "memory": "2Gi", "pods": "110"}
    return {
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": metadata,
        "spec": {"podCIDR": cidr, "podCIDRs": [cidr]},
        "status": {"capacity": resources, "allocatable": resources},
    }


def _token_secret(token: str) -> dict[str, Any]:
    """Build the Secret of a bootstrap token. `kubeadm token create` would put the token on a command line."""
    identifier, secret = token.split(".")
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "type": "bootstrap.kubernetes.io/token",
        "metadata": {"name": f"bootstrap-token-{identifier}", "namespace": "kube-system"},
        "stringData": {
            "token-id": identifier,
            "token-secret": secret,
            "expiration": (datetime.now(UTC) + _TOKEN_TTL).isoformat(timespec="seconds"),
            "usage-bootstrap-authentication": "true",
            "usage-bootstrap-signing": "true",
            "auth-extra-groups": "system:bootstrappers:kubeadm:default-node-token",
        },
    }


def _ca_hash(pem: bytes) -> str:
    """Return the public key pin (RFC 7469) by which a joining node verifies the cluster's CA."""
    key = x509.load_pem_x509_certificate(pem).public_key()
    return "sha256:" + hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).hexdigest()


def _render(documents: dict[str, Any]) -> str:
    """Render kubeadm's documents as JSON. PyYAML leaves "1234e5" unquoted, which Kubernetes reads as a number."""
    return "\n---\n".join(
        json.dumps({"apiVersion": _API_VERSIONS.get(kind), "kind": kind, **fields}, indent=2)
        for kind, fields in documents.items()
    )


def _merge(base: Any, override: Any) -> Any:
    if isinstance(base, dict) and isinstance(override, dict):
        return base | {key: _merge(base.get(key), value) for key, value in override.items()}
    return base + override if isinstance(base, list) and isinstance(override, list) else override
