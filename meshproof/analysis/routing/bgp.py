"""Describe BGP sessions, and find the likely cause of one that is down."""

from meshproof.analysis.policy.selectors.syntax import SelectorError, parse_selector
from meshproof.model.facts import BgpPeering, BgpSession, MeshConfiguration, Node
from meshproof.model.formatting import missing_region_gaps
from meshproof.model.plan import Plan
from meshproof.model.verdict import Finding

# (substring of BIRD's "Last error", likely cause), most specific first.
_CAUSES = (
    ("Bad peer AS", "ASN mismatch between the peers"),
    ("Authentication failure", "BGP password mismatch between the peers"),
    ("Bad BGP identifier", "two nodes use the same router id"),
    ("Connection refused", "no BGP listener: BIRD on the peer is down or has no matching peering"),
    ("Connection rejected", "the peer has no peering for this node"),
    ("Peer de-configured", "the peering was removed on the peer"),
    ("Administrative shutdown", "the session was administratively shut down on the peer"),
    ("Maximum number of prefixes", "the session's prefix limit was exceeded"),
    ("Hold timer expired", "no keepalives received: the peer node is down, or the path drops packets"),
    ("No route to host", "the underlay has no route to the peer, or the peer node is down"),
    ("Network is unreachable", "the underlay has no route to the peer's subnet"),
    ("timed out", "TCP 179 is blocked, or the peer node is down"),
    ("Neighbor lost", "the peer became unreachable on the underlay"),
)
_CONNECTING_STATES = {"Active", "Connect", "OpenSent", "OpenConfirm"}
_ANSWERS = ("Received:", "Error:", "refused", "reset by peer", "closed")
"""Parts of a "Last error" that BIRD has only after a packet from the peer."""


def describe_state(session: BgpSession) -> str:
    """Return the state and BIRD's last error, if any."""
    return f"BGP state {session.state}" + (f" ({session.error})" if session.error else "")


def down_cause(session: BgpSession) -> str | None:
    """Return the likely cause of a session's state, if its error indicates one."""
    for pattern, cause in _CAUSES:
        if pattern in session.error:
            return cause
    if session.state == "Down":
        return "the session is administratively down on this node"
    if session.state in _CONNECTING_STATES:
        return "the peer does not respond: its BIRD is down, or TCP 179 is blocked"
    return None


def is_unanswered(session: BgpSession) -> bool:
    """Return whether a session waits for its TCP connection, and BIRD reports no answer from the peer."""
    return session.state in ("Active", "Connect") and not any(answer in session.error for answer in _ANSWERS)


def peer_covers(peering: BgpPeering, node: Node, peer: Node) -> bool:
    """Return whether a BGPPeer makes `node` open a session to `peer`."""
    if peering.region not in (node.region, peer.region):
        return False
    return (is_local(peering, node) and _is_remote(peering, node, peer)) or (
        # Calico configures the reverse direction automatically within a cluster.
        node.region == peer.region and is_local(peering, peer) and _is_remote(peering, peer, node)
    )


def is_local(peering: BgpPeering, node: Node) -> bool:
    """Return whether a BGPPeer applies to a node."""
    if peering.region != node.region:
        return False
    return node.name == peering.node if peering.node else selects(peering.node_selector or "all()", node)


def _is_remote(peering: BgpPeering, node: Node, peer: Node) -> bool:
    if peering.peer_ip is not None:
        return peering.peer_ip == peer.internal_ip
    return peering.peer_selector is not None and node.region == peer.region and selects(peering.peer_selector, peer)


def selects(selector: str, node: Node) -> bool:
    """Return whether a Calico selector matches a node. An invalid one matches none."""
    try:
        return parse_selector(selector).matches(dict(node.labels))
    except SelectorError:
        return False


def identity_gaps(plan: Plan, configuration: MeshConfiguration) -> list[Finding]:
    """Return a gap for each region whose BGP configuration was not read."""
    return missing_region_gaps(
        plan, (identity.region for identity in configuration.identities), "its BGP configuration"
    )
