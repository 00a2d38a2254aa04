"""The expiry of a kubeconfig's credential."""

from base64 import b64encode, urlsafe_b64encode
from datetime import UTC, datetime, timedelta

import pytest

from meshproof.certificates import certificate_pem, key_pem, named, new_key
from meshproof.kube.config import UserSettings
from meshproof.kube.credentials import CredentialSource


def expiry(user):
    return CredentialSource(UserSettings.model_validate(user), cluster=None).expiry()


@pytest.mark.parametrize(
    ("claims", "expected"), [(b'{"exp": 86400}', datetime(1970, 1, 2, tzinfo=UTC)), (b"{}", None), (b"\xff", None)]
)
def test_token(claims, expected):
    assert expiry({"token": f"e30.{urlsafe_b64encode(claims).decode().rstrip('=')}.c2ln"}) == expected


def test_client_certificate():
    key = new_key()
    certificate = certificate_pem(named("admin"), key, named("admin"), key, remaining=timedelta(hours=60))
    user = {
        "client-certificate-data": b64encode(certificate).decode(),
        "client-key-data": b64encode(key_pem(key)).decode(),
    }
    assert (expiry(user) - datetime.now(UTC)).days == 2
