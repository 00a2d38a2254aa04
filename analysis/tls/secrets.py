"""Identify the Secrets with the database's node and root client certificates."""

from __future__ import annotations

from collections.abc import Iterable

from analysis.core.plan import DatabasePlan
from analysis.facts import SecretEntry

NODE, ROOT = "node", "root"
"""The common names that CockroachDB requires."""


def secret_names(database: DatabasePlan, secrets: Iterable[SecretEntry], region: str) -> tuple[str, str]:
    """Return the names of a region's node Secret and root client Secret.

    A name that is declared, or a default name that exists, is used. Otherwise the node Secret is the one that database
    pods mount with CN=node, and the client Secret is one with CN=root, preferably mounted or of the same issuer.
    """
    entries = [entry for entry in secrets if entry.region == region]
    existing = {entry.secret for entry in entries}
    leaves = [(entry, leaf) for entry in entries for leaf in entry.certificates[:1] if not leaf.is_ca]
    node, client = database.node_secret, database.client_secret
    if node == DatabasePlan.node_secret and node not in existing:
        node = next((entry.secret for entry, leaf in leaves if entry.mounted and leaf.subject == NODE), node)
    if client == DatabasePlan.client_secret and client not in existing:
        issuers = {leaf.issuer for entry, leaf in leaves if entry.secret == node}
        leaves.sort(key=lambda each: (not each[0].mounted, each[1].issuer not in issuers))
        client = next((entry.secret for entry, leaf in leaves if leaf.subject == ROOT and entry.secret != node), client)
    return node, client
