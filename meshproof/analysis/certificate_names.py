"""The names that a database node's certificate must have, and how a name is matched."""

from meshproof.analysis.formation.members import database_of
from meshproof.model.facts import Certificate
from meshproof.model.plan import Plan


def matches_hostname(certificate: Certificate, name: str) -> bool:
    """Return whether a DNS SAN matches the name. A wildcard matches exactly the leftmost label (RFC 6125)."""
    hostname = name.lower()
    _, _, parent = hostname.partition(".")
    return any(san.lower() in (hostname, f"*.{parent}") for san in certificate.names)


def planned_sans(plan: Plan, region: str) -> tuple[str, ...]:
    """Return the DNS SANs that a region's node certificate needs besides the IP SAN 127.0.0.1."""
    database = database_of(plan)
    suffixes = ("", f".{database.namespace(region)}", f".{database.zone(region)}")
    names = (
        f"{name}{suffix}"
        for name in (database.public_service_in(region), f"*.{database.service_in(region)}")
        for suffix in suffixes
    )
    return tuple(dict.fromkeys(("localhost", *names, database.pod_fqdn(region, "*"))))


def chains_to(chain: tuple[Certificate, ...], anchors: set[str]) -> bool:
    """Return whether a chain (leaf first) is signed by one of the trust anchors, given as `Certificate.key`."""
    signers = {certificate.key: certificate for certificate in chain}
    certificate, visited = chain[0], set[str]()
    while certificate.key not in visited:
        if certificate.issuer_key in anchors:
            return True
        visited.add(certificate.key)
        certificate = signers.get(certificate.issuer_key, certificate)
    return False
