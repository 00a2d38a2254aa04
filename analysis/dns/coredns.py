"""What CoreDNS does with a configuration: who answers a name, and where questions are sent on to."""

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
"""More targets in one `forward` CoreDNS refuses."""

DEFAULT_TTL_S = 5
"""Of the `kubernetes` plugin."""

CACHE_LIMIT_S = 3600
"""Of `cache` without a number."""

CACHE_LEAST_S = 5
"""So long `cache` keeps an answer whose own time is shorter."""

STALE_S = 3600
"""So much longer `cache` gives an answer whose time is over, with `serve_stale` and no number."""

RELOAD_S = 45
"""So often at least `reload` looks for another configuration when it is not told how often."""

_SECONDS = {"h": 3600.0, "m": 60.0, "s": 1.0, "ms": 0.001}

_BLOCKERS = ("template", "hosts", "kubernetes", "file")
"""Plugins before `forward` in the chain that end it unless they fall through: in the chain's order, not the file's."""


@dataclass(frozen=True)
class Upstream:
    """A target of a `forward`: a server, or a file that names servers.

    Attributes:
        text: as it is written.
        address: None for a file, a host name, an IPv6 address, and what comes from the environment.
        file: the path, when it is one.
    """

    text: str
    address: IPv4Address | None
    port: int
    file: str | None = None


@dataclass(frozen=True)
class Forward:
    """A `forward` of a server block: questions about names at or below `base` go to one of the upstreams.

    Attributes:
        force_tcp: upstreams are queried over TCP, whatever the client used.
        continues: some responses send the query on to the next `forward` (options `next`, `next_on_nodata`).
    """

    base: str
    upstreams: tuple[Upstream, ...]
    excepted: tuple[str, ...]
    position: Position
    force_tcp: bool = False
    continues: bool = False

    @property
    def targets(self) -> tuple[tuple[IPv4Address, int], ...]:
        """The upstreams that are IPv4 addresses, with their ports."""
        return tuple((upstream.address, upstream.port) for upstream in self.upstreams if upstream.address)

    def takes(self, name: str) -> bool:
        """Whether it sends on questions about that name."""
        return within(name, self.base) and not any(within(name, zone) for zone in self.excepted)


@dataclass(frozen=True)
class ZoneForward:
    """A zone, with the forward that its questions take and the address in whose server block that stands."""

    zone: str
    forward: Forward
    address: Address


@dataclass(frozen=True)
class Handling:
    """What happens to a question about a name.

    Attributes:
        zone: the longest zone of a server block that holds the name; None when none does (the answer is REFUSED).
        block: that server block.
        authority: the last directive that answers from its own knowledge (`template`, `hosts`, `kubernetes`, `file`).
        forward: where the question is sent on to, when nobody answers it before; None when it is not.
    """

    zone: str | None
    block: ServerBlock | None = None
    authority: Directive | None = None
    forward: Forward | None = None


def load(files: Sequence[tuple[str, str]], versions: Sequence[Version] = ()) -> Corefile:
    """Read a configuration as a server that starts with it does: the grammar first, then what plugins object to.

    Args:
        files: as in `analysis.parsers.corefile.parse`.
        versions: the releases that must all accept it; by default the latest that is known.
    """
    corefile = parse(files)
    # After a syntax error, lines may have landed in the wrong block.
    blocks = () if corefile.errors else corefile.blocks
    rejected = (each for version in versions or [LATEST] for block in blocks for each in setup_problems(block, version))
    return replace(corefile, problems=(*corefile.problems, *dict.fromkeys(rejected), *objections(corefile)))


def forwards_of(block: ServerBlock) -> tuple[Forward, ...]:
    """Its `forward` directives, in the order in which they are tried."""
    return tuple(_forward(directive) for directive in block.all("forward") if len(directive.arguments) > 1)


def zone_forwards(corefile: Corefile) -> Iterator[ZoneForward]:
    """Every forward of every server block: the zone is the forward's own, or the block's where that is all (".")."""
    for block in corefile.blocks:
        for forward in forwards_of(block):
            for address in block.addresses:
                zone = address.zone if within(address.zone, forward.base) else forward.base
                yield ZoneForward(zone, forward, address)


def handling(corefile: Corefile, name: str) -> Handling:
    """What a server with this configuration does with a question about that name at the port of DNS."""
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
    """Whether that plugin answers for the name: in one of its own zones, or else in one of the server block's."""
    arguments = directive.arguments
    if directive.name == "template":
        if not {word.upper() for word in arguments[1:2]} <= {"A", "ANY"}:
            return False  # it is for other questions than those about addresses
        arguments = arguments[2:]  # class and type of the questions come first
        patterns = [line.arguments[0] for line in directive.block if line.name == "match" and line.arguments]
        if patterns and not any(_matches(pattern, name) for pattern in patterns):
            return False
    elif directive.name in ("hosts", "file"):
        arguments = tuple(word for word in arguments[1:] if word)  # the file comes first
    zones = [canonical(zone) for zone in arguments] or list(block.zones)
    return any(within(name, zone) for zone in zones)


