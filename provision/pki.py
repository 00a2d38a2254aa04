"""A CA that issues P-256 certificates as PEM files, the SANs of CockroachDB node certificates, and SSH keys."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from ipaddress import IPv4Address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from meshproof.certificates import PrivateKey, certificate_pem, key_pem, named, new_key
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
        self._key, self._name = new_key(), named(name)
        self.certificate_file = folder / "ca.pem"
        extensions = x509.BasicConstraints(ca=True, path_length=0), _key_usage(signs_certificates=True)
        write_secret(self.certificate_file, self._sign(self._name, self._key, *extensions))

    def write_key(self) -> Path:
        """Write the CA's private key with mode 0600 and return its path."""
        path = self._folder / "ca-key.pem"
        write_secret(path, key_pem(self._key))
        return path

    def issue(
        self,
        name: str,
        *,
        usages: Sequence[x509.ObjectIdentifier],
        names: Iterable[str] = (),
        addresses: Iterable[IPv4Address] = (),
        folder: Path | None = None,
    ) -> KeyPair:
        """Issue a certificate with CN `name` and the given SANs into `folder`, by default the CA's directory."""
        key = new_key()
        extensions: list[x509.ExtensionType] = [
            x509.BasicConstraints(ca=False, path_length=None),
            _key_usage(signs_certificates=False),
            x509.ExtendedKeyUsage(usages),
        ]
        if sans := [*map(x509.DNSName, names), *map(x509.IPAddress, addresses)]:
            extensions.append(x509.SubjectAlternativeName(sans))
        directory = folder or self._folder
        pair = KeyPair(directory / f"{name}.pem", directory / f"{name}-key.pem")
        write_secret(pair.certificate, self._sign(named(name), key, *extensions))
        write_secret(pair.key, key_pem(key))
        return pair

    def _sign(self, subject: x509.Name, key: PrivateKey, *extensions: x509.ExtensionType) -> bytes:
        identifiers = (
            x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
            x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()),
        )
        return certificate_pem(
            subject,
            key,
            self._name,
            self._key,
            *identifiers,
            *extensions,
            age=CLOCK_SKEW,
            remaining=LIFETIME - CLOCK_SKEW,
        )


def node_certificate_sans(plan: DatabasePlan, region: str) -> tuple[str, ...]:
    """Return the DNS SANs that CockroachDB's Kubernetes guides prescribe for a region's node certificate."""
    namespace = plan.namespace(region)
    return (
        "localhost",
        plan.public_service_in(region),
        f"{plan.public_service_in(region)}.{namespace}",
        f"{plan.public_service_in(region)}.{plan.zone(region)}",
        *pod_wildcards(plan.service_in(region), namespace, plan.domain(region)),
        *([plan.pod_fqdn(region, "*")] if plan.clusterset_ids else []),
    )


def pod_wildcards(service: str, namespace: str, domain: str) -> tuple[str, ...]:
    """Return the wildcard SANs for the pods of a headless Service."""
    return tuple(f"*.{service}{rest}" for rest in ("", f".{namespace}", f".{namespace}.svc.{domain}"))


def generate_ssh_key(file: Path) -> str:
    """Write a private SSH key and return the public one."""
    key = Ed25519PrivateKey.generate()
    write_secret(file, key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()))
    return key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()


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
