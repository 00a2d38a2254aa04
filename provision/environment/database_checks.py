"""Cross-field validation of the environment file's `database` section."""

from collections.abc import Iterator

from meshproof.model.plan import AccessSettings
from meshproof.provision.environment.errors import Location, Problem
from meshproof.provision.environment.model import Environment

QUORUM_REGIONS = 3
"""The fewest regions that keep a quorum when one is lost."""


def check_database(environment: Environment) -> Iterator[Problem]:
    """Validate the ports, Secrets, survival goals and credentials."""
    database, at = environment.database, ("database",)
    if database is None:
        return
    if len(set(database.ports)) != len(database.ports) or len(database.ports) not in (2, 3):
        yield Problem(
            (*at, "ports"),
            "does not list two or three distinct ports",
            "the SQL port, then the HTTP port, then any separate RPC port; or {sql: 26257, rpc: 26258, http: 8080}",
            ", ".join(map(str, database.ports)),
        )
    if database.node_secret == database.client_secret:
        yield Problem(
            (*at, "client_secret"),
            "is the same as node_secret",
            "a separate Secret: database nodes must not hold root's client key",
            database.client_secret,
        )
    if database.must_survive and len(environment.regions) < QUORUM_REGIONS:
        yield Problem(
            (*at, "must_survive"),
            f"is impossible with {len(environment.regions)} regions: the surviving one would have no quorum",
            f"at least {QUORUM_REGIONS} regions, or no must_survive",
            ", ".join(database.must_survive),
        )
    for index, name in enumerate(database.must_survive):
        if name in database.must_survive[:index]:
            yield Problem((*at, "must_survive", index), "is listed twice", "each database once", name)
        if name in database.single_region:
            yield Problem((*at, "must_survive", index), "is also in single_region", "a database in only one list", name)
    if database.access:
        yield from _check_access(database.access, (*at, "access"))


def _check_access(access: AccessSettings, at: Location) -> Iterator[Problem]:
    either = "either certificate and key, or password_file"
    if access.password_file and (access.certificate or access.key):
        yield Problem((*at, "password_file"), "is set together with a certificate", either, str(access.password_file))
    elif not access.password_file and (access.certificate is None or access.key is None):
        missing = "key" if access.certificate else "certificate"
        yield Problem((*at, missing), "is missing", either)
    first: dict[tuple[str, int], str] = {}
    for region, address in access.addresses.items():
        if (other := first.setdefault(address, region)) != region:
            yield Problem(
                (*at, "addresses", region),
                f"is also the address of {other}",
                "an endpoint in this region, or no entry to connect from its probe pods",
                "{}:{}".format(*address),
            )
