"""Issue certificates from a CA that no lab component trusts."""

from collections.abc import Sequence
from datetime import timedelta
from functools import cache

from cryptography import x509

from meshproof.certificates import PrivateKey, certificate_pem, key_pem, named, new_key

_ca_key = cache(new_key)


def untrusted_certificate(names: Sequence[str]) -> tuple[bytes, bytes]:
    """Issue a server certificate with these SANs. Return the certificate and its key in PEM format."""
    key, sans = new_key(), x509.SubjectAlternativeName(map(x509.DNSName, names))
    return _sign(names[0], key, x509.BasicConstraints(ca=False, path_length=None), sans), key_pem(key)


@cache
def untrusted_ca_pem() -> bytes:
    """Return the certificate of a CA that no lab component trusts, in PEM format."""
    return _sign("Untrusted CA", _ca_key(), x509.BasicConstraints(ca=True, path_length=None))


def _sign(name: str, key: PrivateKey, *extensions: x509.ExtensionType) -> bytes:
    return certificate_pem(named(name), key, named("Untrusted CA"), _ca_key(), *extensions, remaining=timedelta(days=1))
