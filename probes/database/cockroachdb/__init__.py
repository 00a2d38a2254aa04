"""The database adapter for CockroachDB."""

from meshproof.probes.database.cockroachdb.adapter import CockroachDB, connect

__all__ = ["CockroachDB", "connect"]