def falls_through(directive: Directive, name: str) -> bool:
    """Whether what that plugin does not know goes on to the next one."""
    line = directive.option("fallthrough")
    return line is not None and (not line.arguments or any(within(name, canonical(zone)) for zone in line.arguments))


def kept_for(block: ServerBlock, ttl: int, name: str) -> int:
    """For how long at most the server keeps an answer about that name (s), whose time to live is `ttl`."""
    cache = block.first("cache")
    if cache is None or not _cached(cache, name):
        return 0
    success = cache.option("success")
    numbers = [int(word) for word in success.arguments[1:] if word.isdigit()] if success else []
    if not numbers:
        numbers = [int(word) for word in cache.arguments[:1] if word.isdigit()]
    limit = numbers[0] if numbers else CACHE_LIMIT_S
    least = numbers[1] if len(numbers) > 1 else CACHE_LEAST_S
    return max(min(ttl, limit), min(least, limit)) + _stale_for(cache)


def _stale_for(cache: Directive) -> int:
    """For how long the next one who asks is still given an answer whose time is over (s).

    Only then is it asked for anew, unless the cache is told to verify such an answer first.
    """
    line = cache.option("serve_stale")
    if line is None or any(word.startswith("verif") for word in line.arguments):
        return 0
    return int(_seconds(line.arguments[:1])) or STALE_S


def _seconds(spans: Sequence[str]) -> float:
    """The sum of spans of time as Go writes them ("1m30s")."""
    parts = re.findall(r"(\d+(?:\.\d+)?)(ms|h|m|s)", " ".join(spans))
    return sum(float(number) * _SECONDS[unit] for number, unit in parts)


def reloaded_every(corefile: Corefile) -> float:
    """How much time may pass until a server looks whether its configuration was changed (s)."""
    lines = [line for block in corefile.blocks for line in block.all("reload")]
    return max((_seconds(line.arguments[:2]) for line in lines), default=0) or RELOAD_S


def _cached(cache: Directive, name: str) -> bool:
    """Whether the cache is for that name: of its zones, if it names some, and not disabled for it."""
    zones = [word for word in cache.arguments if not word.isdigit()]
    disabled = [
        line.arguments[1:] for line in cache.block if line.name == "disable" and line.arguments[:1] == ("success",)
    ]
    without = any(not names or any(within(name, canonical(zone)) for zone in names) for names in disabled)
    return not without and (not zones or any(within(name, canonical(zone)) for zone in zones))


def own_ttl(corefile: Corefile, name: str) -> int:
    """The time to live of a name that the cluster knows itself (s)."""
    block = handling(corefile, name).block
    own = next((line for line in block.all("kubernetes") if claims(line, block, name)), None) if block else None
    line = own.option("ttl") if own else None
    return int(line.arguments[0]) if line and line.arguments and line.arguments[0].isdigit() else DEFAULT_TTL_S


def objections(corefile: Corefile) -> Iterator[Problem]:
    """What the plugins object to when the server starts, and what can have no effect."""
    for block in corefile.blocks:
        seen: list[Forward] = []
        for directive in block.all("forward"):
            yield from _objections_to(directive)
        for forward in forwards_of(block):
            before = next((item for item in seen if within(forward.base, item.base) and not item.excepted), None)
            if before:
                what = f"forward {forward.base}"
                text = f"{what} is never reached: forward {before.base} at {before.position} takes all its questions"
                yield Problem(forward.position, text, fatal=False)
            if not forward.continues:
                seen.append(forward)


def within(name: str, zone: str) -> bool:
    """Whether a name is a zone's, or below it. Both are canonical."""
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
        yield Problem(directive.position, "forward needs a zone and at least one server")
        return
    servers = directive.arguments[1:]
    if len(servers) > MOST_UPSTREAMS:
        yield Problem(
            directive.position, f"forward names {len(servers)} servers; more than {MOST_UPSTREAMS} are refused"
        )
    for upstream in map(_upstream, servers):
        if upstream.address or upstream.file or upstream.text.startswith("{") or _is_ipv6(upstream.text):
            continue
        numeric = re.fullmatch(r"[\d.:]+", upstream.text) is not None
        kind = "is no address" if numeric else "is a name, which most versions of forward refuse"
        yield Problem(directive.position, f"{upstream.text!r} {kind}", fatal=numeric)


def _is_ipv6(text: str) -> bool:
    host = text.rpartition("://")[2]
    found = re.fullmatch(r"\[(.+)\](?::\d+)?", host)
    try:
        IPv6Address((found[1] if found else host).partition("%")[0])
    except AddressValueError:
        return False
    return True


def _matches(pattern: str, name: str) -> bool:
    """Whether a template's pattern takes the name; one that Python cannot read is taken to."""
    try:
        return re.search(pattern, f"{name}.") is not None
    except re.error:
        return True
