"""Outages at run time: each made once per run, by whichever check needs it first, and read by all others."""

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
"""Among the facts of a run with `--outages all`, so that its recording is judged by all of them too."""

HISTORIES = "histories"
"""Folder of a run: what clients did, line by line, as it came about."""

Campaign: TypeAlias = Callable[[Sequence[Experiment]], AbstractContextManager[Callable[[Experiment], Outage]]]
"""What makes these experiments, one right after the other."""


class Experiments:
    """The outages of a run, one JSON file each in its folder of facts.

    When the first one is needed, all are made that this run needs: clients go on from one to the next. What could not
    be made is not tried again: every check that needs it is inconclusive for the same reason. Where the environment was
    not fit for an experiment, no further one is made: what it came to would be no outage's doing.

    Args:
        folder: of the run's facts.
        wanted: all that the run needs, in the order in which they are to be made.
        campaign: what makes outages, one right after the other.
    """

    def __init__(self, folder: Path, wanted: Sequence[Experiment], campaign: Campaign) -> None:
        self._folder = folder
        self._wanted = wanted
        self._campaign = campaign
        self._unfit = folder / f"{OUTAGE_PREFIX}environment.failed"
        self._known: dict[str, Outage] = {}

    def file(self, experiment: Experiment) -> Path:
        """Where an outage is kept."""
        return facts_file(self._folder, OUTAGE_PREFIX + experiment.name)

    def read(self, experiment: Experiment) -> Outage:
        """The outage, made first if it must be.

        Raises:
            RequirementInconclusive: it could not be made.
        """
        if experiment.name not in self._known:
            # One at a time, whichever it is: the disruptive lease says so already, and this costs nothing.
            with FileLock(self._folder / f".{OUTAGE_PREFIX}experiments.lock"):
                if not self.decided(experiment):
                    self._make(experiment)
            for reason in (self._failure(experiment), self._unfit):
                if reason.exists() and not self.file(experiment).exists():
                    raise RequirementInconclusive(json.loads(reason.read_text(encoding="utf-8")))
            self._known[experiment.name] = read_facts(self.file(experiment), Outage)
        return self._known[experiment.name]

    def decided(self, experiment: Experiment) -> bool:
        """Whether the outage has been made, or it is known why it was not."""
        return any(path.exists() for path in (self.file(experiment), self._failure(experiment), self._unfit))

    def _failure(self, experiment: Experiment) -> Path:
        return self._folder / f"{OUTAGE_PREFIX}{experiment.name}.failed"

    def _make(self, first: Experiment) -> None:
        """Make that one and all others that the run needs and has not got yet."""
        missing = [each for each in dict.fromkeys([*self._wanted, first]) if not self.decided(each)]
        with self._campaign(missing) as conduct:
            for experiment in missing:
                at_work = self._folder / f"{OUTAGE_PREFIX}{experiment.name}{GATHERING}"
                at_work.touch()
                try:
                    write_facts(self.file(experiment), conduct(experiment))
                except RequirementInconclusive as error:
                    write_json(self._failure(experiment), str(error))
                except Exception as error:
                    told = f"the outage {experiment.name} was not made: {str(error) or type(error).__name__}"
                    unfit = isinstance(error, Unfit)
                    write_json(self._unfit if unfit else self._failure(experiment), told)
                    if unfit:
                        return
                finally:
                    at_work.unlink()
