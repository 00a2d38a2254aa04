"""Issue certificates from a CA that no lab component trusts."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from functools import cache

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID


@cache
def _ca() -> x509.Certificate:
    return _certificate(_ca_key(), "Untrusted CA", ())


def untrusted_certificate(names: Sequence[str]) -> tuple[bytes, bytes]:
    """Issue a server certificate with these SANs. Return the certificate and its key in PEM format."""
    key = ec.generate_private_key(ec.SECP256R1())
    return _pem(_certificate(key, names[0], names)), key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def untrusted_ca_pem() -> bytes:
    """Return the CA certificate in PEM format."""
    return _pem(_ca())


@cache
def _ca_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def _certificate(key: ec.EllipticCurvePrivateKey, name: str, names: Sequence[str]) -> x509.Certificate:
    """Sign a server certificate, or the CA's own if `names` is empty."""
    issuer = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Untrusted CA")])
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    now = datetime.now(UTC)
    builder = (
        x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + timedelta(days=1))
        .add_extension(x509.BasicConstraints(ca=not names, path_length=None), critical=True)
    )
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(san) for san in names]), False)
    return builder.sign(_ca_key(), hashes.SHA256())


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)
