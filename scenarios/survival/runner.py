"""One experiment from beginning to end: a region is lost while clients work, returns, and everything is read."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING

from analysis.core.fleet import OutageMode
from analysis.core.formatting import listed
from analysis.core.plan import Plan
from analysis.facts import Event, Gap, Moment, Outage, PodEnd
from analysis.history.operation import Act, Operation
from analysis.survival.availability import Work, operations_of
from analysis.survival.downtime import overdue
from analysis.survival.stalls import longest_wait
from probes.runtime.polling import poll
from scenarios.survival.history import History
from scenarios.survival.workload import Keys, Pace, Workload
from storage.files import write_text

if TYPE_CHECKING:
    from collections.abc import Iterator

    from probes.database.interface import Database, Session
    from provision.outages import Outages
    from scenarios.survival.experiments import Experiment
    from scenarios.survival.monitor import Lookout, Seen

UNTOUCHED = frozenset({OutageMode.CONTROL_PLANE, OutageMode.ROUTING, OutageMode.SHUTDOWN})
"""Modes that take no region's data path away: everybody must go on being served."""

_FRESH_STARTS = 3
"""How often at most service is watched from the beginning, where it pauses before anything was done."""

FALLING_BACK = frozenset({OutageMode.PODS, OutageMode.POD_EACH}) | UNTOUCHED
"""Modes in which the network of the lost region is well, so that its clients can use the others' pods by name."""


@dataclass(frozen=True)
class Timing:
    """For how long things are watched at least; how long they may take is in the plan's budgets.

    Attributes:
        steady: of service, before anything is done.
        calm: the same, where service must not even pause then: what is usual must be known better.
        watched: while something is away that nobody should miss.
        quiet: without any acknowledgement, until it is believed that service has stopped.
        linger: after a budget is over, so that a verdict can say how late it was.
        enough: so many reads and so many writes are seen to succeed in each region, in each phase.
        returned: so many of both are seen to succeed in each region once the database is whole again.
        tries: so many writes are seen to fail in each region that must not accept any.
    """

    steady: timedelta = timedelta(seconds=1)
    calm: timedelta = timedelta(seconds=2)
    watched: timedelta = timedelta(seconds=5)
    quiet: timedelta = timedelta(seconds=6)
    linger: timedelta = timedelta(seconds=2)
    enough: int = 8
    returned: int = 2
    tries: int = 4


@dataclass(frozen=True)
class Stage:
    """What an experiment needs of its environment.

    Attributes:
        version: of the database, for the report.
        folder: where histories are kept, NAME.jsonl each.
    """

    plan: Plan
    database: Database
    version: str
    outages: Outages
    lookout: Lookout
    folder: Path
    pace: Pace = field(default_factory=Pace)
    timing: Timing = field(default_factory=Timing)


class Unfit(Exception):  # noqa: N818 - it says what the environment is
    """The environment is not as it must be before something is taken away from it; nothing was."""


class Campaign:
    """Outages one right after the other, with the same clients at work in all of them.

    Args:
        stage: what is needed of the environment.
        experiments: all that may be conducted.
    """

    def __init__(self, stage: Stage, experiments: Iterable[Experiment]) -> None:
        self._stage = stage
        self._keys = {experiment: Keys.of(experiment.name) for experiment in experiments}
        self._worked_on: list[Keys] = []
        self._workload: Workload | None = None
        self._remark = ""
        self._was_whole = True

    def __enter__(self) -> Campaign:
        """Nothing happens before there is something to conduct."""
        return self

    def __exit__(self, *_: object) -> None:
        """No client is left behind, nor what they worked on; a database that is not whole would not let go of it."""
        from kube.errors import ProbeError
        from probes.database.interface import DatabaseError

        if self._workload is not None:
            self._workload.stop()
            if self._was_whole:
                with suppress(DatabaseError, ProbeError):
                    self._stage.database.clear()

    def conduct(self, experiment: Experiment) -> Outage:
        """Make the outage, heal it whatever happens, and tell all that was seen.

        Raises:
            Unfit: the database was not whole, or did not serve, before anything was done.
            DatabaseError: the workload's tables could not be made.
            OutageError: the outage could not be made or healed.
            ProbeError: the database's pods could not be listed.
        """
        try:
            outage = self._conduct(experiment)
        except Unfit as error:
            raise Unfit("; ".join((str(error), *keep_logs(self._stage, experiment.name)))) from error
        self._was_whole = outage.at(Moment.WHOLE) is not None
        return outage

    def _conduct(self, experiment: Experiment) -> Outage:
        stage, database = self._stage, self._stage.database
        # What has not become whole in its time after one outage has had it.
        _wait_until_fit(database, database.limits.settle if self._was_whole else timedelta(0))
        if self._workload is None:
            self._remark = database.prepare([key for keys in self._keys.values() for key in keys.all])
            names = [region.name for region in stage.plan.regions]
            self._workload = Workload(partial(_connect, database), names, database.limits.give_up, stage.pace)
        remarks = [self._remark] if self._remark else []
        keys = self._keys[experiment]
        outage = _Conduct(experiment, keys, stage, self._workload, remarks, tuple(self._worked_on)).run()
        self._worked_on.append(keys)
        if not overdue(stage.plan, outage):
            return outage
        return replace(outage, remarks=(*outage.remarks, *keep_logs(stage, experiment.name)))


