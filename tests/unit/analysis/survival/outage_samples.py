"""Synthetic outage records for the survival checks."""

from dataclasses import replace

from meshproof.model.facts.database import Database, DatabaseNode, Placement, Replica
from meshproof.model.facts.operation import Operation, OperationResult, OperationType
from meshproof.model.facts.outage import Milestone, Outage, OutageEvent, PathSample, PodTermination, ReadinessSample
from meshproof.model.facts.workloads import DatabasePod
from meshproof.model.fleet import OutageMode
from meshproof.model.plan import Budgets
from tests.topologies import aws_calico

# The timelines below assume the default RTO of 30 s, not the lab's.
PLAN = replace(aws_calico("demo", regions=3, nodes=2).plan, budgets=Budgets())
REGIONS = tuple(region.name for region in PLAN.regions)
A, B, C = REGIONS
STEADY, INJECTING, EFFECTIVE, HEALING, HEALED, RECOVERED, ENDED = 0.0, 10.0, 10.5, 50.0, 51.0, 53.0, 65.0
FAILOVER = (10.2, 14.0)
UNTIL_HEALED = (EFFECTIVE - 0.3, HEALED)


def outage(
    mode: OutageMode = OutageMode.PODS,
    lost: tuple[str, ...] = (A,),
    *,
    downtime: dict[str, tuple[float, float]] | None = None,
    interval: float = 0.5,
    **changes: object,
) -> Outage:
    """Build an outage in which each region attempts one write and one read per interval, each taking 0.1 s.

    Args:
        mode: the fault.
        lost: the target regions.
        downtime: (start, end) by region. By default, targets are down until healing and others during failover.
        interval: the time between two writes of a region (s).
        changes: overrides for the fields of the record.
    """
    if downtime is None:
        downtime = {region: UNTIL_HEALED if region in lost else FAILOVER for region in REGIONS}
    name = f"{mode.value}-{'-'.join(lost)}"
    operations: list[Operation] = []
    written: list[int] = []

    def add(client: int, op_type: OperationType, at: float, result: OperationResult, **overrides: object) -> None:
        number = len(operations)
        fields = {"key": f"ledger of {name}", "value": (), "output": (), "region": REGIONS[client % 3]} | overrides
        code = "" if result is OperationResult.OK else "57P01"
        operations.append(
            Operation(
                number, client, op_type=op_type, invoked=at, completed=at + 0.1, result=result, code=code, **fields
            )
        )

    for tick in range(int(ENDED / interval)):
        at = tick * interval
        available = [
            not since <= at < until for since, until in (downtime.get(region, (0.0, 0.0)) for region in REGIONS)
        ]
        for index in range(3):
            if available[index]:
                written.append(len(operations))
            result = OperationResult.OK if available[index] else OperationResult.UNKNOWN
            add(
                index if available[index] else 3 * tick + index + 30,
                OperationType.APPEND,
                at,
                result,
                value=(len(operations),),
            )
        for index in range(3):
            if not available[index]:
                add(3 + index, OperationType.READ, at + 0.15, OperationResult.FAILED, key="register")
            elif tick % 20:
                add(3 + index, OperationType.READ, at + 0.15, OperationResult.OK, key="register")
            else:
                add(3 + index, OperationType.READ_LEDGER, at + 0.15, OperationResult.OK, output=tuple(written))
    finals = tuple(
        Operation(len(operations) + n, 6 + n, region, OperationType.READ_LEDGER, f"ledger of {name}", (),
                  tuple(written), ENDED + n, ENDED + n + 0.5, OperationResult.OK)
        for n, region in enumerate(REGIONS)
    )  # fmt: skip
    pods = tuple(pod(region) for region in REGIONS)
    partitioned = mode in (OutageMode.ISOLATION, OutageMode.ONE_WAY)
    unready = EFFECTIVE + 8 if mode in (OutageMode.ISOLATION, OutageMode.ONE_WAY) else EFFECTIVE
    record = Outage(
        name=name,
        engine="postgresql",
        version="18.1",
        mode=mode,
        regions=lost,
        primary=A,
        origin=0.0,
        wall=1_800_000_000.0,
        events=tuple(
            OutageEvent(milestone, at)
            for milestone, at in {
                Milestone.STEADY: STEADY,
                Milestone.INJECTING: INJECTING,
                Milestone.EFFECTIVE: EFFECTIVE,
                Milestone.HEALING: HEALING,
                Milestone.HEALED: HEALED,
                Milestone.RECOVERED: RECOVERED,
                Milestone.ENDED: ENDED,
            }.items()
        ),
        operations=tuple(operations),
        finals=finals,
        paths=tuple(
            PathSample(float(at), a, b, not (partitioned and INJECTING < at < HEALED and (a in lost) != (b in lost)))
            for at in range(int(ENDED))
            for a in REGIONS
            for b in REGIONS
        ),
        readiness=tuple(
            ReadinessSample(float(at), region, "cockroachdb-0", not (region in lost and unready < at < HEALED))
            for at in range(int(ENDED))
            for region in REGIONS
        ),
        before=pods,
        after=pods,
        ends=(PodTermination(A, "cockroachdb-0", 1.5, 0, 60.0),) if mode is OutageMode.SHUTDOWN else (),
    )
    return replace(record, **changes)


def pod(region: str, uid: str = "1", restarts: int = 0, started: str = "2026-11-22T10:00:00Z") -> DatabasePod:
    return DatabasePod(
        region, region, "cockroachdb-0", uid, f"{region}-node-1", "Running", True, restarts, "i", started
    )


def without(record: Outage, *milestones: Milestone) -> Outage:
    """Return the record without these milestones."""
    return replace(record, events=tuple(event for event in record.events if event.milestone not in milestones))


def moved(record: Outage, milestone: Milestone, at: float) -> Outage:
    """Return the record with a milestone moved to `at`."""
    return replace(
        record,
        events=tuple(replace(event, at=at) if event.milestone is milestone else event for event in record.events),
    )


DATABASE = Database(
    engine="postgresql",
    version="18.1",
    nodes=tuple(
        DatabaseNode(f"{region}-0", region, f"region={region}", f"cockroachdb-0.cockroachdb.{region}:26257", True, "")
        for region in REGIONS
    ),
    placement=(Placement("instance", "system", tuple(Replica(f"{r}-0", r, True) for r in REGIONS), f"{A}-0"),),
    synchronous=True,
)  # fmt: skip
