"""Build conforming TLS facts for tests to modify."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from ipaddress import IPv4Address

from meshproof.analysis.formation.certificate_names import planned_sans
from meshproof.model.facts import (
    Certificate,
    DatabasePort,
    Login,
    LoginKind,
    MountedFile,
    PresentedChain,
    SecretEntry,
    Tls,
)
from tests.topologies import aws_calico

AT = datetime(2026, 11, 22, 9, tzinfo=UTC)
PLAN = aws_calico("demo").plan
REGIONS = tuple(region.name for region in PLAN.regions)
EAST, OTHER = REGIONS[:2]
POD = "cockroachdb-0"
NODE_SECRET, CLIENT_SECRET = PLAN.database.node_secret, PLAN.database.client_secret
MUST_FAIL = {
    LoginKind.PLAINTEXT: ("root",),
    LoginKind.WITHOUT_CREDENTIALS: ("root",),
    LoginKind.FOREIGN_CERTIFICATE: ("root",),
    LoginKind.PUBLISHED_PASSWORD: ("craig", "cockroach"),
    LoginKind.FOREIGN_NODE: ("node",),
}


def digest(text):
    return sha256(text.encode()).hexdigest()


def certificate(subject, *, owner, names=(), issuer="ca", is_ca=False, server=True):
    """Build a certificate whose key is derived from `owner`."""
    return Certificate(
        subject=subject,
        issuer=issuer,
        serial=digest(owner)[:8],
        fingerprint=digest(f"certificate of {owner}"),
        key=digest(owner),
        issuer_key=digest(issuer),
        not_before=AT - timedelta(days=1),
        not_after=AT + timedelta(days=365),
        names=tuple(names),
        addresses=(IPv4Address("127.0.0.1"),) if names else (),
        is_ca=is_ca,
        server=server,
        client=True,
    )


CA = certificate("ca", owner="ca", is_ca=True)
ROOT = certificate("root", owner="root", server=False)
NODES = {name: certificate("node", owner=f"node of {name}", names=planned_sans(PLAN, name)) for name in REGIONS}


def conforming_tls():
    """Return conforming facts, observed from every region."""
    return Tls(AT, (CA,), _secrets(), _files(), _presented(), _logins())


def change(tls, part, where, **fields):
    """Replace fields in the items of `part` that match `where`."""
    items = getattr(tls, part)
    assert any(where(item) for item in items), f"nothing to change in {part}"
    return replace(tls, **{part: tuple(replace(item, **fields) if where(item) else item for item in items)})


def without(tls, part, where):
    """Remove the items of `part` that match `where`."""
    items = getattr(tls, part)
    assert any(where(item) for item in items), f"nothing to take from {part}"
    return replace(tls, **{part: tuple(item for item in items if not where(item))})


def serve(tls, region, served):
    """Replace a region's node certificate in its Secret and in all handshakes."""
    tls = change(
        tls, "secrets", lambda stored: (stored.region, stored.entry) == (region, "node.crt"), certificates=(served,)
    )
    return change(tls, "presented", lambda handshake: handshake.region == region, chain=(served,))


def _secrets():
    return tuple(
        entry
        for region in REGIONS
        for secret, name, leaf, key in (
            (NODE_SECRET, "node", NODES[region], digest(f"node of {region}")),
            (CLIENT_SECRET, "client.root", ROOT, digest("root")),
        )
        for entry in (
            SecretEntry(region, region, secret, "ca.crt", (CA,)),
            SecretEntry(region, region, secret, f"{name}.crt", (leaf,)),
            SecretEntry(region, region, secret, f"{name}.key", (), key),
        )
    )


def _files():
    folder = "/cockroach/cockroach-certs"
    return tuple(
        file
        for region in REGIONS
        for file in (
            MountedFile(region, POD, f"{folder}/node.crt", 0o400, 0, private_key=False),
            MountedFile(region, POD, f"{folder}/node.key", 0o400, 0, private_key=True, key=digest(f"node of {region}")),
        )
    )


def _presented():
    return tuple(
        PresentedChain(
            source,
            region,
            POD,
            port,
            PLAN.database.pod_fqdn(name_region, POD),
            (NODES[region],),
            name_region == region,
            "TLSv1.3",
        )
        for source in REGIONS
        for region in REGIONS
        if source != region
        for port, name_region in (
            (DatabasePort.SQL, region),
            (DatabasePort.CONSOLE, region),
            (DatabasePort.SQL, source),
        )
    )


def _logins():
    return tuple(
        login
        for source in REGIONS
        for region in REGIONS
        for login in (
            Login(source, region, POD, DatabasePort.SQL, LoginKind.AUTHORIZED, "root", True, "logged in"),
            *(
                Login(source, region, POD, DatabasePort.SQL, attempt, user, False, "28000")
                for attempt, users in MUST_FAIL.items()
                for user in users
            ),
            Login(source, region, POD, DatabasePort.CONSOLE, LoginKind.PLAINTEXT, "", False, "connection closed"),
        )
    )
