"""Facts about Cilium Cluster Mesh and Calico federation: connections, access control and synchronized state.

A cluster's datastore is what remote clusters read: the clustermesh etcd (Cilium) or the API server (Calico).
"""

from dataclasses import dataclass
from datetime import timedelta
from enum import Enum
from ipaddress import IPv4Address, IPv4Network

from meshproof.model.facts.gap import FactFamily, Gap
from meshproof.model.facts.reachability import ProbeOutcome
from meshproof.model.facts.shared_rows import (
    Rows,
)


def is_read_timeout(error: str) -> bool:
    """Return whether an error of Cilium's `troubleshoot` is the timeout of a request after the TCP and TLS handshakes.

    The command sends `GET /version` and reads an etcd key.
    Each request gets 1 s, whatever `--timeout` says (Cilium 1.19.4, pkg/kvstore/etcd_debug.go).
    """
    if "GET /version" in error:
        return error.endswith("i/o timeout")
    return error == "Failed to retrieve key from etcd: context deadline exceeded"


@dataclass(frozen=True)
class RemoteCluster:
    """A connection from `region` to the datastore of another cluster. Values that are not reported are None.

    Attributes:
        node: the agent's node; None for a cluster-wide connection (Typha, KVStoreMesh).
        remote: the configured name of the remote cluster.
        ready: connected, and the remote cluster's configuration was retrieved if required.
        synced: the initial synchronization is complete.
        nodes: the number of nodes received; `endpoints` and `identities` likewise.
        cluster_id: the id that the remote cluster advertises.
        failures: the number of connection failures.
        cached: the agent reads the local KVStoreMesh cache, which the cluster-wide connection fills.
        reconnect_error: why a new connection with the same configuration failed; empty if it succeeded or was not
            attempted. An established connection outlives its credentials and, for minutes, the network path.
    """

    region: str
    node: str | None
    remote: str
    connected: bool
    ready: bool
    synced: bool | None = None
    nodes: int | None = None
    endpoints: int | None = None
    identities: int | None = None
    cluster_id: int | None = None
    failures: int | None = None
    message: str = ""
    cached: bool = False
    reconnect_error: str = ""

    @property
    def reconnect_was_slow(self) -> bool:
        """Whether the connection is up and ready, but a new test connection timed out on its read after the handshakes.

        `reconnect_error` is the first step of Cilium's `troubleshoot` that failed.
        """
        return is_read_timeout(self.reconnect_error) and self.connected and self.ready


@dataclass(frozen=True)
class RemoteClusterConfig:
    """The endpoint and credentials that `region` has configured for a remote datastore.

    Attributes:
        remote: the configured name of the remote cluster.
        host: a host name ("crdb-cilium-westus.mesh.cilium.io") or an IP address.
        addresses: the addresses of `host`, usually from hostAliases.
        credentials: which of "ca", "certificate", "key" and "token" are present and not empty; None if unknown.
    """

    region: str
    remote: str
    host: str
    port: int
    addresses: tuple[IPv4Address, ...] = ()
    credentials: tuple[str, ...] | None = ()


@dataclass(frozen=True)
class DatastoreCertificate:
    """The server certificate that the datastore of `region` presented to a client in `seen_from`.

    Attributes:
        host: the server name that the client used.
        names: the DNS and IP SANs.
        verified: valid for `host` under the CAs that `seen_from` trusts; None if verification was not possible.
        problem: the verification or connection error.
        issuer: the issuer's distinguished name (RFC 4514).
        not_after: the expiry time (RFC 3339).
        out_of_date: it had expired, or was not valid yet.
        lifetime: its whole validity period; None if unknown.
        remaining: the time until its expiry when it was presented; None if unknown.
        issuer_key: its authority key identifier (RFC 5280, 4.2.1.1) in hexadecimal; empty if unknown. Each cluster's
            own CA has the same name.
    """

    region: str
    seen_from: str
    host: str
    names: tuple[str, ...]
    verified: bool | None
    problem: str = ""
    issuer: str = ""
    not_after: str = ""
    out_of_date: bool = False
    lifetime: timedelta | None = None
    remaining: timedelta | None = None
    issuer_key: str = ""


class CredentialKind(str, Enum):
    """The credential used in an attempt to access a datastore."""

    REMOTE = "remote"
    """The remote cluster's configured credential."""

    NONE = "none"
    """TLS without a client certificate."""

    UNTRUSTED = "foreign"
    """A client certificate or token from an untrusted issuer."""

    PLAINTEXT = "plain"
    """Without TLS."""


class AccessKind(str, Enum):
    """The operation attempted on a datastore."""

    READ = "read"
    WRITE = "write"
    CONNECT = "connect"


@dataclass(frozen=True)
class AccessTrial:
    """An attempt to access the datastore of `region` from the region `tried_from`.

    Writes leave no change: they use a temporary key, a dry run or a SubjectAccessReview.

    Attributes:
        allowed: whether access was granted; None if the attempt failed for a reason other than a denial.
        detail: the response or error.
    """

    region: str
    tried_from: str
    credential: CredentialKind
    access: AccessKind
    allowed: bool | None
    detail: str = ""


