"""Create the CAs, static tokens and kubeconfigs of the lab's clusters, which exist before the clusters do."""

import base64
import json
import secrets
from collections.abc import Mapping
from pathlib import Path

from meshproof.lab.runtime.identities import IDENTITIES, ApiIdentity, ClusterPki
from meshproof.provision.files import write_secret
from meshproof.provision.pki import CertificateAuthority


def create_cluster_pki(folder: Path, region: str) -> ClusterPki:
    """Create a cluster's CA and a random token for each identity in `folder`/`region`. Raises OSError."""
    pki = ClusterPki(folder / region)
    for directory in (folder, pki.folder):
        directory.mkdir(mode=0o700, exist_ok=True)
    CertificateAuthority(f"meshproof-lab-{region}", pki.folder).write_key()
    rows = (f'{secrets.token_urlsafe(32)},{identity.user},,"{",".join(identity.groups)}"\n' for identity in IDENTITIES)
    write_secret(pki.tokens, "".join(rows).encode())
    return pki


def write_kubeconfig(path: Path, folder: Path, servers: Mapping[str, str], identity: ApiIdentity) -> None:
    """Write a kubeconfig for `identity` to `path`, with mode 0600 and one context per region.

    `servers` maps regions to API server URLs. `folder` has a directory with the CA and tokens of each region.
    """
    clusters, users = [], []
    for region, server in servers.items():
        pki = ClusterPki(folder / region)
        ca = base64.b64encode(pki.ca.read_bytes()).decode()
        clusters.append({"name": region, "cluster": {"server": server, "certificate-authority-data": ca}})
        users.append({"name": region, "user": {"token": pki.token(identity)}})
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": next(iter(servers)),
        "clusters": clusters,
        "users": users,
        "contexts": [
            {"name": name, "context": {"cluster": name, "user": name, "namespace": "default"}} for name in servers
        ],
    }
    write_secret(path, json.dumps(document, indent=2).encode() + b"\n")
