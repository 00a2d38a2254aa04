"""Generate the BGP password and the federation kubeconfigs that the clusters of a Calico lab share."""

from __future__ import annotations

import json
import secrets
from base64 import b64encode
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from meshproof.lab.calico.authentication import BGP_PASSWORD_KEY, BGP_SECRET, BGP_SECRET_NAMESPACE
from meshproof.lab.calico.control_plane import FEDERATION_ACCOUNT, FEDERATION_NAMESPACE, NAMESPACE, remote_cluster_name
from meshproof.lab.calico.resources import GROUP
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.runtime.identities import TIGERA_FEDERATION, ClusterPki
from meshproof.lab.topology import API_SERVER_PORT, LabTopology
from meshproof.provision.lab_options import PolicyPeers

_PASSWORD_BYTES = 18


@dataclass(frozen=True)
class FederationAccess:
    """A cluster's API server URL, CA certificate (PEM) and federation ServiceAccount token."""

    server: str
    ca: str
    token: str = field(repr=False)


@dataclass(frozen=True)
class CalicoCredentials:
    """The BGP password, and the API credentials of each cluster by region."""

    clusters: Mapping[str, FederationAccess]
    bgp_password: str = field(default_factory=lambda: secrets.token_urlsafe(_PASSWORD_BYTES), repr=False)

    @classmethod
    def generate(cls, topology: LabTopology, pki: Mapping[str, ClusterPki]) -> CalicoCredentials:
        """Generate credentials that reach each API server at its control plane node."""
        return cls(
            {
                region.name: FederationAccess(
                    server=f"https://{region.nodes[0].address}:{API_SERVER_PORT}",
                    ca=pki[region.name].ca.read_text(),
                    token=pki[region.name].token(TIGERA_FEDERATION),
                )
                for region in topology.regions
            }
        )


def create(_folder: Path, topology: LabTopology, pki: Mapping[str, ClusterPki]) -> dict[str, list[KubeObject]]:
    """Generate the credentials and return their Kubernetes objects by region (see `meshproof.lab.cluster.profiles`)."""
    credentials, federated = CalicoCredentials.generate(topology, pki), topology.policy_peers is PolicyPeers.FEDERATION
    return {region.name: objects(region.name, credentials, federated=federated) for region in topology.regions}


def objects(region: str, credentials: CalicoCredentials, *, federated: bool = True) -> list[KubeObject]:
    """Return a cluster's BGP password and token Secrets, and the Secret and configuration for each remote cluster."""
    remotes = {name: access for name, access in credentials.clusters.items() if federated and name != region}
    return [
        _secret(BGP_SECRET_NAMESPACE, BGP_SECRET, {BGP_PASSWORD_KEY: credentials.bgp_password}),
        _account_token(credentials.clusters[region]),
        *(_access_secret(name, access) for name, access in remotes.items()),
        *(_remote_cluster(name) for name in remotes),
    ]


def _account_token(access: FederationAccess) -> KubeObject:
    """Build the ServiceAccount token Secret, which Kubernetes 1.24 and later does not create automatically."""
    data = {"ca.crt": access.ca, "namespace": FEDERATION_NAMESPACE, "token": access.token}
    secret = _secret(FEDERATION_NAMESPACE, FEDERATION_ACCOUNT, data, kind="kubernetes.io/service-account-token")
    secret["metadata"]["annotations"] = {"kubernetes.io/service-account.name": FEDERATION_ACCOUNT}
    return secret


def _access_secret(region: str, access: FederationAccess) -> KubeObject:
    data = {"datastoreType": "kubernetes", "kubeconfig": _kubeconfig(access)}
    return _secret(NAMESPACE, _access_secret_name(region), data)


def _access_secret_name(region: str) -> str:
    return f"remote-cluster-secret-cluster-{region}"


def _kubeconfig(access: FederationAccess) -> str:
    ca_data = b64encode(access.ca.encode()).decode()
    return json.dumps(
        {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [
                {"name": "remote", "cluster": {"server": access.server, "certificate-authority-data": ca_data}}
            ],
            "users": [{"name": FEDERATION_ACCOUNT, "user": {"token": access.token}}],
            "contexts": [{"name": "remote", "context": {"cluster": "remote", "user": FEDERATION_ACCOUNT}}],
            "current-context": "remote",
        }
    )


def _remote_cluster(region: str) -> KubeObject:
    reference = {"kind": "Secret", "name": _access_secret_name(region), "namespace": NAMESPACE}
    return {
        "apiVersion": f"{GROUP}/v1",
        "kind": "RemoteClusterConfiguration",
        "metadata": {"name": remote_cluster_name(region)},
        "spec": {"clusterAccessSecret": reference},
    }


def _secret(namespace: str, name: str, values: Mapping[str, str], *, kind: str = "Opaque") -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name, "namespace": namespace},
        "type": kind,
        "data": {key: b64encode(value.encode()).decode() for key, value in values.items()},
    }
