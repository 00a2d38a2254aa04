"""Faults of the running database: its members, its replication, its paths; each function makes one, for a lab.

They are of the stand-in: what only CockroachDB has (ranges, zone configurations, an init) cannot be broken here.
"""

from __future__ import annotations

from typing import Any

from analysis.core.layer import Layer
from analysis.core.plan import DatabasePlan
from analysis.formation.members import database_of
from lab.database.certificates import STORE
from lab.database.dcs import PEER_PORT
from lab.faults.expectations import DOWN, FORMED, SERVED
from lab.faults.model import Control, Fault, Patch
from lab.faults.steps.database import (
    Hung,
    PlainConsole,
    Reconfigured,
    StandbyFiltered,
    StandbysTagged,
    budget_path,
    database_fault,
    replicated,
    stateful_set_path,
)
from lab.faults.steps.database_client import members, pod_place, primary_region, rows_of, run_sql
from lab.faults.steps.objects import object_is_gone, object_says
from lab.topology import LabRegion, LabTopology


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """All of them."""
    first, second, third, *_ = lab.regions
    plan = database_of(lab.plan)
    return (
        stateful_set_short_of_a_pod(plan, third),
        budget_too_wide(plan, first),
        volume_too_small(plan, second),
        locality_missing(second),
        members_in_one_region(),
        two_members_in_one_region(),
        quorum_of_two_regions(),
        advertised_nowhere(second),
        member_hung(lab, third),
        one_direction_blocked(plan),
        entrance_without_pods(plan, second),
        console_in_the_clear(lab, second),
        database_of_its_own(third),
        synchronous_off(),
    )


# --- objects ------------------------------------------------------------------------------------------------------


def stateful_set_short_of_a_pod(plan: DatabasePlan, region: LabRegion) -> Fault:
    """Somebody scaled the database down in one region."""
    path = stateful_set_path(plan, region)
    pod = f"/api/v1/namespaces/{plan.namespace(region.name)}/pods/{plan.service}-{plan.replicas - 1}"
    return database_fault(
        "database-scaled-down",
        f"the database of {region.name} was scaled down by one",
        "DB-FORM-004",
        Patch(region.name, path, {"spec": {"replicas": plan.replicas - 1}}),
        confirm=object_is_gone(region.name, pod),
        follows=DOWN | {"NET-DNS-006", "NET-DNS-007", "NET-DNS-008", "NET-DNS-009"},
        layer=Layer.SQL,
    )


def budget_too_wide(plan: DatabasePlan, region: LabRegion) -> Fault:
    """The disruption budget lets several pods go at once."""
    path = budget_path(plan, region)
    return database_fault(
        "database-pdb-too-permissive",
        f"the disruption budget of {region.name} lets three database pods go at once",
        "DB-FORM-020",
        Patch(region.name, path, {"spec": {"maxUnavailable": 3}}),
        confirm=object_says(region.name, path, ("spec", "maxUnavailable"), 3),
        layer=Layer.HYGIENE,
    )


def volume_too_small(plan: DatabasePlan, region: LabRegion) -> Fault:
    """The volume that a pod was given is smaller than planned."""
    path = f"/api/v1/namespaces/{plan.namespace(region.name)}/persistentvolumeclaims/datadir-{plan.service}-0"
    return database_fault(
        "database-volume-too-small",
        f"the volume of {region.name}'s database has a hundredth of the planned size",
        "DB-FORM-016",
        StatusPatch(region.name, path, {"capacity": {"storage": "10Mi"}}),
        confirm=object_says(region.name, path, ("status", "capacity", "storage"), "10Mi"),
    )


class StatusPatch:
    """A merge patch of an object's status; healing puts the old status back."""

    def __init__(self, region: str, path: str, status: dict[str, Any]) -> None:
        self.region, self.path, self.status = region, path, status

    def apply(self, control: Control) -> dict[str, Any]:
        """Patch it, and remember what it was."""
        before = (control.get(self.region, self.path) or {}).get("status") or {}
        control.patch(self.region, f"{self.path}/status", {"status": self.status})
        return {key: before.get(key) for key in self.status}

    def heal(self, control: Control, memory: dict[str, Any]) -> None:
        """Put it back."""
        control.patch(self.region, f"{self.path}/status", {"status": memory})


def entrance_without_pods(plan: DatabasePlan, region: LabRegion) -> Fault:
    """The Service that clients use selects nobody."""
    path = f"/api/v1/namespaces/{plan.namespace(region.name)}/services/{plan.public_service}"
    return database_fault(
        "database-service-without-endpoints",
        f"the Service that clients of {region.name} use selects no pod",
        "DB-FORM-018",
        Patch(region.name, path, {"spec": {"selector": {"app": "nobody"}}}),
        confirm=object_says(region.name, path, ("spec", "selector", "app"), "nobody"),
        follows=FORMED | SERVED,
        layer=Layer.SQL,
    )


# --- members ------------------------------------------------------------------------------------------------------


def locality_missing(region: LabRegion) -> Fault:
    """A member does not say where it is."""
    return database_fault(
        "database-locality-missing",
        f"the database of {region.name} was started without its region",
        "DB-FORM-003",
        Reconfigured(region.name, lambda settings: settings.update(tags={})),
        confirm=lambda control: any(not (each.get("tags") or {}).get("region") for each in members(control)),
        follows=frozenset({"DB-FORM-001", "DB-FORM-014"}),
    )


