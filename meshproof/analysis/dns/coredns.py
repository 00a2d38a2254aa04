"""Model how CoreDNS serves, forwards and caches a query under a given Corefile.

Limits and defaults follow the CoreDNS documentation of the forward, kubernetes, cache and reload plugins.

`rewrite` is modeled for an A query (https://coredns.io/plugins/rewrite/). Whether the response is rewritten back is
observed by queries, not modeled.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from ipaddress import AddressValueError, IPv4Address, IPv6Address

from meshproof.analysis.dns.coredns_plugins import LATEST, Version, setup_problems
from meshproof.analysis.parsers.corefile import (
    PORTS,
    Corefile,
    CorefileProblem,
    Directive,
    Position,
    ServerAddress,
    ServerBlock,
    normalize_dns_name,
    parse_corefile,
)
from meshproof.model.cidr import parse_ipv4

_PATTERNS = {"exact": "^{}$", "prefix": "^{}", "suffix": "{}$", "substring": "{}"}
_ALWAYS, _NEVER = re.compile(""), re.compile("(?!)")

MAX_UPSTREAMS = 15
KUBERNETES_TTL_S = 5
CACHE_MAX_TTL_S = {"success": 3600, "denial": 1800}
CACHE_MIN_TTL_S = 5
SERVE_STALE_S = 3600
RELOAD_S: float = 45  # default interval plus jitter

_SECONDS = {"h": 3600.0, "m": 60.0, "s": 1.0, "ms": 0.001}

_AUTHORITATIVE_PLUGINS = ("template", "hosts", "kubernetes", "file")
"""Plugins that run before `forward` and end the chain unless they fall through, in plugin.cfg order."""

_UNMODELED_PLUGINS = ("azure", "clouddns", "etcd", "fanout", "grpc", "kubernetai", "route53", "secondary", "unbound")
"""Plugins that can return the records of another cluster without `forward`."""


@dataclass(frozen=True)
class RewriteRule:
    """A CoreDNS `rewrite` rule: it sets `field` to `value` if `pattern` matches the query name with its final dot."""

    field: str
    pattern: re.Pattern[str]
    stops: bool
    value: str = ""
    is_regex: bool = False

    def rename(self, match: re.Match[str]) -> str:
        """Return the query name after this rule. A regex rule replaces the whole name, the others only the match."""
        name = _absolute(self.value)
        if not self.is_regex:
            return name.join(self.pattern.split(match.string))
        for number, group in enumerate((match[0], *match.groups(""))):
            name = name.replace(f"{{{number}}}", group)
        return name


def parse_rewrite(directive: Directive) -> RewriteRule | None:
    """Parse a CoreDNS `rewrite` directive, in inline or block form. Return None if its effect is not modeled."""
    words = [*directive.arguments, *(word for line in directive.block for word in (line.name, *line.arguments))]
    mode = words.pop(0).lower() if words and words[0].lower() in ("stop", "continue") else "stop"
    # Python would misread POSIX character classes, and the server's environment is unknown.
    if len(words) < 3 or any("[:" in word or "{$" in word for word in words):
        return None
    field, stops = words.pop(0).lower(), mode == "stop"
    if field == "edns0":
        return RewriteRule(field, _ALWAYS, stops)
    if field in ("type", "class") and words[0].upper() not in ("A", "IN"):
        return RewriteRule(field, _NEVER, stops)
    kind, text, value = ("exact", *words) if len(words) == 2 else (words[0].lower(), words[1], words[2])
    if field != "name" and not (field == "ttl" and value.isdigit()):
        return None
    try:
        pattern = re.compile(text if kind == "regex" else _PATTERNS[kind].format(re.escape(_absolute(text))))
    except re.error, KeyError:
        return None
    return RewriteRule(field, pattern, stops, value, kind == "regex")


def rewrite_query(block: ServerBlock, name: str) -> tuple[str, int | None]:
    """Apply a server block's `rewrite` rules to a query name; return the new name and any TTL (seconds) they set."""
    ttl = None
    for rule in filter(None, map(parse_rewrite, block.all("rewrite"))):
        if match := rule.pattern.search(_absolute(name)):
            if rule.field == "name":
                name = normalize_dns_name(rule.rename(match))
            elif rule.field == "ttl":
                ttl = max(ttl or 0, int(rule.value))
            if rule.stops:
                break
    return name, ttl


