"""Database faults that appear only during an outage (DB-SURV): failover, split brain, RTO and RPO."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import timedelta

from meshproof.analysis.formation.members import database_of
from meshproof.lab.topology import API_SERVER_PORT, LabTopology
from meshproof.model.cni import Cni
from meshproof.model.layer import Layer
from tests.trials.faults.model import Fault, Patch
from tests.trials.faults.steps.database import (
    BlockClientFailover,
    PatchPatroniConfig,
    RunSql,
    TagStandbys,
    database_fault,
    kill_on_peer_loss,
    stateful_set_path,
)
from tests.trials.faults.steps.database_client import member_tags, pod_path
from tests.trials.faults.steps.node import stop_forwarding, while_down
from tests.trials.faults.steps.objects import all_of, field_equals

_BGP_PORT = 179
_ASYNCHRONOUS = {"synchronous_mode": False, "synchronous_mode_strict": False}
_PAUSED = {"pause": True}
_PATRONI_SETTINGS = (
    ("split-brain", "a partitioned primary keeps acknowledging writes", "DB-SURV-003", _PAUSED | _ASYNCHRONOUS),
    ("region-does-not-rejoin", "Patroni is paused, so a recovered member needs a manual start", "DB-SURV-004", _PAUSED),
    ("acknowledges-unreplicated", "writes are acknowledged before they are replicated", "DB-SURV-005", _ASYNCHRONOUS),
    ("writes-without-majority", "a primary without quorum acknowledges writes", "DB-SURV-006", _PAUSED | _ASYNCHRONOUS),
    ("pods-do-not-return", "Patroni is paused, so a recreated pod needs a manual start", "DB-SURV-007", _PAUSED),
)
"""(name, summary, requirement, dynamic configuration)."""

_OPTIONS = {"region-does-not-rejoin": ("--outage=power-primary",)}
"""Run options by fault. Without failover, the partition that comes first would exceed the RTO and stop the run."""


def faults(lab: LabTopology) -> Iterator[Fault]:
    """Yield the database faults that show only during an outage, such as slow failover, split brain or lost writes.

    Faults on nodes or pods are injected in every region, because any region may have the primary.
    """
    first, second, _ = lab.regions
    plan = database_of(lab.plan)
    ttl = round(3 * lab.budgets.rto.total_seconds())
    yield database_fault(
        "database-failover-slow", f"failover takes {ttl} s", "DB-SURV-002", PatchPatroniConfig({"ttl": ttl})
    )
    for name, summary, requirement, settings in _PATRONI_SETTINGS:
        fault = database_fault(f"database-{name}", summary, requirement, PatchPatroniConfig(settings))
        yield replace(fault, options=_OPTIONS.get(name, ()))
    for name, requirement in (
        ("database-failover-off", "DB-SURV-001"),
        ("database-primary-not-replaced", "DB-SURV-011"),
    ):
        yield database_fault(
            name,
            "failover is disabled on all standbys",
            requirement,
            TagStandbys(lambda _primary: {"nofailover": True}),
            confirm=lambda admin: member_tags(admin, "nofailover").count(True) == 2,
        )
    yield database_fault(
        "database-acknowledges-unwritten",
        "writes are acknowledged before the WAL is flushed (synchronous_commit is off)",
        "DB-SURV-005",
        RunSql(
            "",
            ("ALTER ROLE root SET synchronous_commit = off",),
            ("ALTER ROLE root RESET synchronous_commit",),
            replicated=True,
        ),
    )
    workers = [(region, node) for region in lab.regions for node in region.nodes[1:]]
    yield database_fault(
        "database-depends-on-api-server",
        "nodes stop forwarding while their API server is down",
        "DB-SURV-008",
        *(while_down(node, region.nodes[:1], API_SERVER_PORT, stop_forwarding) for region, node in workers),
    )
    calico, hold_down = lab.cni is Cni.CALICO_BGP, timedelta(seconds=5)
    yield database_fault(
        "database-depends-on-mesh-control-plane",
        "nodes stop forwarding during a restart of their region's mesh control plane and for 5 s afterwards",
        "DB-SURV-009",
        *(
            while_down(node, region.nodes[:1], _BGP_PORT if calico else region.kvstore_port, stop_forwarding, hold_down)
            for region, node in workers
        ),
    )
    yield database_fault(
        "database-failures-propagate",
        f"the database members in {first.name} and {second.name} are each killed when the other is unreachable",
        "DB-SURV-010",
        # Either may fail first, and a recreated pod no longer runs the script.
        kill_on_peer_loss(plan, first.name, second.name),
        kill_on_peer_loss(plan, second.name, first.name),
    )
    yield database_fault(
        "database-zone-survival-goal",
        "the database accepts writes without a synchronous standby in another region, like SURVIVE ZONE FAILURE",
        "DB-SURV-012",
        PatchPatroniConfig({"synchronous_mode_strict": False}),
        layer=Layer.SQL,
    )
    grace = "terminationGracePeriodSeconds"
    no_grace = {"spec": {"template": {"spec": {grace: 0}}}}
    yield database_fault(
        "database-no-grace-period",
        "database pods have no termination grace period",
        "DB-SURV-013",
        *(Patch(region.name, stateful_set_path(plan, region), no_grace) for region in lab.regions),
        confirm=all_of(
            *(field_equals(region.name, pod_path(plan, region.name), ("spec", grace), 0) for region in lab.regions)
        ),
    )
    yield database_fault(
        "database-client-failover-blocked",
        "clients of the primary's region cannot connect to the databases of other regions",
        "DB-SURV-014",
        BlockClientFailover(lab),
        layer=Layer.POLICY,
    )
