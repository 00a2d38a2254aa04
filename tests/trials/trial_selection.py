"""A pytest plugin that deselects disruptive checks and expensive areas during fault injection trials.

The affected requirements are written to the run's directory, so that the proof does not count them as checked.

    pytest -p tests.trials.trial_selection --disruptive-of NET-ROUTE-021 --without NET-POL suites/
"""

import json
from pathlib import Path

import pytest

from meshproof.fixtures.guard import PLANTED, prerequisites_of
from meshproof.fixtures.requirements import is_disruptive, requirement_of
from meshproof.fixtures.run import current_run
from meshproof.storage.files import write_json

DESELECTED_FILE = "deselected.json"
"""Lists the requirements with at least one deselected check."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the pytest options --disruptive-of, --follows and --without."""
    parser.addoption(
        "--disruptive-of",
        metavar="ID",
        default="",
        help="deselect disruptive checks, except those of this requirement",
    )
    parser.addoption("--follows", metavar="ID", action="append", default=[], help="the fault may violate this one too")
    parser.addoption("--without", metavar="AREA", action="append", default=[], help="deselect the checks of this area")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect the checks that a trial skips, and write their requirements to the run's deselected.json."""
    exempt, areas = config.getoption("--disruptive-of"), {*config.getoption("--without")}
    # The guard would refuse the disruption under test if one of these found the planted fault first.
    preconditions = {
        related for item in items if requirement_of(item) == exempt for related in prerequisites_of(item).related
    }
    preconditions &= {*config.getoption("--follows")} - {exempt}
    config.stash[PLANTED] = frozenset(config.getoption("--follows"))

    def is_deselected(item: pytest.Item) -> bool:
        requirement = requirement_of(item) or ""
        disrupts = is_disruptive(item) and requirement != exempt
        return disrupts or requirement in preconditions or requirement.rpartition("-")[0] in areas

    deselected = [item for item in items if is_deselected(item)]
    if deselected:
        config.hook.pytest_deselected(items=deselected)
        items[:] = [item for item in items if item not in deselected]
    run = current_run(config)
    if run is not None:
        write_json(run.folder / DESELECTED_FILE, sorted({requirement_of(item) or item.nodeid for item in deselected}))


def read_deselected(folder: Path) -> set[str]:
    """Return the ids of the requirements with deselected checks in a run's directory."""
    path = folder / DESELECTED_FILE
    return set(json.loads(path.read_text(encoding="utf-8"))) if path.exists() else set()
