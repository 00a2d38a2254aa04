"""Database membership, replication and connectivity faults (DB-FORM).

They target the lab's PostgreSQL stand-in, which lacks CockroachDB's ranges, zone configurations and `init`.
"""

from __future__ import annotations

from typing import Any

from analysis.core.layer import Layer
from analysis.core.plan import DatabasePlan
from analysis.formation.members import database_of
from lab.database.certificates import DCS_NAME
from lab.database.dcs import PEER_PORT
from lab.faults.expectations import DATABASE_POD_DOWN, FORMATION_QUERIES, SQL_WRITES
from lab.faults.model import Control, Fault, Patch
from lab.faults.steps.database import (
    FilterStandby,
    ReconfigureMember,
    ServePlaintextConsole,
    SuspendMember,
    TagStandbys,
    database_fault,
    patroni_config_fault,
    pdb_path,
    stateful_set_path,
)
from lab.faults.steps.database_client import list_members, parse_rows, primary_region, run_sql
from lab.faults.steps.objects import field_equals, object_is_absent
from lab.topology import LabRegion, LabTopology


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the membership and replication faults."""
    first, second, third, *_ = lab.regions
    plan = database_of(lab.plan)
    return (
        _scaled_down(plan, third),
        _pdb_too_permissive(plan, first),
        _volume_too_small(plan, second),
        _locality_missing(second),
        _members_in_one_region(),
        _two_members_in_one_region(),
        _quorum_of_two_regions(),
        _advertised_name_unresolvable(second),
        _member_hung(lab, third),
        _one_direction_blocked(plan),
        _service_without_endpoints(plan, second),
        _console_plaintext(second),
        _separate_cluster(third),
        _synchronous_off(),
    )


def _scaled_down(plan: DatabasePlan, region: LabRegion) -> Fault:
    path = stateful_set_path(plan, region)
    pod = f"/api/v1/namespaces/{plan.namespace(region.name)}/pods/{plan.service}-{plan.replicas - 1}"
    return database_fault(
        "database-scaled-down",
        f"the database of {region.name} was scaled down by one",
        "DB-FORM-004",
        Patch(region.name, path, {"spec": {"replicas": plan.replicas - 1}}),
        confirm=object_is_absent(region.name, pod),
        follows=DATABASE_POD_DOWN | {"NET-DNS-006", "NET-DNS-007", "NET-DNS-008", "NET-DNS-009"},
        layer=Layer.SQL,
    )


def _pdb_too_permissive(plan: DatabasePlan, region: LabRegion) -> Fault:
    path = pdb_path(plan, region)
    return database_fault(
        "database-pdb-too-permissive",
        f"the PodDisruptionBudget in {region.name} allows three unavailable database pods",
        "DB-FORM-020",
        Patch(region.name, path, {"spec": {"maxUnavailable": 3}}),
        confirm=field_equals(region.name, path, ("spec", "maxUnavailable"), 3),
        layer=Layer.HYGIENE,
    )


def _volume_too_small(plan: DatabasePlan, region: LabRegion) -> Fault:
    path = f"/api/v1/namespaces/{plan.namespace(region.name)}/persistentvolumeclaims/datadir-{plan.service}-0"
    return database_fault(
        "database-volume-too-small",
        f"the database volume in {region.name} has 1% of the planned capacity",
        "DB-FORM-016",
        StatusPatch(region.name, path, {"capacity": {"storage": "10Mi"}}),
        confirm=field_equals(region.name, path, ("status", "capacity", "storage"), "10Mi"),
    )


class StatusPatch:
    """Merge-patch the status of an object."""

    def __init__(self, region: str, path: str, status: dict[str, Any]) -> None:
        self.region, self.path, self.status = region, path, status

    def apply(self, control: Control) -> dict[str, Any]:
        """Patch the status and return the previous values."""
        before = (control.get(self.region, self.path) or {}).get("status") or {}
        control.patch(self.region, f"{self.path}/status", {"status": self.status})
        return {key: before.get(key) for key in self.status}

    def heal(self, control: Control, saved: dict[str, Any]) -> None:
        """Restore the previous values."""
        control.patch(self.region, f"{self.path}/status", {"status": saved})


def _service_without_endpoints(plan: DatabasePlan, region: LabRegion) -> Fault:
    path = f"/api/v1/namespaces/{plan.namespace(region.name)}/services/{plan.public_service}"
    return database_fault(
        "database-service-without-endpoints",
        f"the client Service in {region.name} selects no pod",
        "DB-FORM-018",
        Patch(region.name, path, {"spec": {"selector": {"app": "nonexistent"}}}),
        confirm=field_equals(region.name, path, ("spec", "selector", "app"), "nonexistent"),
        follows=FORMATION_QUERIES | SQL_WRITES,
        layer=Layer.SQL,
    )


def _locality_missing(region: LabRegion) -> Fault:
    return database_fault(
        "database-locality-missing",
        f"the database member in {region.name} has no region in its locality",
        "DB-FORM-003",
        ReconfigureMember(region.name, lambda settings: settings.update(tags={})),
        confirm=lambda control: any(not (member.get("tags") or {}).get("region") for member in list_members(control)),
        follows=frozenset({"DB-FORM-001", "DB-FORM-014"}),
    )


def _members_in_one_region() -> Fault:
    return _members_share_region(
        "database-members-in-one-region", "all database members report the same region", None, 1
    )


def _two_members_in_one_region() -> Fault:
    return _members_share_region(
        "database-two-members-in-one-region",
        "two of three database members report the same region",
        1,
        2,
    )


def _members_share_region(name: str, summary: str, standbys: int | None, regions: int) -> Fault:
    """Tag `standbys` standbys (None: all) with the primary's region, which leaves `regions` distinct regions."""
    return database_fault(
        name,
        summary,
        "DB-FORM-014",
        TagStandbys(lambda primary: {"region": primary}, standbys),
        confirm=lambda control: (
            len({(member.get("tags") or {}).get("region") for member in list_members(control)}) == regions
        ),
        follows=frozenset({"DB-FORM-001", "DB-FORM-003", "DB-FORM-018", *SQL_WRITES}),
    )


