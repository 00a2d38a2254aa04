"""Keys, certificates, tokens and kubeconfigs of the lab's clusters.

Every cluster has a certificate authority of its own. Its private key is never written: once the cluster's
certificates are signed nobody needs it, and what does not exist cannot leak.
"""

from __future__ import annotations

import base64
import json
import secrets
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from pathlib import Path

from cryptography.x509.oid import ExtendedKeyUsageOID

from lab.runtime.identities import IDENTITIES, ApiIdentity
from provision.files import write_secret
from provision.pki import LOOPBACK, CertificateAuthority, KeyPair

API_SERVER_NAMES = (
    "localhost",
    "kubernetes",
    "kubernetes.default",
    "kubernetes.default.svc",
    "kubernetes.default.svc.cluster.local",
)


@dataclass(frozen=True, slots=True)
class ClusterPki:
    """What one cluster's components need to trust each other.

    Attributes:
        ca: the certificate authority that all certificates of the cluster lead to.
        api_server: serves the API.
        kubelets: serves exec and logs on every node: one certificate that names all of them.
        kubelet_client: with which the API server shows itself to the kubelets.
        tokens_file: JSON list of {"token", "user", "groups"}, as the API server reads it.
        tokens: the same tokens, by user.
    """

    region: str
    ca: Path
    api_server: KeyPair
    kubelets: KeyPair
    kubelet_client: KeyPair
    tokens_file: Path
    tokens: Mapping[str, str] = field(repr=False)

    def token(self, identity: ApiIdentity) -> str:
        """The bearer token of `identity`. Raises KeyError for one that was not asked for."""
        return self.tokens[identity.user]


@dataclass(frozen=True, slots=True)
class KubeContext:
    """One context of a kubeconfig: `server` is a URL, `ca` the PEM file that its certificate leads to."""

    name: str
    server: str
    ca: Path
    token: str = field(repr=False)
    namespace: str = "default"


def create_cluster_pki(
    folder: Path,
    region: str,
    nodes: Mapping[str, IPv4Address],
    api_server_addresses: Iterable[IPv4Address] = (),
    *,
    keep_ca_key: bool = False,
) -> ClusterPki:
    """Make a cluster's certificate authority, certificates and tokens in `folder`/`region`, mode 0700.

    Args:
        folder: the lab's pki folder.
        region: names the sub-folder and the certificate authority.
        nodes: InternalIP by node name; the kubelets' certificate names both, and 127.0.0.1.
        api_server_addresses: where else than at 127.0.0.1 the API server is reached.
        keep_ca_key: also write the CA's key, as ca-key.pem.

    Raises:
        OSError: the folder cannot be written.
    """
    home = folder / region
    for each in (folder, home):
        each.mkdir(mode=0o700, exist_ok=True)
    authority = CertificateAuthority(f"meshproof-lab-{region}", home)
    if keep_ca_key:
        authority.write_key()
    tokens = write_tokens(home / "tokens.json", IDENTITIES)
    return ClusterPki(
        region=region,
        ca=authority.certificate_file,
        api_server=authority.issue(
            "kube-apiserver",
            usages=[ExtendedKeyUsageOID.SERVER_AUTH],
            names=API_SERVER_NAMES,
            addresses=[LOOPBACK, *api_server_addresses],
        ),
        kubelets=authority.issue(
            "kubelet",
            usages=[ExtendedKeyUsageOID.SERVER_AUTH],
            names=["localhost", *nodes],
            addresses=[LOOPBACK, *nodes.values()],
        ),
        kubelet_client=authority.issue(
            "kube-apiserver-kubelet-client", usages=[ExtendedKeyUsageOID.CLIENT_AUTH], organization="system:masters"
        ),
        tokens_file=home / "tokens.json",
        tokens=tokens,
    )


def write_tokens(path: Path, identities: Iterable[ApiIdentity]) -> dict[str, str]:
    """Draw a random token for each identity, write the API server's token file, return the tokens by user."""
    tokens = {identity: secrets.token_urlsafe(32) for identity in identities}
    entries = [{"token": token, "user": who.user, "groups": list(who.groups)} for who, token in tokens.items()]
    write_secret(path, json.dumps(entries, indent=1).encode())
    return {who.user: token for who, token in tokens.items()}


def write_kubeconfig(path: Path, contexts: Sequence[KubeContext]) -> None:
    """Write a kubeconfig (as JSON, which is YAML too), mode 0600; the first context is the current one."""
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": contexts[0].name,
        "clusters": [
            {
                "name": context.name,
                "cluster": {
                    "server": context.server,
                    "certificate-authority-data": base64.b64encode(context.ca.read_bytes()).decode(),
                },
            }
            for context in contexts
        ],
        "users": [{"name": context.name, "user": {"token": context.token}} for context in contexts],
        "contexts": [
            {
                "name": context.name,
                "context": {"cluster": context.name, "user": context.name, "namespace": context.namespace},
            }
            for context in contexts
        ],
    }
    write_secret(path, json.dumps(document, indent=2).encode() + b"\n")
