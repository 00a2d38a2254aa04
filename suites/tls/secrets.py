"""Identify the Secrets with the database's node and root client certificates."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from meshproof.model.facts import Certificate, SecretEntry
from meshproof.model.plan import DatabasePlan

NODE, ROOT = "node", "root"
"""The principals that CockroachDB requires."""


def principals(certificate: Certificate, mapping: Mapping[str, str] | None = None) -> set[str]:
    """Return the users that CockroachDB derives from the common name and the DNS SANs, after --cert-principal-map."""
    return {(mapping or {}).get(name, name) for name in (certificate.subject, *certificate.names)}


def secret_names(database: DatabasePlan, secrets: Iterable[SecretEntry], region: str) -> tuple[str, str]:
    """Return the names of a region's node Secret and root client Secret.

    A name that is declared, or a default name that exists, is used. Otherwise the node Secret is the one that database
    pods mount with the principal node, and the client Secret is one with CN=root, preferably mounted or of the same
    issuer.
    """
    entries = [entry for entry in secrets if entry.region == region]
    existing = {entry.secret for entry in entries}
    leaves = [(entry, leaf) for entry in entries for leaf in entry.certificates[:1] if not leaf.is_ca]
    node, client = database.node_secret, database.client_secret
    if node == DatabasePlan.node_secret and node not in existing:
        node = next((entry.secret for entry, leaf in leaves if entry.mounted and NODE in principals(leaf)), node)
    if client == DatabasePlan.client_secret and client not in existing:
        issuers = {leaf.issuer for entry, leaf in leaves if entry.secret == node}
        leaves.sort(key=lambda each: (not each[0].mounted, each[1].issuer not in issuers))
        client = next((entry.secret for entry, leaf in leaves if leaf.subject == ROOT and entry.secret != node), client)
    return node, client
