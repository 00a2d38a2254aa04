"""Simulate the status reporter of calico-node: answer each CalicoNodeStatus once, from the state of the node's BIRD.

It keeps the omissions of Calico 3.33 (`node/pkg/status/populators`), but does not refresh a status periodically.
"""

import asyncio
import logging
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from meshproof.analysis.parsers.bird import BirdRoute, ProtocolStatus, parse_clock, parse_protocols, parse_routes
from meshproof.lab.calico import bird
from meshproof.lab.calico.resources import NODE_STATUSES
from meshproof.lab.kube.client import ApiClient, NotFound, Reflector, reconcile
from meshproof.lab.kube.objects import KubeObject, timestamp

log = logging.getLogger(__name__)

_SESSION_NAME = re.compile(r"(?P<type>Global|Node|Mesh)_(?P<address>.+)")
_PEER_TYPES = {"Global": "GlobalPeer", "Node": "NodePeer", "Mesh": "NodeMesh"}
_STATES = ("Idle", "Connect", "Active", "OpenSent", "OpenConfirm", "Established", "Close")
_LOCAL_SOURCES = ("Kernel", "Static", "Direct")
_COMMANDS = ("show status", "show protocols all", "show route table master4")
_BANNER = "BIRD 2 ready."


class NodeStatusReporter:
    """Fills in one cluster's CalicoNodeStatus objects from BIRD. `sockets` has its control socket by node name."""

    def __init__(self, client: ApiClient, sockets: Mapping[str, Path]) -> None:
        self._client = client
        self._sockets = sockets
        self._requests = Reflector(client, NODE_STATUSES)

    async def run(self) -> None:
        """Write the status of each new CalicoNodeStatus once, until cancelled."""
        await reconcile(self._report_all, self._requests)

    async def _report_all(self) -> None:
        for request in list(self._requests):
            socket = self._sockets.get(request.get("spec", {}).get("node"))
            if socket and not request.get("status"):
                await self._report(request, socket)

    async def _report(self, request: KubeObject, socket: Path) -> None:
        name = request["metadata"]["name"]
        try:
            status = await asyncio.to_thread(_query, socket, request["spec"].get("classes", ()))
        except ValueError as error:
            log.warning("CalicoNodeStatus %s is not written: %s", name, error)
            return
        with suppress(NotFound):
            await self._client.patch_status(NODE_STATUSES, name, status | {"lastUpdated": timestamp(datetime.now(UTC))})


def _query(socket: Path, classes: Sequence[str]) -> KubeObject:
    try:
        outputs = ["\n".join((_BANNER, *bird.query(socket, command).lines)) for command in _COMMANDS]
    except bird.BirdError:
        return {"agent": {"birdV4": {"state": "NotReady"}, "birdV6": {"state": "NotReady"}}}
    return build_status(classes, *outputs)


def build_status(classes: Sequence[str], status: str, protocols: str, routes: str) -> KubeObject:
    """Build the `status` of a CalicoNodeStatus, with the sections named in `classes`: "Agent", "BGP" or "Routes".

    `status`, `protocols` and `routes` are the outputs of the corresponding `birdcl show` commands.

    Raises:
        ValueError: a route is from a protocol with an unknown name. Calico then writes no status either.
    """
    parts: KubeObject = {}
    if "Agent" in classes:
        daemon = {"state": "Ready"}
        if clock := parse_clock(status):
            local_start = clock.started.astimezone()
            daemon["lastBootTime"] = f"{local_start.astimezone(UTC):%Y-%m-%d %H:%M:%S}"
        parts["agent"] = {"birdV4": daemon, "birdV6": daemon}
    if "BGP" in classes:
        peers = [peer for protocol in parse_protocols(protocols) if (peer := _peer(protocol))]
        established = sum(peer.get("state") == "Established" for peer in peers)
        parts["bgp"] = {
            "numberEstablishedV4": established,
            "numberEstablishedV6": 0,
            "numberNotEstablishedV4": len(peers) - established,
            "numberNotEstablishedV6": 0,
            "peersV4": peers,
        }
    if "Routes" in classes:
        parts["routes"] = {"routesV4": list(map(_route, parse_routes(routes)))}
    return parts


def _peer(protocol: ProtocolStatus) -> KubeObject | None:
    name = _SESSION_NAME.fullmatch(protocol.name)
    if not (name and protocol.bgp):
        return None
    if protocol.bgp.state == "Down" and not protocol.bgp.error:  # Calico skips a row whose last column is empty
        return None
    peer = {
        "peerIP": str(protocol.bgp.peer_address),
        "since": _in_utc(protocol.since),
        "type": _PEER_TYPES[name["type"]],
    }
    if protocol.bgp.state in _STATES:
        peer["state"] = protocol.bgp.state
    return peer


def _in_utc(since: str) -> str:
    """Convert a time of the lab's BIRD, which has milliseconds and the host's time zone, to HH:MM:SS in UTC."""
    if ":" not in since:
        return since
    local = datetime.fromisoformat(f"{datetime.now().astimezone().date()} {since}")
    return f"{local.astimezone(UTC):%H:%M:%S}"


def _route(route: BirdRoute) -> KubeObject:
    gateway, interface = route.gateways[0] if route.gateways else (None, route.kind)
    return {
        "destination": str(route.prefix),
        "gateway": str(gateway or "N/A"),
        "interface": interface,
        "learnedFrom": _source(route.protocol),
        "type": "FIB" if route.best else "RIB",
    }


def _source(protocol: str) -> KubeObject:
    for source in _LOCAL_SOURCES:
        if protocol.startswith(source.lower()):
            return {"sourceType": source}
    name = _SESSION_NAME.fullmatch(protocol)
    if not name:
        raise ValueError(f"{protocol} is not the name of a session")
    source = "NodeMesh" if name["type"] == "Mesh" else "BGPPeer"
    return {"peerIP": name["address"].replace("_", "."), "sourceType": source}
