"""Interpret the state of CNI agents, their datastores and multi-cluster Services."""

from collections.abc import Iterable

from meshproof.model.facts import Components, Federation, RemoteCluster
from meshproof.model.facts.findings import remote_ref
from meshproof.model.plan import Plan
from meshproof.model.subjects import PathRef, RegionRef
from meshproof.model.verdict import Finding

NEEDS_CONTROLLER = "needs the federated services controller: no cluster populates the backends of the test Service"

ETCD_ROLE = "node-role.kubernetes.io/etcd"


# Likely causes by substring of an etcd client or Go network error, most specific first.
_CAUSES = (
    (
        "client certificate",
        "the client certificate is missing, has expired or is from a CA that the datastore distrusts; "
        "Cilium's chart keeps it in the Secret clustermesh-apiserver-remote-cert",
    ),
    ("x509", "the server certificate is from an untrusted CA or lacks the SAN"),
    ("certificate", "the server or client certificate was rejected: see MESH-CP-006"),
    ("authentication handshake", "the TLS handshake failed: see MESH-CP-006"),
    ("permission denied", "the remote user lacks its role in the datastore"),
    ("connection refused", "the datastore is down or listens on another port"),
    ("no such host", "the datastore's host name has no hostAliases entry or DNS record"),
    ("i/o timeout", "packets to the datastore's port are dropped"),
    ("deadline exceeded", "the datastore is down, or packets to it are dropped"),
    ("quorum check failed", "an established connection was lost: the datastore is down or unreachable"),
    ("initial connection", "never connected: check the datastore's address, port, certificate and pod"),
)


def ready_remotes(remotes: Iterable[RemoteCluster], region: str, node: str) -> frozenset[str]:
    """Return the remote clusters that the CNI agent on a node reports as ready.

    If no agent of the region has reported, use the cluster-wide status instead.
    """
    links = [link for link in remotes if link.region == region]
    by_agents = any(link.node for link in links)
    return frozenset(link.remote for link in links if link.ready and link.node == (node if by_agents else None))


def supports_global_services(federation: Federation) -> bool:
    """Return whether any cluster adds remote backends to global Services; True if that was not observed."""
    if federation.without_agents or not federation.balance:
        return True
    return any(trial.known for trial in federation.balance)


def disconnection_cause(message: str) -> str | None:
    """Return the likely cause of a connection error, or None if the message is not recognized."""
    return next((cause for needle, cause in _CAUSES if needle in message), None)


CANNOT_RECONNECT = "reported as connected, but a new connection fails"


def slow_reconnect_gaps(plan: Plan, federation: Federation) -> list[Finding]:
    """Return an inconclusive finding for each new connection to a remote cluster whose first read timed out.

    The handshakes of such a connection succeeded, so the node may only be busy.
    """
    return [
        Finding(
            PathRef(RegionRef(link.region), remote_ref(plan, link.remote)),
            "a new connection",
            f"the handshakes succeeded, but the first read timed out; {link.node or 'the node'} may be busy",
        )
        for link in federation.remotes
        if link.reconnect_was_slow
    ]


def describe_health_age(federation: Federation) -> str:
    """State how old the successful cilium-health probes are."""
    age = federation.health_age
    return "probes of unknown age" if age is None else f"probes up to {age:.0f} s old"


def unread_interfaces(components: Components) -> list[str]:
    """Return a remark if only the clusters' configuration was read, and not the nodes' interfaces."""
    if not components.configured_only:
        return []
    return ["only the configuration was examined: the nodes' interfaces need probes.host_network"]
