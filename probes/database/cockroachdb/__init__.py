"""The database adapter for CockroachDB."""

from probes.database.cockroachdb.adapter import CockroachDB, connect

__all__ = ["CockroachDB", "connect"]
