"""Issue the lab database's TLS certificates and package them as Secrets.

All regions trust one CA, whose key stays in the lab's directory. Patroni's DCS (etcd) has a separate CA, so a database
certificate grants no access to it.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping
from pathlib import Path

from cryptography.x509.oid import ExtendedKeyUsageOID

from analysis.core.fleet import DatabaseAccess
from analysis.core.plan import DatabasePlan
from analysis.facts import POSTGRESQL
from analysis.formation.members import database_of
from lab.kube.objects import KubeObject
from lab.topology import LabTopology
from provision.pki import LOOPBACK, Authority, KeyPair, node_names, pod_wildcards

SUPERUSER = "root"
STORE = "database-store"
"""Name of the DCS's headless Service and StatefulSet."""

STORE_NODE_SECRET, STORE_CLIENT_SECRET = f"{STORE}.node", f"{STORE}.client"

_FOLDER, _STORE_FOLDER = "database", "database-store"
_NODE = "node"
"""Common name of node certificates."""

_STORE_CLIENT = "cockroachdb"
_BOTH = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
_CLIENT = (ExtendedKeyUsageOID.CLIENT_AUTH,)


def create(folder: Path, topology: LabTopology) -> dict[str, list[KubeObject]]:
    """Issue certificates into the PKI directory `folder` (mode 0600) and return their Secrets by region."""
    plan = database_of(topology.plan)
    secrets = _database(folder / _FOLDER, topology, plan)
    if topology.engine == POSTGRESQL:
        for region, dcs_secrets in _store(folder / _STORE_FOLDER, topology, plan).items():
            secrets[region] += dcs_secrets
    return secrets


def database_access(folder: Path) -> DatabaseAccess:
    """Return the root credentials that `create` wrote to `folder`."""
    directory = folder / _FOLDER
    return DatabaseAccess(
        user=SUPERUSER,
        authority=str(directory / "ca.pem"),
        certificate=str(directory / f"{SUPERUSER}.pem"),
        key=str(directory / f"{SUPERUSER}-key.pem"),
    )


def _database(directory: Path, topology: LabTopology, plan: DatabasePlan) -> dict[str, list[KubeObject]]:
    ca = _authority("meshproof-lab-database", directory)
    # Faults sign certificates with this key.
    ca.write_key()
    root = ca.issue(SUPERUSER, usages=_CLIENT)
    secrets = {}
    for region in topology.regions:
        names = node_names(plan, region.name)
        node = ca.issue(_NODE, usages=_BOTH, names=names, addresses=[LOOPBACK], folder=_folder(directory / region.name))
        namespace = plan.namespace(region.name)
        secrets[region.name] = [
            _secret(namespace, plan.node_secret, ca, "node", node),
            _secret(namespace, plan.client_secret, ca, f"client.{SUPERUSER}", root),
        ]
    return secrets


def _store(directory: Path, topology: LabTopology, plan: DatabasePlan) -> dict[str, list[KubeObject]]:
    ca = _authority("meshproof-lab-database-store", directory)
    client = ca.issue(_STORE_CLIENT, usages=_CLIENT)
    secrets = {}
    for region in topology.regions:
        namespace = plan.namespace(region.name)
        names = ("localhost", STORE, *pod_wildcards(STORE, namespace))
        node = ca.issue(STORE, usages=_BOTH, names=names, addresses=[LOOPBACK], folder=_folder(directory / region.name))
        secrets[region.name] = [
            _secret(namespace, STORE_NODE_SECRET, ca, "node", node),
            _secret(namespace, STORE_CLIENT_SECRET, ca, "client", client),
        ]
    return secrets


def _authority(name: str, directory: Path) -> Authority:
    return Authority(name, _folder(directory))


def _folder(path: Path) -> Path:
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    return path


def _secret(namespace: str, name: str, ca: Authority, entry: str, pair: KeyPair) -> KubeObject:
    """Return a Secret with ca.crt, ENTRY.crt and ENTRY.key."""
    files: Mapping[str, Path] = {
        "ca.crt": ca.certificate_file,
        f"{entry}.crt": pair.certificate,
        f"{entry}.key": pair.key,
    }
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name, "namespace": namespace, "labels": {"app": "cockroachdb"}},
        "type": "Opaque",
        "data": {file: b64encode(path.read_bytes()).decode() for file, path in files.items()},
    }
