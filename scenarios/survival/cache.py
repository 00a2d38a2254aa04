"""Run each outage once per test run and share its record between checks and pytest workers."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TypeAlias

from filelock import FileLock

from analysis.core.errors import RequirementInconclusive
from analysis.facts import Outage
from scenarios.survival.experiments import Experiment
from scenarios.survival.runner import Unfit
from storage.facts import GATHERING, OUTAGE_PREFIX, facts_file, read_facts, write_facts
from storage.files import write_json

ALL_WANTED = "all-outages.json"
"""A marker in the facts directory that makes a replay inherit `--outages all`."""

HISTORIES = "histories"
"""The subdirectory of a run that holds the operation histories and pod logs."""

Campaign: TypeAlias = Callable[[Sequence[Experiment]], AbstractContextManager[Callable[[Experiment], Outage]]]
"""Opens a context for a series of experiments and yields the function that runs one."""


class Experiments:
    """The outage records of a run, one file each.

    The first read runs all selected experiments, so that they share one workload. A failed experiment is not retried.
    After a failed precondition the remaining experiments are skipped: their results could not be attributed to the
    injected fault.

    Args:
        folder: the run's facts directory.
        selected: the experiments that the run needs, in execution order.
        open_runner: provides the function that runs them.
    """

    def __init__(self, folder: Path, selected: Sequence[Experiment], open_runner: Campaign) -> None:
        self._folder = folder
        self._wanted = selected
        self._campaign = open_runner
        self._unfit = folder / f"{OUTAGE_PREFIX}environment.failed"
        self._known: dict[str, Outage] = {}

    def file(self, experiment: Experiment) -> Path:
        """Return the path of an experiment's record."""
        return facts_file(self._folder, OUTAGE_PREFIX + experiment.name)

    def read(self, experiment: Experiment) -> Outage:
        """Return an experiment's record, running the experiment if necessary.

        Raises:
            RequirementInconclusive: the experiment could not be run.
        """
        if experiment.name not in self._known:
            # The disruptive lease already serializes experiments; this lock is a cheap safeguard.
            with FileLock(self._folder / f".{OUTAGE_PREFIX}experiments.lock"):
                if not self.decided(experiment):
                    self._make(experiment)
            for reason in (self._failure(experiment), self._unfit):
                if reason.exists() and not self.file(experiment).exists():
                    raise RequirementInconclusive(json.loads(reason.read_text(encoding="utf-8")))
            self._known[experiment.name] = read_facts(self.file(experiment), Outage)
        return self._known[experiment.name]

    def decided(self, experiment: Experiment) -> bool:
        """Return whether the experiment has a record or a recorded failure."""
        return any(path.exists() for path in (self.file(experiment), self._failure(experiment), self._unfit))

    def _failure(self, experiment: Experiment) -> Path:
        return self._folder / f"{OUTAGE_PREFIX}{experiment.name}.failed"

    def _make(self, requested: Experiment) -> None:
        pending = [candidate for candidate in dict.fromkeys([*self._wanted, requested]) if not self.decided(candidate)]
        with self._campaign(pending) as run_experiment:
            for experiment in pending:
                marker = self._folder / f"{OUTAGE_PREFIX}{experiment.name}{GATHERING}"
                marker.touch()
                try:
                    write_facts(self.file(experiment), run_experiment(experiment))
                except RequirementInconclusive as error:
                    write_json(self._failure(experiment), str(error))
                except Exception as error:
                    message = f"the outage {experiment.name} could not be run: {str(error) or type(error).__name__}"
                    fatal = isinstance(error, Unfit)
                    write_json(self._unfit if fatal else self._failure(experiment), message)
                    if fatal:
                        return
                finally:
                    marker.unlink()
