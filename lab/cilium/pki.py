"""Generate the shared Cluster Mesh CA and the etcd certificates of each cluster, and build their Secrets."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from cryptography.x509.oid import ExtendedKeyUsageOID

from meshproof.lab.cilium.settings import (
    ADMIN_SECRET,
    CA_SECRET,
    CLIENT_FILE_PREFIX,
    CLUSTERMESH_SECRET,
    FOLDER,
    REMOTE_SECRET,
    REMOTE_USER,
    SERVER_SECRET,
    EtcdSettings,
    admin_user,
    kvstore_host,
)
from meshproof.lab.cilium.watch import NAMESPACE
from meshproof.lab.cluster.manifests import secret
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import MESH_DOMAIN, LabTopology
from meshproof.provision.pki import LOOPBACK, CertificateAuthority, KeyPair


@dataclass(frozen=True, slots=True)
class ClusterCertificates:
    """The certificates of one cluster.

    Attributes:
        server: etcd's serving certificate.
        admin: the client certificate of clustermesh-apiserver.
        remote: the agents' client certificate for remote kvstores.
        root: the client certificate of etcd's root user. It is kept in the lab's folder and never in a Secret.
    """

    server: KeyPair
    admin: KeyPair
    remote: KeyPair
    root: KeyPair


@dataclass(frozen=True, slots=True)
class MeshPki:
    """The shared CA with its key, as in the cilium-ca Secret, and the certificates by cluster name."""

    ca: KeyPair
    clusters: Mapping[str, ClusterCertificates]


def create_mesh_pki(folder: Path, clusters: Sequence[str]) -> MeshPki:
    """Create the CA and the certificates of the named clusters under `folder` (directories 0700, files 0600).

    Raises:
        OSError: the folder is not writable.
    """
    mesh_folder = folder / "mesh"
    for path in (folder, mesh_folder):
        path.mkdir(mode=0o700, exist_ok=True)
    ca = CertificateAuthority("Cilium CA", mesh_folder)
    return MeshPki(
        KeyPair(ca.certificate_file, ca.write_key()),
        {cluster: _issue(ca, mesh_folder / cluster, cluster) for cluster in clusters},
    )


def _issue(ca: CertificateAuthority, folder: Path, cluster: str) -> ClusterCertificates:
    folder.mkdir(mode=0o700, exist_ok=True)
    server = ca.issue(
        "clustermesh-apiserver.cilium.io",
        usages=[ExtendedKeyUsageOID.SERVER_AUTH],
        names=["clustermesh-apiserver.cilium.io", f"*.{MESH_DOMAIN}", f"clustermesh-apiserver.{NAMESPACE}.svc"],
        addresses=[LOOPBACK],
        folder=folder,
    )
    admin = ca.issue(admin_user(cluster), usages=[ExtendedKeyUsageOID.CLIENT_AUTH], folder=folder)
    remote = ca.issue(REMOTE_USER, usages=[ExtendedKeyUsageOID.CLIENT_AUTH], folder=folder)
    root = ca.issue("root", usages=[ExtendedKeyUsageOID.CLIENT_AUTH], folder=folder)
    return ClusterCertificates(server, admin, remote, root)


def mesh_secrets(pki: MeshPki, cluster: str, ports: Mapping[str, int]) -> list[KubeObject]:
    """Return a cluster's Cluster Mesh Secrets. `ports` maps each cluster name to the NodePort of its kvstore."""
    certificates = pki.clusters[cluster]
    remotes = {
        name: EtcdSettings(
            endpoints=(f"https://{kvstore_host(name)}:{port}",),
            ca=FOLDER / f"{CLIENT_FILE_PREFIX}-ca.crt",
            certificate=FOLDER / f"{CLIENT_FILE_PREFIX}.crt",
            key=FOLDER / f"{CLIENT_FILE_PREFIX}.key",
        )
        .to_yaml()
        .encode()
        for name, port in ports.items()
        if name != cluster
    }
    ca_data = {"ca.crt": pki.ca.certificate.read_bytes(), "ca.key": pki.ca.key.read_bytes()}
    return [
        secret(NAMESPACE, CA_SECRET, ca_data),
        _tls_secret(SERVER_SECRET, pki.ca.certificate, certificates.server),
        _tls_secret(ADMIN_SECRET, pki.ca.certificate, certificates.admin),
        _tls_secret(REMOTE_SECRET, pki.ca.certificate, certificates.remote),
        secret(NAMESPACE, CLUSTERMESH_SECRET, remotes),
    ]


def _tls_secret(name: str, ca: Path, pair: KeyPair) -> KubeObject:
    data = {"ca.crt": ca.read_bytes(), "tls.crt": pair.certificate.read_bytes(), "tls.key": pair.key.read_bytes()}
    return secret(NAMESPACE, name, data, kind="kubernetes.io/tls")


def create_secrets(folder: Path, topology: LabTopology) -> dict[str, list[KubeObject]]:
    """Write new Cluster Mesh certificates under `folder` (mode 0600) and return their Secrets by region."""
    ports = {str(region.plan.cluster_name): region.kvstore_port for region in topology.regions}
    pki = create_mesh_pki(folder, list(ports))
    return {region.name: mesh_secrets(pki, str(region.plan.cluster_name), ports) for region in topology.regions}
