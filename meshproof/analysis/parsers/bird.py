"""Parse the output of `birdcl show protocols all` and `show route all` for BIRD 1.6, 2 and 3.

Calico ships a fork of BIRD 1.6. The versions differ in column widths, line order, attribute names and the position of
the next hop, so the parser splits on whitespace and looks up details by name. Unused details are ignored.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime, time, timedelta
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_address

from meshproof.model.facts import BgpSession, RibRoute


class BirdParseError(ValueError):
    """Unrecognized birdcl output. `line` is the offending line, or "" if a required line is missing."""

    def __init__(self, message: str, line: str = "") -> None:
        super().__init__(f"{message}: {line!r}" if line else message)
        self.line = line


@dataclass(frozen=True)
class BgpStatus:
    """The details of a BGP protocol instance. See `meshproof.model.facts.routing` for the other fields.

    Attributes:
        peer_address: None for a dynamic neighbor range.
        local_as: None in BIRD 1.6, which does not print it.
        error: the last error with its class ("Received: Bad peer AS"), or "".
        hold_time: the negotiated hold time in seconds; None while the session is down.
    """

    state: str
    peer_address: IPv4Address | IPv6Address | None
    peer_as: int
    local_as: int | None = None
    error: str = ""
    reflector_client: bool = False
    imported: int | None = None
    exported: int | None = None
    hold_time: float | None = None
    recovering: bool = False


@dataclass(frozen=True)
class DaemonClock:
    """The current time of a BIRD process and that of its start, in its own time zone."""

    now: datetime
    started: datetime

    def age(self, since: str) -> float | None:
        """Return the seconds since a time that BIRD printed; None for a date alone, which it prints after 20 hours."""
        if ":" not in since:
            return None
        if "-" in since:
            return (self.now - datetime.fromisoformat(since)).total_seconds()
        elapsed = self.now - datetime.combine(self.now.date(), time.fromisoformat(since))
        if elapsed < -timedelta(minutes=1):  # yesterday; a smaller difference is due to rounding
            elapsed += timedelta(days=1)
        return max(elapsed.total_seconds(), 0)


@dataclass(frozen=True)
class ProtocolStatus:
    """A BIRD protocol instance.

    Attributes:
        kind: "BGP", "Kernel", "Static", "Direct", "Device", ...
        state: "up", "start", "down", ...
        since: the time of the last change of state, as printed.
    """

    name: str
    kind: str
    state: str
    bgp: BgpStatus | None = None
    since: str = ""

    def session(self, region: str, node: str, clock: DaemonClock | None = None) -> BgpSession | None:
        """Convert to a session fact; None unless the protocol is BGP over IPv4."""
        if self.bgp is None or isinstance(self.bgp.peer_address, IPv6Address):
            return None
        return BgpSession(
            region=region,
            node=node,
            name=self.name,
            peer_address=self.bgp.peer_address,
            peer_as=self.bgp.peer_as,
            state=self.bgp.state,
            local_as=self.bgp.local_as,
            error=self.bgp.error,
            reflector_client=self.bgp.reflector_client,
            imported=self.bgp.imported,
            exported=self.bgp.exported,
            hold_time=self.bgp.hold_time,
            recovering=self.bgp.recovering,
            age=clock.age(self.since) if clock else None,
            daemon_age=(clock.now - clock.started).total_seconds() if clock else None,
        )


@dataclass(frozen=True)
class BirdRoute:
    """A route in a BIRD routing table. An IPv6 peer or next hop (RFC 8950) is None.

    Attributes:
        kind: "unicast", "multipath", "blackhole", "unreachable" or "prohibit".
        learned_from: the advertising peer, if known.
        gateways: (next hop, device) pairs after recursive resolution.
        next_hop: the BGP NEXT_HOP; printed only by `show route all`.
        as_path: neighbor AS first; printed only by `show route all`.
    """

    prefix: IPv4Network
    protocol: str
    kind: str
    best: bool
    learned_from: IPv4Address | None = None
    gateways: tuple[tuple[IPv4Address | None, str], ...] = ()
    from_bgp: bool = False
    next_hop: IPv4Address | None = None
    as_path: tuple[int, ...] = ()

    def rib_route(self, region: str, node: str) -> RibRoute:
        """Convert to a RIB fact, keeping only the first gateway."""
        gateway, device = self.gateways[0] if self.gateways else (None, None)
        return RibRoute(
            region=region,
            node=node,
            prefix=self.prefix,
            protocol=self.protocol,
            kind=self.kind,
            best=self.best,
            from_bgp=self.from_bgp,
            next_hop=self.next_hop,
            as_path=self.as_path,
            learned_from=self.learned_from,
            device=device,
            gateway=gateway,
        )


_BANNER = re.compile(r"BIRD \S+ ready\.$")
_TIME = r"(?:\d{4}-\d\d-\d\d(?: \d\d:\d\d:\d\d(?:\.\d+)?)?|\d\d:\d\d:\d\d(?:\.\d+)?)"
_ROW = re.compile(
    rf"(?P<name>\S+)\s+(?P<kind>\S+)\s+(?P<table>\S+)\s+(?P<state>\S+)\s+(?P<since>{_TIME})(?:\s+(?P<info>.*))?$"
)
_DETAIL = re.compile(r"\s+(?P<key>[^:]+):(?:\s+(?P<value>.*))?$")
_ROUTE = re.compile(
    rf"(?P<prefix>\S+)?\s+(?P<path>\S.*?) \[(?P<protocol>\S+) {_TIME}(?: from (?P<sender>\S+))?\]"
    r"(?P<best> [*!])?(?P<info>.*)$"
)
_NEXT_HOP = re.compile(r"(?:via (?P<gateway>\S+) on|dev) (?P<device>\S+)(?: .*)?$")
_ATTRIBUTE = re.compile(r"\t(?P<key>[\w. \[\]]+):(?: ?(?P<value>.*))?$")
_BGP_INFO = re.compile(r"\[(?:AS\d+)?[ie?]\]\s*$")
_ROUTE_KINDS = {"blackhole": "blackhole", "unreachable": "unreachable", "prohibited": "prohibit", "unicast": "unicast"}


def parse_protocols(text: str) -> tuple[ProtocolStatus, ...]:
    """Parse `birdcl show protocols all [NAME]`.

    Raises:
        BirdParseError: the banner is missing, a line is unrecognized, or a BGP protocol lacks its state, neighbor
            address or neighbor AS.
    """
    rows: list[tuple[re.Match[str], list[str]]] = []
    for line in _body(text):
        if line[0].isspace():
            if not rows:
                raise BirdParseError("a detail line before any protocol", line)
            rows[-1][1].append(line)
        elif not line.lower().startswith("name "):
            row = _ROW.match(line)
            if not row:
                raise BirdParseError("unrecognized line in `show protocols`", line)
            rows.append((row, []))
    return tuple(_parse_protocol(row, details) for row, details in rows)


def parse_clock(text: str) -> DaemonClock | None:
    """Parse `birdcl show status`; None unless it has both times in BIRD's default format."""
    now = re.search(rf"Current server time is (?=\d+-\S+ \d)({_TIME})", text)
    started = re.search(rf"Last reboot on (?=\d+-\S+ \d)({_TIME})", text)
    return DaemonClock(datetime.fromisoformat(now[1]), datetime.fromisoformat(started[1])) if now and started else None


