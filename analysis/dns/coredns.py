"""Model how CoreDNS serves, forwards and caches a query under a given Corefile.

Limits and defaults follow the CoreDNS documentation of the forward, kubernetes, cache and reload plugins.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from ipaddress import AddressValueError, IPv4Address, IPv6Address

from analysis.core.cidr import read_address
from analysis.dns.coredns_plugins import LATEST, Version, setup_problems
from analysis.parsers.corefile import (
    PORTS,
    Address,
    Corefile,
    Directive,
    Position,
    Problem,
    ServerBlock,
    canonical,
    parse,
)

MOST_UPSTREAMS = 15
DEFAULT_TTL_S = 5
CACHE_LIMIT_S = 3600
CACHE_LEAST_S = 5
STALE_S = 3600
RELOAD_S = 45  # default interval plus jitter

_SECONDS = {"h": 3600.0, "m": 60.0, "s": 1.0, "ms": 0.001}

_BLOCKERS = ("template", "hosts", "kubernetes", "file")
"""Plugins that run before `forward` and end the chain unless they fall through, in plugin.cfg order."""


@dataclass(frozen=True)
class Upstream:
    """A destination of `forward`: a server or a resolv.conf file.

    Attributes:
        text: the argument as written.
        address: None for a file, a hostname, an IPv6 address or an environment variable.
    """

    text: str
    address: IPv4Address | None
    port: int
    file: str | None = None


@dataclass(frozen=True)
class Forward:
    """A `forward` directive, which sends queries for names at or below `base` to an upstream.

    Attributes:
        force_tcp: upstreams are queried over TCP regardless of the client's protocol.
        continues: some responses pass the query to the next `forward` (options `next`, `next_on_nodata`).
    """

    base: str
    upstreams: tuple[Upstream, ...]
    excepted: tuple[str, ...]
    position: Position
    force_tcp: bool = False
    continues: bool = False

    @property
    def targets(self) -> tuple[tuple[IPv4Address, int], ...]:
        """The (address, port) of each IPv4 upstream."""
        return tuple((upstream.address, upstream.port) for upstream in self.upstreams if upstream.address)

    def takes(self, name: str) -> bool:
        """Return whether queries for the name are forwarded."""
        return within(name, self.base) and not any(within(name, zone) for zone in self.excepted)


@dataclass(frozen=True)
class ZoneForward:
    """A forwarded zone with its `forward` directive and the address of its server block."""

    zone: str
    forward: Forward
    address: Address


@dataclass(frozen=True)
class Handling:
    """The server block and plugins that handle a query.

    Attributes:
        zone: the longest matching zone; None if there is none and the response is REFUSED.
        block: the server block of that zone.
        authority: the last authoritative plugin that is consulted (`template`, `hosts`, `kubernetes`, `file`).
        forward: the `forward` that the query can reach, if any.
    """

    zone: str | None
    block: ServerBlock | None = None
    authority: Directive | None = None
    forward: Forward | None = None


def load(files: Sequence[tuple[str, str]], versions: Sequence[Version] = ()) -> Corefile:
    """Parse a Corefile and validate its directives as CoreDNS does at start-up.

    Args:
        files: (name, text) pairs, as for `parse_corefile`.
        versions: the releases that must all accept it; by default the latest known.
    """
    corefile = parse(files)
    # After a syntax error, lines may have landed in the wrong block.
    blocks = () if corefile.errors else corefile.blocks
    rejected = (each for version in versions or [LATEST] for block in blocks for each in setup_problems(block, version))
    return replace(corefile, problems=(*corefile.problems, *dict.fromkeys(rejected), *objections(corefile)))


def forwards_of(block: ServerBlock) -> tuple[Forward, ...]:
    """Return the `forward` directives of a server block in evaluation order."""
    return tuple(_forward(directive) for directive in block.all("forward") if len(directive.arguments) > 1)


def zone_forwards(corefile: Corefile) -> Iterator[ZoneForward]:
    """Yield every forward once per address of its server block, with the narrower of their two zones."""
    for block in corefile.blocks:
        for forward in forwards_of(block):
            for address in block.addresses:
                zone = address.zone if within(address.zone, forward.base) else forward.base
                yield ZoneForward(zone, forward, address)


def handling(corefile: Corefile, name: str) -> Handling:
    """Determine how a plain DNS query for the name on port 53 is handled."""
    name = canonical(name)
    served = [
        (address.zone, block)
        for block in corefile.blocks
        for address in block.addresses
        if (address.scheme, address.port) == ("dns", PORTS["dns"]) and within(name, address.zone)
    ]
    if not served:
        return Handling(None)
    zone, block = max(served, key=lambda item: 0 if item[0] == "." else item[0].count(".") + 1)
    authority = None
    for authority in (line for kind in _BLOCKERS for line in block.all(kind) if claims(line, block, name)):
        if not falls_through(authority, name):
            return Handling(zone, block, authority)
    return Handling(zone, block, authority, next((item for item in forwards_of(block) if item.takes(name)), None))


def claims(directive: Directive, block: ServerBlock, name: str) -> bool:
    """Return whether a plugin serves A queries for the name. Its zones default to those of the server block."""
    arguments = directive.arguments
    if directive.name == "template":
        if not {word.upper() for word in arguments[1:2]} <= {"A", "ANY"}:
            return False
        arguments = arguments[2:]  # template CLASS TYPE [ZONE...]
        patterns = [line.arguments[0] for line in directive.block if line.name == "match" and line.arguments]
        if patterns and not any(_matches(pattern, name) for pattern in patterns):
            return False
    elif directive.name in ("hosts", "file"):
        arguments = tuple(word for word in arguments[1:] if word)  # the file comes first
    zones = [canonical(zone) for zone in arguments] or list(block.zones)
    return any(within(name, zone) for zone in zones)


def falls_through(directive: Directive, name: str) -> bool:
    """Return whether a plugin passes the query on if it has no record for the name."""
    line = directive.option("fallthrough")
    return line is not None and (not line.arguments or any(within(name, canonical(zone)) for zone in line.arguments))


def kept_for(block: ServerBlock, ttl: int, name: str) -> int:
    """Return the maximum seconds for which a server block serves a record with the given TTL from its cache."""
    cache = block.first("cache")
    if cache is None or not _cached(cache, name):
        return 0
    success = cache.option("success")
    numbers = [int(word) for word in success.arguments[1:] if word.isdigit()] if success else []
    if not numbers:
        numbers = [int(word) for word in cache.arguments[:1] if word.isdigit()]
    max_ttl = numbers[0] if numbers else CACHE_LIMIT_S
    min_ttl = numbers[1] if len(numbers) > 1 else CACHE_LEAST_S
    return max(min(ttl, max_ttl), min(min_ttl, max_ttl)) + _stale_for(cache)


def _stale_for(cache: Directive) -> int:
    """Return the seconds for which an expired record is served without being refreshed first."""
    line = cache.option("serve_stale")
    if line is None or any(word.startswith("verif") for word in line.arguments):
        return 0
    return int(_seconds(line.arguments[:1])) or STALE_S


def _seconds(durations: Sequence[str]) -> float:
    """Sum Go durations such as "1m30s"."""
    parts = re.findall(r"(\d+(?:\.\d+)?)(ms|h|m|s)", " ".join(durations))
    return sum(float(number) * _SECONDS[unit] for number, unit in parts)


def reloaded_every(corefile: Corefile) -> float:
    """Return the maximum seconds between two checks for a changed Corefile."""
    lines = [line for block in corefile.blocks for line in block.all("reload")]
    return max((_seconds(line.arguments[:2]) for line in lines), default=0) or RELOAD_S


def _cached(cache: Directive, name: str) -> bool:
    zones = [word for word in cache.arguments if not word.isdigit()]
    disabled = [
        line.arguments[1:] for line in cache.block if line.name == "disable" and line.arguments[:1] == ("success",)
    ]
    is_disabled = any(not names or any(within(name, canonical(zone)) for zone in names) for names in disabled)
    return not is_disabled and (not zones or any(within(name, canonical(zone)) for zone in zones))


def own_ttl(corefile: Corefile, name: str) -> int:
    """Return the TTL in seconds that the kubernetes plugin sets on records for the name."""
    block = handling(corefile, name).block
    plugin = next((line for line in block.all("kubernetes") if claims(line, block, name)), None) if block else None
    line = plugin.option("ttl") if plugin else None
    return int(line.arguments[0]) if line and line.arguments and line.arguments[0].isdigit() else DEFAULT_TTL_S


def objections(corefile: Corefile) -> Iterator[Problem]:
    """Yield a problem for each invalid or unreachable `forward` directive."""
    for block in corefile.blocks:
        seen: list[Forward] = []
        for directive in block.all("forward"):
            yield from _objections_to(directive)
        for forward in forwards_of(block):
            earlier = next((item for item in seen if within(forward.base, item.base) and not item.excepted), None)
            if earlier:
                text = f"forward {forward.base} is shadowed by forward {earlier.base} at {earlier.position}"
                yield Problem(forward.position, text, fatal=False)
            if not forward.continues:
                seen.append(forward)


def within(name: str, zone: str) -> bool:
    """Return whether the name is at or below the zone. Both must be normalized."""
    return zone == "." or name == zone or name.endswith(f".{zone}")


def _forward(directive: Directive) -> Forward:
    return Forward(
        base=canonical(directive.arguments[0]),
        upstreams=tuple(_upstream(word) for word in directive.arguments[1:]),
        excepted=tuple(canonical(zone) for line in directive.block if line.name == "except" for zone in line.arguments),
        position=directive.position,
        force_tcp=directive.option("force_tcp") is not None,
        continues=any(map(directive.option, ("next", "next_on_nodata"))),
    )


def _upstream(text: str) -> Upstream:
    scheme, separator, rest = text.rpartition("://")
    if not separator and text.startswith(("/", "./")):
        return Upstream(text, None, PORTS["dns"], file=text)
    host, _, port = rest.partition(":")
    port = port.partition("%")[0]  # a TLS server's name may follow
    address = read_address(host.partition("%")[0])
    if address is None:
        return Upstream(text, None, PORTS["dns"])
    return Upstream(text, address, int(port) if port.isdigit() else PORTS.get(scheme or "dns", PORTS["dns"]))


def _objections_to(directive: Directive) -> Iterator[Problem]:
    if len(directive.arguments) < 2:
        yield Problem(directive.position, "forward needs a zone and at least one upstream")
        return
    servers = directive.arguments[1:]
    if len(servers) > MOST_UPSTREAMS:
        yield Problem(directive.position, f"forward has {len(servers)} upstreams; the maximum is {MOST_UPSTREAMS}")
    for upstream in map(_upstream, servers):
        if upstream.address or upstream.file or upstream.text.startswith("{") or _is_ipv6(upstream.text):
            continue
        numeric = re.fullmatch(r"[\d.:]+", upstream.text) is not None
        reason = "is not a valid address" if numeric else "is a hostname, which most versions of forward reject"
        yield Problem(directive.position, f"{upstream.text!r} {reason}", fatal=numeric)


def _is_ipv6(text: str) -> bool:
    host = text.rpartition("://")[2]
    match = re.fullmatch(r"\[(.+)\](?::\d+)?", host)
    try:
        IPv6Address((match[1] if match else host).partition("%")[0])
    except AddressValueError:
        return False
    return True


def _matches(pattern: str, name: str) -> bool:
    """Match a template's Go regular expression. A pattern that Python cannot compile is assumed to match."""
    try:
        return re.search(pattern, f"{name}.") is not None
    except re.error:
        return True
