"""In-memory test doubles for the database, fault injector and monitor of an outage experiment."""

from __future__ import annotations

import threading
import time
from collections import Counter
from dataclasses import replace
from datetime import timedelta
from typing import ClassVar

from analysis.core.fleet import OutageMode
from analysis.core.plan import Budgets
from analysis.facts import DatabasePod, DnsSample, PathSample, PodTermination, ReadinessSample, RouteSample
from analysis.history.operation import BANK_ACCOUNTS, BANK_BALANCE, READS, OperationResult, OperationType
from kube.errors import ProbeError
from probes.database.interface import EngineTimings, OperationResponse, SessionError
from scenarios.survival.monitor import MonitorSamples
from scenarios.survival.runner import ExperimentContext, ExperimentTiming, OutageRunner
from scenarios.survival.workload import WorkloadRate
from tests.topologies import aws_calico

BUDGETS = Budgets(rto=timedelta(seconds=1), rejoin=timedelta(seconds=1))
PLAN = replace(aws_calico("double").plan, budgets=BUDGETS)
REGIONS = tuple(region.name for region in PLAN.regions)
EAST, CENTRE, WEST = REGIONS
FAILOVER_S = 0.1
PROCESS_FAILURES = frozenset({OutageMode.PODS, OutageMode.POWER, OutageMode.HANG, OutageMode.POD_EACH})
PARTITIONS = frozenset({OutageMode.ISOLATION, OutageMode.ONE_WAY})


class MemoryDatabase:
    """A single-primary database that needs a quorum of regions. `defects` selects incorrect behaviours."""

    engine = "postgresql"
    limits = EngineTimings(
        failover=timedelta(seconds=0.5), settle=timedelta(seconds=0.3), operation_timeout=timedelta(seconds=0.05)
    )

    def __init__(self, *defects: str) -> None:
        self.defects = frozenset(defects)
        self.down: set[str] = set()
        self.isolated: set[str] = set()
        self.primary = REGIONS[0]
        self.closed_until = 0.0
        self.faulted = False
        self.lock = threading.Lock()
        self.tables: dict[str, list[int]] = {}
        self.reads: Counter[str] = Counter()

    def prepare(self, keys) -> str:
        self.tables = {key: [BANK_BALANCE] * BANK_ACCOUNTS if key.startswith("bank") else [] for key in keys}
        return "no survival goal is set" if "plain" in self.defects else ""

    def clear(self) -> None:
        self.tables = {}

    def unhealthy_reason(self) -> str:
        if "never recovers" in self.defects and self.faulted:
            return "1 of 3 members does not stream"
        return "" if not self.down | self.isolated else "not all members stream"

    def primary_region(self) -> str:
        return self.primary

    def sample_readiness(self, region):
        healthy = (
            region not in self.down and (region not in self.isolated or "stays ready" in self.defects) and self.majority
        )
        role = "primary" if region == self.primary else "replica"
        return (ReadinessSample(time.monotonic(), region, "cockroachdb-0", healthy, role),)

    @property
    def majority(self) -> bool:
        return 2 * len(self.down | self.isolated) < len(REGIONS)

    def lose(self, mode: OutageMode, regions) -> None:
        with self.lock:
            self.faulted = self.faulted or mode in PROCESS_FAILURES | PARTITIONS
            self.down |= set(regions) if mode in PROCESS_FAILURES else set()
            self.isolated |= set(regions) if mode in PARTITIONS else set()
            if self.primary in self.down | self.isolated and self.majority:
                self.primary = next(region for region in REGIONS if region not in self.down | self.isolated)
                self.closed_until = time.monotonic() + FAILOVER_S
                ledgers = [table for key, table in self.tables.items() if key.startswith("ledger") and table]
                if "loses recent writes" in self.defects:
                    del ledgers[-1][-3:]
                if "loses old writes" in self.defects and len(ledgers) > 1:
                    del ledgers[0][:3]

    def restore(self, *regions: str) -> None:
        with self.lock:
            self.down -= set(regions or REGIONS)
            self.isolated -= set(regions or REGIONS)

    def serves(self, region: str) -> bool:
        if region == WEST and "west stalls" in self.defects and self.reads[region] >= FAST_TIMING.min_acks:
            return False
        if region == WEST and "west stays down" in self.defects and self.faulted:
            return False
        if region in self.isolated and "split brain" in self.defects:
            return True
        return self.majority and region not in self.isolated and time.monotonic() >= self.closed_until

    def connect(self, region: str, *, within: timedelta) -> MemorySession:
        if not self.serves(region):
            raise SessionError(f"no node in {region} accepts writes", "57P03")
        return MemorySession(self, region)

    def close(self) -> None:
        pass