def _absolute(name: str) -> str:
    """Return a name in lower case with a trailing dot, which CoreDNS appends to prefixes and substrings too."""
    return f"{name.lower().removesuffix('.')}."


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

    def matches(self, name: str) -> bool:
        """Return whether queries for the name are forwarded."""
        return in_zone(name, self.base) and not any(in_zone(name, zone) for zone in self.excepted)


@dataclass(frozen=True)
class ZoneForward:
    """A forwarded zone with its `forward` directive and the address of its server block."""

    zone: str
    forward: Forward
    address: ServerAddress


@dataclass(frozen=True)
class QueryHandling:
    """The server block and plugins that handle a query.

    Attributes:
        zone: the longest matching zone; None if there is none and the response is REFUSED.
        block: the server block of that zone.
        authority: the last authoritative plugin that is consulted (`template`, `hosts`, `kubernetes`, `file`).
        forward: the `forward` that the query can reach, if any.
        query: the name as received, which `cache` sees.
        name: the name after `rewrite`.
        ttl: the TTL in seconds, if `rewrite` sets one.
    """

    zone: str | None
    block: ServerBlock | None = None
    authority: Directive | None = None
    forward: Forward | None = None
    query: str = ""
    name: str = ""
    ttl: int | None = None


def load_corefile(
    files: Sequence[tuple[str, str]],
    versions: Sequence[Version] = (),
    mounts: Sequence[tuple[str, str]] = (),
    default_port: int = PORTS["dns"],
) -> Corefile:
    """Parse a Corefile and validate its directives as CoreDNS does at start-up.

    Args:
        files: ("CONFIGMAP/KEY", text) pairs: the Corefile, then the files that it may import.
        versions: the releases that must all accept it; by default the latest known.
        mounts: (path in the container, file name or "" for a directory), starting with the Corefile.
        default_port: the value of CoreDNS's flag `-dns.port`, for plain DNS addresses without a port.
    """
    corefile = parse_corefile(files, mounts, default_port)
    # After a syntax error, lines may have landed in the wrong block.
    blocks = () if corefile.errors else corefile.blocks
    rejected = (
        problem for version in versions or [LATEST] for block in blocks for problem in setup_problems(block, version)
    )
    unmodeled = (line.position for block in blocks for line in block.all("rewrite") if not parse_rewrite(line))
    return replace(
        corefile,
        unread=(*corefile.unread, *unmodeled),
        problems=(*corefile.problems, *dict.fromkeys(rejected), *validate_forwards(corefile)),
    )


def forwards_of(block: ServerBlock) -> tuple[Forward, ...]:
    """Return the `forward` directives of a server block in evaluation order."""
    return tuple(_parse_forward(directive) for directive in block.all("forward") if len(directive.arguments) > 1)


def zone_forwards(corefile: Corefile) -> Iterator[ZoneForward]:
    """Yield a `ZoneForward` for each pair of a `forward` directive and an address of its server block.

    The zone is the address's zone if the directive covers all of it, and otherwise the directive's own.
    """
    for block in corefile.blocks:
        for forward in forwards_of(block):
            for address in block.addresses:
                zone = address.zone if in_zone(address.zone, forward.base) else forward.base
                yield ZoneForward(zone, forward, address)


