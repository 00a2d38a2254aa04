"""Read over SQL what Patroni's REST API reports, for a policy that closes its port. It needs a superuser."""

import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

import yaml

from meshproof.model.facts import NodeRole
from meshproof.probes.database.interface import DatabaseError
from meshproof.probes.database.postgresql.patroni import MemberStatus, PatroniConfig, PatroniMember, config_of
from meshproof.probes.database.session import SqlSession

CONFIGURATION_FOLDER = "/etc/patroni"
"""The directory of Patroni's configuration in the stand-in's pods. It has POD.yaml, or else patroni.yaml."""

# The name of a WAL file starts with its timeline. Patroni saves its dynamic configuration in the data directory.
_STATUS = """
SELECT pg_is_in_recovery(),
    CASE WHEN pg_is_in_recovery() THEN (SELECT received_tli FROM pg_stat_wal_receiver WHERE status = 'streaming')
        ELSE ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int END,
    split_part(current_setting('server_version'), ' ', 1),
    extract(epoch FROM now() - pg_postmaster_start_time())::float8,
    (SELECT coalesce(json_object_agg(application_name, state), '{}')::text FROM pg_stat_replication),
    current_setting('synchronous_standby_names'),
    coalesce(pg_read_file(%s::text, 0, 1 << 20, true), pg_read_file(%s::text)),
    pg_read_file('patroni.dynamic.json')
"""


@dataclass(frozen=True)
class MemberReport:
    """A Patroni member's own role, state and settings, as read over SQL.

    `uptime` is in seconds, and `standbys` is the setting `synchronous_standby_names`.
    """

    member: PatroniMember
    status: MemberStatus
    settings: PatroniConfig
    uptime: float
    standbys: str


def read_report(session: SqlSession, pod: str, within: timedelta) -> MemberReport:
    """Read a Patroni member's role, replication state and settings over a SQL session to it. Raises DatabaseError."""
    files = f"{CONFIGURATION_FOLDER}/{pod}.yaml", f"{CONFIGURATION_FOLDER}/patroni.yaml"
    [row] = session.query(_STATUS, files, within=within)
    is_standby, timeline, version, uptime, senders, standbys, local, dynamic = row
    configuration = yaml.safe_load(local)
    host, _, port = configuration["postgresql"]["connect_address"].rpartition(":")
    role = NodeRole.REPLICA if is_standby else NodeRole.PRIMARY
    streaming = timeline is not None if is_standby else None
    member = PatroniMember(
        name=configuration["name"],
        region=configuration.get("tags", {}).get("region", ""),
        host=host,
        port=int(port),
        role=role,
        state="streaming" if streaming else "running",
        timeline=timeline,
    )
    status = MemberStatus(
        state="running",
        role=role,
        streaming=streaming,
        timeline=timeline,
        dcs_last_seen=None,
        version=version,
        senders=json.loads(senders),
        started=None,
    )
    return MemberReport(member, status, config_of(json.loads(dynamic)), uptime, standbys)


def list_members(reports: Sequence[MemberReport]) -> tuple[PatroniMember, ...]:
    """Return the Patroni members that sent `reports`; a standby is synchronous if the primary says so.

    Raises:
        DatabaseError: replication shows that a member is alive, but it sent no report and would be mistaken for dead.
    """
    primaries = [report for report in reports if report.member.role is NodeRole.PRIMARY]
    replicating = {name for primary in primaries for name in primary.status.senders}
    if silent := replicating - {report.member.name for report in reports}:
        raise DatabaseError(f"the standby {min(silent)} accepts no session")
    if not primaries and any(report.status.streaming for report in reports):
        raise DatabaseError("the primary accepts no session")
    synchronous = {primary.standbys.strip('"') for primary in primaries}  # the stand-in has one
    members = (report.member for report in reports)
    return tuple(
        replace(member, role=NodeRole.SYNCHRONOUS) if member.name in synchronous else member for member in members
    )
