"""Express kube-dns and its `stubDomains` as server blocks, so that one model covers all DNS servers."""

import json
from collections.abc import Sequence
from dataclasses import replace

from meshproof.analysis.parsers.corefile import (
    PORTS,
    Corefile,
    CorefileProblem,
    Directive,
    Position,
    ServerAddress,
    ServerBlock,
    normalize_dns_name,
)

RECORD_TTL_S = 30
"""The TTL of kube-dns records."""

NODE_CACHE_TTL_S = 30
"""The longest time for which NodeLocal DNSCache caches a record of a stub domain."""


def kube_dns_corefile(domain: str) -> Corefile:
    """Return the equivalent of kube-dns without stub domains. `upstreamNameservers` is not modeled."""
    at = Position("kube-dns", 1)
    kubernetes = Directive("kubernetes", (domain,), at, (Directive("ttl", (str(RECORD_TTL_S),), at),))
    root = _forwarding_block(".", ["/etc/resolv.conf"], at, None)
    return Corefile((replace(root, directives=(kubernetes, *root.directives)),))


def with_stub_domains(corefile: Corefile, files: Sequence[tuple[str, str]], max_ttl: int | None = None) -> Corefile:
    """Add a server block per stub domain in the ("CONFIGMAP/KEY", text) files, or a problem if they are invalid."""
    file, text = next((each for each in files if each[0].endswith("/stubDomains")), ("", ""))
    try:
        domains = json.loads(text.strip() or "{}")
    except json.JSONDecodeError as error:
        problem = CorefileProblem(Position(file, error.lineno), f"invalid JSON: {error.msg}")
        return replace(corefile, problems=(*corefile.problems, problem))
    if not isinstance(domains, dict) or not all(isinstance(servers, list) for servers in domains.values()):
        problem = CorefileProblem(Position(file, 1), "not a JSON object that maps domains to lists of servers")
        return replace(corefile, problems=(*corefile.problems, problem))
    blocks = (
        _forwarding_block(zone, servers, Position(file, text.partition(f'"{zone}"')[0].count("\n") + 1), max_ttl)
        for zone, servers in domains.items()
    )
    return replace(corefile, blocks=(*corefile.blocks, *blocks))


def _forwarding_block(zone: str, servers: Sequence[object], at: Position, max_ttl: int | None) -> ServerBlock:
    cache = Directive("cache", (str(max_ttl),) if max_ttl else (), at)
    address = ServerAddress("dns", normalize_dns_name(zone), PORTS["dns"], at)
    return ServerBlock((address,), (cache, Directive("forward", (".", *map(str, servers)), at)), at)
