"""Run an outage for any provider: journal its rollback, inject it, and heal it on errors and signals."""

import signal
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from types import FrameType

from meshproof.logs import timed
from meshproof.model.facts.outage import PodTermination
from meshproof.model.fleet import Capability, Fleet, OutageMode
from meshproof.provision.outages import OutageError, OutageRequest
from meshproof.provision.outages.journal import Rollback, journal_of

TERMINATION_SIGNALS = (signal.SIGTERM, signal.SIGHUP)


@dataclass(frozen=True)
class OutageSteps:
    """How to inject one outage and roll it back.

    Attributes:
        rollbacks: the actions that undo the outage, determined before injection.
        inject: returns when the outage has taken effect. Raises OutageError.
    """

    rollbacks: tuple[Rollback, ...]
    inject: Callable[[], tuple[PodTermination, ...]]


OutagePlanner = Callable[[OutageRequest], OutageSteps]
"""Plans an outage without changing the environment. Raises OutageError."""


class JournaledOutages:
    """Implements `meshproof.provision.outages.Outages` for the modes that have a planner and that the fleet allows."""

    def __init__(self, fleet: Fleet, planners: Mapping[OutageMode, OutagePlanner]) -> None:
        self._environment = fleet.plan.name
        self._regions = {handle.region for handle in fleet.clusters}
        self._journal = journal_of(fleet)
        allowed = fleet.outage_modes if Capability.DISRUPTION in fleet.capabilities else frozenset()
        self._planners = {mode: planner for mode, planner in planners.items() if mode in allowed}
        self._signal_handlers = ExitStack()

    @property
    def modes(self) -> frozenset[OutageMode]:
        """The available outage modes."""
        return frozenset(self._planners)

    def begin(self, request: OutageRequest) -> tuple[PodTermination, ...]:
        """Journal and inject the outage.

        Raises:
            OutageError: the mode or a region is unknown, or the outage is refused or fails. It is then rolled back.
        """
        if request.mode not in self._planners:
            raise OutageError(
                f"outage mode {request.mode.value} is not available",
                where=self._environment,
                expected=f"one of {', '.join(sorted(mode.value for mode in self.modes)) or 'none'}",
            )
        if not request.regions or not self._regions.issuperset(request.regions):
            raise OutageError(
                "the outage's regions are missing or unknown",
                where=self._environment,
                expected=f"one or more of {', '.join(sorted(self._regions))}",
                observed=", ".join(request.regions) or "none",
            )
        self._journal.heal()
        steps = self._planners[request.mode](request)
        self._signal_handlers.enter_context(interrupt_on_termination())
        try:
            self._journal.write(self._environment, request, steps.rollbacks)
            with timed(f"inject {request}", change=True):
                return steps.inject()
        except BaseException:
            self.heal()
            raise

    def heal(self) -> tuple[str, ...]:
        """Roll back the outage and restore the signal handlers."""
        try:
            return self._journal.heal()
        finally:
            self._signal_handlers.close()

    def restore_region(self, region: str) -> tuple[str, ...]:
        """Roll back one region's part of the outage."""
        return self._journal.heal(region)


RecordFault = Callable[[str, Sequence[Rollback]], None]
"""Journals the description and the rollbacks of a fault before its injection. Raises OutageError."""


@contextmanager
def journaled(fleet: Fleet) -> Iterator[RecordFault]:
    """Heal any abandoned outage, yield a function that journals a fault, and heal that fault on exit.

    Raises:
        OutageError: another outage is active, or a rollback failed and stays in the journal.
    """
    journal = journal_of(fleet)
    journal.heal()
    with interrupt_on_termination():
        try:
            yield lambda outage, rollbacks: journal.write(fleet.plan.name, outage, tuple(rollbacks))
        finally:
            journal.heal()


@contextmanager
def interrupt_on_termination() -> Iterator[None]:
    """Turn SIGTERM and SIGHUP into KeyboardInterrupt inside the block. Has no effect outside the main thread."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    handlers = {number: signal.signal(number, _interrupt) for number in TERMINATION_SIGNALS}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


def _interrupt(number: int, frame: FrameType | None) -> None:
    raise KeyboardInterrupt(signal.Signals(number).name)
