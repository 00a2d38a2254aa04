"""Keys, tokens and kubeconfigs of a cluster."""

import csv
import json
import stat

import pytest

from meshproof.lab.kube.pki import create_cluster_pki, write_kubeconfig
from meshproof.lab.runtime.identities import ADMIN, IDENTITIES, VERIFIER, service_account


@pytest.fixture
def pki(tmp_path):
    return create_cluster_pki(tmp_path / "pki", "east")


def test_only_the_owner_can_read_anything(pki, tmp_path):
    for path in (tmp_path / "pki").rglob("*"):
        assert stat.S_IMODE(path.stat().st_mode) == (0o700 if path.is_dir() else 0o600), path


def test_everybody_has_a_token_of_their_own(pki):
    entries = list(csv.DictReader(pki.tokens.read_text().splitlines(), ("token", "user", "uid", "groups")))
    assert [entry["user"] for entry in entries] == [identity.user for identity in IDENTITIES]
    assert len({entry["token"] for entry in entries}) == len(IDENTITIES)
    assert pki.token(ADMIN) == entries[0]["token"]
    assert pki.token(ADMIN) not in repr(pki)
    with pytest.raises(KeyError):
        pki.token(service_account("nobody", "nowhere"))


def test_kubeconfig_has_a_context_for_each_cluster(pki, tmp_path):
    path = tmp_path / "kubeconfig"
    path.touch(mode=0o644)
    create_cluster_pki(tmp_path / "pki", "west")
    write_kubeconfig(path, tmp_path / "pki", {"east": "https://127.0.0.1:1", "west": "https://127.0.0.1:2"}, VERIFIER)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    document = json.loads(path.read_text())
    assert document["current-context"] == "east"
    assert [context["name"] for context in document["contexts"]] == ["east", "west"]
    assert document["clusters"][1]["cluster"]["server"] == "https://127.0.0.1:2"
    assert document["users"][0]["user"] == {"token": pki.token(VERIFIER)}
