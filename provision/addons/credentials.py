"""Generate the CAs, certificates and BGP password once (mode 0600), and reuse them when `up` resumes."""

import secrets
import shutil
from collections.abc import Callable
from pathlib import Path

from cryptography.x509.oid import ExtendedKeyUsageOID

from meshproof.model.cni import Cni
from meshproof.model.plan import DatabasePlan, Plan
from meshproof.private_files import ignore_in_git
from meshproof.provision.errors import ProvisionError
from meshproof.provision.files import write_secret
from meshproof.provision.pki import LOOPBACK, CertificateAuthority, node_certificate_sans

CERTS = "certs"
"""The subdirectory of the state directory that holds the files below."""

BGP_PASSWORD = Path(Cni.CALICO_BGP.value, "password")
CILIUM_CA = Path(Cni.CILIUM_CLUSTERMESH.value, "ca.pem")
DATABASE_CA = Path("cockroachdb", "ca.pem")
ROOT_CERTIFICATE = DATABASE_CA.with_name("root.pem")


def node_certificate(database: DatabasePlan, region: str) -> Path:
    """Return the path of a region's CockroachDB node certificate, relative to the `certs` directory."""
    return DATABASE_CA.parent / database.zone(region).removesuffix(".svc.cluster.local") / "node.pem"


def key_of(certificate: Path) -> Path:
    """Return the path of a certificate's private key: NAME-key.pem for NAME.pem."""
    return certificate.with_stem(f"{certificate.stem}-key")


def ensure_credentials(plan: Plan, certs: Path) -> None:
    """Generate in `certs` the BGP password, CAs and certificates that the plan needs, unless they exist.

    Raises:
        ProvisionError: the existing certificates were issued for other namespaces or cluster domains.
    """
    certs.mkdir(mode=0o700, parents=True, exist_ok=True)
    ignore_in_git(certs)
    if plan.cni is Cni.CALICO_BGP:
        _create_once(
            certs / BGP_PASSWORD, lambda to: write_secret(to / BGP_PASSWORD.name, secrets.token_hex(24).encode())
        )
    elif plan.cni is Cni.CILIUM_CLUSTERMESH:
        _create_once(certs / CILIUM_CA, lambda to: CertificateAuthority("Cilium CA", to).write_key())
    if database := plan.database:
        _create_once(certs / DATABASE_CA, lambda to: _issue_database_certificates(database, to))
        for region, _ in database.namespaces:
            if not (path := certs / node_certificate(database, region)).exists():
                raise ProvisionError(
                    f"there is no node certificate for {region}",
                    where=str(path),
                    cause="the region, its namespace or its cluster domain changed after the first installation",
                    remedy=f"issue one with the CA in {certs / DATABASE_CA}",
                )


def _create_once(file: Path, fill: Callable[[Path], object]) -> None:
    """Create the directory of `file` unless it exists, atomically, with the content that `fill` writes.

    A killed run thus never leaves a CA without its certificates.
    """
    if not file.parent.exists():
        staging = file.parent.with_suffix(".new")
        shutil.rmtree(staging, ignore_errors=True)
        staging.mkdir(mode=0o700, parents=True)
        fill(staging)
        staging.rename(file.parent)


def _issue_database_certificates(database: DatabasePlan, folder: Path) -> None:
    client, server = ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH
    ca = CertificateAuthority("Cockroach CA", folder)
    ca.write_key()
    ca.issue("root", usages=[client])
    for region, _ in database.namespaces:
        directory = folder / node_certificate(database, region).parent.name
        directory.mkdir(mode=0o700, exist_ok=True)
        names = node_certificate_sans(database, region)
        ca.issue("node", usages=[server, client], names=names, addresses=[LOOPBACK], folder=directory)
