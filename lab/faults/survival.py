"""Database faults that appear only during an outage (DB-SURV): failover, split brain, RTO and RPO."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta

from analysis.core.layer import Layer
from analysis.core.plan import Cni
from analysis.formation.members import database_of
from lab.faults.model import Control, Fault, Patch
from lab.faults.steps.database import (
    BlockClientFailover,
    KillOnPeerLoss,
    RunSql,
    TagStandbys,
    database_fault,
    patroni_config_fault,
    stateful_set_path,
)
from lab.faults.steps.database_client import list_members, parse_rows, pod_location, primary_region, run_sql
from lab.faults.steps.node import WATCHDOG_NAME, ForwardingWatchdog, command_succeeds, node_location, table_is_loaded
from lab.faults.steps.objects import field_equals
from lab.topology import API_SERVER_PORT, LabNode, LabRegion, LabTopology

BGP_PORT = 179


def faults(lab: LabTopology) -> tuple[Fault, ...]:
    """Return the survival faults. Each is tested only against the checks of its own requirement."""
    first, second, *_ = lab.regions
    return (
        _zone_survival_goal(),
        _failover_disabled("database-failover-off", "DB-SURV-001"),
        _failover_disabled("database-primary-not-replaced", "DB-SURV-011"),
        _paused("database-region-does-not-rejoin", "DB-SURV-004"),
        _paused("database-pods-do-not-return", "DB-SURV-007"),
        _failover_slow(),
        _acknowledges_unreplicated(),
        _acknowledges_unwritten(),
        _split_brain("database-split-brain", "DB-SURV-003"),
        _split_brain("database-writes-without-majority", "DB-SURV-006"),
        _no_grace_period(lab),
        _failures_propagate(first, second),
        _depends_on_api_server(lab),
        _depends_on_mesh_control_plane(lab),
        _client_failover_blocked(lab),
    )


def _zone_survival_goal() -> Fault:
    """Disable strict synchronous mode, the stand-in's equivalent of SURVIVE ZONE FAILURE."""
    return patroni_config_fault(
        "database-zone-survival-goal",
        "the database accepts writes without a synchronous standby in another region",
        "DB-SURV-012",
        {"synchronous_mode_strict": False},
        layer=Layer.SQL,
    )


def _failover_disabled(name: str, requirement: str) -> Fault:
    return database_fault(
        name,
        "failover is disabled on all standbys",
        requirement,
        TagStandbys(lambda _primary: {"nofailover": True}),
        confirm=lambda control: (
            sum(bool((member.get("tags") or {}).get("nofailover")) for member in list_members(control))
            == len(control.plan.regions) - 1
        ),
    )


def _paused(name: str, requirement: str) -> Fault:
    return patroni_config_fault(
        name,
        "Patroni is paused, so a recovered member needs a manual start",
        requirement,
        {"pause": True},
    )


def _failover_slow() -> Fault:
    return patroni_config_fault(
        "database-failover-slow",
        "failover takes two minutes",
        "DB-SURV-002",
        {"ttl": 120},
    )


def _acknowledges_unreplicated() -> Fault:
    return patroni_config_fault(
        "database-acknowledges-unreplicated",
        "writes are acknowledged before replication and are lost with their region",
        "DB-SURV-005",
        {"synchronous_mode": False, "synchronous_mode_strict": False},
    )


def _acknowledges_unwritten() -> Fault:
    user = "root"
    return database_fault(
        "database-acknowledges-unwritten",
        "writes are acknowledged before the WAL is flushed (synchronous_commit is off)",
        "DB-SURV-005",
        RunSql(
            "",
            (f"ALTER ROLE {user} SET synchronous_commit = off",),
            (f"ALTER ROLE {user} RESET synchronous_commit",),
            replicated=True,
        ),
        confirm=lambda control: (
            parse_rows(
                run_sql(
                    control,
                    primary_region(control),
                    f"SELECT count(*) FROM pg_roles WHERE rolname = '{user}' "  # noqa: S608
                    "AND 'synchronous_commit=off' = ANY (rolconfig)",
                )
            )
            == [[1]]
        ),
    )


