"""The fact cache: the first process that needs a family gathers it, and the others read it from the run folder."""

from __future__ import annotations

import gc
import json
from contextlib import suppress
from pathlib import Path
from typing import Generic, TypeVar, cast, overload

from filelock import FileLock

from analysis.core.errors import RequirementInconclusive
from analysis.core.fleet import Fleet
from analysis.diagnosis.partition import Cuts, find_cuts
from analysis.facts import (
    Addressing,
    Components,
    Database,
    Dns,
    Enforcement,
    Federation,
    Forwarding,
    Inventory,
    MeshConfiguration,
    Mtu,
    Networks,
    OnTheWire,
    PathQuality,
    Paths,
    Policies,
    ReachabilityMatrix,
    Routing,
    Tls,
    Underlay,
    Workloads,
)
from gathering.source import Source
from storage.facts import GATHERING, facts_file, read_facts, write_facts
from storage.files import write_json
from storage.locks import hold
from storage.run_folder import Run

F = TypeVar("F")

GATHERED_ALONE = frozenset({"performance"})
"""Families that measure speed: other workers' probes meanwhile would be measured as slowness of the network."""

ACROSS_REGIONS = frozenset({"performance", "mtu", "encapsulation", "enforcement"})
"""Families of what passes between regions, by many trials that each would wait for an answer across a cut."""


class Family(Generic[F]):
    """A family of facts as an attribute of the cache: reading it gathers it, if nobody has yet."""

    def __init__(self, kind: type[F]) -> None:
        self._kind = kind

    def __set_name__(self, owner: type[FactCache], name: str) -> None:
        self._name = name

    @overload
    def __get__(self, cache: None, owner: type[FactCache]) -> Family[F]: ...
    @overload
    def __get__(self, cache: FactCache, owner: type[FactCache]) -> F: ...
    def __get__(self, cache: FactCache | None, owner: type[FactCache]) -> Family[F] | F:
        """The facts. Raises RequirementInconclusive when they could not be gathered."""
        return self if cache is None else cache.read(self._name, self._kind)


class FactCache:
    """The facts of a run, one JSON file per family in its folder, each gathered at most once.

    A family that could not be gathered is not tried again: every check that needs it is inconclusive for the same
    reason, told in the instrument's words.
    """

    inventory = Family(Inventory)
    networks = Family(Networks)
    addressing = Family(Addressing)
    configuration = Family(MeshConfiguration)
    routing = Family(Routing)
    forwarding = Family(Forwarding)
    reachability = Family(ReachabilityMatrix)
    paths = Family(Paths)
    performance = Family(PathQuality)
    components = Family(Components)
    federation = Family(Federation)
    underlay = Family(Underlay)
    mtu = Family(Mtu)
    encapsulation = Family(OnTheWire)
    dns = Family(Dns)
    workloads = Family(Workloads)
    database = Family(Database)
    tls = Family(Tls)
    policies = Family(Policies)
    enforcement = Family(Enforcement)

    def __init__(self, source: Source, run: Run, fleet: Fleet) -> None:
        self._source = source
        self._run = run
        self._fleet = fleet
        self._folder = run.facts
        self._known: dict[str, object] = {}

    def file(self, family: str) -> Path:
        """Where a family is kept."""
        return facts_file(self._folder, family)

    def read(self, family: str, kind: type[F]) -> F:
        """The family, gathered first if it must be.

        Raises:
            RequirementInconclusive: it could not be gathered.
        """
        if family not in self._known:
            self._known[family] = self._load_or_gather(family, kind)
        return cast(F, self._known[family])

    def _load_or_gather(self, family: str, kind: type[F]) -> F:
        path, failure = self.file(family), self._folder / f"{family}.failed"
        with FileLock(self._folder / f".{family}.lock"):
            if path.exists():
                known = read_facts(path, kind)
                gc.freeze()  # it stays, as modules do: the collector would look through it again and again
                return known
            if failure.exists():
                raise RequirementInconclusive(json.loads(failure.read_text(encoding="utf-8")))
            at_work = self._folder / f"{family}{GATHERING}"
            at_work.touch()
            try:
                facts = self._gather(family)
            except RequirementInconclusive as error:
                write_json(failure, str(error))
                raise
            except Exception as error:
                reason = f"facts about {family} could not be gathered: {str(error) or type(error).__name__}"
                write_json(failure, reason)
                raise RequirementInconclusive(reason) from error
            finally:
                at_work.unlink()
            write_facts(path, facts)
            return cast(F, facts)

    def _gather(self, family: str) -> object:
        # The preconditions may gather reachability, so they must not run under the lock.
        if self._source.live and family in ACROSS_REGIONS:
            insist_on_whole(self)
        self._source.settle(family, self._run, self._fleet, lambda: cuts_of(self))
        with hold(self._folder, alone=family in GATHERED_ALONE):
            return self._source.observe(family, self._run, self._fleet)


def cuts_of(facts: FactCache, *, nodes: bool = False) -> Cuts:
    """See `find_cuts`; none where nobody could tell, so that things are waited for."""
    with suppress(RequirementInconclusive):
        return find_cuts(facts.reachability, nodes=nodes)
    return Cuts()


def insist_on_whole(facts: FactCache) -> None:
    """Raise RequirementInconclusive where nothing passes between some regions, not even from node to node."""
    pairs = sorted(" and ".join(sorted(pair)) for pair in cuts_of(facts, nodes=True).pairs)
    if pairs:
        between = ", nor between ".join(pairs)
        raise RequirementInconclusive(f"not tried while nothing passes between {between}, not even from node to node")
