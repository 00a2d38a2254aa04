"""The database in a lab: what a cluster holds of it, and what runs it."""

from lab.database.manifests import objects as objects
