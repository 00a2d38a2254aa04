"""Run the queries of `database.canaries` on sessions of their own."""

from contextlib import closing
from itertools import product

from meshproof.analysis.formation.members import database_of
from meshproof.concurrency import map_concurrently
from meshproof.model.facts import CanaryResult
from meshproof.model.facts.operation import OperationResult, OperationType
from meshproof.model.plan import Canary, Plan
from meshproof.probes.database.interface import LOGIN_TIMEOUT, OPERATION_TIMEOUTS, DatabaseAdapter, SessionError

ATTEMPTS = 3
"""How often a canary is tried. A busy database, or one whose node restarts, may fail a single query."""


def run_canaries(plan: Plan, database: DatabaseAdapter) -> tuple[CanaryResult, ...]:
    """Run each canary from each region concurrently, until it succeeds or has failed `ATTEMPTS` times."""

    def run(client: tuple[Canary, str]) -> CanaryResult:
        for _ in range(ATTEMPTS):
            result = _run_canary(database, *client)
            if result.succeeded:
                break
        return result

    clients = product(database_of(plan).canaries, (region.name for region in plan.regions))
    return tuple(result for _, result in map_concurrently(run, list(clients)))


def _run_canary(database: DatabaseAdapter, canary: Canary, region: str) -> CanaryResult:
    """Log in from a region, run a canary query once, and return its result, which includes any error."""
    timeout = OPERATION_TIMEOUTS[database.engine]
    try:
        with closing(database.connect_canary(region, canary, within=LOGIN_TIMEOUT)) as session:
            response = session.run(OperationType.READ, canary.name, (), within=timeout)
    except SessionError as error:
        return CanaryResult(canary.name, region, False, f"cannot connect: {error}", error.code)
    return CanaryResult(canary.name, region, response.result is OperationResult.OK, response.message, response.code)