class _Conduct:
    """One experiment while it goes on; `earlier` is what clients worked on in those before it."""

    def __init__(
        self,
        experiment: Experiment,
        keys: Keys,
        stage: Stage,
        workload: Workload,
        remarks: Iterable[str],
        earlier: Sequence[Keys],
    ) -> None:
        self._experiment = experiment
        self._keys = keys
        self._stage = stage
        self._workload = workload
        self._names = tuple(region.name for region in stage.plan.regions)
        self._events: list[Event] = []
        self._gaps: list[Gap] = []
        self._remarks = list(remarks)
        self._earlier = earlier
        self._missing = ""
        self._ends: tuple[PodEnd, ...] = ()

    def run(self) -> Outage:
        stage, experiment = self._stage, self._experiment
        began, wall = time.monotonic(), time.time()
        with self._at_work() as history:
            seen = stage.lookout.start()
            self._read(history, self._names[:1], self._keys.openings)
            self._workload.work_on(self._keys, history)
            self._wait_until_calm(history)
            before, primary = stage.lookout.pods(), stage.database.primary_region()
            victims = experiment.regions(stage.plan, primary)
            history.wait(lambda: all(ready(seen, region) for region in victims), stage.timing.watched)
            self._lose(history, seen, victims)
            self._wait_until_whole(history)
            self._workload.rest()
            self._mark(Moment.ENDED)
            operations = history.operations()
            # In two rounds, so that a region which answers differently is told from one that was asked earlier.
            finals = self._read(history, self._names, self._keys.finals)
            read = [region for region in self._names if any(final.region == region for final in finals)]
            finals += self._read(history, read, self._keys.finals)
            # What survived its own outage must have survived this one.
            ledgers = [(Act.READ_LEDGER, keys.ledger) for keys in self._earlier]
            rereads = self._read(history, read, ledgers) if ledgers else []
        after = stage.lookout.pods()
        return Outage(
            experiment.name,
            stage.database.engine,
            stage.version,
            experiment.mode,
            victims,
            primary,
            began,
            wall,
            tuple(self._events),
            operations,
            tuple(finals),
            tuple(rereads),
            tuple(seen.paths),
            tuple(seen.routes),
            tuple(seen.names),
            tuple(seen.sights),
            before,
            after,
            self._ends,
            round(time.monotonic() - began, 3),
            (*self._remarks, *seen.remarks),
            (*seen.gaps, *self._gaps),
        )

    # --- before -------------------------------------------------------------------------------------------------------

    def _wait_until_calm(self, history: History) -> None:
        """Clients of every region are served, and the database lacks nothing.

        The primary may have moved meanwhile: an earlier check has left the database something to recover from, or the
        machine is tired. Where service must not even pause, what was seen until then is no measure: all begins anew.
        """
        database = self._stage.database
        for _ in range(_FRESH_STARTS):
            since = self._wait_until_steady(history)
            _wait_until_fit(database, database.limits.settle)
            if self._experiment.mode not in UNTOUCHED or not self._paused(history, since):
                break
        self._events.append(Event(Moment.STEADY, since))

    def _paused(self, history: History, since: float) -> bool:
        """Whether clients of any region have waited too long for an answer since then."""
        now, limit = time.monotonic(), self._stage.plan.budgets.stall.total_seconds()
        operations = history.operations()
        return any(
            longest_wait(operations_of(operations, region, work), since, now) > limit
            for region in self._names
            for work in Work
        )

    def _wait_until_steady(self, history: History) -> float:
        """Clients of every region have been served for a while; since when (s, monotonic)."""
        timing = self._stage.timing
        lasting = timing.calm if self._experiment.mode in UNTOUCHED else timing.steady
        within = self._stage.database.limits.failover + lasting
        since = time.monotonic()
        if history.wait(lambda: history.served(self._names, since) > 0, within):
            since = time.monotonic()

            def steady() -> bool:
                lasted = time.monotonic() - since >= lasting.total_seconds()
                return lasted and history.served(self._names, since) >= timing.enough

            if history.wait(steady, within):
                return since
        unserved = [name for name in self._names if history.served([name], since) < timing.enough]
        raise Unfit(
            f"clients of {listed(unserved)} were not served steadily before anything was done, "
            f"within {within.total_seconds():g} s"
        )

    # --- the outage ---------------------------------------------------------------------------------------------------

    def _lose(self, history: History, seen: Seen, victims: Sequence[str]) -> None:
        """Begin the outage, look on until it has shown what it can show, and heal it."""
        from provision.outages import OutageOrder

        plan, timing = self._stage.plan, self._stage.timing
        patience = plan.budgets.rto + timing.linger
        # Nobody but a dead runner lets the timer in the environment heal: it waits longer than all of this can take.
        longest = 2 * patience + (plan.budgets.rejoin if self._without_majority(victims) else timedelta(0))
        order = OutageOrder(self._experiment.mode, tuple(victims), within=timedelta(minutes=2) + longest)
        try:
            self._mark(Moment.BEGUN)
            self._ends = self._stage.outages.begin(order)
            since = self._mark(Moment.EFFECTIVE)
            history.wait(lambda: self._shown(history, seen, victims, since), patience)
            if self._without_majority(victims):
                self._give_one_back(history, victims)
        finally:
            if self._events[-1].moment is not Moment.REST:
                self._mark(Moment.HEALING)
            self._stage.outages.heal()
            self._mark(Moment.HEALED)

    def _without_majority(self, victims: Sequence[str]) -> bool:
        mode = self._experiment.mode
        gone = mode not in FALLING_BACK or (mode is OutageMode.PODS and len(victims) > 1)
        return gone and 2 * len(victims) >= len(self._names)

    def _give_one_back(self, history: History, victims: Sequence[str]) -> None:
        """One region more makes a majority: service has to return with it, before the others do."""
        served = [name for name in self._names if name not in victims[1:]]
        since = self._mark(Moment.HEALING)
        self._stage.outages.give_back(victims[0])
        history.wait(
            lambda: history.served(served, since) >= self._stage.timing.enough, self._stage.plan.budgets.rejoin
        )
        self._mark(Moment.REST)

    def _shown(self, history: History, seen: Seen, victims: Sequence[str], since: float) -> bool:
        """Whether everything has been seen by now that the outage is to show."""
        mode, timing = self._experiment.mode, self._stage.timing
        survivors = [name for name in self._names if name not in victims]
        if self._without_majority(victims):
            silent = history.quiet(self._names, since) >= timing.quiet.total_seconds()
            # Who has lost the others' pods and nothing else may well stay ready: it can still be read from.
            settled = mode is OutageMode.PODS or not_ready(seen, survivors, since)
            return silent and history.tried(survivors, since) >= timing.tries and settled
        if mode in UNTOUCHED and time.monotonic() - since < timing.watched.total_seconds():
            return False
        served = self._names if mode in FALLING_BACK else survivors
        if history.served(served, since) < timing.enough:
            return False
        if mode is OutageMode.ISOLATION:
            return history.tried(victims, since) >= timing.tries and not_ready(seen, victims, since)
        return True

    # --- after --------------------------------------------------------------------------------------------------------

    def _wait_until_whole(self, history: History) -> None:
        budgets, timing, healed = self._stage.plan.budgets, self._stage.timing, time.monotonic()
        self._missing = poll(
            self._stage.database.whole,
            until=lambda missing: not missing,
            within=budgets.rejoin + timing.linger,
        )
        if self._missing:
            self._remarks.append(
                f"{budgets.rejoin.total_seconds():g} s after the healing the database was not whole: {self._missing}"
            )
            return
        whole = self._mark(Moment.WHOLE)
        # Those that came back must be seen to be served by the whole database, and not only on its way there.
        history.wait(
            lambda: (
                history.served(self._names, healed) >= timing.enough
                and history.served(self._names, whole) >= timing.returned
            ),
            budgets.rto,
        )

    def _read(self, history: History, regions: Sequence[str], what: Sequence[tuple[Act, str]]) -> list[Operation]:
        """Read that from each of the regions at once; one that cannot be read from becomes a gap."""
        with ThreadPoolExecutor(max_workers=len(self._names), thread_name_prefix="reader") as pool:
            reads = list(pool.map(lambda region: self._read_from(region, history, what), regions))
        return sorted(chain.from_iterable(reads), key=lambda operation: operation.number)

    def _read_from(self, region: str, history: History, what: Sequence[tuple[Act, str]]) -> list[Operation]:
        session = self._session(region)
        if session is None:
            return []
        with closing(session):
            return self._workload.read(region, session, history, what, self._stage.database.limits.failover)

    def _session(self, region: str) -> Session | None:
        """A session from that region, once one comes about while the database may settle; None, and a gap, for none.

        What did not become whole in its time has had it.
        """
        from probes.database.interface import SessionError

        def attempt() -> Session | str:
            try:
                return _connect(self._stage.database, region)
            except SessionError as error:
                return str(error)

        within = timedelta(0) if self._missing else self._stage.database.limits.settle
        got = poll(attempt, until=lambda got: not isinstance(got, str), within=within)
        if isinstance(got, str):
            self._gaps.append(Gap(region, "reads of everything", got, ("finals",)))
            return None
        return got

    @contextmanager
    def _at_work(self) -> Iterator[History]:
        """The history of what clients do; whatever happens, they rest in the end, and nobody observes any more."""
        stage = self._stage
        history = History(stage.folder / f"{self._experiment.name}.jsonl")
        try:
            yield history
        finally:
            self._workload.rest()
            stage.lookout.stop()
            history.close()

    def _mark(self, moment: Moment) -> float:
        now = time.monotonic()
        self._events.append(Event(moment, now))
        return now


