"""Facts about the database's certificates, keys, TLS handshakes and login attempts.

Facts never contain private key material. A private key is identified by the fingerprint of its public key.
"""

from dataclasses import dataclass
from datetime import datetime
from enum import Enum
from ipaddress import IPv4Address

from meshproof.model.facts.gap import FactFamily, Gap


@dataclass(frozen=True)
class Certificate:
    """An X.509 certificate (RFC 5280). Serial and fingerprints are hexadecimal; times are timezone-aware.

    Attributes:
        subject: the subject's common name.
        issuer: the issuer's common name.
        fingerprint: SHA-256 of the certificate.
        key: SHA-256 of its SubjectPublicKeyInfo.
        issuer_key: `key` of the signing certificate; "" if that was not observed with it.
        names: DNS SANs, including wildcards.
        addresses: IPv4 SANs.
        is_ca: the CA flag of basicConstraints.
        server: the extended key usage includes serverAuth, or is absent.
        client: the extended key usage includes clientAuth, or is absent.
        signature_hash: such as "sha256"; "" for EdDSA, or if unknown.
        key_type: "rsa", "rsa-pss", "dsa", "ed25519", "ed448" or the name of an ECDSA curve; "" if unknown.
        key_bits: the size of an RSA key.
        compressed_point: its ECDSA key is encoded as a compressed point.
        unusual_pss: its RSA-PSS signature has a salt that is not as long as the hash.
        critical_constraints: the types of names in critical name constraints, such as "DNSName" or "DirectoryName".
        any_usage: the extended key usage includes anyExtendedKeyUsage.
    """

    subject: str
    issuer: str
    serial: str
    fingerprint: str
    key: str
    issuer_key: str
    not_before: datetime
    not_after: datetime
    names: tuple[str, ...]
    addresses: tuple[IPv4Address, ...]
    is_ca: bool
    server: bool
    client: bool
    signature_hash: str = ""
    key_type: str = ""
    key_bits: int = 0
    compressed_point: bool = False
    unusual_pss: bool = False
    critical_constraints: tuple[str, ...] = ()
    any_usage: bool = False


@dataclass(frozen=True)
class SecretEntry:
    """A data entry of a Secret in a database namespace.

    Attributes:
        entry: its name, such as "node.crt".
        certificates: the entry's certificates, in PEM order.
        private_key: the `Certificate.key` that matches the entry's private key; "" if it has none.
        mounted: a database pod has the Secret as a volume.
        renewed: cert-manager or the Helm chart's self-signer manages the Secret.
    """

    region: str
    namespace: str
    secret: str
    entry: str
    certificates: tuple[Certificate, ...] = ()
    private_key: str = ""
    mounted: bool = False
    renewed: bool = False


@dataclass(frozen=True)
class MountedFile:
    """A file mounted in a database pod.

    Attributes:
        mode: permission bits, such as 0o400.
        owner: UID inside the pod.
        private_key: whether the file contains a private key.
        is_ca_key: whether that key belongs to a CA certificate.
        key: the `Certificate.key` that matches the private key, or "".
        ca_bundle: the certificates, if this is `ca.crt` in the certificate directory.
    """

    region: str
    pod: str
    path: str
    mode: int
    owner: int
    private_key: bool
    is_ca_key: bool = False
    key: str = ""
    ca_bundle: tuple[Certificate, ...] = ()


class DatabasePort(str, Enum):
    """A listening port of the database."""

    SQL = "sql"
    RPC = "rpc"
    CONSOLE = "console"


@dataclass(frozen=True)
class PresentedChain:
    """The result of a TLS handshake with a database pod from another region.

    Attributes:
        source: the client's region.
        region: the pod's region.
        name: the hostname that the client verified. If it belongs to another region's pod, verification must fail.
        chain: the presented certificates, leaf first.
        verified: whether the chain is valid for `name` under the planned CA; None if the TCP connection failed, or
            the handshake timed out.
        version: such as "TLSv1.3".
        detail: the verification or connection error.
    """

    source: str
    region: str
    pod: str
    port: DatabasePort
    name: str
    chain: tuple[Certificate, ...]
    verified: bool | None
    version: str = ""
    detail: str = ""


