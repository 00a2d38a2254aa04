"""Find security identities that have not propagated to a Cilium agent (NET-ROUTE-020).

Agents are not queried simultaneously, and identities change with workloads. An identity is therefore missing only if it
is absent from every sample throughout the convergence budget.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import TypeAlias

from meshproof.analysis.parsers.cilium import ListedIdentity
from meshproof.model.formatting import NodeKey
from meshproof.model.plan import Plan, mesh_name
from meshproof.polling import poll

Listings: TypeAlias = Mapping[NodeKey, Sequence[ListedIdentity]]
"""The output of `cilium-dbg identity list`, by the agent's region and node."""

Missing: TypeAlias = dict[tuple[str, str, str], tuple[int, ...]]
"""Numeric identities, by the agent's region and node and the name of the cluster that allocated them."""


def missing_identities(plan: Plan, first: Listings, list_again: Callable[[], Listings]) -> Missing:
    """Return the identities that each agent persistently lacks; no entry if it or the owning cluster is unreadable."""
    missing = _compare(plan, first)

    def confirm() -> Missing:
        now = _compare(plan, list_again())
        for key in [key for key, numbers in missing.items() if numbers]:
            before = missing.pop(key)
            if key in now:
                missing[key] = tuple(number for number in before if number in now[key])
        return missing

    if any(missing.values()):
        poll(confirm, until=lambda result: not any(result.values()), within=plan.budgets.convergence)
    return missing


def _compare(plan: Plan, listings: Listings) -> Missing:
    """A cluster's identities are those that at least half of its own agents list: a single agent may be stale."""
    missing: Missing = {}
    for region in plan.regions:
        cluster = mesh_name(region)
        known = {
            agent: {item.number for item in listed if item.cluster == cluster} for agent, listed in listings.items()
        }
        local = [numbers for agent, numbers in known.items() if agent[0] == region.name and numbers]
        votes = Counter(number for numbers in local for number in numbers)
        allocated = {number for number, agents in votes.items() if 2 * agents >= len(local)}
        for agent, numbers in known.items():
            if local and numbers:
                missing[*agent, cluster] = tuple(sorted(allocated - numbers))
    return missing