def trace_query(corefile: Corefile, name: str) -> QueryHandling:
    """Return the server block and the plugins with which CoreDNS handles a pod's plain DNS query for the name."""
    name = normalize_dns_name(name)
    served = [
        (address.zone, block)
        for block in corefile.blocks
        for address in block.addresses
        if (address.scheme, address.port) == ("dns", corefile.port) and in_zone(name, address.zone)
    ]
    if not served:
        return QueryHandling(None)
    zone, block = max(served, key=lambda pair: 0 if pair[0] == "." else pair[0].count(".") + 1)
    query, (name, ttl) = name, rewrite_query(block, name)  # the new name stays in the same server block
    authority = None
    for authority in (
        line for kind in _AUTHORITATIVE_PLUGINS for line in block.all(kind) if serves_name(line, block, name)
    ):
        if not falls_through(authority, name):
            return QueryHandling(
                zone=zone, block=block, authority=authority, forward=None, query=query, name=name, ttl=ttl
            )
    return QueryHandling(
        zone=zone,
        block=block,
        authority=authority,
        forward=next((earlier for earlier in forwards_of(block) if earlier.matches(name)), None),
        query=query,
        name=name,
        ttl=ttl,
    )


def serves_name(directive: Directive, block: ServerBlock, name: str) -> bool:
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
    zones = [normalize_dns_name(zone) for zone in arguments] or list(block.zones)
    return any(in_zone(name, zone) for zone in zones)


def unmodeled_source(handling: QueryHandling) -> Directive | None:
    """Return a plugin that may resolve the query elsewhere, such as `grpc`, or `kubernetes` with a remote API."""
    block, authority = handling.block, handling.authority
    if block is None:
        return None
    if authority and authority.name == "kubernetes" and any(map(authority.option, ("endpoint", "kubeconfig"))):
        return authority
    lines = (line for plugin in _UNMODELED_PLUGINS for line in block.all(plugin))
    return next((line for line in lines if serves_name(line, block, handling.name)), None)


def falls_through(directive: Directive, name: str) -> bool:
    """Return whether a plugin passes the query on if it has no record for the name."""
    line = directive.option("fallthrough")
    return line is not None and (
        not line.arguments or any(in_zone(name, normalize_dns_name(zone)) for zone in line.arguments)
    )


def max_cache_seconds(block: ServerBlock, ttl: int, name: str, kind: str = "success") -> int:
    """Return the maximum seconds for which a server block's cache serves a response for `name`; 0 if not cached.

    `ttl` is the response's TTL in seconds. `kind` is "success", or "denial" for a negative response.
    """
    cache = block.first("cache")
    if cache is None or not _is_cached(cache, name, kind):
        return 0
    limits = cache.option(kind)
    numbers = [int(word) for word in limits.arguments[1:] if word.isdigit()] if limits else []
    if not numbers:
        numbers = [int(word) for word in cache.arguments[:1] if word.isdigit()]
    max_ttl = numbers[0] if numbers else CACHE_MAX_TTL_S[kind]
    min_ttl = numbers[1] if len(numbers) > 1 else CACHE_MIN_TTL_S
    return max(min(ttl, max_ttl), min(min_ttl, max_ttl)) + _stale_seconds(cache)


def kept_ttl(block: ServerBlock, seconds: int) -> int:
    """Return the TTL in seconds that a cached response still has when the block's cache last serves it.

    `seconds` is how long the cache serves the response. The result is 0 unless the cache has the option `keepttl`.
    """
    cache = block.first("cache")
    return seconds - _stale_seconds(cache) if cache and cache.option("keepttl") else 0


def _stale_seconds(cache: Directive) -> int:
    """Return the seconds for which an expired record is served without being refreshed first."""
    line = cache.option("serve_stale")
    if line is None or any(word.startswith("verif") for word in line.arguments):
        return 0
    return int(_seconds(line.arguments[:1])) or SERVE_STALE_S


def _seconds(durations: Sequence[str]) -> float:
    """Sum Go durations such as "1m30s"."""
    parts = re.findall(r"(\d+(?:\.\d+)?)(ms|h|m|s)", " ".join(durations))
    return sum(float(number) * _SECONDS[unit] for number, unit in parts)


