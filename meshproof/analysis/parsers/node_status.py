"""Parse the `status` of a CalicoNodeStatus, which is calico-node's summary of BIRD's sessions and routes.

It has no AS number, error or path attribute. Its type `FIB` marks BIRD's best path, which the kernel need not have,
and its gateway is that of the underlay. Source: `node/pkg/status/populators` in Calico 3.24 to 3.33.
"""

from collections.abc import Mapping
from datetime import datetime
from ipaddress import IPv4Network
from typing import Any

from meshproof.analysis.parsers.bird import DaemonClock
from meshproof.model.cidr import parse_ipv4
from meshproof.model.facts import BgpSession, RibRoute

NOT_ESTABLISHED = "not Established"
"""The state of a session for which the API has no value: BIRD's Passive and Down."""

_SESSION_PREFIXES = {"NodeMesh": "Mesh", "NodePeer": "Node", "GlobalPeer": "Global"}
_BGP_SOURCES = ("BGPPeer", "NodeMesh")
_DISCARDING = ("blackhole", "unreachable")


def is_bird_ready(status: Mapping[str, Any], daemon: str) -> bool:
    """Return whether calico-node reached the daemon "birdV4" or "birdV6"."""
    return bool(status.get("agent", {}).get(daemon, {}).get("state") == "Ready")


def read_sessions(region: str, node: str, status: Mapping[str, Any]) -> list[BgpSession]:
    """Return the IPv4 BGP sessions in the `status` of a CalicoNodeStatus. Raises ValueError.

    Calico omits a session that is disabled and has no last error.
    """
    clock = _read_clock(status)
    sessions = []
    for peer in status.get("bgp", {}).get("peersV4") or ():
        address = peer.get("peerIP", "")
        prefix = _SESSION_PREFIXES.get(peer.get("type"), "Node")
        sessions.append(
            BgpSession(
                region=region,
                node=node,
                name=f"{prefix}_{address.replace('.', '_')}",
                peer_address=parse_ipv4(address),
                peer_as=None,
                state=peer.get("state") or NOT_ESTABLISHED,
                age=clock.age(peer.get("since", "")) if clock else None,
                daemon_age=(clock.now - clock.started).total_seconds() if clock else None,
            )
        )
    return sessions


def _read_clock(status: Mapping[str, Any]) -> DaemonClock | None:
    """Return BIRD's current and boot time from a CalicoNodeStatus, both taken as UTC; None without a boot time."""
    booted = status["agent"]["birdV4"].get("lastBootTime")
    if not booted:
        return None
    now = datetime.fromisoformat(status["lastUpdated"]).replace(tzinfo=None)
    return DaemonClock(now, datetime.fromisoformat(booted))


def read_routes(region: str, node: str, status: Mapping[str, Any]) -> list[RibRoute]:
    """Return the distinct IPv4 routes. `protocol` is the source, such as "kernel". Raises ValueError."""
    listed = status.get("routes", {}).get("routesV4") or ()
    return list(dict.fromkeys(_read_route(region, node, route) for route in listed))


def _read_route(region: str, node: str, route: Mapping[str, Any]) -> RibRoute:
    source = route.get("learnedFrom", {})
    interface = route.get("interface", "")
    discards = interface in _DISCARDING
    return RibRoute(
        region=region,
        node=node,
        prefix=IPv4Network(route.get("destination")),
        protocol=source.get("sourceType", "").lower(),
        kind=interface if discards else "unicast",
        best=route.get("type") == "FIB",
        from_bgp=source.get("sourceType") in _BGP_SOURCES,
        learned_from=parse_ipv4(source.get("peerIP")),
        device=None if discards else interface,
        gateway=parse_ipv4(route.get("gateway")),
    )
