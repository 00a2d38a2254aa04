"""Parse CockroachDB version and locality strings."""

from __future__ import annotations

import re

from meshproof.probes.database.interface import DatabaseError

_VERSION = re.compile(r"\bv\d+\.\d+\.\d+\S*")


def parse_release(version: str) -> str:
    """Return the tag ("v25.2.3") in the result of `SELECT version()`. Raises DatabaseError for another product."""
    match = _VERSION.search(version)
    if match is None or "cockroachdb" not in version.lower():
        raise DatabaseError(f"not a CockroachDB version: {version}")
    return match[0]


def locality_tier(locality: str | None, name: str) -> str:
    """Return the value of a tier in a locality such as "region=us-east-1,zone=a", or ""."""
    tiers = dict(part.partition("=")[::2] for part in (locality or "").split(","))
    return tiers.get(name, "")
