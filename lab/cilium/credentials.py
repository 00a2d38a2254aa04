"""Generate the Cluster Mesh certificates of a Cilium lab, all signed by one CA."""

from collections.abc import Mapping
from pathlib import Path

from meshproof.lab.cilium.pki import create_mesh_pki, mesh_secrets
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.runtime.identities import ClusterPki
from meshproof.lab.topology import LabTopology


def create(folder: Path, topology: LabTopology, _pki: Mapping[str, ClusterPki]) -> dict[str, list[KubeObject]]:
    """Write new certificates under `folder` (mode 0600) and return their Secrets by region."""
    ports = {str(region.plan.cluster_name): region.kvstore_port for region in topology.regions}
    pki = create_mesh_pki(folder, list(ports))
    return {region.name: mesh_secrets(pki, str(region.plan.cluster_name), ports) for region in topology.regions}
