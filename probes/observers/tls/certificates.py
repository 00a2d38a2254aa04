"""Verify X.509 certificates and convert them to facts, and test TLS servers with the agent's handshakes.

Private keys are only fingerprinted. Negative tests use forged credentials.
"""

import base64
import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address, ip_address

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from meshproof.certificates import (
    certificate_pem,
    find_chain_error,
    find_extension,
    find_validity_error,
    is_signed_by,
    key_pem,
    named,
    new_key,
)
from meshproof.model.facts import Certificate, DatastoreCertificate
from meshproof.probes.messages import Handshake, HandshakesResult
from meshproof.probes.runtime import ops
from meshproof.probes.runtime.ops import Operation

TIMEOUT_S = 10.0
ALERT_TIMEOUT_S = 0.7
"""Seconds, in addition to the RTT, to wait for a rejection after the handshake."""

HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0])
"""The HTTP/2 connection preface with empty SETTINGS (RFC 9113, 3.4). A server that accepts it sends SETTINGS."""

HTTP2_SETTINGS = 4

PRIVATE_KEY = "PRIVATE KEY-----"
"""The end of the PEM header of every private key type."""

_KEY = re.compile(r"-----BEGIN ([A-Z ]*)PRIVATE KEY-----.*?-----END \1PRIVATE KEY-----", re.DOTALL)


@dataclass(frozen=True)
class ClientCredential:
    """A client certificate and key in PEM. The key must never appear in an argv, log, fact or report."""

    certificate: str
    key: str


def self_signed_credential(common_name: str) -> ClientCredential:
    """Create a self-signed certificate, valid for one hour, that no server should trust."""
    key, name = new_key(), named(common_name)
    certificate = certificate_pem(name, key, name, key, x509.SubjectAlternativeName([x509.DNSName(common_name)]))
    return ClientCredential(certificate.decode("ascii"), key_pem(key).decode("ascii"))


@dataclass(frozen=True)
class TlsTarget:
    """A TLS server to probe.

    Attributes:
        name: the SNI hostname.
        plain: connect without TLS.
        credential: the client certificate for mTLS.
        request: the bytes to send after the handshake.
        protocols: the application protocols to offer by ALPN.
    """

    address: IPv4Address
    port: int
    name: str
    plain: bool = False
    credential: ClientCredential | None = None
    request: bytes = HTTP2_PREFACE
    protocols: tuple[str, ...] = ("h2", "http/1.1")


def tls_operation(targets: list[TlsTarget]) -> Operation[HandshakesResult]:
    """Build the agent operation that attempts a TLS handshake with all targets concurrently."""
    return ops.tls(
        timeout=TIMEOUT_S,
        alert_timeout=ALERT_TIMEOUT_S,
        targets=[
            {
                "address": str(target.address),
                "port": target.port,
                "name": target.name,
                "plain": target.plain,
                "certificate": target.credential.certificate if target.credential else None,
                "key": target.credential.key if target.credential else None,
                "protocols": list(target.protocols),
                "request": base64.b64encode(target.request).decode("ascii"),
            }
            for target in targets
        ],
    )


def classify_handshake(result: Handshake) -> tuple[bool | None, str]:
    """Return (accepted, detail) for a handshake result; `accepted` is None if undetermined.

    An HTTP response other than 400, 401 or 403 counts as accepted; a TLS alert or a closed connection as rejected.
    """
    if result["outcome"] != "open":
        return None, f"TCP {result['outcome']}: {result.get('detail', '')}"
    if "alert" in result:
        return False, str(result["alert"])
    received = base64.b64decode(result.get("response", ""))
    if received[3:4] == bytes([HTTP2_SETTINGS]):
        return True, "HTTP/2 response"
    if received.startswith(b"HTTP/1."):
        line = received.split(b"\r\n")[0].decode("ascii", "replace")
        return line.split()[1:2] not in (["400"], ["401"], ["403"]), line
    if received[:1] == b"\x15":
        return False, "TLS alert"
    if result.get("closed"):
        return False, result.get("detail") or "connection closed"
    return None, result.get("detail") or "connected, but no response"