def reload_interval(corefile: Corefile) -> float:
    """Return the maximum seconds between two checks for a changed Corefile."""
    lines = [line for block in corefile.blocks for line in block.all("reload")]
    return max((_seconds(line.arguments[:2]) for line in lines), default=0) or RELOAD_S


def _is_cached(cache: Directive, name: str, kind: str) -> bool:
    zones = [word for word in cache.arguments if not word.isdigit()]
    disabled = [line.arguments[1:] for line in cache.block if line.name == "disable" and line.arguments[:1] == (kind,)]
    is_disabled = any(not names or any(in_zone(name, normalize_dns_name(zone)) for zone in names) for names in disabled)
    return not is_disabled and (not zones or any(in_zone(name, normalize_dns_name(zone)) for zone in zones))


def kubernetes_ttl(corefile: Corefile, name: str) -> int:
    """Return the TTL in seconds that the kubernetes plugin sets on records for the name."""
    handling = trace_query(corefile, name)
    block, name = handling.block, handling.name
    plugin = next((line for line in block.all("kubernetes") if serves_name(line, block, name)), None) if block else None
    line = plugin.option("ttl") if plugin else None
    return int(line.arguments[0]) if line and line.arguments and line.arguments[0].isdigit() else KUBERNETES_TTL_S


def validate_forwards(corefile: Corefile) -> Iterator[CorefileProblem]:
    """Yield a problem for each invalid or unreachable `forward` directive."""
    for block in corefile.blocks:
        seen: list[Forward] = []
        for directive in block.all("forward"):
            yield from _validate_upstreams(directive)
        for forward in forwards_of(block):
            earlier = next((other for other in seen if in_zone(forward.base, other.base) and not other.excepted), None)
            if earlier:
                text = f"forward {forward.base} is shadowed by forward {earlier.base} at {earlier.position}"
                yield CorefileProblem(forward.position, text, fatal=False)
            if not forward.continues:
                seen.append(forward)


def in_zone(name: str, zone: str) -> bool:
    """Return whether the name is at or below the zone. Both must be normalized."""
    return zone == "." or name == zone or name.endswith(f".{zone}")


def _parse_forward(directive: Directive) -> Forward:
    return Forward(
        base=normalize_dns_name(directive.arguments[0]),
        upstreams=tuple(_parse_upstream(word) for word in directive.arguments[1:]),
        excepted=tuple(
            normalize_dns_name(zone) for line in directive.block if line.name == "except" for zone in line.arguments
        ),
        position=directive.position,
        force_tcp=directive.option("force_tcp") is not None,
        continues=any(map(directive.option, ("next", "next_on_nodata"))),
    )


def _parse_upstream(text: str) -> Upstream:
    scheme, separator, rest = text.rpartition("://")
    if not separator and text.startswith(("/", "./")):
        return Upstream(text, None, PORTS["dns"], file=text)
    host, _, port = rest.partition(":")
    port = port.partition("%")[0]  # a TLS server's name may follow
    address = parse_ipv4(host.partition("%")[0])
    if address is None:
        return Upstream(text, None, PORTS["dns"])
    return Upstream(text, address, int(port) if port.isdigit() else PORTS.get(scheme or "dns", PORTS["dns"]))


def _validate_upstreams(directive: Directive) -> Iterator[CorefileProblem]:
    if len(directive.arguments) < 2:
        yield CorefileProblem(directive.position, "forward needs a zone and at least one upstream")
        return
    servers = directive.arguments[1:]
    if len(servers) > MAX_UPSTREAMS:
        yield CorefileProblem(
            directive.position, f"forward has {len(servers)} upstreams; the maximum is {MAX_UPSTREAMS}"
        )
    for upstream in map(_parse_upstream, servers):
        if upstream.address or upstream.file or upstream.text.startswith("{") or _is_ipv6(upstream.text):
            continue
        numeric = re.fullmatch(r"[\d.:]+", upstream.text) is not None
        reason = "is not a valid address" if numeric else "is a hostname, which most versions of forward reject"
        yield CorefileProblem(directive.position, f"{upstream.text!r} {reason}", fatal=numeric)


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
