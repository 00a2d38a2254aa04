"""The database adapter for CockroachDB."""
