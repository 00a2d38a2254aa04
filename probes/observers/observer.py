"""Declare fact families, and merge per-region facts."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields
from enum import Enum, auto
from functools import cache
from graphlib import CycleError, TopologicalSorter
from importlib import import_module
from pathlib import Path
from pkgutil import walk_packages
from typing import TYPE_CHECKING, Any, get_type_hints

from meshproof.kube.cluster import Cluster
from meshproof.kube.errors import ProbeError
from meshproof.model.catalogue import CatalogueError, enum_member
from meshproof.model.changes import Dependency
from meshproof.model.facts import FactFamily, Gap
from meshproof.model.fleet import Capability
from meshproof.model.network_use import NetworkUse
from meshproof.model.suites import SuiteError, added_suites, suite_modules
from meshproof.probes.runtime.clusters import Clusters
from meshproof.probes.runtime.cni_api import AgentPod
from meshproof.probes.runtime.permissions import RbacRule, RbacScope
from meshproof.probes.runtime.probe_pods import ProbePod, ProbeSet

if TYPE_CHECKING:
    from _typeshed import DataclassInstance


type Observer = Callable[[Clusters, ProbeSet], Any]
"""Collects one fact family, given the cluster clients and the deployed probe pods."""


class Phase(Enum):
    """The stage of a run in which an observer gathers its facts. The observers of one phase run concurrently."""

    IMMEDIATE = auto()
    """Gathered from the start. For long observers that create no pods."""
    SNAPSHOT = auto()
    """Gathered from the start, and finished before any test pod starts. For lists of pods, addresses and routes."""
    DEFAULT = auto()
    """Gathered after the snapshot, which it would otherwise delay."""
    LAST = auto()
    """Gathered last. For measurements that even light probes would skew, and for the history of the run."""


@dataclass(frozen=True)
class Family:
    """A registered fact family: its observer function, the type of its facts, and the `@observer` options."""

    observe: Observer
    kind: type[Any]
    phase: Phase
    after: tuple[str, ...]
    network: NetworkUse
    cross_region: bool
    needs_database: bool
    needs: frozenset[Capability]
    rbac: Callable[[RbacScope], Iterable[RbacRule]]
    depends_on: Dependency
    covers_run: bool


_declared: dict[str, Family] = {}
_RESERVED = ("plan", "fleet", "clusters", "probe_set", "provider", "evidence", "outages", "request")


def observer[ObserverT: Observer](
    name: str,
    *,
    phase: Phase = Phase.DEFAULT,
    after: Iterable[str] = (),
    network: NetworkUse = NetworkUse.LIGHT,
    cross_region: bool = False,
    needs_database: bool = False,
    needs: Iterable[str] = ("probe-pods",),
    rbac: Sequence[RbacRule] | Callable[[RbacScope], Iterable[RbacRule]] = (),
    depends_on: Dependency = Dependency.SERVICES,
    covers_run: bool = False,
) -> Callable[[ObserverT], ObserverT]:
    """Declare the function that gathers a fact family, in probes/observers/ or in a suite's observers.py.

    It is annotated to return a frozen dataclass that round-trips through JSON. If it raises, the checks that need the
    family are inconclusive.

    Args:
        name: the name of the fact family, and of the fixture that provides its facts.
        phase: the phase of the run in which the observer starts.
        after: other fact families that must be finished first, if the run gathers them at all.
        network: whether the observer sends bulk traffic or needs a quiet path. The scheduler keeps the two apart.
        cross_region: the observer sends many probes between regions, so it waits until unreachable nodes are known.
        needs_database: the observer waits for a database that has just been started.
        needs: capabilities without which its checks are not tested and its rules are not granted. They set its tier:
            none for read-only, "probe-pods" for probes, "cni-agents" for node-access, and "secrets".
        rbac: the permissions needed beyond those for probe pods, or a function that returns them for one cluster.
        depends_on: the cluster objects behind the facts. If one changes and a check fails, the observer runs again.
        covers_run: its facts are the history of the run, not a state. It is gathered again after every repetition, is
            no precondition of an outage, and is empty if a recording lacks it, so all its fields need defaults.

    Raises:
        ValueError: the name is taken, a capability or network use is unknown, the function has no return annotation,
            or its facts have gaps but are no `FactFamily`.
    """

    def declare(function: ObserverT) -> ObserverT:
        if name in _declared:
            raise ValueError(f"{_declared[name].observe.__module__} declares the fact family {name} too")
        if name in _RESERVED or not name.isidentifier():
            raise ValueError(f"{name} is the name of a fixture, or cannot be one")
        if (kind := get_type_hints(function).get("return")) is None:
            raise ValueError(f"{function.__name__} needs a return annotation: the type of its facts")
        if "gaps" in getattr(kind, "__dataclass_fields__", ()) and not issubclass(kind, FactFamily):
            raise ValueError(f"{kind.__name__} has gaps, so it must derive from meshproof.FactFamily")
        try:
            capabilities = frozenset(enum_member(Capability, need) for need in needs)
        except CatalogueError as error:
            raise ValueError(f"needs: {error}") from None
        rules = rbac if callable(rbac) else lambda _scope: rbac
        _declared[name] = Family(
            observe=function,
            kind=kind,
            phase=phase,
            after=tuple(after),
            network=NetworkUse(network),
            cross_region=cross_region,
            needs_database=needs_database,
            needs=capabilities,
            rbac=rules,
            depends_on=depends_on,
            covers_run=covers_run,
        )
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


def needs_of(fixtures: Iterable[str]) -> frozenset[Capability]:
    """Return the capabilities that a check needs for its pytest `fixtures`: fact families and `probe_set`."""
    needs = {name: family.needs for name, family in families().items()} | {"probe_set": {Capability.PROBE_PODS}}
    return frozenset(need for name in fixtures for need in needs.get(name, ()))


def predecessors(name: str) -> tuple[str, ...]:
    """Return the names of the fact families that must be finished before the observer of the family `name` starts.

    A family that the run does not gather need not be waited for.
    """
    return _predecessors(families()[name])


def _predecessors(family: Family) -> tuple[str, ...]:
    phases = {Phase.DEFAULT: {Phase.SNAPSHOT}, Phase.LAST: set(Phase) - {Phase.LAST}}.get(family.phase, set())
    return (*(name for name, other in _declared.items() if other.phase in phases), *family.after)


def observe(family: str, clusters: Clusters, probe_set: ProbeSet) -> Any:
    """Gather a fact family, bypassing the run's cache. Raises KeyError for an unknown family."""
    return families()[family].observe(clusters, probe_set)


