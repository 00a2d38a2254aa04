"""Declare fact families, and merge per-region facts."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, fields
from enum import Enum, auto
from functools import cache
from graphlib import CycleError, TopologicalSorter
from importlib import import_module
from pathlib import Path
from pkgutil import walk_packages
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar, get_type_hints

from meshproof.model.suites import SuiteError, added_suites, suite_modules
from meshproof.probes.runtime.mesh import Mesh
from meshproof.probes.runtime.probe_pods import ProbeSet

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

Facts = TypeVar("Facts", bound="DataclassInstance")

Observer: TypeAlias = Callable[[Mesh, ProbeSet], Any]
"""Collects one fact family, given the cluster clients and the deployed probe pods."""

ObserverT = TypeVar("ObserverT", bound=Observer)


class Phase(Enum):
    """When a family is gathered. Families of one phase are gathered concurrently."""

    IMMEDIATE = auto()
    """From the start. For long observers that create no pods."""
    SNAPSHOT = auto()
    """From the start, and finished before any test pod starts. For lists of pods, addresses and routes."""
    DEFAULT = auto()
    """After the snapshot, which it would otherwise delay."""
    LAST = auto()
    """After the other phases. For measurements that other probes would skew."""


@dataclass(frozen=True)
class Family:
    """A fact family: its observer, the type of its facts, and the arguments of `observer`."""

    observe: Observer
    kind: type[Any]
    phase: Phase
    after: tuple[str, ...]
    cross_region: bool
    needs_database: bool


_declared: dict[str, Family] = {}


def observer(
    name: str,
    *,
    phase: Phase = Phase.DEFAULT,
    after: Iterable[str] = (),
    cross_region: bool = False,
    needs_database: bool = False,
) -> Callable[[ObserverT], ObserverT]:
    """Declare the function that gathers a fact family, in probes/observers/ or in a suite's observers.py.

    It is annotated to return a frozen dataclass that round-trips through JSON. If it raises, the checks that need the
    family are inconclusive.

    Args:
        name: the name of the family, and of the fixture that provides its facts.
        phase: when it starts.
        after: further families that must be finished first, if the run gathers them at all.
        cross_region: it sends many probes between regions, so it is not attempted during a partition.
        needs_database: it waits for a database that has just been started.

    Raises:
        ValueError: the name is taken, or the function has no return annotation.
    """

    def declare(function: ObserverT) -> ObserverT:
        if name in _declared:
            raise ValueError(f"{_declared[name].observe.__module__} declares the fact family {name} too")
        if (kind := get_type_hints(function).get("return")) is None:
            raise ValueError(f"{function.__name__} needs a return annotation: the type of its facts")
        _declared[name] = Family(function, kind, phase, tuple(after), cross_region, needs_database)
        return function

    return declare


def families() -> Mapping[str, Family]:
    """Return the built-in families and those of the suites, by name. Raises SuiteError."""
    _import_observers(added_suites())
    return _declared


@cache
def _import_observers(_suites: tuple[Path, ...]) -> None:
    for module in walk_packages([str(Path(__file__).parent)], f"{__package__}."):
        import_module(module.name)
    list(suite_modules("observers.py"))
    for name, family in _declared.items():
        if unknown := set(family.after) - _declared.keys():
            raise SuiteError(f"the observer of {name}: after: there is no fact family {min(unknown)}")
    try:
        TopologicalSorter({name: _predecessors(family) for name, family in _declared.items()}).prepare()
    except CycleError as error:
        raise SuiteError(f"the observers wait for each other: {' -> '.join(error.args[1])}") from error


def predecessors(name: str) -> tuple[str, ...]:
    """Return the families that must be finished before this one starts, if the run gathers them at all."""
    return _predecessors(families()[name])


def _predecessors(family: Family) -> tuple[str, ...]:
    phases = {Phase.DEFAULT: {Phase.SNAPSHOT}, Phase.LAST: set(Phase) - {Phase.LAST}}.get(family.phase, set())
    return (*(name for name, other in _declared.items() if other.phase in phases), *family.after)


def observe(family: str, mesh: Mesh, probe_set: ProbeSet) -> Any:
    """Gather a fact family, bypassing the run's cache. Raises KeyError for an unknown family."""
    return families()[family].observe(mesh, probe_set)


def merge_facts(family: type[Facts], parts: Iterable[Facts]) -> Facts:
    """Concatenate instances of a fact family field by field. All fields must be tuples."""
    facts = list(parts)
    return family(**{f.name: tuple(item for part in facts for item in getattr(part, f.name)) for f in fields(family)})
