"""The stand-in for CockroachDB: PostgreSQL with Patroni."""

from meshproof.lab.database.manifests import objects as objects
