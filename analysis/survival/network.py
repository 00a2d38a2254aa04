"""For reports: what regions got of each other in the network while one of them was lost, on the outage's own clock."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum

from analysis.core.formatting import count
from analysis.facts.outage import Moment, Outage


class Fact(str, Enum):
    """What one region needs to get to another's database, from the bottom up."""

    PATHS = "paths"
    """New TCP connections between probes."""

    ROUTES = "routes"
    """The other region's blocks in the data path of a node (BGP), or its nodes in the tunnel map (Cilium)."""

    NAMES = "names"
    """The addresses of the other region's database pods, as the own region's DNS tells them."""


class Got(str, Enum):
    """How much of it was there."""

    ALL = "all"
    SOME = "some"
    """Fewer routes than at other times, or an answer of DNS without an address."""
    NOTHING = "nothing"


@dataclass(frozen=True)
class Look:
    """One look of a region at another, or at itself; `told` is what was seen, in a few words."""

    at: float
    fact: Fact
    region: str
    remote: str
    got: Got
    told: str


@dataclass(frozen=True)
class Lapse:
    """From when to when a region did not get all of another.

    Attributes:
        since: seconds from the first harmful command to the first look that showed it.
        until: likewise to the first look after the last of these; None when there was none.
    """

    fact: Fact
    region: str
    remote: str
    since: float
    until: float | None


def looks(outage: Outage) -> Iterator[Look]:
    """Everything that was seen of the network, each fact on its own in the order of time."""
    for path in sorted(outage.paths, key=lambda path: path.at):
        got, told = (Got.ALL, "answered") if path.answered else (Got.NOTHING, "no answer")
        yield Look(path.at, Fact.PATHS, path.source, path.target, got, told)
    most: Counter[tuple[str, str]] = Counter()
    for each in outage.routes:
        most[each.region, each.remote] = max(most[each.region, each.remote], each.routes)
    for each in sorted(outage.routes, key=lambda each: each.at):
        got = Got.NOTHING if not each.routes else Got.SOME if each.routes < most[each.region, each.remote] else Got.ALL
        yield Look(each.at, Fact.ROUTES, each.region, each.remote, got, count(each.routes, "route"))
    for name in sorted(outage.names, key=lambda name: name.at):
        got = Got.ALL if name.addresses else Got.SOME if name.code in ANSWERED else Got.NOTHING
        told = f"{name.code}, {count(name.addresses, 'A record')}" if name.code else "no answer"
        yield Look(name.at, Fact.NAMES, name.region, name.remote, got, told)


ANSWERED = ("NOERROR", "NXDOMAIN")
"""Codes of DNS servers that know whether there is such a name."""


def lapses(outage: Outage) -> tuple[Lapse, ...]:
    """What was lost once the outage had begun, of what was there right before."""
    begun = outage.at(Moment.BEGUN)
    if begun is None:
        return ()
    lanes: defaultdict[tuple[Fact, str, str], list[Look]] = defaultdict(list)
    for look in looks(outage):
        lanes[look.fact, look.region, look.remote].append(look)
    found = []
    for (fact, region, remote), lane in lanes.items():
        before = [look for look in lane if look.at < begun]
        vain = [place for place, look in enumerate(lane) if look.at >= begun and look.got is not Got.ALL]
        if vain and before and before[-1].got is Got.ALL:
            back = [look.at - begun for look in lane[vain[-1] + 1 :]]
            found.append(Lapse(fact, region, remote, lane[vain[0]].at - begun, back[0] if back else None))
    return tuple(found)
