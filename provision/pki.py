"""A CA that issues P-256 certificates as PEM files, and the SANs of CockroachDB node certificates."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from meshproof.model.plan import DatabasePlan
from meshproof.provision.files import write_secret

LIFETIME = timedelta(days=365)
CLOCK_SKEW = timedelta(hours=1)
LOOPBACK = IPv4Address("127.0.0.1")


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate and its private key, PEM files of mode 0600."""

    certificate: Path
    key: Path


class CertificateAuthority:
    """A CA that writes to a directory. Its private key stays in memory unless `write_key` is called."""

    def __init__(self, name: str, folder: Path) -> None:
        self._folder = folder
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        usage = _key_usage(signs_certificates=True)
        certificate = (
            self._builder(self._name, self._key.public_key())
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(usage, critical=True)
            .sign(self._key, hashes.SHA256())
        )
        self.certificate_file = folder / "ca.pem"
        write_secret(self.certificate_file, certificate.public_bytes(serialization.Encoding.PEM))

    def write_key(self) -> Path:
        """Write the CA's private key with mode 0600 and return its path."""
        path = self._folder / "ca-key.pem"
        write_secret(path, _private_pem(self._key))
        return path

    def issue(
        self,
        name: str,
        *,
        usages: Sequence[x509.ObjectIdentifier],
        names: Iterable[str] = (),
        addresses: Iterable[IPv4Address] = (),
        organization: str = "",
        folder: Path | None = None,
    ) -> KeyPair:
        """Issue a certificate with CN `name` and the given SANs into `folder`, by default the CA's directory."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = [x509.NameAttribute(NameOID.COMMON_NAME, name)]
        if organization:
            subject.append(x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization))
        builder = (
            self._builder(x509.Name(subject), key.public_key())
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage(signs_certificates=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        )
        sans = [*map(x509.DNSName, names), *map(x509.IPAddress, addresses)]
        if sans:
            builder = builder.add_extension(x509.SubjectAlternativeName(sans), critical=False)
        directory = folder or self._folder
        pair = KeyPair(directory / f"{name}.pem", directory / f"{name}-key.pem")
        certificate = builder.sign(self._key, hashes.SHA256())
        write_secret(pair.certificate, certificate.public_bytes(serialization.Encoding.PEM))
        write_secret(pair.key, _private_pem(key))
        return pair

    def _builder(self, subject: x509.Name, public_key: ec.EllipticCurvePublicKey) -> x509.CertificateBuilder:
        start = datetime.now(UTC) - CLOCK_SKEW
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(public_key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(start)
            .not_valid_after(start + LIFETIME)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
        )


def node_certificate_sans(plan: DatabasePlan, region: str) -> tuple[str, ...]:
    """Return the DNS SANs that CockroachDB's Kubernetes guides prescribe for a region's node certificate."""
    namespace = plan.namespace(region)
    return (
        "localhost",
        plan.public_service,
        f"{plan.public_service}.{namespace}",
        f"{plan.public_service}.{plan.zone(region)}",
        *pod_wildcards(plan.service, namespace, plan.domain(region)),
        *([plan.pod_fqdn(region, "*")] if plan.clusterset_ids else []),
    )


def pod_wildcards(service: str, namespace: str, domain: str) -> tuple[str, ...]:
    """Return the wildcard SANs for the pods of a headless Service."""
    return tuple(f"*.{service}{rest}" for rest in ("", f".{namespace}", f".{namespace}.svc.{domain}"))


def _private_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )
