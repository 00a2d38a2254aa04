"""A database in memory that regions can be taken away from, with all that an experiment asks of an environment."""

from __future__ import annotations

import threading
import time
from collections import Counter
from dataclasses import replace
from datetime import timedelta
from typing import ClassVar

from analysis.core.fleet import OutageMode
from analysis.core.plan import Budgets
from analysis.facts import DatabasePod, NameSample, NodeSight, PathSample, PodEnd, RouteSample
from analysis.history.operation import BANK_ACCOUNTS, BANK_BALANCE, READS, Act, Result
from kube.errors import ProbeError
from lab.topology import aws_calico
from probes.database.interface import Answer, Limits, SessionError
from scenarios.survival.monitor import Seen
from scenarios.survival.runner import Campaign, Stage, Timing
from scenarios.survival.workload import Pace

BUDGETS = Budgets(rto=timedelta(seconds=1), rejoin=timedelta(seconds=1))
PLAN = replace(aws_calico("double").plan, budgets=BUDGETS)
REGIONS = tuple(region.name for region in PLAN.regions)
EAST, CENTRE, WEST = REGIONS
FAILOVER_S = 0.1
GONE = frozenset({OutageMode.PODS, OutageMode.POWER, OutageMode.HANG, OutageMode.POD_EACH})
CUT = frozenset({OutageMode.ISOLATION, OutageMode.ONE_WAY})


class MemoryDatabase:
    """One primary, and a majority that it needs. `quirks` name what it does wrong."""

    engine = "postgresql"
    limits = Limits(failover=timedelta(seconds=0.5), settle=timedelta(seconds=0.3), give_up=timedelta(seconds=0.05))

    def __init__(self, *quirks: str) -> None:
        self.quirks = frozenset(quirks)
        self.gone: set[str] = set()
        self.cut: set[str] = set()
        self.primary = REGIONS[0]
        self.closed_until = 0.0
        self.harmed = False
        self.lock = threading.Lock()
        self.tables: dict[str, list[int]] = {}
        self.reads: Counter[str] = Counter()

    def prepare(self, keys) -> str:
        self.tables = {key: [BANK_BALANCE] * BANK_ACCOUNTS if key.startswith("bank") else [] for key in keys}
        return "nothing demands that they survive" if "plain" in self.quirks else ""

    def clear(self) -> None:
        self.tables = {}

    def whole(self) -> str:
        if "never whole again" in self.quirks and self.harmed:
            return "1 of 3 members does not stream"
        return "" if not self.gone | self.cut else "not all members stream"

    def primary_region(self) -> str:
        return self.primary

    def sight(self, region):
        well = region not in self.gone and (region not in self.cut or "keeps ready" in self.quirks) and self.majority
        role = "primary" if region == self.primary else "replica"
        return (NodeSight(time.monotonic(), region, "cockroachdb-0", well, role),)

    @property
    def majority(self) -> bool:
        return 2 * len(self.gone | self.cut) < len(REGIONS)

    def lose(self, mode: OutageMode, regions) -> None:
        with self.lock:
            self.harmed = self.harmed or mode in GONE | CUT
            self.gone |= set(regions) if mode in GONE else set()
            self.cut |= set(regions) if mode in CUT else set()
            if self.primary in self.gone | self.cut and self.majority:
                self.primary = next(region for region in REGIONS if region not in self.gone | self.cut)
                self.closed_until = time.monotonic() + FAILOVER_S
                ledgers = [table for key, table in self.tables.items() if key.startswith("ledger") and table]
                if "loses what was acknowledged" in self.quirks:
                    del ledgers[-1][-3:]
                if "loses what is old" in self.quirks and len(ledgers) > 1:
                    del ledgers[0][:3]

    def restore(self, *regions: str) -> None:
        with self.lock:
            self.gone -= set(regions or REGIONS)
            self.cut -= set(regions or REGIONS)

    def serves(self, region: str) -> bool:
        if region == WEST and "tires of the west" in self.quirks and self.reads[region] >= QUICK.enough:
            return False
        if region == WEST and "shuts the west out" in self.quirks and self.harmed:
            return False
        if region in self.cut and "split brain" in self.quirks:
            return True
        return self.majority and region not in self.cut and time.monotonic() >= self.closed_until

    def connect(self, region: str, *, within: timedelta) -> MemorySession:
        if not self.serves(region):
            raise SessionError(f"nobody in {region} takes writes", "57P03")
        return MemorySession(self, region)

    def close(self) -> None:
        pass


