"""The current credential of a kubeconfig user: static, from files that are rotated, or from an exec plugin.

The `kubernetes` package would run a plugin without a timeout, log its output and continue anonymously if it fails.
It renews neither token files nor certificates.
See https://kubernetes.io/docs/reference/access-authn-authz/authentication/.
"""

import json
import os
import subprocess
from base64 import b64encode, urlsafe_b64decode
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Literal
from urllib.parse import quote

from cryptography import x509
from pydantic import AwareDatetime, Field, ValidationError

from meshproof.kube.config import (
    ClusterSettings,
    ExecSettings,
    KubeconfigSection,
    Secret,
    UserSettings,
    file_or_data,
    invalid_field,
)
from meshproof.kube.errors import KubeconfigError, LoginError
from meshproof.kube.redaction import register, register_variables
from meshproof.logs import timed

PLUGIN_TIMEOUT = timedelta(seconds=60)
PLUGIN_EXTENSION = "client.authentication.k8s.io/exec"
LOGIN_COMMANDS = {"aws": "aws sso login", "gke-gcloud-auth-plugin": "gcloud auth login", "kubelogin": "az login"}
"""The usual way to start a session, by exec plugin."""


@dataclass(frozen=True, repr=False)
class Credential:
    """The credentials for one request.

    Attributes:
        token: a bearer token; "" for none.
        login: user name and password for HTTP Basic authentication.
        key_pair: client certificate and private key as PEM; "" for none.
        expires: when the exec plugin must run again; None if valid until the server rejects it.
    """

    token: str = ""
    key_pair: str = ""
    login: tuple[str, str] | None = None
    expires: datetime | None = None


class CredentialSource:
    """Supplies a user's credential for each request. Not thread-safe.

    Raises:
        KubeconfigError: the user's settings are unsupported or contradict each other.
    """

    def __init__(self, user: UserSettings, cluster: ClusterSettings) -> None:
        if user.auth_provider is not None:
            raise KubeconfigError(
                f"auth-provider {user.auth_provider.get('name')} is not supported; "
                "use an exec plugin (kubelogin, gke-gcloud-auth-plugin) or a ServiceAccount token"
            )
        if user.username and (user.token or user.token_file):
            raise KubeconfigError("a token and username are both set; remove one")
        self._user, self._cluster = user, cluster
        self._token = user.token
        self._issued: Credential | None = None

    def current(self) -> Credential:
        """Return the user's credential, from its files or, once expired, its exec plugin. Raises KubeconfigError.

        The files are read again on every call.
        """
        static = self._static()
        if self._user.exec is None or static != Credential():  # kubectl also prefers any other credential
            return static
        if self._issued is None or (self._issued.expires and self._issued.expires <= datetime.now(UTC)):
            self._issued = _run_plugin(self._user.exec, self._cluster)
        return self._issued

    def expiry(self) -> datetime | None:
        """Return when the token or client certificate expires. Raises KubeconfigError.

        None if it states no expiry, or comes from an exec plugin, which is run again when needed.
        """
        credential = self._static()
        times = []
        with suppress(IndexError, KeyError, TypeError, ValueError):  # not a JSON Web Token with "exp" (RFC 7519)
            claims = json.loads(urlsafe_b64decode(credential.token.split(".")[1] + "=="))
            times.append(datetime.fromtimestamp(claims["exp"], UTC))
        if credential.key_pair:
            times.append(x509.load_pem_x509_certificate(credential.key_pair.encode()).not_valid_after_utc)
        return min(times, default=None)

    def discard(self, rejected: Credential) -> None:
        """Invalidate a plugin's credential after a 401 response."""
        if self._issued is rejected:
            self._issued = None

    def _static(self) -> Credential:
        user = self._user
        key_pair = _key_pair(
            file_or_data("client-certificate", user.client_certificate, user.client_certificate_data),
            file_or_data("client-key", user.client_key, user.client_key_data),
        )
        if user.username:
            return Credential(key_pair=key_pair, login=(user.username, user.password))
        if user.token_file:
            self._read_token_file()
        return Credential(_checked_token(self._token), key_pair)

    def _read_token_file(self) -> None:
        """Reload the token from the kubeconfig's `tokenFile`. Keep the last token while that is missing or empty."""
        try:
            self._token = register(file_or_data("tokenFile", self._user.token_file).strip()) or self._token
        except KubeconfigError:
            if not self._token:
                raise
        if not self._token:
            raise KubeconfigError("the file that tokenFile names is empty")


