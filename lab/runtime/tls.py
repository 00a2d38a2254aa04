"""TLS between the lab's own parts: every exec and every readiness probe is a handshake, on shared processors."""

from __future__ import annotations

import ssl
from pathlib import Path

CURVE = "prime256v1"
"""For the key exchange: P-256, as the lab's keys are. Some hosts prefer P-384, with which a handshake takes OpenSSL 3.0
four times as long."""


def lab_context(purpose: ssl.Purpose, *, ca: Path, certificate: Path, key: Path) -> ssl.SSLContext:
    """A context that trusts one authority and shows a certificate; all three are PEM files.

    Raises:
        OSError: a file cannot be read, or is not what it should be.
    """
    context = ssl.create_default_context(purpose, cafile=ca)
    context.load_cert_chain(certificate, key)
    context.set_ecdh_curve(CURVE)
    return context
