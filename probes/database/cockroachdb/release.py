"""Parse CockroachDB version and locality strings, and detect version-dependent features."""

from __future__ import annotations

import re
from dataclasses import dataclass

_VERSION = re.compile(r"\bv(?P<tag>(?P<major>\d+)\.(?P<minor>\d+)\.\d+\S*)")


@dataclass(frozen=True)
class Release:
    """A release: its tag ("v25.2.3") and (major, minor) number."""

    tag: str
    number: tuple[int, int]

    @property
    def has_show_cluster_ranges(self) -> bool:
        """Whether to use `SHOW CLUSTER RANGES` instead of `crdb_internal.ranges_no_leases`."""
        return self.number >= (23, 2)

    @property
    def restricts_internals(self) -> bool:
        """Whether `allow_unsafe_internals` exists. From v26.1, reading `crdb_internal` requires setting it."""
        return self.number >= (25, 4)


def parse_release(version: str) -> Release:
    """Parse the result of `SELECT version()`.

    Raises:
        ValueError: the server is not CockroachDB.
    """
    match = _VERSION.search(version)
    if match is None or "cockroachdb" not in version.lower():
        raise ValueError(f"not a CockroachDB version: {version}")
    return Release(f"v{match['tag']}", (int(match["major"]), int(match["minor"])))


def locality_tier(locality: str, name: str) -> str:
    """Return the value of a tier in a locality such as "region=us-east-1,zone=a", or ""."""
    tiers = dict(part.partition("=")[::2] for part in locality.split(","))
    return tiers.get(name, "")