def members_in_one_region() -> Fault:
    """Members of other regions take themselves for the primary's: a write waits for one that is lost with it."""
    return _members_together(
        "database-members-in-one-region", "all members of the database were started as members of one region", None, 1
    )


def two_members_in_one_region() -> Fault:
    """One member of another region takes itself for one of the primary's: there are copies in two regions only."""
    return _members_together(
        "database-two-members-in-one-region",
        "two of three members of the database were started as members of one region",
        1,
        2,
    )


def _members_together(name: str, summary: str, standbys: int | None, regions: int) -> Fault:
    """So many standbys (None for all) say that they are where the primary is, which leaves so many regions."""
    return database_fault(
        name,
        summary,
        "DB-FORM-014",
        StandbysTagged(lambda primary: {"region": primary}, standbys),
        confirm=lambda control: len({(each.get("tags") or {}).get("region") for each in members(control)}) == regions,
        follows=frozenset({"DB-FORM-001", "DB-FORM-003", "DB-FORM-018", *SERVED}),
    )


def quorum_of_two_regions() -> Fault:
    """The store by which members agree has lost a region, and its member with it; all pods run, and writes go on.

    Whichever region is lost next takes the quorum along.
    """
    return database_fault(
        "database-quorum-of-two-regions",
        "one region's member of the database's store does not reach the others: two regions hold the quorum alone",
        "DB-FORM-014",
        StandbyFiltered(
            f"{STORE}-0",
            lambda others: (
                "  chain out { type filter hook output priority 0; "
                f"ip daddr {others} tcp dport {PEER_PORT} drop; ip daddr {others} tcp sport {PEER_PORT} drop; }}"
            ),
        ),
        confirm=lambda control: len(members(control)) == len(control.plan.regions) - 1,
        follows=DOWN,
    )


def advertised_nowhere(region: LabRegion) -> Fault:
    """A member advertises a name that leads nowhere."""

    def misspell(settings: dict[str, Any]) -> None:
        own = settings["postgresql"]
        own["connect_address"] = own["connect_address"].replace(".svc.", ".scv.")

    return database_fault(
        "database-advertised-name-unresolvable",
        f"the database of {region.name} advertises a name that does not exist",
        "DB-FORM-008",
        Reconfigured(region.name, misspell),
        confirm=lambda control: any(".scv." in str(each.get("host")) for each in members(control)),
        follows=FORMED | SERVED,
    )


def member_hung(lab: LabTopology, region: LabRegion) -> Fault:
    """A member's processes stand still."""
    return database_fault(
        "database-member-hung",
        f"the database of {region.name} does not answer any more",
        "DB-FORM-001",
        Hung(region.name),
        confirm=lambda control: (
            sum(each.get("state") in ("running", "streaming") for each in members(control)) < len(lab.regions)
        ),
        follows=DOWN,
    )


def one_direction_blocked(plan: DatabasePlan) -> Fault:
    """A standby cannot connect to the databases of the other regions, the primary's among them; they can to it."""
    return database_fault(
        "database-one-direction-blocked",
        f"one region's database cannot connect to port {plan.sql_port} of the others, which can connect to it",
        "DB-FORM-010",
        StandbyFiltered(
            f"{plan.service}-0",
            lambda others: (
                "  chain out { type filter hook output priority 0; "
                f"ip daddr {others} tcp dport {plan.sql_port} drop; }}"
            ),
        ),
        confirm=lambda control: (
            rows_of(run_sql(control, primary_region(control), "SELECT count(*) FROM pg_stat_replication"))
            == [[len(control.plan.regions) - 2]]
        ),
        follows=DOWN,
    )


def console_in_the_clear(lab: LabTopology, region: LabRegion) -> Fault:
    """The console answers probes of its own region without TLS."""
    plan = database_of(lab.plan)
    return database_fault(
        "database-console-plaintext",
        f"the console of {region.name}'s database speaks no HTTPS to its own region",
        "DB-FORM-019",
        PlainConsole(region.name, (str(region.plan.pod_cidr),)),
        confirm=lambda control: (
            control.run(
                pod_place(plan, region.name), ["nft", "list", "table", "ip", "planted_console"], check=False
            ).code
            == 0
        ),
        follows=FORMED | SERVED | {"SEC-TLS-002"},
    )


def database_of_its_own(region: LabRegion) -> Fault:
    """A region made a database of its own instead of joining the others'."""
    return database_fault(
        "database-separate-cluster",
        f"{region.name} runs a database of its own behind the names of the others'",
        "DB-FORM-002",
        Reconfigured(region.name, lambda settings: settings.update(scope="alone"), anew=True),
        confirm=lambda control: len(members(control)) < len(control.plan.regions),
        follows=DOWN,
    )


def synchronous_off() -> Fault:
    """A write is acknowledged before any other region has it."""
    return replicated(
        "database-synchronous-off",
        "writes are acknowledged before another region has them",
        "DB-FORM-014",
        {"synchronous_mode": False, "synchronous_mode_strict": False},
        follows=SERVED | {"DB-FORM-010"},
    )