class MemorySession:
    def __init__(self, database: MemoryDatabase, region: str) -> None:
        self.database = database
        self.region = region
        self.node = f"cockroachdb-0.{database.primary}"
        self._primary = database.primary

    def run(self, act: Act, key: str, value: tuple[int, ...], *, within: timedelta) -> Answer:
        database = self.database
        with database.lock:
            if self._primary == database.primary and database.serves(self.region):
                database.reads[self.region] += act in READS
                return self._do(act, database.tables[key], value)
        time.sleep(within.total_seconds())  # as long as a client waits for an answer that does not come
        return Answer(Result.UNKNOWN, message="no answer", broken=True)

    def _do(self, act: Act, table: list[int], value: tuple[int, ...]) -> Answer:
        answer: tuple[int, ...] = ()
        if act is Act.APPEND:
            table.append(value[0])
        elif act is Act.TRANSFER:
            source, target, amount = value
            if table[source] < amount:
                return Answer(Result.FAILED, message="insufficient", node=self.node)
            table[source] -= amount
            table[target] += amount
        elif act is Act.WRITE:
            table[:] = value
        elif act is Act.COMPARE_AND_SET:
            if table != [value[0]]:
                return Answer(Result.FAILED, message="mismatch", node=self.node)
            table[:] = [value[1]]
        elif act is Act.INCREMENT:
            table[:] = [(table or [0])[0] + 1]
            answer = tuple(table)
        else:
            answer = tuple(table)
        return Answer(Result.OK, answer, node=self.node)

    def close(self) -> None:
        pass


class MemoryOutages:
    """Takes regions from a database in memory; `broken` names what raises an error instead."""

    modes: ClassVar = frozenset(OutageMode)

    def __init__(self, database: MemoryDatabase, *, broken: BaseException | None = None) -> None:
        self.database = database
        self.broken = broken
        self.log: list[str] = []
        self.patience = timedelta(0)

    def begin(self, order):
        self.patience = order.within
        self.log.append(f"begin {order.mode.value} {','.join(order.regions)}")
        self.database.lose(order.mode, order.regions)
        if self.broken is not None:
            raise self.broken
        if order.mode is OutageMode.POD_EACH:
            self.database.restore()
        return tuple(PodEnd(region, "cockroachdb-0", 0.4, 0, 60.0) for region in order.regions)

    def give_back(self, region):
        self.log.append(f"give back {region}")
        self.database.restore(region)
        return ()

    def heal(self):
        self.log.append("heal")
        self.database.restore()
        return ()


class MemoryLookout:
    """Sees what the database says of itself, and a network that is cut where the database is."""

    def __init__(self, database: MemoryDatabase) -> None:
        self._database = database
        self._over = threading.Event()
        self._seen = Seen()
        self._thread = threading.Thread(target=self._look)

    def start(self) -> Seen:
        self._over.clear()
        self._seen = Seen()
        self._thread = threading.Thread(target=self._look)
        self._thread.start()
        return self._seen

    def stop(self) -> None:
        self._over.set()
        if self._thread.ident is not None:
            self._thread.join()

    def pods(self):
        missing = self._database.whole()
        return tuple(
            DatabasePod(
                region, region, "cockroachdb-0", f"uid-{region}", f"{region}-node-1", "Running", not missing, 0, "image"
            )
            for region in REGIONS
        )

    def logs(self):
        told = {f"{region}.cockroachdb-0": f"{region} waits for a leader\n" for region in REGIONS}
        return {**told, f"{WEST}.database-store-0": ProbeError("its container has not started")}

    def _look(self) -> None:
        while not self._over.wait(0.02):
            now, cut = time.monotonic(), self._database.cut
            for region in REGIONS:
                self._seen.sights.extend(self._database.sight(region))
                for other in REGIONS:
                    well = region == other or not {region, other} & cut
                    there = well and other not in self._database.gone
                    self._seen.names.append(NameSample(now, region, other, "NOERROR" if well else "", int(there)))
                    if other != region:
                        self._seen.paths.append(PathSample(now, region, other, not {region, other} & cut))
                        self._seen.routes.append(RouteSample(now, region, other, 0 if {region, other} & cut else 3))


QUICK = Timing(
    steady=timedelta(seconds=0.1),
    calm=timedelta(seconds=0.1),
    watched=timedelta(seconds=0.1),
    quiet=timedelta(seconds=0.2),
    linger=timedelta(seconds=0.1),
    enough=6,
    tries=3,
)
BUSY = Pace(clients=2, interval=timedelta(milliseconds=4), retry=timedelta(milliseconds=20))


def stage(folder, database: MemoryDatabase, outages: MemoryOutages | None = None) -> Stage:
    """An environment in memory that an experiment can be made in, in less than a second."""
    return Stage(
        PLAN, database, "18.6", outages or MemoryOutages(database), MemoryLookout(database), folder, BUSY, QUICK
    )


def conduct(experiment, scene: Stage):
    """Make one outage, with clients of its own."""
    with Campaign(scene, [experiment]) as campaign:
        return campaign.conduct(experiment)