@dataclass(frozen=True)
class CertificateCheck:
    """A server certificate's SANs, issuer (RFC 4514), expiry (ISO 8601) and verification result."""

    names: tuple[str, ...]
    issuer: str
    not_after: str
    problem: str
    verified: bool | None
    out_of_date: bool
    lifetime: timedelta
    remaining: timedelta
    issuer_key: str = ""

    def of_datastore(self, region: str, seen_from: str, host: str) -> DatastoreCertificate:
        """Return the result as a fact about the datastore of `region`."""
        return DatastoreCertificate(region, seen_from, host, **vars(self))


def presented_chain(result: Handshake) -> list[bytes] | None:
    """Return the certificates of a handshake result (DER, leaf first); None if the result does not list them."""
    return [base64.b64decode(encoded) for encoded in result["chain"]] if "chain" in result else None


def verify_certificate(
    der: bytes, name: str, trusted: list[x509.Certificate], chain: Sequence[bytes] | None = ()
) -> CertificateCheck:
    """Verify a server certificate's chain, hostname and validity period.

    Args:
        der: the server's certificate.
        name: the hostname or IP address that clients verify.
        trusted: the trust anchors.
        chain: the presented chain (DER). If None, an unknown issuer may be an intermediate CA and is inconclusive.

    Raises:
        ValueError: a certificate is malformed.
    """
    certificate = x509.load_der_x509_certificate(der)
    names = _sans(certificate)
    chain_error = find_chain_error(
        certificate, trusted, [x509.load_der_x509_certificate(encoded) for encoded in chain or ()]
    )
    problem = "; ".join(filter(None, (chain_error, _hostname_error(names, name), find_validity_error(certificate))))
    undecided = chain is None and problem == chain_error and all(ca.subject != certificate.issuer for ca in trusted)
    return CertificateCheck(
        names,
        certificate.issuer.rfc4514_string(),
        certificate.not_valid_after_utc.isoformat(),
        problem,
        None if undecided else not problem,
        bool(find_validity_error(certificate)),
        lifetime=certificate.not_valid_after_utc - certificate.not_valid_before_utc,
        remaining=certificate.not_valid_after_utc - datetime.now(UTC),
        issuer_key=_issuer_key(certificate),
    )


def _issuer_key(certificate: x509.Certificate) -> str:
    authority = find_extension(certificate, x509.AuthorityKeyIdentifier)
    return (authority.key_identifier or b"").hex() if authority else ""


def _sans(certificate: x509.Certificate) -> tuple[str, ...]:
    if (names := find_extension(certificate, x509.SubjectAlternativeName)) is None:
        return ()
    addresses = (str(address) for address in names.get_values_for_type(x509.IPAddress))
    return (*names.get_values_for_type(x509.DNSName), *addresses)


def _hostname_error(names: tuple[str, ...], name: str) -> str:
    _, _, parent = name.partition(".")
    if name in names or (parent and not _is_address(name) and f"*.{parent}" in names):
        return ""
    return f"not valid for {name}"


def _is_address(name: str) -> bool:
    try:
        ip_address(name)
    except ValueError:
        return False
    return True


def load_certificates(pem: str) -> list[x509.Certificate]:
    """Parse all certificates in a PEM text, ignoring other content. Raises ValueError if one is malformed."""
    return x509.load_pem_x509_certificates(pem.encode()) if "BEGIN CERTIFICATE" in pem else []


def fingerprint(certificate: x509.Certificate) -> str:
    """Return the certificate's SHA-256 fingerprint in hexadecimal."""
    return certificate.fingerprint(hashes.SHA256()).hex()


def describe_certificates(
    certificates: Sequence[x509.Certificate], issuers: Sequence[x509.Certificate] = ()
) -> list[Certificate]:
    """Convert certificates to facts. Their signers are searched among themselves and `issuers`."""
    known = (*certificates, *issuers)
    return [_describe(certificate, known) for certificate in certificates]


