"""Define the names of Cluster Mesh Secrets, etcd users and hosts.

They are separate from `pki`, whose cryptography import takes 0.1 s.
"""

from meshproof.lab.topology import MESH_DOMAIN

CA_SECRET = "cilium-ca"  # noqa: S105 - names of Secrets, not their contents
SERVER_SECRET = "clustermesh-apiserver-server-cert"  # noqa: S105
ADMIN_SECRET = "clustermesh-apiserver-admin-cert"  # noqa: S105
REMOTE_SECRET = "clustermesh-apiserver-remote-cert"  # noqa: S105
CLUSTERMESH_SECRET = "cilium-clustermesh"  # noqa: S105

REMOTE_USER = "remote"
CLIENT_FILE_PREFIX = "common-etcd-client"


def admin_user(cluster: str) -> str:
    """Return the etcd user and certificate common name of a cluster's clustermesh-apiserver."""
    return f"admin-{cluster}"


def kvstore_host(cluster: str) -> str:
    """Return the host name at which other clusters reach a cluster's kvstore."""
    return f"{cluster}.{MESH_DOMAIN}"