class LoginKind(str, Enum):
    """The credentials of a login attempt. All but AUTHORIZED must be rejected."""

    AUTHORIZED = "authorized"
    """The credentials of `database.access`: the positive control."""

    PLAINTEXT = "plaintext"

    WITHOUT_CREDENTIALS = "without-credentials"
    """TLS, but neither certificate nor password."""

    FOREIGN_CERTIFICATE = "foreign-certificate"
    """A client certificate with the correct common name, signed by an untrusted CA."""

    PUBLISHED_PASSWORD = "published-password"  # noqa: S105 - not a password
    """A demo user with the password from public tutorials."""

    FOREIGN_NODE = "foreign-node"
    """A node certificate signed by an untrusted CA, used for inter-node RPC or replication."""


@dataclass(frozen=True)
class Login:
    """The result of a login attempt at a database pod from the region `source`.

    Attributes:
        user: "" for HTTP requests.
        accepted: None if the attempt failed for a reason unrelated to authentication.
        detail: the server's message or HTTP status line.
    """

    source: str
    region: str
    pod: str
    port: DatabasePort
    attempt: LoginKind
    user: str
    accepted: bool | None
    detail: str = ""


@dataclass(frozen=True)
class Tls(FactFamily):
    """The database's certificates and key files, and the results of TLS handshakes and login attempts.

    Attributes:
        at: the time of observation. Validity is evaluated against it, so that a replay gives the same verdict.
        trusted_cas: the planned CA certificates.
        handshakes_only: the tier allows reading neither Secrets nor the files of the pods.
        console_cas: the CA certificates that are declared for the console port.
        demo_users: the users of public tutorials that exist in the database; None if they were not looked up.
        sought_users: the users that were looked for to find `demo_users`. The default is for older recordings.
        client_chain: the certificates of `database.access`, leaf first; none if it has none that can be read.
    """

    EXTRA_PARTS = ("other_secrets",)

    at: datetime
    trusted_cas: tuple[Certificate, ...] = ()
    secrets: tuple[SecretEntry, ...] = ()
    files: tuple[MountedFile, ...] = ()
    presented: tuple[PresentedChain, ...] = ()
    logins: tuple[Login, ...] = ()
    gaps: tuple[Gap, ...] = ()
    handshakes_only: bool = False
    console_cas: tuple[Certificate, ...] = ()
    demo_users: tuple[str, ...] | None = None
    client_chain: tuple[Certificate, ...] = ()
    sought_users: tuple[str, ...] = ("craig", "cockroach")

    @property
    def first_expiry(self) -> datetime | None:
        """The earliest expiry of the observed and planned certificates, except `replaced_cas`; None without any."""
        in_use = set().union(*self._bundles) - self.replaced_cas
        return min((certificate.not_after for certificate in in_use), default=None)

    @property
    def replaced_cas(self) -> set[Certificate]:
        """The old CA certificates that are still in a bundle after a rotation, but are no longer needed.

        CockroachDB's rotation procedure keeps the old CA in ca.crt.
        A CA counts as replaced if each bundle that has it also has a valid CA that expires later, and either that newer
        CA has the same key or no observed certificate is signed with the old key.
        """
        observed = set().union(*self._bundles)
        signed = (*observed, *self.client_chain)
        signing_keys = {certificate.issuer_key for certificate in signed if certificate.issuer_key != certificate.key}
        needed = set()
        for bundle in self._bundles:
            valid = [ca for ca in bundle if ca.is_ca and ca.not_before <= self.at <= ca.not_after]
            for old in bundle:
                later_keys = {ca.key for ca in valid if ca.not_after > old.not_after}
                if not later_keys or old.key in signing_keys - later_keys:
                    needed.add(old.fingerprint)
        return {ca for ca in observed if ca.is_ca and ca.fingerprint not in needed}

    @property
    def _bundles(self) -> set[tuple[Certificate, ...]]:
        return {
            self.trusted_cas,
            *(entry.certificates for entry in self.secrets),
            *(file.ca_bundle for file in self.files),
            *(handshake.chain for handshake in self.presented),
        }
