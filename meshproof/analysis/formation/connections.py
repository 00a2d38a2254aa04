"""Decide which connections to the database a run may make (docs/reference/areas/policy.md, "Clients").

What the environment file closes is not tried, and what only that connection could show is not tested.
"""

from meshproof.analysis.formation.members import database_of
from meshproof.model.facts import COCKROACHDB
from meshproof.model.fleet import Fleet
from meshproof.model.plan import CLIENT, DATABASE, DatabasePlan, Plan
from meshproof.model.verdict import Finding, GapReason


def may_connect(plan: Plan, source: str, target: str, port: int, role: str = CLIENT) -> bool:
    """Return whether a role's pods in the region `source` may connect to a TCP port of the database in `target`.

    It is True if the environment file does not describe the database's policy.
    """
    if source != target and port in firewalled_ports(plan):
        return False
    if plan.policy is None or not plan.protects_database:
        return True
    return port in plan.policy.ports((role, source), (DATABASE, target))


def firewalled_ports(plan: Plan) -> frozenset[int]:
    """Return the database ports that a firewall may close between regions. It has to admit only SQL and RPC."""
    return frozenset() if plan.underlay.admits_probes else frozenset({database_of(plan).console_port})


def declared_open_ports(plan: Plan, source: tuple[str, str], target: tuple[str, str]) -> frozenset[int]:
    """Return the ports that `policy.allow` opens from `source` to `target`, each given as (role, region).

    Between two regions, the ports that a firewall may close are left out.
    """
    declared = plan.policy.ports(source, target) if plan.policy else frozenset()
    return declared if source[1] == target[1] else declared - firewalled_ports(plan)


def may_log_in(fleet: Fleet, source: str, target: str) -> bool:
    """Return whether a client in the region `source` may open an SQL session to the database in `target`.

    It may if network policy allows it, or if the database has directly configured addresses in both regions.
    """
    direct = {region for region, _, _ in fleet.database.addresses} if fleet.database else set()
    return {source, target} <= direct or may_connect(fleet.plan, source, target, database_of(fleet.plan).sql_port)


def client_regions(plan: Plan, target: str, port: int) -> list[str]:
    """Return the regions whose clients may connect to a port of the database in `target`."""
    return [region.name for region in plan.regions if may_connect(plan, region.name, target, port)]


def client_ports(plan: Plan, source: str, target: str) -> list[int]:
    """Return the ports of the database in `target` to which the clients in `source` may connect."""
    return [port for port in database_of(plan).ports if may_connect(plan, source, target, port)]


def peer_port(plan: Plan, source: str, target: str) -> int:
    """Return the port for probes between database pods: that of SQL or, if it is closed, that of RPC."""
    database = database_of(plan)
    return database.sql_port if may_connect(plan, source, target, database.sql_port, DATABASE) else database.rpc_port


def is_http_open(plan: Plan, region: str) -> bool:
    """Return whether policy lets a region's own clients reach the database's HTTP port for health and metrics."""
    return may_connect(plan, region, region, database_of(plan).console_port)


def may_fail_over(plan: Plan, source: str) -> bool:
    """Return whether a region's clients may use the SQL port of another region."""
    others = (region.name for region in plan.regions if region.name != source)
    return any(may_connect(plan, source, target, database_of(plan).sql_port) for target in others)


def stand_in_remark(plan: Plan) -> str:
    """Return a report remark if the database is the PostgreSQL stand-in and some clients may not reach it; or "".

    The stand-in has one primary. A client that policy keeps from it connects from the primary's region instead.
    """
    database = database_of(plan)
    pairs = plan.ordered_pairs()
    if database.engine == COCKROACHDB or all(may_connect(plan, a.name, b.name, database.sql_port) for a, b in pairs):
        return ""
    return "the stand-in has one primary: a client that may not reach it connected from the primary's region instead"


def login_database(database: DatabasePlan) -> str:
    """Return the name of the SQL database to log in to when a connection needs no particular one."""
    return database.login_database if database.engine == COCKROACHDB else "postgres"


def needs_port(port: int) -> str:
    """Return the message that a connection is not tried because `policy.allow` does not open this port for clients."""
    return f"needs port {port} for the client in policy.allow"


def closed_port_gap(subject: str, port: int) -> Finding:
    """Return a finding that `subject` was not observed, because `policy.allow` does not open `port` for clients.

    If a requirement has no other findings, its verdict is "not tested".
    """
    return Finding(subject, "to be observed", needs_port(port), reason=GapReason.UNSUPPORTED)
