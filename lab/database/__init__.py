"""The stand-in for CockroachDB: PostgreSQL with Patroni."""

from lab.database.manifests import objects as objects
