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
from analysis.diagnosis.partition import Partitions, find_partitions
from analysis.facts import (
    Addressing,
    CloudNetworks,
    Components,
    Database,
    Dns,
    EncapsulationFacts,
    Enforcement,
    Federation,
    Forwarding,
    Inventory,
    MeshConfiguration,
    Mtu,
    PathPerformance,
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
from storage.locks import hold_lock
from storage.run_folder import Run

F = TypeVar("F")

EXCLUSIVE_FAMILIES = frozenset({"performance"})
"""Families gathered under an exclusive lock, because concurrent probes would skew their measurements."""

CROSS_REGION_FAMILIES = frozenset({"performance", "mtu", "encapsulation", "enforcement"})
"""Families with many cross-region probes, each of which would time out during a partition."""


class FactFamily(Generic[F]):
    """A descriptor that exposes a fact family as a lazily gathered attribute of FactCache."""

    def __init__(self, kind: type[F]) -> None:
        self.kind = kind

    def __set_name__(self, owner: type[FactCache], name: str) -> None:
        self._name = name

    @overload
    def __get__(self, cache: None, owner: type[FactCache]) -> FactFamily[F]: ...
    @overload
    def __get__(self, cache: FactCache, owner: type[FactCache]) -> F: ...
    def __get__(self, cache: FactCache | None, owner: type[FactCache]) -> FactFamily[F] | F:
        """Return the facts. Raises RequirementInconclusive if they could not be gathered."""
        return self if cache is None else cache.read(self._name, self.kind)


class FactCache:
    """The facts of a run, stored as one JSON file per family and gathered at most once.

    Failures are cached too: every check that needs the family is inconclusive with the same error.
    """

    inventory = FactFamily(Inventory)
    networks = FactFamily(CloudNetworks)
    addressing = FactFamily(Addressing)
    configuration = FactFamily(MeshConfiguration)
    routing = FactFamily(Routing)
    forwarding = FactFamily(Forwarding)
    reachability = FactFamily(ReachabilityMatrix)
    paths = FactFamily(Paths)
    performance = FactFamily(PathPerformance)
    components = FactFamily(Components)
    federation = FactFamily(Federation)
    underlay = FactFamily(Underlay)
    mtu = FactFamily(Mtu)
    encapsulation = FactFamily(EncapsulationFacts)
    dns = FactFamily(Dns)
    workloads = FactFamily(Workloads)
    database = FactFamily(Database)
    tls = FactFamily(Tls)
    policies = FactFamily(Policies)
    enforcement = FactFamily(Enforcement)

    def __init__(self, source: Source, run: Run, fleet: Fleet) -> None:
        self._source = source
        self._run = run
        self._fleet = fleet
        self._folder = run.facts
        self._loaded: dict[str, object] = {}

    def file(self, family: str) -> Path:
        """Return the path of a family's file."""
        return facts_file(self._folder, family)

    def read(self, family: str, kind: type[F]) -> F:
        """Return a family, gathering it if necessary. Raises RequirementInconclusive if that fails."""
        if family not in self._loaded:
            self._loaded[family] = self._load_or_gather(family, kind)
        return cast(F, self._loaded[family])

    def _load_or_gather(self, family: str, kind: type[F]) -> F:
        path, failure = self.file(family), self._folder / f"{family}.failed"
        with FileLock(self._folder / f".{family}.lock"):
            if path.exists():
                loaded = read_facts(path, kind)
                gc.freeze()  # facts live until exit; spare the collector from scanning them repeatedly
                return loaded
            if failure.exists():
                raise RequirementInconclusive(json.loads(failure.read_text(encoding="utf-8")))
            marker = self._folder / f"{family}{GATHERING}"
            marker.touch()
            try:
                facts = self._gather(family)
            except RequirementInconclusive as error:
                write_json(failure, str(error))
                raise
            except Exception as error:
                reason = f"cannot gather {family} facts: {str(error) or type(error).__name__}"
                write_json(failure, reason)
                raise RequirementInconclusive(reason) from error
            finally:
                marker.unlink()
            write_facts(path, facts)
            return cast(F, facts)

    def _gather(self, family: str) -> object:
        # The preconditions may gather reachability, so they must not run under the lock.
        if self._source.live and family in CROSS_REGION_FAMILIES:
            require_connected_underlay(self)
        self._source.settle(family, self._run, self._fleet, lambda: detect_partitions(self))
        with hold_lock(self._folder, exclusive=family in EXCLUSIVE_FAMILIES):
            return self._source.observe(family, self._run, self._fleet)


def detect_partitions(facts: FactCache, *, nodes: bool = False) -> Partitions:
    """Return the partitions (see `find_partitions`), or none if reachability facts are unavailable."""
    with suppress(RequirementInconclusive):
        return find_partitions(facts.reachability, nodes=nodes)
    return Partitions()


def require_connected_underlay(facts: FactCache) -> None:
    """Raise RequirementInconclusive if two regions have neither pod nor node connectivity."""
    pairs = sorted(" and ".join(sorted(pair)) for pair in detect_partitions(facts, nodes=True).pairs)
    if pairs:
        raise RequirementInconclusive(f"not attempted: no pod or node connectivity between {'; '.join(pairs)}")
