"""Test certification paths through an intermediate CA, and private key fingerprints."""

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from meshproof.probes.observers.tls.certificates import key_fingerprint, load_certificates, verify_certificate
from tests.unit.probes.certificate_authority import CertificateAuthority

ROOT, ISSUER = CertificateAuthority("root"), CertificateAuthority("issuer")


def intermediate(signer=ROOT, *, ca=True, days=1):
    return signer._builder(ISSUER.name, ISSUER.key, ca=ca, days=days).sign(signer.key, hashes.SHA256())


@pytest.mark.parametrize(
    ("presented", "verified"),
    [
        pytest.param([intermediate()], True, id="valid"),
        pytest.param([intermediate(days=-1), intermediate()], True, id="renewed"),
        pytest.param([], False, id="not sent"),
        pytest.param([intermediate(days=-1)], False, id="expired"),
        pytest.param([intermediate(ca=False)], False, id="no CA"),
        pytest.param([intermediate(CertificateAuthority("root"))], False, id="another root of the same name"),
        pytest.param([ISSUER.certificate], False, id="self-signed"),
    ],
)
def test_verifies_intermediate(presented, verified):
    chain = [
        certificate.public_bytes(Encoding.DER)
        for certificate in (*load_certificates(ISSUER.issue("a").certificate), *presented)
    ]
    assert verify_certificate(chain[0], "localhost", [ROOT.certificate], chain).verified is verified


def test_rejects_several_keys_in_one_file():
    with pytest.raises(ValueError, match="several private keys"):
        key_fingerprint(ISSUER.issue("node").key + ISSUER.key_pem)
