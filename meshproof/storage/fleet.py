"""fleet.json in a run folder: a record of the environment for reports and replays, which run none of its commands."""

from dataclasses import replace

from meshproof.kube.redaction import MASK
from meshproof.model.fleet import Fleet, VantageKind
from meshproof.storage.facts import write_facts
from meshproof.storage.run_folder import Run


def write_fleet(run: Run, fleet: Fleet) -> None:
    """Write a redacted fleet.json. `outside.command` is masked as a whole: any of its arguments can be a password."""
    points = tuple(
        replace(point, command=(MASK,)) if point.kind is VantageKind.INTERNET else point
        for point in fleet.vantage_points
    )
    write_facts(run.fleet, replace(fleet, vantage_points=points))
