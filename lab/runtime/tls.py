"""TLS contexts for the lab's components, tuned for cheap handshakes."""

from __future__ import annotations

import ssl
from pathlib import Path

CURVE = "prime256v1"
"""Some hosts prefer P-384, which makes a handshake four times slower with OpenSSL 3.0."""


def lab_context(purpose: ssl.Purpose, *, ca: Path, certificate: Path, key: Path) -> ssl.SSLContext:
    """Return a context with one trusted CA and a certificate. Raises OSError if a PEM file is unreadable or invalid."""
    context = ssl.create_default_context(purpose, cafile=ca)
    context.load_cert_chain(certificate, key)
    context.set_ecdh_curve(CURVE)
    return context
