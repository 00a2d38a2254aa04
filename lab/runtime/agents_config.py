"""Configuration of the lab's agents process: the topology and each cluster's API endpoint and credentials."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from lab.runtime.identities import ApiIdentity
from lab.runtime.paths import RUNTIME_DIR
from lab.runtime.polling import wait_until
from lab.topology import LabTopology, topology_from_spec

FABRIC_READY = RUNTIME_DIR / "fabric.ready"
"""A marker file, created once the nodes' namespaces and links exist."""

FIRST_KUBELET_PORT = 10250
"""The kubelet of the k-th node listens on 127.0.0.1 at this port plus k."""


async def fabric_ready() -> None:
    """Wait until the nodes' namespaces and links exist. Raises TimeoutError."""

    async def marker_exists() -> bool:
        return FABRIC_READY.exists()

    await wait_until(marker_exists, "the nodes' networks")


@dataclass(frozen=True)
class ClusterAccess:
    """The API endpoint and credentials of one cluster.

    Attributes:
        server: the URL inside the lab, such as "https://127.0.0.1:6443".
        ca: PEM file that verifies the API server's serving and kubelet client certificates.
        tokens: JSON file with a list of {"token", "user", "groups"}.
        kubelet_certificate: the kubelets' serving certificate (PEM).
    """

    region: str
    server: str
    ca: Path
    tokens: Path
    kubelet_certificate: Path
    kubelet_key: Path

    def token(self, identity: ApiIdentity) -> str:
        """Return the identity's bearer token. Raises KeyError if it has none."""
        for entry in json.loads(self.tokens.read_text()):
            if entry["user"] == identity.user:
                return str(entry["token"])
        raise KeyError(f"{self.tokens}: no token for {identity.user}")


@dataclass(frozen=True)
class AgentsConfig:
    """The content of agents.json; `clusters` is in region order."""

    topology: LabTopology
    clusters: tuple[ClusterAccess, ...]

    def cluster(self, region: str) -> ClusterAccess:
        """Return the region's endpoint and credentials. Raises KeyError if it is unknown."""
        for cluster in self.clusters:
            if cluster.region == region:
                return cluster
        raise KeyError(region)

    def kubelet_port(self, node: str) -> int:
        """Return the port of the node's kubelet."""
        return FIRST_KUBELET_PORT + [lab_node.name for lab_node in self.topology.nodes].index(node)

    def to_json(self) -> dict[str, Any]:
        """Return the configuration as JSON data."""
        return {
            "topology": self.topology.to_spec(),
            "clusters": [
                {
                    "region": cluster.region,
                    "server": cluster.server,
                    "ca": str(cluster.ca),
                    "tokens": str(cluster.tokens),
                    "kubelet_certificate": str(cluster.kubelet_certificate),
                    "kubelet_key": str(cluster.kubelet_key),
                }
                for cluster in self.clusters
            ],
        }

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> AgentsConfig:
        """Parse the output of `to_json`."""
        return cls(
            topology=topology_from_spec(data["topology"]),
            clusters=tuple(
                ClusterAccess(
                    region=cluster["region"],
                    server=cluster["server"],
                    ca=Path(cluster["ca"]),
                    tokens=Path(cluster["tokens"]),
                    kubelet_certificate=Path(cluster["kubelet_certificate"]),
                    kubelet_key=Path(cluster["kubelet_key"]),
                )
                for cluster in data["clusters"]
            ),
        )


def host_tree(node: str) -> Path:
    """Return the directory that serves as the node's root for hostPath volumes."""
    return RUNTIME_DIR / "nodes" / node
