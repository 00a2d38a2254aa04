"""Generate the BGP password and the federation kubeconfigs that the clusters of a Calico lab share."""

import json
import secrets
from base64 import b64encode
from collections.abc import Mapping

from meshproof.lab.calico.control_plane import (
    BGP_PASSWORD_KEY,
    BGP_SECRET,
    FEDERATION_ACCOUNT,
    FEDERATION_NAMESPACE,
    NAMESPACE,
    remote_cluster_name,
)
from meshproof.lab.calico.resources import cluster_object
from meshproof.lab.cluster.manifests import secret
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.runtime.identities import TIGERA_FEDERATION, ClusterPki
from meshproof.lab.topology import API_SERVER_PORT, LabRegion, LabTopology
from meshproof.provision.lab_options import PolicyPeers

_PASSWORD_BYTES = 18


def create(topology: LabTopology, pki: Mapping[str, ClusterPki]) -> dict[str, list[KubeObject]]:
    """Return each region's Secrets with the BGP password and the ServiceAccount token, by region name.

    With federation, a region also gets a kubeconfig Secret and a RemoteClusterConfiguration for each of its neighbours.
    """
    password = secret(NAMESPACE, BGP_SECRET, {BGP_PASSWORD_KEY: secrets.token_urlsafe(_PASSWORD_BYTES).encode()})
    objects = {name: [password, _account_token(cluster)] for name, cluster in pki.items()}
    if topology.policy_peers is PolicyPeers.FEDERATION:
        for name, items in objects.items():
            for remote in topology.neighbours(name):
                items.extend(_remote_cluster(remote, pki[remote.name]))
    return objects


def _account_token(pki: ClusterPki) -> KubeObject:
    """Build the ServiceAccount token Secret, which Kubernetes 1.24 and later does not create automatically."""
    token = pki.token(TIGERA_FEDERATION).encode()
    data = {"ca.crt": pki.ca.read_bytes(), "namespace": FEDERATION_NAMESPACE.encode(), "token": token}
    account = secret(FEDERATION_NAMESPACE, FEDERATION_ACCOUNT, data, "kubernetes.io/service-account-token")
    account["metadata"]["annotations"] = {"kubernetes.io/service-account.name": FEDERATION_ACCOUNT}
    return account


def _remote_cluster(region: LabRegion, pki: ClusterPki) -> list[KubeObject]:
    """Build the kubeconfig Secret and the RemoteClusterConfiguration by which other clusters reach a region."""
    cluster = {
        "server": f"https://{region.nodes[0].address}:{API_SERVER_PORT}",
        "certificate-authority-data": b64encode(pki.ca.read_bytes()).decode(),
    }
    kubeconfig = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "remote", "cluster": cluster}],
        "users": [{"name": FEDERATION_ACCOUNT, "user": {"token": pki.token(TIGERA_FEDERATION)}}],
        "contexts": [{"name": "remote", "context": {"cluster": "remote", "user": FEDERATION_ACCOUNT}}],
        "current-context": "remote",
    }
    name = f"remote-cluster-secret-cluster-{region.name}"
    spec = {"clusterAccessSecret": {"kind": "Secret", "name": name, "namespace": NAMESPACE}}
    return [
        secret(NAMESPACE, name, {"datastoreType": b"kubernetes", "kubeconfig": json.dumps(kubeconfig).encode()}),
        cluster_object("RemoteClusterConfiguration", remote_cluster_name(region.name), spec),
    ]
