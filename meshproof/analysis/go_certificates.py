"""Certificates that OpenSSL may accept, and that Go's crypto/x509 and crypto/tls (1.24) reject."""

from collections.abc import Iterator

from meshproof.model.facts import Certificate, DatabasePort, PresentedChain, Tls
from meshproof.model.subjects import PodRef
from meshproof.model.verdict import Finding

_HASHES = ("sha256", "sha384", "sha512")
_KEY_TYPES = ("rsa", "ed25519", "secp256r1", "secp384r1", "secp521r1")
_RSA_BITS = range(1024, 8192 + 1)
_CONSTRAINTS = {"DNSName", "IPAddress", "RFC822Name", "UniformResourceIdentifier"}
_CAUSE = "CockroachDB and its Go clients reject this certificate, even where OpenSSL accepts it"


def go_rejection(certificate: Certificate, *, is_anchor: bool) -> str:
    """Return why Go's TLS library rejects a certificate, or "". Go does not verify the signature of a trust anchor."""
    unhandled = sorted(set(certificate.critical_constraints) - _CONSTRAINTS)
    defects = {
        "a negative serial number": certificate.serial.startswith("-"),
        f"a key of type {certificate.key_type}": certificate.key_type not in ("", *_KEY_TYPES),
        "a key that is a compressed point": certificate.compressed_point,
        f"a critical name constraint on {', '.join(unhandled)}": bool(unhandled),
    }
    if not is_anchor:
        digest, bits = certificate.signature_hash, certificate.key_bits
        defects |= {
            f"a signature with {digest.upper()}": digest not in ("", *_HASHES),
            "an RSA-PSS signature whose salt is not as long as the hash": certificate.unusual_pss,
            f"an RSA key of {bits} bits": certificate.key_type == "rsa" and bits not in _RSA_BITS,
        }
    return next((defect for defect, is_present in defects.items() if is_present), "")


def _rejection_in_chain(certificate: Certificate, handshake: PresentedChain, tls: Tls) -> str:
    """Return why Go rejects a certificate because of the other certificates in its chain, or ""."""
    # With client.node.crt, the served certificate is not used as a client's. Only the Secrets tell.
    is_client = not tls.handshakes_only and not any(secret.entry == "client.node.crt" for secret in tls.secrets)
    if (
        is_client
        and certificate.is_ca
        and handshake.chain[0].client
        and not (certificate.client or certificate.any_usage)
    ):
        return "an extended key usage without clientAuth, which also limits the node's certificate"
    # OpenSSL has verified the signature. It normalizes names, whereas Go and `issuer_key` compare their bytes.
    is_unlinked = handshake.verified and not certificate.issuer_key and certificate not in tls.trusted_cas
    if is_unlinked and any(ca.subject == certificate.issuer for ca in tls.trusted_cas):
        return "an issuer name that is encoded differently from its CA's subject"
    return ""


def rejected_by_go(tls: Tls) -> list[Finding]:
    """Return a finding for each certificate in the chains of the database's SQL ports that Go's TLS library rejects."""
    findings: dict[str, Finding] = {}
    for handshake in tls.presented:
        if handshake.port is not DatabasePort.SQL or not handshake.chain:
            continue
        for certificate in _path(handshake.chain, tls.trusted_cas):
            reason = go_rejection(certificate, is_anchor=certificate in tls.trusted_cas)
            if reason := reason or _rejection_in_chain(certificate, handshake, tls):
                observed = f"the certificate {certificate.subject} has {reason}"
                finding = Finding(
                    PodRef(handshake.region, handshake.pod), "a chain that Go accepts", observed, cause=_CAUSE
                )
                findings.setdefault(certificate.fingerprint, finding)
    return list(findings.values())


def _path(chain: tuple[Certificate, ...], anchors: tuple[Certificate, ...]) -> Iterator[Certificate]:
    unvisited = {certificate.key: certificate for certificate in (*chain[1:], *anchors)}
    certificate: Certificate | None = chain[0]
    while certificate:
        yield certificate
        certificate = None if certificate in anchors else unvisited.pop(certificate.issuer_key, None)
