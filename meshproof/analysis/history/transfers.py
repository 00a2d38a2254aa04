"""Decide whether a subset of bank transfers explains a change in balances.

This is a vector subset-sum problem. The search processes one account at a time, starting with the account that has the
fewest transfers, and prunes states that can no longer reach the target balance.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import TypeAlias

Transfer: TypeAlias = tuple[int, int, int]
"""(source account, target account, amount)."""

MAX_STATES = 20_000
"""The limit on simultaneous states: about 20 MB, and a few seconds for 100 transfers."""

FIRST_PASS_STATES = 100
"""The limit for a fast first pass, which usually succeeds if there are many solutions."""


def apply_transfers(balances: Sequence[int], transfers: Sequence[Transfer]) -> tuple[int, ...]:
    """Return the balances after the transfers."""
    changed = list(balances)
    for source, target, amount in transfers:
        changed[source] -= amount
        changed[target] += amount
    return tuple(changed)


def is_reachable(
    start: Sequence[int], end: Sequence[int], optional: Sequence[Transfer], limit: int = MAX_STATES
) -> bool | None:
    """Return whether a subset of `optional` turns the balances `start` into `end`.

    The result is None if the search was truncated to `limit` states and found no solution.
    """
    deltas = tuple(after - before for before, after in zip(start, end, strict=True))
    if not any(deltas):
        return True
    if sum(deltas):
        return False
    order = _by_account(len(deltas), [transfer for transfer in optional if transfer[0] != transfer[1]])
    lower, upper = _bounds(len(deltas), order)
    if not all(low <= delta <= high for low, delta, high in zip(lower, deltas, upper, strict=True)):
        return False
    found = _search(deltas, order, lower[:], upper[:], min(FIRST_PASS_STATES, limit))
    return _search(deltas, order, lower, upper, limit) if found is None else found


def _search(
    deltas: tuple[int, ...], order: Sequence[Transfer], lower: list[int], upper: list[int], limit: int
) -> bool | None:
    """Search breadth-first. Mutates `lower` and `upper`, the bounds on each account's remaining change."""
    states, truncated = {deltas}, False
    for source, target, amount in order:
        upper[target] -= amount
        lower[source] += amount
        successors = set()
        for state in states:
            for applied in (0, amount):
                at_source, at_target = state[source] + applied, state[target] - applied
                if lower[source] <= at_source <= upper[source] and lower[target] <= at_target <= upper[target]:
                    changed = list(state)
                    changed[source], changed[target] = at_source, at_target
                    successors.add(tuple(changed))
        if len(successors) > limit:
            successors, truncated = set(islice(successors, limit)), True
        states = successors
    found = any(not any(state) for state in states)
    return found or (None if truncated else False)


def _by_account(accounts: int, transfers: Sequence[Transfer]) -> list[Transfer]:
    """Group the transfers by account, smallest group first."""
    order: list[Transfer] = []
    remaining = list(transfers)
    while remaining:
        groups = [[transfer for transfer in remaining if account in transfer[:2]] for account in range(accounts)]
        fewest = min(filter(None, groups), key=len)
        order += sorted(fewest, key=lambda transfer: -transfer[2])
        account = groups.index(fewest)
        remaining = [transfer for transfer in remaining if account not in transfer[:2]]
    return order


def _bounds(accounts: int, transfers: Sequence[Transfer]) -> tuple[list[int], list[int]]:
    """Return the lower and upper bounds of each account's change."""
    lower, upper = [0] * accounts, [0] * accounts
    for source, target, amount in transfers:
        lower[source] -= amount
        upper[target] += amount
    return lower, upper