class MemorySession:
    def __init__(self, database: MemoryDatabase, region: str) -> None:
        self.database = database
        self.region = region
        self.node = f"cockroachdb-0.{database.primary}"
        self._primary = database.primary

    def run(self, op_type: OperationType, key: str, value: tuple[int, ...], *, within: timedelta) -> OperationResponse:
        database = self.database
        with database.lock:
            if self._primary == database.primary and database.serves(self.region):
                database.reads[self.region] += op_type in READS
                return self._do(op_type, database.tables[key], value)
        time.sleep(within.total_seconds())  # simulates the client timeout
        return OperationResponse(OperationResult.UNKNOWN, message="no answer", broken=True)

    def _do(self, op_type: OperationType, table: list[int], value: tuple[int, ...]) -> OperationResponse:
        output: tuple[int, ...] = ()
        if op_type is OperationType.APPEND:
            table.append(value[0])
        elif op_type is OperationType.TRANSFER:
            source, target, amount = value
            if table[source] < amount:
                return OperationResponse(OperationResult.FAILED, message="insufficient", node=self.node)
            table[source] -= amount
            table[target] += amount
        elif op_type is OperationType.WRITE:
            table[:] = value
        elif op_type is OperationType.COMPARE_AND_SET:
            if table != [value[0]]:
                return OperationResponse(OperationResult.FAILED, message="mismatch", node=self.node)
            table[:] = [value[1]]
        elif op_type is OperationType.INCREMENT:
            table[:] = [(table or [0])[0] + 1]
            output = tuple(table)
        else:
            output = tuple(table)
        return OperationResponse(OperationResult.OK, output, node=self.node)

    def close(self) -> None:
        pass


class MemoryOutages:
    """Injects faults into a MemoryDatabase. If `broken` is set, it is raised after the injection."""

    modes: ClassVar = frozenset(OutageMode)

    def __init__(self, database: MemoryDatabase, *, broken: BaseException | None = None) -> None:
        self.database = database
        self.broken = broken
        self.log: list[str] = []
        self.ttl = timedelta(0)

    def begin(self, order):
        self.ttl = order.ttl
        self.log.append(f"begin {order.mode.value} {','.join(order.regions)}")
        self.database.lose(order.mode, order.regions)
        if self.broken is not None:
            raise self.broken
        if order.mode is OutageMode.POD_EACH:
            self.database.restore()
        return tuple(PodTermination(region, "cockroachdb-0", 0.4, 0, 60.0) for region in order.regions)

    def restore_region(self, region):
        self.log.append(f"give back {region}")
        self.database.restore(region)
        return ()

    def heal(self):
        self.log.append("heal")
        self.database.restore()
        return ()


class MemoryMonitor:
    """Derives readiness and network samples from the state of a MemoryDatabase."""

    def __init__(self, database: MemoryDatabase) -> None:
        self._database = database
        self._stopped = threading.Event()
        self._samples = MonitorSamples()
        self._thread = threading.Thread(target=self._sample)

    def start(self) -> MonitorSamples:
        self._stopped.clear()
        self._samples = MonitorSamples()
        self._thread = threading.Thread(target=self._sample)
        self._thread.start()
        return self._samples

    def stop(self) -> None:
        self._stopped.set()
        if self._thread.ident is not None:
            self._thread.join()

    def pods(self):
        missing = self._database.unhealthy_reason()
        return tuple(
            DatabasePod(
                region, region, "cockroachdb-0", f"uid-{region}", f"{region}-node-1", "Running", not missing, 0, "image"
            )
            for region in REGIONS
        )

    def logs(self):
        tails = {f"{region}.cockroachdb-0": f"{region} waits for a leader\n" for region in REGIONS}
        return {**tails, f"{WEST}.database-store-0": ProbeError("its container has not started")}

    def _sample(self) -> None:
        while not self._stopped.wait(0.02):
            now, isolated = time.monotonic(), self._database.isolated
            for region in REGIONS:
                self._samples.readiness.extend(self._database.sample_readiness(region))
                for other in REGIONS:
                    healthy = region == other or not {region, other} & isolated
                    resolves = healthy and other not in self._database.down
                    self._samples.names.append(
                        DnsSample(now, region, other, "NOERROR" if healthy else "", int(resolves))
                    )
                    if other != region:
                        self._samples.paths.append(PathSample(now, region, other, not {region, other} & isolated))
                        self._samples.routes.append(
                            RouteSample(now, region, other, 0 if {region, other} & isolated else 3)
                        )


FAST_TIMING = ExperimentTiming(
    steady=timedelta(seconds=0.1),
    steady_hitless=timedelta(seconds=0.1),
    min_fault=timedelta(seconds=0.1),
    quiet=timedelta(seconds=0.2),
    overrun=timedelta(seconds=0.1),
    min_acks=6,
    tries=3,
)
FAST_RATE = WorkloadRate(clients=2, interval=timedelta(milliseconds=4), retry=timedelta(milliseconds=20))


def build_context(folder, database: MemoryDatabase, outages: MemoryOutages | None = None) -> ExperimentContext:
    """Build an in-memory context in which an experiment takes less than a second."""
    return ExperimentContext(
        PLAN,
        database,
        "18.6",
        outages or MemoryOutages(database),
        MemoryMonitor(database),
        folder,
        FAST_RATE,
        FAST_TIMING,
    )


def run_single(experiment, context: ExperimentContext):
    """Run one experiment with its own workload."""
    with OutageRunner(context, [experiment]) as campaign:
        return campaign.run_experiment(experiment)
