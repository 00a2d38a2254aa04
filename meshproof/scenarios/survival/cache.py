"""Run each outage once per test run and share its record between checks and pytest workers."""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from filelock import FileLock

from meshproof.logs import timed
from meshproof.model.bugs import as_inconclusive, is_bug, on_thread_crash
from meshproof.model.facts import Outage
from meshproof.model.formatting import on_one_line
from meshproof.model.preconditions import PreconditionError
from meshproof.scenarios.survival.experiments import Experiment
from meshproof.storage.facts import (
    GATHERING,
    OUTAGE_PREFIX,
    facts_file,
    read_facts,
    read_failure,
    write_facts,
    write_failure,
)

HISTORIES = "histories"
"""The subdirectory of a run that holds the operation histories and pod logs."""

type RunnerFactory = Callable[[Sequence[Experiment]], AbstractContextManager[Callable[[Experiment], Outage]]]
"""Opens a context for a series of experiments and yields the function that runs one."""


class OutageCache:
    """The outage records of a run, one file each.

    The first read runs all selected experiments, so that they share one workload. A failed experiment is not retried.
    After a failed precondition or a bug the remaining experiments are skipped: their results could not be attributed
    to the injected fault.

    Args:
        folder: the run's facts directory.
        selected: the experiments that the run needs, in execution order.
        open_runner: returns a context manager that provides the function which runs an experiment.
    """

    def __init__(self, folder: Path, selected: Sequence[Experiment], open_runner: RunnerFactory) -> None:
        self._folder = folder
        self._selected = selected
        self._open_runner = open_runner
        self._loaded: dict[str, Outage] = {}

    def file(self, experiment: Experiment) -> Path:
        """Return the path of an experiment's record."""
        return facts_file(self._folder, OUTAGE_PREFIX + experiment.name)

    def read(self, experiment: Experiment) -> Outage:
        """Return an experiment's record, running the experiment if necessary.

        Raises:
            RequirementInconclusive: the experiment could not be run.
        """
        if experiment.name not in self._loaded:
            # The disruptive lease already serializes experiments; this lock is a cheap safeguard.
            with FileLock(self._folder / f".{OUTAGE_PREFIX}experiments.lock"):
                if not self.is_finished(experiment):
                    self._run_pending(experiment)
            if (reason := self._failure_file(experiment)).exists():
                raise read_failure(reason)
            self._loaded[experiment.name] = read_facts(self.file(experiment), Outage)
        return self._loaded[experiment.name]

    def is_finished(self, experiment: Experiment) -> bool:
        """Return whether the experiment has a record or a recorded failure."""
        return self.file(experiment).exists() or self._failure_file(experiment).exists()

    def _failure_file(self, experiment: Experiment) -> Path:
        return self._folder / f"{OUTAGE_PREFIX}{experiment.name}.failed"

    def _run_pending(self, requested: Experiment) -> None:
        pending = [
            candidate for candidate in dict.fromkeys([*self._selected, requested]) if not self.is_finished(candidate)
        ]
        crashes: list[Exception] = []
        with on_thread_crash(crashes.append), self._open_runner(pending) as run_experiment:
            while pending:
                experiment, *pending = pending
                marker = self._folder / f"{OUTAGE_PREFIX}{experiment.name}{GATHERING}"
                marker.touch()
                try:
                    with timed(f"outage {experiment.name}", change=True):
                        outage = run_experiment(experiment)
                    if crashes:  # a client or monitor that stopped would look like an unavailable database
                        raise crashes[0]
                    write_facts(self.file(experiment), outage)
                except Exception as error:
                    name = f"the outage {experiment.name}"
                    failure = as_inconclusive(error, component=name, context=f"{name} could not be run")
                    unsafe = isinstance(error, PreconditionError) or is_bug(error)
                    skipped, pending = (pending, []) if unsafe else ([], pending)
                    for failed in (experiment, *skipped):
                        write_failure(self._failure_file(failed), on_one_line(str(failure)), failure)
                finally:
                    marker.unlink(missing_ok=True)