def _quorum_of_two_regions() -> Fault:
    """Isolate one DCS member. Writes continue, but the next region failure loses quorum."""
    return database_fault(
        "database-quorum-of-two-regions",
        "one DCS member cannot reach its peers, so quorum depends on both other regions",
        "DB-FORM-014",
        FilterStandby(
            f"{DCS_NAME}-0",
            lambda remote_cidrs: (
                "  chain out { type filter hook output priority 0; "
                f"ip daddr {remote_cidrs} tcp dport {PEER_PORT} drop; "
                f"ip daddr {remote_cidrs} tcp sport {PEER_PORT} drop; }}"
            ),
        ),
        confirm=lambda control: len(list_members(control)) == len(control.plan.regions) - 1,
        follows=DATABASE_POD_DOWN,
    )


def _advertised_name_unresolvable(region: LabRegion) -> Fault:

    def misspell(settings: dict[str, Any]) -> None:
        postgresql = settings["postgresql"]
        postgresql["connect_address"] = postgresql["connect_address"].replace(".svc.", ".scv.")

    return database_fault(
        "database-advertised-name-unresolvable",
        f"the database of {region.name} advertises a name that does not exist",
        "DB-FORM-008",
        ReconfigureMember(region.name, misspell),
        confirm=lambda control: any(".scv." in str(member.get("host")) for member in list_members(control)),
        follows=FORMATION_QUERIES | SQL_WRITES,
    )


def _member_hung(lab: LabTopology, region: LabRegion) -> Fault:
    return database_fault(
        "database-member-hung",
        f"the database member in {region.name} is unresponsive",
        "DB-FORM-001",
        SuspendMember(region.name),
        confirm=lambda control: (
            sum(member.get("state") in ("running", "streaming") for member in list_members(control)) < len(lab.regions)
        ),
        follows=DATABASE_POD_DOWN,
    )


def _one_direction_blocked(plan: DatabasePlan) -> Fault:
    return database_fault(
        "database-one-direction-blocked",
        f"a standby cannot connect to port {plan.sql_port} of the other members; the reverse direction works",
        "DB-FORM-010",
        FilterStandby(
            f"{plan.service}-0",
            lambda remote_cidrs: (
                "  chain out { type filter hook output priority 0; "
                f"ip daddr {remote_cidrs} tcp dport {plan.sql_port} drop; }}"
            ),
        ),
        confirm=lambda control: (
            parse_rows(run_sql(control, primary_region(control), "SELECT count(*) FROM pg_stat_replication"))
            == [[len(control.plan.regions) - 2]]
        ),
        follows=DATABASE_POD_DOWN,
    )


def _console_plaintext(region: LabRegion) -> Fault:
    console = ServePlaintextConsole(region.name, (str(region.plan.pod_cidr),))
    return database_fault(
        "database-console-plaintext",
        f"the database console in {region.name} serves plain HTTP to its own region",
        "DB-FORM-019",
        console,
        confirm=console.is_active,
        follows=FORMATION_QUERIES | SQL_WRITES | {"SEC-TLS-002"},
    )


def _separate_cluster(region: LabRegion) -> Fault:
    return database_fault(
        "database-separate-cluster",
        f"{region.name} runs a separate database cluster under the planned names",
        "DB-FORM-002",
        ReconfigureMember(region.name, lambda settings: settings.update(scope="alone"), wipe_data=True),
        confirm=lambda control: len(list_members(control)) < len(control.plan.regions),
        follows=DATABASE_POD_DOWN,
    )


def _synchronous_off() -> Fault:
    return patroni_config_fault(
        "database-synchronous-off",
        "writes are acknowledged before they are replicated to another region",
        "DB-FORM-014",
        {"synchronous_mode": False, "synchronous_mode_strict": False},
        follows=SQL_WRITES | {"DB-FORM-010"},
    )