def merge_facts[Facts: "DataclassInstance"](family: type[Facts], parts: Iterable[Facts]) -> Facts:
    """Concatenate instances of a fact family field by field. All fields must be tuples."""
    facts = list(parts)
    return family(**{f.name: tuple(item for part in facts for item in getattr(part, f.name)) for f in fields(family)})


def merge_regions[Facts: "DataclassInstance"](
    clusters: Clusters, family: type[Facts], read: Callable[[Cluster], Facts], what: str
) -> Facts:
    """Call `read` for every cluster, and merge the results into one instance of the dataclass `family`.

    Each ProbeError becomes a `Gap`, in which `what` names the missing facts.
    """
    parts = (
        only_gap(family, Gap.of(region, what, result)) if isinstance(result, ProbeError) else result
        for region, result in clusters.each_region(read)
    )
    return merge_facts(family, parts)


def merge_parts[Facts: "DataclassInstance"](
    clusters: Clusters, family: type[Facts], readers: Mapping[str, Callable[[Cluster], Facts]], owner: str
) -> Facts:
    """Run each of `readers`, which are keyed by the part of the facts they read, in every cluster; merge the results.

    A failed reader causes a gap for its own part only, described as "PART of OWNER".
    """
    tasks = [(region, part) for region in clusters.regions for part in readers]
    results = clusters.each(tasks, lambda task: task[0], lambda cluster, task: readers[task[1]](cluster))
    parts = (
        only_gap(family, Gap.of(region, f"{part.replace('_', ' ')} of {owner}", result, (part,)))
        if isinstance(result, ProbeError)
        else result
        for (region, part), result in results
    )
    return merge_facts(family, parts)


def only_gap[Facts: "DataclassInstance"](family: type[Facts], gap: Gap) -> Facts:
    """Return an instance of the facts dataclass `family` with `gap` in `gaps`, and () in every other field."""
    return family(**{f.name: (gap,) if f.name == "gaps" else () for f in fields(family)})


def node_results[P: ProbePod | AgentPod, R](
    results: Iterable[tuple[P, R | ProbeError]], gaps: list[Gap], what: str, parts: tuple[str, ...] = ()
) -> Iterator[tuple[P, R]]:
    """Yield the successful (pod, result) pairs of `results`, and append a `Gap` to `gaps` for each ProbeError.

    The gap is for the pod's node. `what` names the missing facts, and `parts` is its `Gap.parts`.
    """
    for pod, result in results:
        if isinstance(result, ProbeError):
            gaps.append(Gap.of_node(pod.region, pod.node, what, result, parts))
        else:
            yield pod, result
