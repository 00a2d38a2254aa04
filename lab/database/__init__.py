"""The lab's database: CockroachDB if it is available, else PostgreSQL with Patroni as a stand-in."""

from lab.database.manifests import objects as objects