def key_fingerprint(pem: str) -> str:
    """Return the SHA-256 fingerprint of the public half of the private key in a PEM text; "" if there is no key.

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
    except ValueError, UnsupportedAlgorithm:  # the message might contain key material
        raise ValueError("malformed or unsupported private key") from None
    return _fingerprint(key.public_key())


def forged_credential(real_ca: x509.Certificate, common_name: str) -> ClientCredential:
    """Create a one-hour certificate and key, signed by a fake CA with the subject of `real_ca` but another key."""
    leaf_key, ca_key, ca_name = new_key(), new_key(), real_ca.subject
    usages = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    leaf = certificate_pem(named(common_name), leaf_key, ca_name, ca_key, x509.BasicConstraints(False, None), usages)
    issuer = certificate_pem(ca_name, ca_key, ca_name, ca_key, x509.BasicConstraints(True, None))
    return ClientCredential((leaf + issuer).decode("ascii"), key_pem(leaf_key).decode("ascii"))


def _describe(certificate: x509.Certificate, known: Sequence[x509.Certificate]) -> Certificate:
    names = find_extension(certificate, x509.SubjectAlternativeName)
    constraints = find_extension(certificate, x509.BasicConstraints)
    usages = find_extension(certificate, x509.ExtendedKeyUsage)
    addresses = names.get_values_for_type(x509.IPAddress) if names else ()
    key = certificate.public_key()
    is_pss_key = certificate.public_key_algorithm_oid == x509.PublicKeyAlgorithmOID.RSASSA_PSS
    return Certificate(
        subject=_common_name(certificate.subject),
        issuer=_common_name(certificate.issuer),
        serial=f"{certificate.serial_number:x}",
        fingerprint=fingerprint(certificate),
        key=_fingerprint(key),
        issuer_key=next((_fingerprint(other.public_key()) for other in known if is_signed_by(certificate, other)), ""),
        not_before=certificate.not_valid_before_utc,
        not_after=certificate.not_valid_after_utc,
        names=tuple(names.get_values_for_type(x509.DNSName)) if names else (),
        addresses=tuple(address for address in addresses if isinstance(address, IPv4Address)),
        is_ca=bool(constraints and constraints.ca),
        server=usages is None or ExtendedKeyUsageOID.SERVER_AUTH in usages,
        client=usages is None or ExtendedKeyUsageOID.CLIENT_AUTH in usages,
        signature_hash=_signature_hash(certificate),
        key_type="rsa-pss" if is_pss_key else _key_type(key),
        key_bits=key.key_size if isinstance(key, rsa.RSAPublicKey) else 0,
        compressed_point=_has_compressed_point(certificate),
        unusual_pss=_has_unusual_pss(certificate),
        critical_constraints=_critical_constraints(certificate),
        any_usage=usages is not None and ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in usages,
    )


def _has_compressed_point(certificate: x509.Certificate) -> bool:
    if not isinstance(key := certificate.public_key(), ec.EllipticCurvePublicKey):
        return False
    point = key.public_bytes(serialization.Encoding.X962, serialization.PublicFormat.UncompressedPoint)
    return point not in certificate.tbs_certificate_bytes


def _has_unusual_pss(certificate: x509.Certificate) -> bool:
    if certificate.signature_algorithm_oid != x509.SignatureAlgorithmOID.RSASSA_PSS or not _signature_hash(certificate):
        return False
    pss, digest = certificate.signature_algorithm_parameters, certificate.signature_hash_algorithm
    # `cryptography` has no public attribute for the salt. Should this one go, the certificate counts as usual.
    return digest is not None and getattr(pss, "_salt_length", digest.digest_size) != digest.digest_size


def _critical_constraints(certificate: x509.Certificate) -> tuple[str, ...]:
    for extension in certificate.extensions:
        if extension.critical and isinstance(extension.value, x509.NameConstraints):
            names = (*(extension.value.permitted_subtrees or ()), *(extension.value.excluded_subtrees or ()))
            return tuple(sorted({type(name).__name__ for name in names}))
    return ()


def _signature_hash(certificate: x509.Certificate) -> str:
    try:
        algorithm = certificate.signature_hash_algorithm
    except UnsupportedAlgorithm:
        return ""
    return algorithm.name if algorithm else ""


def _key_type(key: PublicKeyTypes) -> str:
    if isinstance(key, ec.EllipticCurvePublicKey):
        return key.curve.name
    return type(key).__name__.removesuffix("PublicKey").strip("_").lower()


def _common_name(name: x509.Name) -> str:
    attributes = name.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(attributes[0].value) if attributes else name.rfc4514_string()


def _fingerprint(key: PublicKeyTypes) -> str:
    der = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(der).hexdigest()