def parse_routes(text: str) -> tuple[BirdRoute, ...]:
    """Parse the IPv4 routes in `birdcl show route [all]`.

    Raises:
        BirdParseError: the banner is missing or a line is unrecognized.
    """
    blocks: list[tuple[str, re.Match[str], list[str]]] = []
    prefix = ""
    for line in _body(text):
        if line.startswith("Table ") or line == "Network not in table":
            continue
        if line.startswith("\t"):
            if not blocks:
                raise BirdParseError("an attribute before any route", line)
            blocks[-1][2].append(line)
            continue
        route = _ROUTE.match(line)
        if not route or not (prefix or route["prefix"]):
            raise BirdParseError("unrecognized line in `show route`", line)
        prefix = route["prefix"] or prefix
        blocks.append((prefix, route, [line]))
    return tuple(_parse_route(prefix, route, lines) for prefix, route, lines in blocks if ":" not in prefix)


def _body(text: str) -> Iterator[str]:
    """Return the non-empty lines after the banner, without the notice that `birdcl -r` adds."""
    lines = [line for line in text.replace("\r", "").split("\n") if line.strip()]
    if not lines or not _BANNER.match(lines[0]):
        raise BirdParseError("no BIRD banner in the output of birdcl", lines[0] if lines else "(empty)")
    return (line for line in lines[1:] if line != "Access restricted")


