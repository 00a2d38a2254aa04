"""Derive when TCP connectivity, routes and DNS between regions were interrupted during an outage."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum

from meshproof.model.facts.outage import Milestone, Outage
from meshproof.model.formatting import grouped, pluralize


class NetworkSignal(str, Enum):
    """The network functions that a region needs to reach a remote database."""

    PATHS = "paths"
    """New TCP connections between probes."""

    ROUTES = "routes"
    """Kernel routes to remote IPAM blocks (Calico), or tunnel map entries (Cilium)."""

    NAMES = "names"
    """Resolution of the remote database's Service by the local cluster DNS."""


class SignalState(str, Enum):
    """The state of TCP connectivity, routes or DNS between two regions in one sample."""

    UP = "up"
    DEGRADED = "degraded"
    """Fewer routes than the maximum observed, or a DNS response without addresses."""
    DOWN = "down"


@dataclass(frozen=True)
class NetworkSample:
    """One sample of TCP, routes or DNS from `region` to `remote`, possibly the same region. `at` is monotonic (s)."""

    at: float
    fact: NetworkSignal
    region: str
    remote: str
    state: SignalState
    detail: str


@dataclass(frozen=True)
class Interruption:
    """An interval of an outage in which TCP, routes or DNS from `region` to `remote` were degraded or down.

    Attributes:
        since: seconds from injection to the first bad sample.
        until: seconds from injection to the sample after the last bad one; None if the signal did not recover.
    """

    fact: NetworkSignal
    region: str
    remote: str
    since: float
    until: float | None


def network_samples(outage: Outage) -> Iterator[NetworkSample]:
    """Yield an outage's TCP samples, then its route samples, then its DNS samples, each sorted by time."""
    for path in sorted(outage.paths, key=lambda path: path.at):
        state, detail = (SignalState.UP, "connected") if path.answered else (SignalState.DOWN, "no response")
        yield NetworkSample(path.at, NetworkSignal.PATHS, path.source, path.target, state, detail)
    max_routes: Counter[tuple[str, str]] = Counter()
    for sample in outage.routes:
        max_routes[sample.region, sample.remote] = max(max_routes[sample.region, sample.remote], sample.routes)
    for sample in sorted(outage.routes, key=lambda sample: sample.at):
        state = (
            SignalState.DOWN
            if not sample.routes
            else SignalState.DEGRADED
            if sample.routes < max_routes[sample.region, sample.remote]
            else SignalState.UP
        )
        yield NetworkSample(
            sample.at, NetworkSignal.ROUTES, sample.region, sample.remote, state, pluralize(sample.routes, "route")
        )
    for name in sorted(outage.names, key=lambda name: name.at):
        state = (
            SignalState.UP
            if name.addresses
            else SignalState.DEGRADED
            if name.code in DEFINITIVE_RCODES
            else SignalState.DOWN
        )
        detail = f"{name.code}, {pluralize(name.addresses, 'A record')}" if name.code else "no response"
        yield NetworkSample(name.at, NetworkSignal.NAMES, name.region, name.remote, state, detail)


DEFINITIVE_RCODES = ("NOERROR", "NXDOMAIN")
"""The RCODEs of a definitive DNS response."""


def find_interruptions(outage: Outage) -> tuple[Interruption, ...]:
    """Return when TCP, routes or DNS failed in an outage, for each region pair where they worked just before it."""
    injected = outage.at(Milestone.INJECTING)
    if injected is None:
        return ()
    series = grouped(((sample.fact, sample.region, sample.remote), sample) for sample in network_samples(outage))
    interruptions = []
    for (fact, region, remote), samples in series.items():
        before = [sample for sample in samples if sample.at < injected]
        bad = [
            index
            for index, sample in enumerate(samples)
            if sample.at >= injected and sample.state is not SignalState.UP
        ]
        if bad and before and before[-1].state is SignalState.UP:
            recovered = [sample.at - injected for sample in samples[bad[-1] + 1 :]]
            interruptions.append(
                Interruption(fact, region, remote, samples[bad[0]].at - injected, recovered[0] if recovered else None)
            )
    return tuple(interruptions)
