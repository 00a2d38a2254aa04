"""Convert X.509 certificates to facts, fingerprint private keys, and forge credentials for negative tests."""

import re
from collections.abc import Callable, Sequence
from ipaddress import IPv4Address
from typing import TypeVar

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from meshproof.certificates import certificate_pem, key_pem, named, new_key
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
    leaf_key, ca_key, ca_name = new_key(), new_key(), real_ca.subject
    usages = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    leaf = certificate_pem(named(common_name), leaf_key, ca_name, ca_key, x509.BasicConstraints(False, None), usages)
    issuer = certificate_pem(ca_name, ca_key, ca_name, ca_key, x509.BasicConstraints(True, None))
    return ClientCredential((leaf + issuer).decode("ascii"), key_pem(leaf_key).decode("ascii"))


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
