"""Keep the results of probes, so that a repetition sends only those again that a change could have made fail."""

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Self

from meshproof.model.changes import ClusterChange, Dependency, Observation
from meshproof.model.formatting import NodeKey
from meshproof.model.subjects import Location, Place
from meshproof.probes.runtime.probe_pods import ProbePod


@dataclass(frozen=True)
class Measurement:
    """The cache key for the result of some probes on one path, so that a repeated observation can reuse it.

    Attributes:
        key: what is sent, and between which pods. It is unique within one observation of a fact family.
        target: the destination node; None for a DNS name or a Service, which can depend on any region.
    """

    key: Hashable
    source: NodeKey
    target: NodeKey | None = None

    @classmethod
    def between(cls, source: ProbePod, target: ProbePod, what: Hashable) -> Self:
        """Return the cache key for measuring `what` between two probe pods. It changes if either pod is replaced."""
        return cls((what, source, target), source.node_key, target.node_key)

    @property
    def path(self) -> Location:
        """The source and target nodes as a `Location`, the form in which findings name them."""
        return Location((Place(*self.source),), (Place(*self.target),) if self.target else ())


class Batch[Item: Hashable, Result]:
    """The items that an observer measures together, divided into those with a reusable result and the rest.

    Attributes:
        kept: the results of an earlier observation that can be reused.
        pending: the other items, in their order. The observer measures these, and calls `record`.
    """

    def __init__(
        self,
        items: Iterable[Item],
        describe: Callable[[Item], Measurement],
        passed: Callable[[Result], bool],
        standing: Mapping[Measurement, Result],
    ) -> None:
        self._describe = describe
        self._passed = passed
        self._start = self._end = datetime.now(UTC)
        self._results: dict[Item, Result] = {}
        self.kept: dict[Item, Result] = {}
        self.pending: list[Item] = []
        for item in items:
            if standing and (measurement := describe(item)) in standing:
                self.kept[item] = standing[measurement]
            else:
                self.pending.append(item)

    def record(self, results: Iterable[tuple[Item, Result]]) -> None:
        """Store conclusive (item, result) pairs for reuse. An item without a result is measured in every repetition."""
        self._results.update(results)
        self._end = datetime.now(UTC)

    def standing(
        self, changes: Sequence[ClusterChange], dependency: Dependency
    ) -> Iterator[tuple[Measurement, Result]]:
        """Yield (cache key, result) for each reusable result: it passed, or none of the `changes` affects its path."""
        causes = Observation(self._start, self._end, dependency).affected_by(changes)
        for item, result in self._results.items():
            measurement = self._describe(item)
            if self._passed(result) or not any(cause.is_on_path(measurement.path) for cause in causes):
                yield measurement, result


class MeasurementCache:
    """A cache of one fact family's measurements, for reuse when the family is gathered again.

    `dependency` names the cluster objects whose changes can invalidate a result. Without it, nothing is cached.
    """

    def __init__(self, dependency: Dependency | None = None) -> None:
        self._dependency = dependency
        self._batches: list[Batch[Any, Any]] = []
        self._standing: dict[Measurement, Any] = {}

    def begin[Item: Hashable, Result](
        self,
        items: Iterable[Item],
        describe: Callable[[Item], Measurement],
        passed: Callable[[Result], bool] = lambda _result: False,
    ) -> Batch[Item, Result]:
        """Return a batch that divides `items` into those with a reusable result and those to measure. Thread-safe.

        Args:
            items: what the observer would measure. The two functions are called only if the observation is repeated.
            describe: identifies an item across observations, in which the indexes of pods can differ.
            passed: returns whether every check would accept a result. Such a result is reused despite cluster changes.
        """
        batch = Batch(items, describe, passed, self._standing)
        if self._dependency:
            self._batches.append(batch)
        return batch

    def prepare_repetition(self, changes: Sequence[ClusterChange]) -> None:
        """Decide which recorded results the next observation can reuse, given all cluster changes so far.

        All results are decided anew each time, because the API server can report a change late.
        """
        if dependency := self._dependency:
            self._standing = dict(pair for batch in self._batches for pair in batch.standing(changes, dependency))
