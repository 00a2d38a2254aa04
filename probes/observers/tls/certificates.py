"""Convert X.509 certificates to facts, fingerprint private keys, and forge credentials for negative tests."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address
from typing import TypeVar

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from meshproof.model.facts import Certificate
from meshproof.probes.observers.tls.handshakes import ClientCredential, is_signed_by

PRIVATE_KEY = "PRIVATE KEY-----"
"""The end of the PEM header of every private key type."""

_KEY = re.compile(r"-----BEGIN ([A-Z ]*)PRIVATE KEY-----.*?-----END \1PRIVATE KEY-----", re.DOTALL)

T = TypeVar("T", bound=x509.ExtensionType)


def describe_certificates(
    certificates: Sequence[x509.Certificate], issuers: Sequence[x509.Certificate] = ()
) -> list[Certificate]:
    """Convert certificates to facts. Their signers are searched among themselves and `issuers`."""
    known = (*certificates, *issuers)
    return [_describe(certificate, known) for certificate in certificates]


def key_fingerprint(pem: str) -> str:
    """Return the `Certificate.key` that matches the private key in a PEM text; "" if there is no key.

    Raises:
        ValueError: the key is malformed or encrypted, or there are several.
    """
    if len({block[0] for block in _KEY.finditer(pem)}) > 1:
        raise ValueError("several private keys in one file")
    match = _KEY.search(pem)
    if match is None:
        if PRIVATE_KEY in pem:
            raise ValueError("truncated private key")
        return ""
    try:
        key = serialization.load_pem_private_key(match[0].encode(), password=None)
    except TypeError:
        raise ValueError("password-protected private key") from None
    except (ValueError, UnsupportedAlgorithm):  # the message might contain key material
        raise ValueError("malformed or unsupported private key") from None
    return _fingerprint(key.public_key())


def forged_credential(real_ca: x509.Certificate, common_name: str) -> ClientCredential:
    """Issue a one-hour server and client certificate from a CA with the same subject but a different key."""
    leaf_key, ca_key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    now = datetime.now(UTC)

    def builder(subject: x509.Name, key: ec.EllipticCurvePrivateKey, *, ca: bool) -> x509.CertificateBuilder:
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(real_ca.subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(hours=1))
            .not_valid_after(now + timedelta(hours=1))
            .add_extension(x509.BasicConstraints(ca=ca, path_length=None), critical=True)
        )

    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
    usages = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    certificate = builder(name, leaf_key, ca=False).add_extension(usages, critical=False).sign(ca_key, hashes.SHA256())
    issuer = builder(real_ca.subject, ca_key, ca=True).sign(ca_key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    return ClientCredential(
        (certificate.public_bytes(pem) + issuer.public_bytes(pem)).decode("ascii"),
        leaf_key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode("ascii"),
    )


def _describe(certificate: x509.Certificate, known: Sequence[x509.Certificate]) -> Certificate:
    names = _extension(certificate, x509.SubjectAlternativeName)
    constraints = _extension(certificate, x509.BasicConstraints)
    usages = _extension(certificate, x509.ExtendedKeyUsage)
    addresses = names.get_values_for_type(x509.IPAddress) if names else ()
    return Certificate(
        subject=_common_name(certificate.subject),
        issuer=_common_name(certificate.issuer),
        serial=f"{certificate.serial_number:x}",
        fingerprint=certificate.fingerprint(hashes.SHA256()).hex(),
        key=_fingerprint(certificate.public_key()),
        issuer_key=next((_fingerprint(other.public_key()) for other in known if is_signed_by(certificate, other)), ""),
        not_before=certificate.not_valid_before_utc,
        not_after=certificate.not_valid_after_utc,
        names=tuple(names.get_values_for_type(x509.DNSName)) if names else (),
        addresses=tuple(address for address in addresses if isinstance(address, IPv4Address)),
        is_ca=bool(constraints and constraints.ca),
        server=usages is None or ExtendedKeyUsageOID.SERVER_AUTH in usages,
        client=usages is None or ExtendedKeyUsageOID.CLIENT_AUTH in usages,
    )


def _extension(certificate: x509.Certificate, kind: Callable[..., T]) -> T | None:
    try:
        return certificate.extensions.get_extension_for_class(kind).value  # type: ignore[arg-type]
    except x509.ExtensionNotFound:
        return None


def _common_name(name: x509.Name) -> str:
    attributes = name.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(attributes[0].value) if attributes else name.rfc4514_string()


def _fingerprint(key: PublicKeyTypes) -> str:
    digest = hashes.Hash(hashes.SHA256())
    der = serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    digest.update(key.public_bytes(*der))
    return digest.finalize().hex()
