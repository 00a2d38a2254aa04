"""The names that a database node's certificate must have, and how a name is matched."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress

from meshproof.analysis.formation.members import PlannedMember, database_of, join_targets, pod_templates
from meshproof.analysis.parsers.cockroach import StartCommand, expanded_start
from meshproof.model.facts import Certificate, Workloads
from meshproof.model.plan import Plan


def matches_hostname(certificate: Certificate, name: str) -> bool:
    """Return whether a DNS SAN matches the name. A wildcard matches exactly the leftmost label (RFC 6125)."""
    hostname = name.lower()
    _, _, parent = hostname.partition(".")
    return any(san.lower() in (hostname, f"*.{parent}") for san in certificate.names)


def planned_sans(plan: Plan, region: str) -> tuple[str, ...]:
    """Return the DNS SANs that CockroachDB's guides give a region's node certificate. Not all need be in use."""
    database = database_of(plan)
    suffixes = ("", f".{database.namespace(region)}", f".{database.zone(region)}")
    names = (
        f"{name}{suffix}"
        for name in (database.public_service_in(region), f"*.{database.service_in(region)}")
        for suffix in suffixes
    )
    return tuple(dict.fromkeys(("localhost", *names, database.pod_fqdn(region, "*"))))


def dialled_names(plan: Plan, workloads: Workloads, members: Iterable[PlannedMember]) -> dict[PlannedMember, set[str]]:
    """Return the host names that each database pod's certificate must match: FQDN, advertised name and join entries."""
    names = defaultdict(set, {member: {member.name} for member in members})
    for region, start in _start_commands(workloads):
        targets = join_targets(plan, workloads, region)
        for host in map(_hostname, start.join_addresses):
            for member in targets.get(host, ()):
                names[member].add(host)
        domain = _advertised_domain(start)
        for member, dialled in names.items():
            if member.region == region and (host := f"{member.pod}.{domain}") in targets:
                dialled.add(host)
    return dict(names)


def is_in_start_command(name: str, workloads: Workloads) -> bool:
    """Return whether a pod's DNS name is in a join list, or in the domain that a region's pods advertise."""
    for _, start in _start_commands(workloads):
        if name in map(_hostname, start.join_addresses) or name.partition(".")[2] == _advertised_domain(start):
            return True
    return False


def _advertised_domain(start: StartCommand) -> str:
    """Return the domain of the host name that `cockroach start` advertises, without the label for the pod's name."""
    return _hostname(start.value("--advertise-host", "--advertise-addr")).partition(".")[2]


def _start_commands(workloads: Workloads) -> Iterator[tuple[str, StartCommand]]:
    for source in pod_templates(workloads).values():
        with suppress(ValueError):  # DB-FORM-007 reports it
            if start := expanded_start(source.command, dict(source.variables)):
                yield source.region, start


def _hostname(address: str) -> str:
    return address.lower().partition(":")[0].removesuffix(".")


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