@dataclass(frozen=True)
class DatastoreProbe:
    """A TCP connect probe from a node to a configured address of a remote datastore."""

    region: str
    node: str
    remote: str
    address: IPv4Address
    port: int
    outcome: ProbeOutcome
    detail: str = ""


@dataclass(frozen=True)
class DatastoreContent:
    """The number of entries of one kind and owning cluster in a datastore. `cached` marks KVStoreMesh copies."""

    region: str
    owner: str
    kind: str
    entries: int
    cached: bool = False


@dataclass(frozen=True)
class KnownNode:
    """An entry in the node list of the Cilium agent on `region`/`node`. The other fields describe the listed node."""

    region: str
    node: str
    cluster: str
    name: str
    address: IPv4Address | None
    pod_cidrs: tuple[IPv4Network, ...] = ()


@dataclass(frozen=True)
class PublishedNode:
    """A CiliumNode, which its cluster publishes to the others. `addresses` are its IPv4 InternalIPs."""

    region: str
    name: str
    addresses: tuple[IPv4Address, ...]


@dataclass(frozen=True)
class IdentityCount:
    """The number of a cluster's security identities that the agent on `region`/`node` lists.

    Attributes:
        out_of_range: how many are outside the numeric range of the cluster's id.
        missing: identities that the agent lacked throughout the convergence budget; None if the lists could not be
            compared. Identities in a namespace that Cluster Mesh does not export (one that is not global) count
            only for the database's namespace.
        withheld_namespace: the database's namespace, if `cluster` is known not to export it.
    """

    region: str
    node: str
    cluster: str
    identities: int
    out_of_range: int = 0
    missing: tuple[int, ...] | None = None
    withheld_namespace: str = ""


@dataclass(frozen=True)
class NodeHealth:
    """A cilium-health result from `region`/`node` to `cluster`/`name`.

    Attributes:
        reachable: whether the target node responded; None without a current result, and `detail` then has the reason.
    """

    region: str
    node: str
    cluster: str
    name: str
    reachable: bool | None
    detail: str = ""


@dataclass(frozen=True)
class GlobalService:
    """A global (Cilium) or federated (Calico) Service as observed in one cluster.

    Attributes:
        backends: (cluster name, backend count); the name is empty for backends that belong to no cluster.
        shared: local backends are exported to remote clusters.
        keeps_stale_backends: backends of a disconnected cluster never expire and keep receiving connections.
        annotated: false for a local Service with the name and namespace of another cluster's global Service.
    """

    region: str
    namespace: str
    name: str
    backends: tuple[tuple[str, int], ...]
    shared: bool = True
    keeps_stale_backends: bool = False
    annotated: bool = True


@dataclass(frozen=True)
class LoadBalancingTrial:
    """The results of connections from a pod on `region`/`node` to the global test Service.

    Attributes:
        known: the clusters for which the node has backends.
        direct: the regions in which a backend was reachable at its pod IP (the control).
        served_by: (region, number of connections that it served).
        failed: the number of failed connections.
        detail: the error of the first failed connection.
    """

    region: str
    node: str
    known: tuple[str, ...]
    direct: tuple[str, ...]
    served_by: tuple[tuple[str, int], ...]
    failed: int = 0
    detail: str = ""


@dataclass(frozen=True)
class Federation(FactFamily):
    """The state of Cluster Mesh or Calico federation in all clusters.

    Attributes:
        health_age: the age in seconds of the oldest successful probe in `health`; None if unknown.
        health_denials: (cluster, policy) that denies the probes of health endpoints, which `health` then omits.
        without_agents: the tier allows no exec into Cilium's agents. Only these fields are then gathered:
            `services`, with the backends that the clusters offer; `published_nodes`;
            `connects`, from a probe pod of each region that lacks backends; and
            `balance`, for each node or a sample of nodes. Its items have no `known`, and their `served_by` is from the
            last round of connections that each cluster answered.
        aliases: (region, the clusters for which its Cilium pods have hostAliases); only if `without_agents`.
        alias_addresses: (region, remote cluster, the addresses in those hostAliases); only if `without_agents`.
    """

    EXTRA_PARTS = ("reconnects",)

    remotes: tuple[RemoteCluster, ...] = ()
    settings: tuple[RemoteClusterConfig, ...] = ()
    certificates: tuple[DatastoreCertificate, ...] = ()
    trials: tuple[AccessTrial, ...] = ()
    connects: tuple[DatastoreProbe, ...] = ()
    contents: tuple[DatastoreContent, ...] = ()
    nodes: Rows[KnownNode] = ()
    identities: tuple[IdentityCount, ...] = ()
    health: Rows[NodeHealth] = ()
    services: tuple[GlobalService, ...] = ()
    balance: tuple[LoadBalancingTrial, ...] = ()
    gaps: tuple[Gap, ...] = ()
    health_age: float | None = None
    health_denials: tuple[tuple[str, str], ...] = ()
    without_agents: bool = False
    published_nodes: tuple[PublishedNode, ...] = ()
    aliases: tuple[tuple[str, tuple[str, ...]], ...] = ()
    alias_addresses: tuple[tuple[str, str, tuple[IPv4Address, ...]], ...] = ()
