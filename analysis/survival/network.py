"""Derive when TCP connectivity, routes and DNS between regions were interrupted during an outage."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum

from analysis.core.formatting import count
from analysis.facts.outage import Moment, Outage


class Fact(str, Enum):
    """The network functions that a region needs to reach a remote database."""

    PATHS = "paths"
    """New TCP connections between probes."""

    ROUTES = "routes"
    """Kernel routes to remote IPAM blocks (Calico), or tunnel map entries (Cilium)."""

    NAMES = "names"
    """Resolution of the remote database's Service by the local cluster DNS."""


class Got(str, Enum):
    """The state of a signal in one sample."""

    ALL = "up"
    SOME = "degraded"
    """Fewer routes than the maximum observed, or a DNS response without addresses."""
    NOTHING = "down"


@dataclass(frozen=True)
class Look:
    """One sample of a signal from `region` to `remote`, which may be the same region."""

    at: float
    fact: Fact
    region: str
    remote: str
    got: Got
    told: str


@dataclass(frozen=True)
class Lapse:
    """An interval in which a signal was degraded or down.

    Attributes:
        since: seconds from injection to the first bad sample.
        until: seconds from injection to the sample after the last bad one; None if the signal did not recover.
    """

    fact: Fact
    region: str
    remote: str
    since: float
    until: float | None


def looks(outage: Outage) -> Iterator[Look]:
    """Yield all network samples, grouped by signal and sorted by time."""
    for path in sorted(outage.paths, key=lambda path: path.at):
        state, detail = (Got.ALL, "connected") if path.answered else (Got.NOTHING, "no response")
        yield Look(path.at, Fact.PATHS, path.source, path.target, state, detail)
    max_routes: Counter[tuple[str, str]] = Counter()
    for sample in outage.routes:
        max_routes[sample.region, sample.remote] = max(max_routes[sample.region, sample.remote], sample.routes)
    for sample in sorted(outage.routes, key=lambda sample: sample.at):
        state = (
            Got.NOTHING
            if not sample.routes
            else Got.SOME
            if sample.routes < max_routes[sample.region, sample.remote]
            else Got.ALL
        )
        yield Look(sample.at, Fact.ROUTES, sample.region, sample.remote, state, count(sample.routes, "route"))
    for name in sorted(outage.names, key=lambda name: name.at):
        state = Got.ALL if name.addresses else Got.SOME if name.code in ANSWERED else Got.NOTHING
        detail = f"{name.code}, {count(name.addresses, 'A record')}" if name.code else "no response"
        yield Look(name.at, Fact.NAMES, name.region, name.remote, state, detail)


ANSWERED = ("NOERROR", "NXDOMAIN")
"""The RCODEs of a definitive DNS response."""


def lapses(outage: Outage) -> tuple[Lapse, ...]:
    """Return the interruptions of signals that were up immediately before injection."""
    injected = outage.at(Moment.BEGUN)
    if injected is None:
        return ()
    series: defaultdict[tuple[Fact, str, str], list[Look]] = defaultdict(list)
    for sample in looks(outage):
        series[sample.fact, sample.region, sample.remote].append(sample)
    interruptions = []
    for (fact, region, remote), samples in series.items():
        before = [sample for sample in samples if sample.at < injected]
        bad = [index for index, sample in enumerate(samples) if sample.at >= injected and sample.got is not Got.ALL]
        if bad and before and before[-1].got is Got.ALL:
            recovered = [sample.at - injected for sample in samples[bad[-1] + 1 :]]
            interruptions.append(
                Lapse(fact, region, remote, samples[bad[0]].at - injected, recovered[0] if recovered else None)
            )
    return tuple(interruptions)
