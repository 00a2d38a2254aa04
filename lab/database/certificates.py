"""Issue the lab database's TLS certificates and package them as Secrets.

All regions trust one CA, whose key stays in the lab's directory. Patroni's DCS (etcd) has a separate CA, so a database
certificate grants no access to it.
"""

from pathlib import Path

from cryptography.x509.oid import ExtendedKeyUsageOID

from meshproof.analysis.formation.members import database_of
from meshproof.lab.cluster.manifests import secret
from meshproof.lab.kube.objects import KubeObject
from meshproof.lab.topology import LabTopology
from meshproof.model.fleet import DatabaseAccess
from meshproof.model.plan import DatabasePlan
from meshproof.provision.addons.credentials import CERTS, DATABASE_CA
from meshproof.provision.pki import LOOPBACK, CertificateAuthority, KeyPair, node_certificate_sans, pod_wildcards

SUPERUSER = "root"
DCS_NAME = "database-store"
"""Name of the DCS's headless Service and StatefulSet."""

DCS_NODE_SECRET, DCS_CLIENT_SECRET = f"{DCS_NAME}.node", f"{DCS_NAME}.client"

_FOLDER, _DCS_FOLDER = "database", "database-store"
_NODE_CN = "node"
"""Common name of node certificates."""

_DCS_CLIENT_CN = "cockroachdb"
_PEER_USAGES = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
_CLIENT_USAGES = (ExtendedKeyUsageOID.CLIENT_AUTH,)


def create(folder: Path, topology: LabTopology) -> dict[str, list[KubeObject]]:
    """Issue the stand-in database's and etcd's certificates under `folder`, and return their Secrets by region.

    `folder` is the lab's PKI directory; the files have mode 0600. A lab with the real CockroachDB gets {}, because its
    certificates are issued when the add-ons are installed.
    """
    if topology.real_database:  # the add-on stage issues them, under the same names
        (folder / _FOLDER).symlink_to(folder / CERTS / DATABASE_CA.parent)
        return {}
    plan = database_of(topology.plan)
    secrets = _database_secrets(folder / _FOLDER, topology, plan)
    for region, dcs_secrets in _dcs_secrets(folder / _DCS_FOLDER, topology, plan).items():
        secrets[region] += dcs_secrets
    return secrets


def database_access(folder: Path) -> DatabaseAccess:
    """Return the database root user's TLS credentials, which `create` wrote under `folder`."""
    directory = folder / _FOLDER
    return DatabaseAccess(
        user=SUPERUSER,
        ca_file=str(directory / "ca.pem"),
        certificate=str(directory / f"{SUPERUSER}.pem"),
        key=str(directory / f"{SUPERUSER}-key.pem"),
    )


def _database_secrets(directory: Path, topology: LabTopology, plan: DatabasePlan) -> dict[str, list[KubeObject]]:
    ca = CertificateAuthority("meshproof-lab-database", _private_directory(directory))
    # Faults sign certificates with this key.
    ca.write_key()
    root = ca.issue(SUPERUSER, usages=_CLIENT_USAGES)
    secrets = {}
    for region in topology.regions:
        names = node_certificate_sans(plan, region.name)
        folder = _private_directory(directory / region.name)
        node = ca.issue(_NODE_CN, usages=_PEER_USAGES, names=names, addresses=[LOOPBACK], folder=folder)
        namespace = plan.namespace(region.name)
        secrets[region.name] = [
            _secret(namespace, plan.node_secret, ca, "node", node),
            _secret(namespace, plan.client_secret, ca, f"client.{SUPERUSER}", root),
        ]
    return secrets


def _dcs_secrets(directory: Path, topology: LabTopology, plan: DatabasePlan) -> dict[str, list[KubeObject]]:
    ca = CertificateAuthority("meshproof-lab-database-store", _private_directory(directory))
    client = ca.issue(_DCS_CLIENT_CN, usages=_CLIENT_USAGES)
    secrets = {}
    for region in topology.regions:
        namespace = plan.namespace(region.name)
        names = ("localhost", DCS_NAME, *pod_wildcards(DCS_NAME, namespace, plan.domain(region.name)))
        folder = _private_directory(directory / region.name)
        node = ca.issue(DCS_NAME, usages=_PEER_USAGES, names=names, addresses=[LOOPBACK], folder=folder)
        secrets[region.name] = [
            _secret(namespace, DCS_NODE_SECRET, ca, "node", node),
            _secret(namespace, DCS_CLIENT_SECRET, ca, "client", client),
        ]
    return secrets


def _private_directory(path: Path) -> Path:
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    return path


def _secret(namespace: str, name: str, ca: CertificateAuthority, entry: str, pair: KeyPair) -> KubeObject:
    """Return a Secret with the CA's certificate as ca.crt, and `pair` as `{entry}.crt` and `{entry}.key`."""
    files = {"ca.crt": ca.certificate_file, f"{entry}.crt": pair.certificate, f"{entry}.key": pair.key}
    return secret(namespace, name, {file: files[file].read_bytes() for file in files}, labels={"app": "cockroachdb"})
