"""Wait, once per run, until the database is fully replicated or stops making progress."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from datetime import timedelta
from functools import cache
from typing import TYPE_CHECKING

from filelock import FileLock
from tenacity import RetryCallState, Retrying, retry_if_result, wait_fixed

from analysis.core.fleet import Capability
from analysis.core.formatting import listed
from analysis.diagnosis.partition import Cuts
from storage.files import write_json
from storage.run_folder import Run

if TYPE_CHECKING:
    from probes.database.interface import Database
    from probes.runtime.mesh import Mesh
    from probes.runtime.probe_pods import ProbeSet

WHOLE_WITHIN = timedelta(seconds=60)
"""For a database that was started with its environment, and is not waited for by whoever does not need it."""

STUCK_AFTER = timedelta(seconds=15)
"""What has been missing for so long unchanged is not about to come: whatever is seen then is what there is to judge."""

DOUBT_AFTER = timedelta(seconds=1)
"""When something is missing for so long, it is asked whether it can come at all."""

LOOK_EVERY = 0.3
"""Seconds between two looks at what is missing."""

SETTLED = "database.settled"
"""In the folder of facts, once somebody has waited for the database: why it cannot be whole, or nothing."""


def await_whole(database: Database, hopeless: Callable[[], bool] = lambda: False) -> str:
    """Wait until the database is whole, or does not come any nearer; what is missing in the end, "" for nothing.

    Args:
        database: what is waited for.
        hopeless: whether it cannot become whole. Asked only when it has been waited for a while.
    """
    began = time.monotonic()
    missing, since = "", began

    def over(state: RetryCallState) -> bool:
        nonlocal missing, since
        now, told = time.monotonic(), state.outcome.result() if state.outcome else ""
        if told != missing:
            missing, since = told, now
        if now - began >= WHOLE_WITHIN.total_seconds() or now - since >= STUCK_AFTER.total_seconds():
            return True
        return now - began >= DOUBT_AFTER.total_seconds() and hopeless()

    attempts = Retrying(
        retry=retry_if_result(bool),
        wait=wait_fixed(LOOK_EVERY),
        stop=over,
        retry_error_callback=lambda _state: missing,
    )
    return str(attempts(database.whole))


def settle(run: Run, mesh: Mesh, probe_set: ProbeSet, cuts: Callable[[], Cuts]) -> str:
    """Wait for the database of a fleet that has one, once per run: whoever comes later need not wait again.

    Args:
        run: whose processes share what came of it.
        mesh: the clusters.
        probe_set: where the database is reached from.
        cuts: tells which regions' pods do not reach each other.

    Returns:
        why it cannot be whole; "" when nothing speaks against that, even if it is not.
    """
    if Capability.DATABASE not in mesh.fleet.capabilities:
        return ""
    from probes.database.factory import open_database

    told = run.facts / SETTLED
    with FileLock(run.facts / f".{SETTLED}.lock"):
        if not told.exists():
            with closing(open_database(mesh, probe_set)) as database:
                write_json(told, _wait(database, [region.name for region in mesh.fleet.plan.regions], cuts))
        return str(json.loads(told.read_text(encoding="utf-8")))


def _wait(database: Database, regions: Sequence[str], cuts: Callable[[], Cuts]) -> str:
    """Wait until it is whole, does not come any nearer, or cannot be; why it cannot."""
    parts = cache(lambda: cuts().parts(regions))
    missing = await_whole(database, lambda: len(parts()) > 1)
    if not missing or len(parts()) == 1:
        return ""
    return (
        f"the mesh is in {len(parts())} parts that nothing passes between ({'; '.join(map(listed, parts()))}), "
        f"so that its database cannot be whole: {missing}"
    )
