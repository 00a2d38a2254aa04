"""Build X.509 certificates with P-256 keys, encode them as PEM, and verify chains."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

HOUR = timedelta(hours=1)

PrivateKey = ec.EllipticCurvePrivateKey


def new_key() -> PrivateKey:
    """Generate a P-256 key."""
    return ec.generate_private_key(ec.SECP256R1())


def named(common_name: str) -> x509.Name:
    """Return a distinguished name that has only a CN."""
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def certificate_pem(
    subject: x509.Name,
    key: PrivateKey,
    issuer: x509.Name,
    issuer_key: PrivateKey,
    *extensions: x509.ExtensionType,
    age: timedelta = HOUR,
    remaining: timedelta = HOUR,
) -> bytes:
    """Return a signed PEM certificate that is valid from `age` ago until `remaining` from now.

    Only the extensions BasicConstraints and KeyUsage are marked as critical.
    """
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number())
    builder = builder.not_valid_before(now - age).not_valid_after(now + remaining)
    for extension in extensions:
        builder = builder.add_extension(extension, isinstance(extension, x509.BasicConstraints | x509.KeyUsage))
    return builder.sign(issuer_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def is_signed_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Return whether issuer name and signature match. Validity and constraints are not checked."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm:
        return False
    return True


def key_pem(key: PrivateKey) -> bytes:
    """Encode a key as unencrypted PKCS #8."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def find_chain_error(
    certificate: x509.Certificate, trusted: list[x509.Certificate], presented: list[x509.Certificate], depth: int = 0
) -> str:
    """Return why no path leads to a trust anchor (RFC 5280, 6.1, without name constraints); "" if one does.

    The verifier of `cryptography` enforces the Web PKI profile, which private CAs need not follow.
    """
    problems = [
        find_validity_error(ca)
        for ca in trusted
        if is_signed_by(certificate, ca) and (not depth or _may_issue(ca, depth))
    ]
    issuers = [ca for ca in presented if _may_issue(ca, depth) and is_signed_by(certificate, ca)]
    rest = [ca for ca in presented if ca not in issuers]
    problems += [find_validity_error(ca) or find_chain_error(ca, trusted, rest, depth + 1) for ca in issuers]
    issuer = certificate.issuer.rfc4514_string()
    return min(problems, default=f"not signed by any of {len(trusted)} trusted CAs (issuer: {issuer})")


def _may_issue(ca: x509.Certificate, intermediates_below: int) -> bool:
    if (constraints := find_extension(ca, x509.BasicConstraints)) is None:
        return False
    return constraints.ca and (constraints.path_length is None or constraints.path_length >= intermediates_below)


def find_validity_error(certificate: x509.Certificate) -> str:
    """Return why a certificate is not valid now; "" if it is."""
    now, subject = datetime.now(UTC), certificate.subject.rfc4514_string()
    if now > certificate.not_valid_after_utc:
        return f"{subject} expired at {certificate.not_valid_after_utc.isoformat()}"
    if now < certificate.not_valid_before_utc:
        return f"{subject} is not valid before {certificate.not_valid_before_utc.isoformat()}"
    return ""


def find_extension[T: x509.ExtensionType](certificate: x509.Certificate, kind: Callable[..., T]) -> T | None:
    """Return the value of a certificate's X.509 extension of the class `kind`; None if it has none."""
    try:
        return certificate.extensions.get_extension_for_class(kind).value  # type: ignore[arg-type]
    except x509.ExtensionNotFound:
        return None