def keep_logs(stage: Stage, name: str) -> list[str]:
    """Keep what the database's pods have said last: when somebody asks, they may be gone. Where it is, in words.

    Those that are ready are kept, too: a database without a primary may consist of nothing else.
    """
    stage.folder.mkdir(parents=True, exist_ok=True)
    told = []
    for pod, said in stage.lookout.logs().items():
        if isinstance(said, str):
            log = stage.folder / f"{name}.{pod}.log"
            write_text(log, said)
            told.append(f"what {pod} said last is in {stage.folder.name}/{log.name}")
        else:
            told.append(f"what {pod} said could not be kept: {said}")
    return told


def _connect(database: Database, region: str) -> Session:
    return database.connect(region, within=database.limits.give_up)


def _wait_until_fit(database: Database, within: timedelta) -> None:
    missing = poll(database.whole, until=lambda missing: not missing, within=within)
    if missing:
        raise Unfit(
            f"the database was not whole before anything was done, after {within.total_seconds():g} s: {missing}"
        )


def ready(seen: Seen, region: str) -> bool:
    """Whether a pod of that region was seen to be ready, at any time."""
    return any(sight.ready for sight in list(seen.sights) if sight.region == region)


def not_ready(seen: Seen, regions: Sequence[str], since: float) -> bool:
    """Whether every pod of these regions that was seen since then says, or shows by silence, that it is not ready."""
    last = {
        (sight.region, sight.pod): sight.ready
        for sight in list(seen.sights)
        if sight.at >= since and sight.region in regions
    }
    return {region for region, _ in last} == set(regions) and not any(last.values())
