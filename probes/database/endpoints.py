"""Find the database's endpoints that do not answer, concurrently, so that their timeouts overlap."""

import socket
import struct
import time
from collections.abc import Iterable, Iterator, Sequence
from datetime import timedelta

from meshproof.analysis.dns.zones import zone_of
from meshproof.analysis.formation.connections import is_http_open, may_log_in
from meshproof.analysis.formation.members import PlannedMember, database_of
from meshproof.concurrency import map_concurrently
from meshproof.logs import ignore_errors
from meshproof.model.database_condition import Endpoint
from meshproof.model.facts.database import SqlPort
from meshproof.model.fleet import Fleet
from meshproof.probes.database.https import client_context, https_get
from meshproof.probes.database.interface import Dialer

TIMEOUT = timedelta(seconds=5)
"""The time after which an endpoint counts as silent. Allows for two retransmissions of a SYN."""

SECOND_TIMEOUT = timedelta(seconds=15)
"""The timeout of the second attempt at a SQL port. It is long, because a busy runner delays the tunnels."""

SSL_REQUEST = struct.pack("!II", 8, 80877103)
"""The first message of PostgreSQL's wire protocol. Its answer needs neither a login nor a quorum."""

_USES_TLS = b"S"


def find_silent(
    fleet: Fleet, dialer: Dialer, members: Sequence[PlannedMember], regions: Iterable[str]
) -> frozenset[Endpoint]:
    """Return the (client region, host, port) endpoints of the database that time out for clients in `regions`.

    A member can be powered off, hung or behind a partition. A CockroachDB node that waits for `cockroach init` also
    accepts SQL connections without answering them (CockroachDB pull request 22663).
    """

    def times_out(endpoint: Endpoint) -> bool:
        start = time.monotonic()
        if endpoint[2] == database_of(fleet.plan).sql_port:
            answered = _answers_sql(dialer, endpoint, TIMEOUT)
        else:
            answered = https_get(dialer, *endpoint, "/health", None, within=TIMEOUT).status is not None
        return not answered and time.monotonic() - start >= TIMEOUT.total_seconds()

    endpoints = [endpoint for region in regions for endpoint in _endpoints(fleet, members, region)]
    return frozenset(endpoint for endpoint, is_silent in map_concurrently(times_out, endpoints) if is_silent)


def probe_sql_ports(fleet: Fleet, dialer: Dialer, members: Iterable[PlannedMember]) -> tuple[SqlPort, ...]:
    """Try each pod's SQL port from its own region. Health endpoints do not use that port.

    A failure may be the client's, so it is repeated from every region that may connect. A region's pods are left out
    if its own clients may not connect, or if `database.access.addresses` leads to any one of them.
    """
    port = database_of(fleet.plan).sql_port
    direct = {region for region, _, _ in fleet.database.addresses} if fleet.database else set()

    def probe(member: PlannedMember) -> SqlPort:
        endpoint = member.region, member.name, port
        sources = (region.name for region in fleet.plan.regions if may_log_in(fleet, region.name, member.region))
        answers = _answers_sql(dialer, endpoint, TIMEOUT)
        if not answers:
            again = map_concurrently(
                lambda source: _answers_sql(dialer, (source, member.name, port), SECOND_TIMEOUT), list(sources)
            )
            answers = any(answered for _, answered in again)
        return SqlPort(member.region, member.pod, answers, "" if answers else dialer.last_error(*endpoint))

    pods = [pod for pod in members if pod.region not in direct and may_log_in(fleet, pod.region, pod.region)]
    return tuple(result for _, result in map_concurrently(probe, pods))


def _endpoints(fleet: Fleet, members: Sequence[PlannedMember], region: str) -> Iterator[Endpoint]:
    """Yield the database's SQL and HTTP endpoints that the environment file allows clients in a region to use."""
    database = database_of(fleet.plan)
    if may_log_in(fleet, region, region):
        yield region, f"{database.public_service_in(region)}.{zone_of(fleet.plan, region)}", database.sql_port
    for member in members:
        if may_log_in(fleet, region, member.region):
            yield region, member.name, database.sql_port
        if member.region == region and is_http_open(fleet.plan, region):
            yield region, member.name, database.console_port


def _answers_sql(dialer: Dialer, endpoint: Endpoint, timeout: timedelta) -> bool:
    with (
        ignore_errors(f"connecting to {endpoint[1]} from {endpoint[0]}", OSError),
        socket.create_connection(dialer.forward(*endpoint), timeout.total_seconds()) as connection,
    ):
        connection.sendall(SSL_REQUEST)
        answer = connection.recv(1)
        if answer == _USES_TLS:  # the certificate is the first large packet, which a path with a low MTU loses
            client_context(None).wrap_socket(connection).close()
        return bool(answer)
    return False
