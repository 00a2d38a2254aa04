"""Establish that a restarted database pod would find its Secrets, and a certificate that the others accept. Read-only.

A running pod keeps what it has loaded, so a deleted or replaced Secret shows only at its next start.
"""

from base64 import b64decode
from collections.abc import Iterable, Iterator
from http import HTTPStatus
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from meshproof.certificates import find_chain_error, find_validity_error
from meshproof.kube.cluster import Cluster, KubeObject
from meshproof.kube.errors import suppress_status
from meshproof.kube.references import SECRET, pod_references, read_object
from meshproof.model.facts import Reference
from meshproof.model.plan import DatabasePlan
from meshproof.model.preconditions import Established, PreconditionError, reading

_NO_REJOIN = "database pods could not rejoin"
_RESTORE = "restore the Secret, or finish the rotation of the certificates"


def required_secrets(pods: Iterable[KubeObject]) -> tuple[str, ...]:
    """Return the sorted names of the Secrets without which the kubelet cannot mount the pods' volumes."""
    references = (found for pod in pods for found in pod_references(pod["spec"], pod["metadata"]["namespace"]))
    return tuple(sorted({found.name for found in references if found.kind == SECRET and found.volume}))


def require_secrets(
    cluster: Cluster, database: DatabasePlan, pods: Iterable[KubeObject], ca_file: str | None
) -> Iterator[Established]:
    """Verify that the Secrets which the pods mount exist, and yield an `Established` precondition for each.

    If `ca_file` is given, the node certificates in the Secrets must be valid under that CA.

    Raises:
        PreconditionError: a Secret is absent, empty or unreadable, or a node certificate is invalid.
        ApiError: a request failed.
    """
    namespace = database.namespace(cluster.region)
    for name in required_secrets(pods):
        subject = f"Secret {namespace}/{name}"
        entries = _read_entries(cluster, namespace, name)
        if not entries:
            raise PreconditionError(_NO_REJOIN, observed=f"{subject} is empty", remedy=_RESTORE)
        # Other Secrets with a tls.crt are those of clients or of the DB Console, which can have their own CA.
        stems = ("node", "tls") if name == database.node_secret else ("node",)
        for stem in stems:
            if ca_file and f"{stem}.crt" in entries:
                with reading(subject):
                    problem = _certificate_problem(stem, entries, Path(ca_file))
                if problem:
                    raise PreconditionError(_NO_REJOIN, observed=f"{stem}.crt of {subject} {problem}", remedy=_RESTORE)
        yield Established("Secret", f"{cluster.region}: {subject} exists")


def _read_entries(cluster: Cluster, namespace: str, name: str) -> dict[str, str]:
    """Return a Secret's data. Raises PreconditionError if the Secret is absent or may not be read."""
    with suppress_status(HTTPStatus.FORBIDDEN):
        if secret := read_object(cluster, Reference(SECRET, namespace, name)):
            return secret.get("data") or {}
        observed = f"they mount Secret {namespace}/{name}, which does not exist"
        raise PreconditionError(_NO_REJOIN, observed=observed, remedy="create it again")
    raise PreconditionError(
        f"Secret {namespace}/{name}, which the database pods mount, cannot be read",
        remedy="run `meshproof rbac FILE --disruption --apply`, or let the disruptor list the Secret of that name",
    )


def _certificate_problem(stem: str, entries: dict[str, str], ca_file: Path) -> str:
    """Say what is wrong with the certificate STEM.crt in a Secret's data `entries`; "" if nothing is.

    The entries are PEM in base64. Raises ValueError if one is malformed.
    """
    leaf, *issuers = x509.load_pem_x509_certificates(b64decode(entries[f"{stem}.crt"]))
    own_cas = x509.load_pem_x509_certificates(b64decode(entries["ca.crt"])) if entries.get("ca.crt") else []
    running_cas = x509.load_pem_x509_certificates(ca_file.read_bytes())
    if find_validity_error(leaf):
        return "is not valid now"
    if error := find_chain_error(leaf, running_cas, issuers + own_cas):
        return f"is not valid under the CA of the running nodes (database.access.ca_file): {error}"
    if own_cas and find_chain_error(leaf, own_cas, issuers + running_cas):
        return "is not valid under the Secret's own ca.crt, so the node would not trust its peers"
    if (key := entries.get(f"{stem}.key")) and not _is_key_of(leaf, key):
        return f"does not match {stem}.key"
    return ""


def _is_key_of(certificate: x509.Certificate, key: str) -> bool:
    try:
        return load_pem_private_key(b64decode(key), password=None).public_key() == certificate.public_key()
    except TypeError, ValueError:  # the message might contain key material
        return False