def impersonation_headers(user: UserSettings) -> list[tuple[str, str]]:
    """Return the Impersonate-* headers, in which a name may repeat. Raises KubeconfigError."""
    headers = [
        ("Impersonate-User", user.as_user),
        ("Impersonate-Uid", user.as_uid),
        *(("Impersonate-Group", group) for group in user.as_groups),
        *(
            (f"Impersonate-Extra-{quote(key, safe='')}", value)
            for key, values in user.as_user_extra.items()
            for value in values
        ),
    ]
    headers = [(name, value) for name, value in headers if value]
    if headers and not user.as_user:
        raise KubeconfigError("as-uid, as-groups and as-user-extra need a user to impersonate; set as")
    if not all(value.isprintable() for _, value in headers):
        raise KubeconfigError("as, as-uid, as-groups or as-user-extra contains a control character")
    return headers


def _checked_token(token: str) -> str:
    if not (token.isascii() and token.isprintable()):  # http.client would quote it in a ValueError
        raise KubeconfigError("the token contains a line break or another character that an HTTP header cannot carry")
    return token


def _key_pair(certificate: str, key: str) -> str:
    if certificate and not key:
        raise KubeconfigError("the client certificate has no client-key")
    return certificate and f"{certificate}\n{key}"


class _ExecStatus(KubeconfigSection):
    token: Secret = ""
    certificate: str = Field("", alias="clientCertificateData")
    key: str = Field("", alias="clientKeyData")
    expires: AwareDatetime | None = Field(None, alias="expirationTimestamp")


class _ExecCredential(KubeconfigSection):
    api_version: str = Field(alias="apiVersion")
    kind: Literal["ExecCredential"] = "ExecCredential"
    status: _ExecStatus


def _run_plugin(plugin: ExecSettings, cluster: ClusterSettings) -> Credential:
    name = f"exec plugin {plugin.command}"
    try:
        with timed(name):
            printed = _plugin_output(plugin, cluster)
        output = _ExecCredential.model_validate_json(printed)
    except ValidationError as error:
        raise KubeconfigError(f"{name} printed no ExecCredential: {invalid_field(error)}") from None
    status = output.status
    if output.api_version != plugin.api_version:
        raise KubeconfigError(f"{name} printed another apiVersion than {plugin.api_version}")
    if not status.token and not status.certificate:
        raise KubeconfigError(f"{name} printed neither a token nor a client certificate")
    return Credential(_checked_token(status.token), _key_pair(status.certificate, status.key), expires=status.expires)


def _plugin_output(plugin: ExecSettings, cluster: ClusterSettings) -> bytes:
    spec = {"interactive": False, **({"cluster": _cluster_info(cluster)} if plugin.provide_cluster_info else {})}
    info = json.dumps({"apiVersion": plugin.api_version, "kind": "ExecCredential", "spec": spec}, default=str)
    variables = {variable.name: variable.value for variable in plugin.env}
    register_variables(variables)
    try:
        return subprocess.check_output(
            [plugin.command, *plugin.args],
            env={**os.environ, **variables, "KUBERNETES_EXEC_INFO": info},
            stdin=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            timeout=PLUGIN_TIMEOUT.total_seconds(),
        )
    except OSError as error:
        hint = " ".join(plugin.install_hint.split())
        raise KubeconfigError(
            f"exec plugin {plugin.command} cannot be started: {error.strerror}. {hint}".strip()
        ) from None
    except subprocess.TimeoutExpired:
        problem = f"did not finish within {PLUGIN_TIMEOUT.total_seconds():g} s"
    except subprocess.CalledProcessError as error:
        problem = f"exited with code {error.returncode}"
    login = LOGIN_COMMANDS.get(Path(plugin.command).name)
    raise LoginError(
        f"exec plugin {plugin.command} {problem}; log in again" + (f", as with `{login}`" if login else "")
    )


def _cluster_info(cluster: ClusterSettings) -> dict[str, Any]:
    extensions = {entry.get("name"): entry.get("extension") for entry in cluster.extensions}
    info = {
        "server": cluster.server,
        "tls-server-name": cluster.tls_server_name,
        "certificate-authority-data": b64encode(cluster.ca_bundle().encode()).decode(),
        "proxy-url": cluster.proxy_url,
        "config": extensions.get(PLUGIN_EXTENSION),
    }
    return {key: value for key, value in info.items() if value}