def _split_brain(name: str, requirement: str) -> Fault:
    return patroni_config_fault(
        name,
        "a partitioned primary keeps acknowledging writes",
        requirement,
        {"pause": True, "synchronous_mode": False, "synchronous_mode_strict": False},
    )


def _no_grace_period(lab: LabTopology) -> Fault:
    """Remove the grace period in every region, because any of them may host the primary."""
    plan = database_of(lab.plan)
    template = {"spec": {"terminationGracePeriodSeconds": 0}}

    def rolled_out(control: Control) -> bool:
        return all(
            field_equals(
                region.name,
                f"/api/v1/namespaces/{plan.namespace(region.name)}/pods/{plan.service}-0",
                ("spec", "terminationGracePeriodSeconds"),
                0,
            )(control)
            for region in lab.regions
        )

    return database_fault(
        "database-no-grace-period",
        "database pods have no termination grace period",
        "DB-SURV-013",
        *(
            Patch(region.name, stateful_set_path(plan, region), {"spec": {"template": template}})
            for region in lab.regions
        ),
        confirm=rolled_out,
    )


def _failures_propagate(first: LabRegion, second: LabRegion) -> Fault:
    """Let both members watch each other: either may fail first, and a recreated pod no longer runs the script."""
    steps = KillOnPeerLoss(first.name, second.name), KillOnPeerLoss(second.name, first.name)
    return database_fault(
        "database-failures-propagate",
        f"the database members in {first.name} and {second.name} are each killed when the other is unreachable",
        "DB-SURV-010",
        *steps,
        confirm=lambda control: (
            "create_connection"
            in control.run(
                pod_location(database_of(control.plan), first.name),
                ["sh", "-c", "cat /proc/[0-9]*/cmdline 2> /dev/null"],
                check=False,
            ).out
        ),
    )


def _depends_on_api_server(lab: LabTopology) -> Fault:
    return _watchdog_fault(
        lab,
        "database-depends-on-api-server",
        "nodes stop forwarding while their API server is down",
        "DB-SURV-008",
        lambda region: ([node for node in region.nodes if node.is_control_plane], API_SERVER_PORT),
    )


def _depends_on_mesh_control_plane(lab: LabTopology) -> Fault:
    calico = lab.plan.cni is Cni.CALICO_BGP
    return _watchdog_fault(
        lab,
        "database-depends-on-mesh-control-plane",
        "nodes stop forwarding during a restart of their region's mesh control plane and for 5 s afterwards",
        "DB-SURV-009",
        lambda region: (
            [node for node in region.nodes if node.is_reflector or not calico],
            BGP_PORT if calico else region.kvstore_port,
        ),
        hold_down=timedelta(seconds=5),
    )


def _watchdog_fault(
    lab: LabTopology,
    name: str,
    summary: str,
    requirement: str,
    watched: Callable[[LabRegion], tuple[Sequence[LabNode], int]],
    hold_down: timedelta = timedelta(0),
) -> Fault:
    """Run the watchdog in every region, because outages target the region of the current primary."""
    steps = []
    for region in lab.regions:
        nodes, port = watched(region)
        addresses = tuple(node.address for node in nodes)
        workers = [node for node in region.nodes if not node.is_control_plane] or list(region.nodes)
        steps += [ForwardingWatchdog(node, addresses, port, hold_down) for node in workers]
    return database_fault(
        name,
        summary,
        requirement,
        *steps,
        confirm=command_succeeds(node_location(steps[-1].node), ("pgrep", "-f", WATCHDOG_NAME)),
    )


def _client_failover_blocked(lab: LabTopology) -> Fault:
    nodes = {region.name: tuple(node_location(node) for node in region.nodes) for region in lab.regions}
    return database_fault(
        "database-client-failover-blocked",
        "clients of the primary's region cannot connect to the databases of other regions",
        "DB-SURV-014",
        BlockClientFailover(nodes),
        confirm=lambda control: any(table_is_loaded(location)(control) for location, *_ in nodes.values()),
        layer=Layer.POLICY,
    )
