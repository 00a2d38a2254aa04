"""Chains that Go rejects."""

from dataclasses import replace
from datetime import datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa

from meshproof.analysis.go_certificates import rejected_by_go
from meshproof.certificates import certificate_pem, named, new_key
from meshproof.model.facts import DatabasePort, PresentedChain, Tls
from meshproof.probes.observers.tls.certificates import describe_certificates, load_certificates


def issue(key):
    ca_key, name = new_key(), named("ca")
    pem = certificate_pem(named("node"), key, name, ca_key) + certificate_pem(name, ca_key, name, ca_key)
    return describe_certificates(load_certificates(pem.decode()))


def rejections(leaf, *anchors):
    handshake = PresentedChain("west", "east", "db-0", DatabasePort.SQL, "db-0.test", (leaf,), verified=True)
    return [finding.observed for finding in rejected_by_go(Tls(leaf.not_before, anchors, presented=(handshake,)))]


@pytest.mark.parametrize(
    ("generate", "rejected"),
    [
        (new_key, False),
        (ed25519.Ed25519PrivateKey.generate, False),
        (lambda: rsa.generate_private_key(65537, 2048), False),
        (ed448.Ed448PrivateKey.generate, True),
        (lambda: ec.generate_private_key(ec.SECP256K1()), True),
    ],
)
def test_key_types(generate, rejected):
    assert bool(rejections(*issue(generate()))) is rejected


def test_weak_hash_counts_except_in_the_trust_anchor():
    leaf, ca = issue(new_key())
    assert rejections(replace(leaf, signature_hash="sha224"), ca) == [
        "the certificate node has a signature with SHA224"
    ]
    assert not rejections(leaf, replace(ca, signature_hash="sha1"))


def test_negative_serial_counts_only_on_the_path():
    (leaf, ca), (_, unused) = issue(new_key()), issue(new_key())
    assert rejections(leaf, replace(ca, serial="-5")) == ["the certificate ca has a negative serial number"]
    assert not rejections(leaf, ca, replace(unused, serial="-5"))


def pss(salt_length):
    return padding.PSS(padding.MGF1(hashes.SHA256()), salt_length)


@pytest.fixture(scope="module")
def rsa_key():
    return rsa.generate_private_key(65537, 2048)


USAGES = x509.ExtendedKeyUsageOID
PRINTABLE = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "ca", x509.name._ASN1Type.PrintableString)])


@pytest.mark.parametrize(
    ("chain", "reason"),
    [
        ({}, ""),
        ({"padding": pss(32)}, ""),
        ({"padding": pss(padding.PSS.MAX_LENGTH)}, "salt"),
        ({"extension": x509.ExtendedKeyUsage([USAGES.SERVER_AUTH])}, "clientAuth"),
        ({"extension": x509.ExtendedKeyUsage([USAGES.ANY_EXTENDED_KEY_USAGE])}, ""),
        ({"extension": x509.NameConstraints([x509.DNSName("test")], None)}, ""),
        ({"extension": x509.NameConstraints([x509.DirectoryName(named("node"))], None)}, "DirectoryName"),
        ({"issuer": PRINTABLE}, "encoded differently"),
    ],
)
def test_chains_of_a_private_ca(rsa_key, chain, reason):
    def builder(subject, key, issuer):
        return x509.CertificateBuilder(issuer, subject, key.public_key(), 1, datetime(2026, 1, 1), datetime(2036, 1, 1))

    ca = builder(named("ca"), rsa_key, named("ca")).add_extension(x509.BasicConstraints(True, None), critical=True)
    if "extension" in chain:
        ca = ca.add_extension(chain["extension"], critical=True)
    leaf = builder(named("node"), new_key(), chain.get("issuer", named("ca")))
    signed = [builder.sign(rsa_key, hashes.SHA256(), rsa_padding=chain.get("padding")) for builder in (leaf, ca)]
    assert [reason in rejection for rejection in rejections(*describe_certificates(signed))] == [True] * bool(reason)


@pytest.mark.parametrize(("file", "reason"), [("rsa-pss.crt", "type rsa-pss"), ("compressed.crt", "compressed point")])
def test_keys_that_only_openssl_writes(file, reason):
    leaf, ca = describe_certificates(load_certificates((Path(__file__).with_name("chains") / file).read_text()))
    assert [reason in rejection for rejection in rejections(leaf, ca)] == [True]


@pytest.mark.parametrize(("bits", "rejected"), [(1023, True), (1024, False), (8192, False), (8193, True)])
def test_sizes_of_rsa_keys(bits, rejected):
    leaf, ca = issue(new_key())
    assert bool(rejections(replace(leaf, key_type="rsa", key_bits=bits), ca)) is rejected
