"""Establish that a restarted database pod would find its Secrets, and a certificate that the others accept. Read-only.

A running pod keeps what it has loaded, so a deleted or replaced Secret shows only at its next start.
"""

from base64 import b64decode
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from http import HTTPStatus
from pathlib import Path

from cryptography import x509

from meshproof.certificates import is_signed_by
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.database import volume_secrets
from meshproof.kube.errors import suppress_status
from meshproof.model.plan import DatabasePlan
from meshproof.model.preconditions import Established, PreconditionError, reading

_NO_REJOIN = "database pods could not rejoin"


def required_secrets(pods: Iterable[KubeObject]) -> tuple[str, ...]:
    """Return the sorted names of the Secrets without which the kubelet cannot mount the pods' volumes."""
    volumes = (volume for pod in pods for volume in pod["spec"].get("volumes") or ())
    return tuple(sorted({name for volume in volumes for name in volume_secrets(volume, required=True)}))


def require_secrets(
    cluster: Cluster, database: DatabasePlan, pods: Iterable[KubeObject], ca_file: str | None
) -> Iterator[Established]:
    """Yield each required Secret. A node certificate in one must be valid under the CAs in `ca_file`, if given.

    Raises:
        PreconditionError: that is false or unknown.
        ApiError: a request failed.
    """
    namespace = database.namespace(cluster.region)
    for name in required_secrets(pods):
        subject = f"Secret {namespace}/{name}"
        entries = _read_entries(cluster, namespace, name)
        # Other Secrets with a tls.crt are those of clients or of the DB Console, which can have their own CA.
        keys = ("node.crt", "tls.crt") if name == database.node_secret else ("node.crt",)
        for key in keys:
            if ca_file and key in entries:
                with reading(f"{key} of {subject}"):
                    _require_valid(f"{key} of {subject}", entries[key], entries.get("ca.crt"), Path(ca_file))
        yield Established("Secret", f"{cluster.region}: {subject} can be mounted again")


def _read_entries(cluster: Cluster, namespace: str, name: str) -> dict[str, str]:
    """A list by name is permitted both by a rule for that name and by the rule of the tier `secrets`."""
    with suppress_status(HTTPStatus.FORBIDDEN):
        for secret in cluster.items(f"/api/v1/namespaces/{namespace}/secrets", fieldSelector=f"metadata.name={name}"):
            if secret["metadata"]["name"] == name:
                return secret.get("data") or {}
        observed = f"they mount Secret {namespace}/{name}, which does not exist"
        raise PreconditionError(_NO_REJOIN, observed=observed, remedy="create it again")
    raise PreconditionError(
        f"Secret {namespace}/{name}, which the database pods mount, cannot be read",
        remedy="run `meshproof rbac FILE --disruption --apply`, or let the disruptor list the Secret of that name",
    )


def _require_valid(subject: str, chain: str, bundle: str | None, ca_file: Path) -> None:
    """`chain` and `bundle` are PEM in base64. Raises ValueError for a malformed one."""
    leaf, *issuers = x509.load_pem_x509_certificates(b64decode(chain))
    if bundle:
        issuers += x509.load_pem_x509_certificates(b64decode(bundle))
    remedy = "restore the Secret, or finish the rotation of the certificates"
    if not leaf.not_valid_before_utc <= datetime.now(UTC) <= leaf.not_valid_after_utc:
        raise PreconditionError(_NO_REJOIN, observed=f"{subject} is not valid now", remedy=remedy)
    if not _is_trusted(leaf, issuers, x509.load_pem_x509_certificates(ca_file.read_bytes())):
        observed = f"{subject} is not signed by the CA of the running nodes (database.access.ca_file)"
        raise PreconditionError(_NO_REJOIN, observed=observed, remedy=remedy)


def _is_trusted(
    certificate: x509.Certificate, issuers: Sequence[x509.Certificate], trusted: Sequence[x509.Certificate]
) -> bool:
    if any(is_signed_by(certificate, ca) for ca in trusted):
        return True
    signers = [each for each in issuers if is_signed_by(certificate, each)]
    others = [each for each in issuers if each not in signers]
    return any(_is_trusted(signer, others, trusted) for signer in signers)
