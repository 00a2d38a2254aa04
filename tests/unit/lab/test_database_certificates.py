"""The lab database's CAs, certificates and Secrets."""

from base64 import b64decode
from ipaddress import IPv4Address
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, ExtensionOID, NameOID

from meshproof.lab.database.certificates import create, database_access
from meshproof.lab.topology import aws_calico
from meshproof.model.facts import COCKROACHDB

LAB = aws_calico("unit", database=True)
REGION, OTHER = LAB.regions[0].name, LAB.regions[1].name


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("pki")


@pytest.fixture(scope="module")
def secrets(folder):
    """The entries of every Secret, by region and name."""
    return {
        region: {
            secret["metadata"]["name"]: {entry: b64decode(text) for entry, text in secret["data"].items()}
            for secret in objects
        }
        for region, objects in create(folder, LAB).items()
    }


def certificate(pem):
    return x509.load_pem_x509_certificate(pem)


def common_name(cert):
    (name,) = cert.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return name.value


def usages(cert):
    return set(cert.extensions.get_extension_for_oid(ExtensionOID.EXTENDED_KEY_USAGE).value)


def is_signed_by(leaf, ca):
    try:
        leaf.verify_directly_issued_by(ca)
    except InvalidSignature, ValueError:
        return False
    return True


def test_all_regions_share_one_ca(secrets):
    assert secrets.keys() == {region.name for region in LAB.regions}
    assert {name: set(entries) for name, entries in secrets[REGION].items()} == {
        "cockroachdb.node": {"ca.crt", "node.crt", "node.key"},
        "cockroachdb.client.root": {"ca.crt", "client.root.crt", "client.root.key"},
        "database-store.node": {"ca.crt", "node.crt", "node.key"},
        "database-store.client": {"ca.crt", "client.crt", "client.key"},
    }
    assert len({by_name["cockroachdb.node"]["ca.crt"] for by_name in secrets.values()}) == 1


def test_node_certificate_usages_and_sans(secrets):
    cert = certificate(secrets[REGION]["cockroachdb.node"]["node.crt"])
    names = cert.extensions.get_extension_for_oid(ExtensionOID.SUBJECT_ALTERNATIVE_NAME).value
    assert common_name(cert) == "node"
    assert usages(cert) == {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH}
    assert names.get_values_for_type(x509.IPAddress) == [IPv4Address("127.0.0.1")]
    assert set(names.get_values_for_type(x509.DNSName)) == {
        "localhost",
        "cockroachdb-public",
        f"cockroachdb-public.{REGION}",
        f"cockroachdb-public.{REGION}.svc.cluster.local",
        "*.cockroachdb",
        f"*.cockroachdb.{REGION}",
        f"*.cockroachdb.{REGION}.svc.cluster.local",
    }


def test_node_certificates_differ_by_region(secrets):
    first, other = (secrets[region]["cockroachdb.node"] for region in (REGION, OTHER))
    assert certificate(first["node.crt"]).serial_number != certificate(other["node.crt"]).serial_number
    assert first["node.key"] != other["node.key"]


def test_root_certificate_is_client_only(secrets, folder):
    entries = secrets[REGION]["cockroachdb.client.root"]
    cert = certificate(entries["client.root.crt"])
    assert (common_name(cert), usages(cert)) == ("root", {ExtendedKeyUsageOID.CLIENT_AUTH})
    assert is_signed_by(cert, certificate(entries["ca.crt"]))
    access = database_access(folder)
    assert access.user == "root"
    for path, entry in ((access.ca_file, "ca.crt"), (access.certificate, "client.root.crt")):
        assert Path(path).read_bytes() == entries[entry]


def test_dcs_has_separate_ca(secrets):
    dcs_ca = certificate(secrets[REGION]["database-store.node"]["ca.crt"])
    assert is_signed_by(certificate(secrets[REGION]["database-store.client"]["client.crt"]), dcs_ca)
    assert is_signed_by(certificate(secrets[REGION]["database-store.node"]["node.crt"]), dcs_ca)
    assert not is_signed_by(certificate(secrets[REGION]["cockroachdb.client.root"]["client.root.crt"]), dcs_ca)


def test_no_secret_contains_ca_key(secrets):
    ca_keys = [
        certificate(entries["ca.crt"]).public_key() for by_name in secrets.values() for entries in by_name.values()
    ]
    keys = [entry for by_name in secrets.values() for entries in by_name.values() for entry in entries.values()]
    public_keys = [load_pem_private_key(key, None).public_key() for key in keys if b"PRIVATE KEY" in key]
    assert public_keys
    assert not [public_key for public_key in public_keys if any(public_key == ca for ca in ca_keys)]


def test_files_are_private(secrets, folder):
    assert {path.stat().st_mode & 0o777 for path in folder.rglob("*") if path.is_file()} == {0o600}
    assert {path.stat().st_mode & 0o777 for path in folder.rglob("*") if path.is_dir()} == {0o700}


def test_the_add_on_issues_the_certificates_of_cockroachdb(tmp_path):
    assert create(tmp_path, aws_calico("unit", database=True, engine=COCKROACHDB)) == {}
