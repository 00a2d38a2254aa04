"""The database adapter for PostgreSQL with Patroni, the lab's stand-in for CockroachDB."""

from meshproof.probes.database.postgresql.adapter import connect

__all__ = ["connect"]
