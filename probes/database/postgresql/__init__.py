"""The database adapter for PostgreSQL with Patroni, the lab's stand-in for CockroachDB."""
