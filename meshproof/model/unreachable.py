"""A cluster without which a run goes on, and what the other regions have observed of its region."""

from collections.abc import Iterable
from dataclasses import dataclass


@dataclass(frozen=True)
class UnreachableCluster:
    """A cluster whose API server does not respond. The run sends it no further request.

    Attributes:
        answering: the parts of its region that answer another region, such as "database".
        silent: the parts that answer no other region, although the same probes of a reachable region were answered.
        asked_from: the regions that sent these probes.
        during_run: it responded at first, so it may still have objects of the run.
    """

    region: str
    answering: tuple[str, ...] = ()
    silent: tuple[str, ...] = ()
    asked_from: tuple[str, ...] = ()
    during_run: bool = False

    @property
    def lost(self) -> bool:
        """Whether the region is down or cut off. Otherwise only its API server is known to be unreachable."""
        return bool(self.silent) and not self.answering


def lost_regions(clusters: Iterable[UnreachableCluster]) -> frozenset[str]:
    """Return the names of the regions that are `lost`."""
    return frozenset(each.region for each in clusters if each.lost)
