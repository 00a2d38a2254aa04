"""Derive the planned database pods and map the nodes that the database reports to them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

from analysis.core.plan import DatabasePlan, Plan
from analysis.core.verdict import Finding
from analysis.facts import POSTGRESQL, Database, DatabaseNode

WORKLOADS_DATABASE = "meshproof"
"""Stands for the temporary database of the outage checks in `database.must_survive`."""

STAND_IN = "PostgreSQL with Patroni and etcd"


@dataclass(frozen=True)
class PlannedMember:
    """A planned database pod. `name` is its FQDN, such as "cockroachdb-0.cockroachdb.eastus.svc.cluster.local"."""

    region: str
    pod: str
    name: str

    def __str__(self) -> str:
        """Return REGION/POD."""
        return f"{self.region}/{self.pod}"


def database_of(plan: Plan) -> DatabasePlan:
    """Return the database plan, or the defaults of CockroachDB's published manifests if there is none."""
    return plan.database or DatabasePlan().in_regions(plan.regions)


def planned_members(plan: Plan) -> tuple[PlannedMember, ...]:
    """Return all planned pods, ordered by region and ordinal."""
    database = database_of(plan)
    pods = [f"{database.service}-{ordinal}" for ordinal in range(database.replicas)]
    return tuple(
        PlannedMember(region.name, pod, database.pod_fqdn(region.name, pod)) for region in plan.regions for pod in pods
    )


def member_of(plan: Plan, node: DatabaseNode) -> PlannedMember | None:
    """Return the planned pod whose FQDN the node advertises, if any."""
    host = host_of(node.advertised)
    return next((member for member in planned_members(plan) if member.name == host), None)


def region_of_node(plan: Plan, node: DatabaseNode) -> str:
    """Return a node's region by its advertised name, or else by its locality, which may be misconfigured."""
    member = member_of(plan, node)
    return member.region if member else node.region


def describe_database_node(plan: Plan, node: DatabaseNode) -> str:
    """Return REGION/POD for a planned node, and the ID and address of any other."""
    member = member_of(plan, node)
    return str(member) if member else f"node {node.name} at {node.advertised or 'an unknown address'}"


def current_nodes(plan: Plan, database: Database) -> tuple[DatabaseNode, ...]:
    """Return all nodes except those that were replaced without being decommissioned.

    A dead node counts as replaced if its region (every region, if unknown) has the planned number of live nodes.
    """
    live = Counter(region_of_node(plan, node) for node in database.nodes if node.live)
    complete = {region.name: live[region.name] >= database_of(plan).replicas for region in plan.regions}
    return tuple(
        node
        for node in database.nodes
        if node.live is not False or not complete.get(region_of_node(plan, node), all(complete.values()))
    )


def host_of(address: str) -> str:
    """Return the host of host:port."""
    return address.rpartition(":")[0] or address


def has_primary(database: Database) -> bool:
    """Return whether the engine uses primary-standby replication."""
    return database.engine == POSTGRESQL


def is_stand_in(database: Database) -> bool:
    """Return whether the facts come from the lab's stand-in, and are therefore no evidence about CockroachDB."""
    return database.engine == POSTGRESQL


def stand_in_lacks(feature: str) -> str:
    """Return the not-applicable reason for a feature that the stand-in lacks."""
    return f"stand-in database: {STAND_IN} has no {feature}"


def database_region_gaps(plan: Plan, observed: Iterable[str], what: str) -> list[Finding]:
    """Return a gap for each planned region that was not observed. `what` names the missing fact."""
    known = set(observed)
    return [
        Finding(f"database in {region.name}", f"{what} to be observed", "nothing was observed")
        for region in plan.regions
        if region.name not in known
    ]