def _parse_protocol(row: re.Match[str], details: Iterable[str]) -> ProtocolStatus:
    info = (row["info"] or "").strip()
    bgp = _parse_bgp(row["name"], info, details) if row["kind"] == "BGP" else None
    return ProtocolStatus(row["name"], row["kind"], row["state"], bgp, row["since"])


def _parse_bgp(name: str, info: str, lines: Iterable[str]) -> BgpStatus:
    details = [(match["key"], (match["value"] or "").strip()) for match in map(_DETAIL.match, lines) if match]
    values: dict[str, str] = dict(reversed(details))

    def required(key: str) -> str:
        value = values.get(key, "")
        if not value:
            raise BirdParseError(f"protocol {name} has no line `{key}:`")
        return value

    state = required("BGP state")
    dynamic = "Neighbor range" in values
    try:
        hold_timer = values.get("Hold timer", "").partition("/")[2]
        return BgpStatus(
            state=state,
            peer_address=None if dynamic else ip_address(required("Neighbor address").partition("%")[0]),
            peer_as=int(required("Neighbor AS")),
            local_as=int(values["Local AS"]) if "Local AS" in values else None,
            error=values.get("Last error") or _error(info, state),
            reflector_client="route-reflector" in values.get("Session", "").split(),
            imported=_route_count(details, "imported"),
            exported=_route_count(details, "exported"),
            hold_time=float(hold_timer) if hold_timer else None,
            recovering=bool(values.get("GR recovery")),
        )
    except BirdParseError:
        raise
    except ValueError as error:
        raise BirdParseError(f"protocol {name}: {error}") from error


def _error(info: str, state: str) -> str:
    """Return the error in the Info column of `show protocols`, after the state (which a disabled session omits)."""
    return info.removeprefix(state).strip()


def _route_count(details: Iterable[tuple[str, str]], counter: str) -> int | None:
    """Sum a counter over the `Routes:` lines of all channels; None if there is no such line."""
    counts = [re.search(rf"(\d+) {counter}\b", value) for key, value in details if key == "Routes"]
    totals = [int(count[1]) for count in counts if count]
    return sum(totals) if totals else None


def _parse_route(prefix: str, route: re.Match[str], lines: list[str]) -> BirdRoute:
    first, *rest = lines
    gateways: list[tuple[IPv4Address | None, str]] = []
    attributes: dict[str, str] = {}
    try:
        path = route["path"]
        kind = _ROUTE_KINDS.get(path.split()[0], "unicast")
        # BIRD 1.6 puts the next hop on the route's own line, BIRD 2 and 3 below it.
        if path.split()[0] in ("via", "dev"):
            gateways.append(_parse_next_hop(path))
        elif path.split()[0] not in {*_ROUTE_KINDS, "multipath", "recursive"}:
            raise BirdParseError("unrecognized line in `show route`", first)
        for line in rest:
            attribute = _ATTRIBUTE.match(line)
            if attribute:
                attributes[attribute["key"]] = (attribute["value"] or "").strip()
            else:
                gateways.append(_parse_next_hop(line.strip()))
        next_hop = attributes.get("BGP.next_hop") or attributes.get("bgp_next_hop") or ""
        as_path = attributes.get("BGP.as_path") or attributes.get("bgp_path") or ""
        from_bgp = any(key.lower().startswith("bgp") for key in attributes) or bool(_BGP_INFO.search(route["info"]))
        # BIRD prints "from" only if the peer differs from the gateway.
        gateway = gateways[0][0] if from_bgp and gateways else None
        return BirdRoute(
            prefix=IPv4Network(prefix),
            protocol=route["protocol"],
            kind="multipath" if kind == "unicast" and len(gateways) > 1 else kind,
            best=bool(route["best"]),
            learned_from=_ipv4_only(route["sender"]) if route["sender"] else gateway,
            gateways=tuple(gateways),
            from_bgp=from_bgp,
            next_hop=_ipv4_only(next_hop.split()[0]) if next_hop else None,
            as_path=tuple(int(number) for number in re.findall(r"\d+", as_path)),
        )
    except BirdParseError:
        raise
    except ValueError as error:
        raise BirdParseError(f"route {prefix}: {error}", first) from error


def _parse_next_hop(text: str) -> tuple[IPv4Address | None, str]:
    match = _NEXT_HOP.match(text)
    if not match:
        raise BirdParseError("neither a next hop nor an attribute", text)
    return _ipv4_only(match["gateway"]) if match["gateway"] else None, match["device"]


def _ipv4_only(text: str) -> IPv4Address | None:
    address = ip_address(text)
    return address if isinstance(address, IPv4Address) else None
