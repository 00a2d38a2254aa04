"""Database membership, replication and connectivity faults (DB-FORM).

They target the lab's PostgreSQL stand-in, which lacks CockroachDB's ranges and zone configurations.
"""

from collections.abc import Iterator
from typing import Any

from meshproof.analysis.formation.members import database_of
from meshproof.lab.database.certificates import DCS_NAME
from meshproof.lab.database.dcs import PEER_PORT
from meshproof.lab.topology import LabTopology
from meshproof.model.layer import Layer
from tests.trials.faults.expectations import DATABASE_POD_DOWN, FORMATION_QUERIES, SQL_WRITES, ids
from tests.trials.faults.model import Fault, Patch
from tests.trials.faults.steps.database import (
    FilterStandby,
    PatchPatroniConfig,
    ReconfigureMember,
    SuspendMember,
    TagStandbys,
    database_fault,
    serve_plaintext_console,
    stateful_set_path,
)
from tests.trials.faults.steps.database_client import list_members, member_tags, pod_path, query_returns
from tests.trials.faults.steps.node import crash_during_run


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the faults in the database's cluster membership and replication."""
    _, second, third = lab.regions
    plan = database_of(lab.plan)
    yield database_fault(
        "database-member-hung",
        f"the database member in {third.name} is unresponsive",
        "DB-FORM-001",
        SuspendMember(third.name),
        confirm=lambda admin: (
            sum(member.get("state") in ("running", "streaming") for member in list_members(admin)) < 3
        ),
        follows=DATABASE_POD_DOWN,
    )
    yield database_fault(
        "database-separate-cluster",
        f"{third.name} runs a separate database cluster under the planned names",
        "DB-FORM-002",
        ReconfigureMember(third.name, lambda settings: settings.update(scope="alone"), wipe_data=True),
        confirm=lambda admin: len(list_members(admin)) < 3,
        follows=DATABASE_POD_DOWN,
    )
    yield database_fault(
        "database-locality-missing",
        f"the database member in {second.name} has no region in its locality",
        "DB-FORM-003",
        ReconfigureMember(second.name, lambda settings: settings.update(tags={})),
        confirm=lambda admin: None in member_tags(admin, "region"),
        follows=ids("DB-FORM", 1, 14) | ids("DB-SURV", 12),
    )
    yield database_fault(
        "database-scaled-down",
        f"the database of {third.name} was scaled down by one",
        "DB-FORM-004",
        Patch(third.name, stateful_set_path(plan, third), {"spec": {"replicas": 0}}),
        confirm=lambda admin: admin.get(third.name, pod_path(plan, third.name)) is None,
        follows=DATABASE_POD_DOWN | ids("NET-DNS", 6, 7, 9) | {"DB-FORM-024", "SEC-TLS-003"},  # no pod is left
        layer=Layer.AVAILABILITY,
    )
    yield database_fault(
        "database-crashes-during-run",
        f"the database member in {third.name} is killed once the probe pods have started",
        "DB-FORM-004",
        crash_during_run(third, pod_path(plan, third.name)),
        follows=DATABASE_POD_DOWN,
    )
    yield database_fault(
        "database-advertised-name-unresolvable",
        f"the database of {second.name} advertises a name that does not exist",
        "DB-FORM-008",
        ReconfigureMember(second.name, _misspell_address),
        confirm=lambda admin: any(".scv." in str(member.get("host")) for member in list_members(admin)),
        follows=FORMATION_QUERIES | SQL_WRITES,
    )
    yield database_fault(
        "database-one-direction-blocked",
        f"a standby cannot connect to port {plan.sql_port} of the other members; the reverse direction works",
        "DB-FORM-010",
        FilterStandby(f"{plan.service}-0", (f"tcp dport {plan.sql_port}",)),
        confirm=query_returns("SELECT count(*) FROM pg_stat_replication", 1),
        follows=DATABASE_POD_DOWN,
    )
    yield database_fault(
        "database-two-members-in-one-region",
        "two of three database members report the same region",
        "DB-FORM-014",
        TagStandbys(lambda primary: {"region": primary}, limit=1),
        confirm=lambda admin: len(set(member_tags(admin, "region"))) == 2,
        follows=ids("DB-FORM", 1, 3, 18) | SQL_WRITES,
    )
    yield database_fault(
        "database-quorum-of-two-regions",
        "one DCS member cannot reach its peers: writes continue, but the next region failure loses quorum",
        "DB-FORM-014",
        FilterStandby(f"{DCS_NAME}-0", (f"tcp dport {PEER_PORT}", f"tcp sport {PEER_PORT}")),
        confirm=lambda admin: len(list_members(admin)) == 2,
        follows=DATABASE_POD_DOWN,
    )
    yield database_fault(
        "database-synchronous-off",
        "writes are acknowledged before they are replicated to another region",
        "DB-FORM-014",
        PatchPatroniConfig({"synchronous_mode": False, "synchronous_mode_strict": False}),
        follows=SQL_WRITES | {"DB-FORM-010"},
    )
    service = f"/api/v1/namespaces/{plan.namespace(second.name)}/services/{plan.public_service}"
    yield database_fault(
        "database-service-without-endpoints",
        f"the client Service in {second.name} selects no pod",
        "DB-FORM-018",
        Patch(second.name, service, {"spec": {"selector": {"app": "nonexistent"}}}),
        follows=FORMATION_QUERIES | SQL_WRITES,
    )
    yield database_fault(
        "database-console-plaintext",
        f"the database console in {second.name} serves plain HTTP to its own region",
        "DB-FORM-004",
        *serve_plaintext_console(plan, second, [second]),
        follows=FORMATION_QUERIES | SQL_WRITES | {"SEC-TLS-002"},
    )


def _misspell_address(settings: dict[str, Any]) -> None:
    postgresql = settings["postgresql"]
    postgresql["connect_address"] = postgresql["connect_address"].replace(".svc.", ".scv.")
