"""Translate a Corefile into authoritative zones, forwarded zones and cache TTLs for PowerDNS Recursor."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import AddressValueError, IPv4Address

from analysis.dns.coredns import (
    CACHE_MAX_TTL_S,
    Forward,
    falls_through,
    forwards_of,
    in_zone,
    kubernetes_ttl,
    load_corefile,
    max_cache_seconds,
)
from analysis.parsers.corefile import PORTS, Corefile, CorefileProblem, ServerAddress, ServerBlock, normalize_dns_name

COREFILE_KEY = "coredns/Corefile"
PATH = "/etc/coredns/Corefile"
"""The path that CoreDNS prints in error messages."""

_NON_QUERY_PLUGINS = frozenset({"bind", "health", "pprof", "ready", "reload", "root", "tls"})
"""Plugins that do not handle queries."""

_REVERSE = ("in-addr.arpa", "ip6.arpa")


class CorefileError(Exception):
    """CoreDNS would reject the configuration; the message imitates its output.

    Attributes:
        at_run_time: the error is detected after a reload and is fatal, so the previous configuration does not survive.
    """

    def __init__(self, text: str, *, at_run_time: bool = False) -> None:
        super().__init__(text)
        self.at_run_time = at_run_time


@dataclass(frozen=True)
class RecursorConfig:
    """The behaviour of a Corefile by zone; the longest matching zone applies.

    Attributes:
        local: record TTL in seconds for each zone served by the `kubernetes` plugin.
        forwarded: (address, port) upstreams for each forwarded zone.
        rcodes: RCODE for other zones: REFUSED without plugins, SERVFAIL if the plugin chain ends without a
            response.
        cache_ttl_s: maximum cache TTL for forwarded responses.
    """

    local: Mapping[str, int] = field(default_factory=dict)
    forwarded: Mapping[str, tuple[tuple[IPv4Address, int], ...]] = field(default_factory=dict)
    rcodes: Mapping[str, str] = field(default_factory=dict)
    cache_ttl_s: int = 0


def translate(
    files: Sequence[tuple[str, str]], resolv_conf: str, own_addresses: Sequence[IPv4Address] = ()
) -> RecursorConfig:
    """Translate a CoreDNS configuration.

    Args:
        files: (name, text) of the Corefile, named `COREFILE_KEY`, and of the files that it can import.
        resolv_conf: the content of /etc/resolv.conf.
        own_addresses: the server's addresses, for loop detection.

    Raises:
        CorefileError: CoreDNS would reject the configuration.
    """
    corefile = load_corefile(files)
    if corefile.errors:
        raise CorefileError(_format_parse_error(corefile.errors[0]))
    servers = _nameservers(resolv_conf)
    local: dict[str, int] = {}
    forwarded: dict[str, tuple[tuple[IPv4Address, int], ...]] = {}
    rcodes = {".": "REFUSED"}
    for block, address in _plain_addresses(corefile):
        local |= {zone: kubernetes_ttl(corefile, zone) for zone in _kubernetes_zones(block, address.zone)}
        for forward in forwards_of(block):
            zone = address.zone if in_zone(address.zone, forward.base) else forward.base
            targets = _targets(forward, servers)
            _check_loop(block, zone, targets, own_addresses)
            if zone not in local:
                forwarded.setdefault(zone, targets)
        rcodes[address.zone] = "REFUSED" if _has_no_handler(block) else "SERVFAIL"
    limits = [
        max_cache_seconds(block, CACHE_MAX_TTL_S, address.zone)
        for block, address in _plain_addresses(corefile)
        if address.zone != "."
    ]
    rcodes = {zone: code for zone, code in rcodes.items() if zone not in local and zone not in forwarded}
    return RecursorConfig(local, forwarded, rcodes, max(limits, default=0))


def _plain_addresses(corefile: Corefile) -> list[tuple[ServerBlock, ServerAddress]]:
    """Return the zones served over plain DNS on port 53, with their blocks."""
    return [
        (block, address)
        for block in corefile.blocks
        for address in block.addresses
        if (address.scheme, address.port) == ("dns", PORTS["dns"])
    ]


def _has_no_handler(block: ServerBlock) -> bool:
    return all(directive.name in _NON_QUERY_PLUGINS for directive in block.directives)


def _kubernetes_zones(block: ServerBlock, zone: str) -> list[str]:
    """Return the plugin's zones within `zone`, except reverse zones with `fallthrough`."""
    kubernetes = block.first("kubernetes")
    if kubernetes is None:
        return []
    zones = [normalize_dns_name(argument) for argument in kubernetes.arguments] or [zone]
    reverse = [name for name in zones if name.endswith(_REVERSE) and falls_through(kubernetes, name)]
    return [name for name in zones if name not in reverse and in_zone(name, zone)]


def _targets(forward: Forward, nameservers: tuple[IPv4Address, ...]) -> tuple[tuple[IPv4Address, int], ...]:
    from_file = [
        (server, PORTS["dns"]) for server in nameservers if any(upstream.file for upstream in forward.upstreams)
    ]
    targets = (*forward.targets, *from_file)
    if not targets:
        line = forward.position.line
        raise CorefileError(f"{PATH}:{line} - Error during parsing: plugin/forward: no nameservers found")
    return targets


def _check_loop(
    block: ServerBlock, zone: str, targets: Sequence[tuple[IPv4Address, int]], own_addresses: Sequence[IPv4Address]
) -> None:
    looped = next((target for target in targets if target[0].is_loopback or target[0] in own_addresses), None)
    if looped and block.first("loop"):
        address, port = looped
        name = "." if zone == "." else f"{zone}."
        raise CorefileError(
            f'[FATAL] plugin/loop: Loop ({address}:{port} -> :{PORTS["dns"]}) detected for zone "{name}"',
            at_run_time=True,
        )


def _nameservers(resolv_conf: str) -> tuple[IPv4Address, ...]:
    servers = []
    for line in resolv_conf.splitlines():
        fields = line.split()
        if fields[:1] == ["nameserver"] and len(fields) > 1:
            try:
                servers.append(IPv4Address(fields[1]))
            except AddressValueError:
                continue
    return tuple(servers)


def _format_parse_error(problem: CorefileProblem) -> str:
    position = str(problem.position).replace(COREFILE_KEY, PATH, 1)
    return f"{position} - Error during parsing: {problem.text}"
