"""Track the names of the database's pods, which can change when an operator replaces them."""

import threading
from collections.abc import Callable, Iterator, Sequence

from meshproof.analysis.formation.members import PlannedMember, database_of, region_members
from meshproof.concurrency import map_concurrently
from meshproof.kube.errors import ProbeError
from meshproof.logs import ignore_errors
from meshproof.model.plan import Plan


class MemberCache:
    """A thread-safe cache of the database's pod names. Iterating never calls the API server, which may be down.

    Args:
        plan: supplies the names SERVICE-ORDINAL until pods have been listed.
        list_pods: returns the names of a region's database pods. Raises ProbeError.
    """

    def __init__(self, plan: Plan, list_pods: Callable[[str], Sequence[str]] = lambda _region: ()) -> None:
        self._database = database_of(plan)
        self._list_pods = list_pods
        self._listed: dict[str, Sequence[str]] = {region.name: () for region in plan.regions}
        self._threads: dict[str, threading.Thread] = {}

    def __iter__(self) -> Iterator[PlannedMember]:
        """Yield the members of all regions."""
        return (member for region in self._listed for member in self.of(region))

    def of(self, region: str) -> tuple[PlannedMember, ...]:
        """Return a region's database pods, under their last listed names or else their planned ones."""
        return region_members(self._database, region, self._listed[region])

    @property
    def pods(self) -> tuple[tuple[str, str], ...]:
        """The sorted (region, pod name) of all database members, and of any further database pods that were listed."""
        listed = {(region, pod) for region, pods in self._listed.items() for pod in pods}
        return tuple(sorted(listed | {(member.region, member.pod) for member in self}))

    def refresh(self) -> None:
        """Update the cached pod names of all regions from the API servers. Raises ProbeError."""
        map_concurrently(self._refresh, tuple(self._listed))

    def refresh_in_background(self, region: str) -> None:
        """Start listing a region's pods, unless that is in progress. After an error the last names remain."""

        def refresh() -> None:
            with ignore_errors(f"listing the database pods of {region}", ProbeError):
                self._refresh(region)

        if region not in self._threads or not self._threads[region].is_alive():
            self._threads[region] = thread = threading.Thread(target=refresh, daemon=True)
            thread.start()

    def incomplete_reason(self) -> str:
        """List the pods again, and return a message if that fails or a region has fewer than planned; otherwise ""."""
        try:
            self.refresh()
        except ProbeError as error:
            return str(error)
        for region in self._listed:
            if (actual := len(self.of(region))) < (planned := self._database.replicas_in(region)):
                return f"{region} has {actual} of {planned} database pods"
        return ""

    def _refresh(self, region: str) -> None:
        stable_names = self._listed[region] and self.of(region) == region_members(self._database, region)
        if not stable_names:
            self._listed[region] = self._list_pods(region) or self._listed[region]
