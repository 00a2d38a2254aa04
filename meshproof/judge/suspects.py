"""Decide which changes of configuration can account for a failure, and which of them is the likeliest."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import accumulate, chain

from meshproof.analysis.drift.derived import PROGRAM
from meshproof.analysis.drift.differences import Difference, describe
from meshproof.analysis.drift.kinds import NODE, SERVICE, kind_of, layers_of
from meshproof.analysis.drift.objects import ObjectChange, is_minor
from meshproof.model.facts.objects import Purpose
from meshproof.model.layer import Layer

_WORD = re.compile(r"\w[\w.-]*\w")
_CAMEL_CASE_WORD = re.compile(r"[A-Za-z][a-z]*")
_ORDER = list(Layer)


@dataclass(frozen=True)
class Failure:
    """What a run knows about one root cause that fails the gate.

    Attributes:
        text: its subjects and what was observed there.
        symptoms: the findings of the requirements that it violates or explains.
        places: the regions of each of these findings: one, or both ends of a path.
    """

    layer: Layer | None
    text: str
    symptoms: str = ""
    places: tuple[tuple[str, ...], ...] = ()

    @cached_property
    def words(self) -> set[str]:
        """The words of `text`."""
        return _words(self.text)

    @cached_property
    def all_words(self) -> set[str]:
        """The words of `text` and `symptoms`."""
        return self.words | _words(self.symptoms)

    @cached_property
    def names(self) -> set[str]:
        """`all_words`, each also up to any of its hyphens, since a pod's name begins with its workload's."""
        return {name for word in self.all_words for name in accumulate(word.split("-"), "{}-{}".format)}


def can_account(change: ObjectChange, failure: Failure) -> bool:
    """Return whether a change can have caused a failure, in any region.

    It can if the failure names its object, or is in or above a layer that the object configures. Tuning can only keep
    pods from running. A new version of meshproof can find a fault, but does not cause one.
    """
    layers = layers_of(change.stored)
    if change.stored.key == PROGRAM or (_is_tuning(change) and failure.layer not in (None, Layer.AVAILABILITY)):
        return _is_named(change, failure)
    if _is_named(change, failure) or failure.layer in layers:
        return True
    lowest = min(_ORDER.index(layer) for layer in layers if layer is not Layer.AVAILABILITY)
    if failure.layer in (None, Layer.AVAILABILITY):  # a pod that cannot reach its peers is not Ready
        return _ORDER[lowest] is not Layer.HYGIENE
    return failure.layer is not Layer.HYGIENE and lowest < _ORDER.index(failure.layer)


def rank(changes: Iterable[ObjectChange], failures: Sequence[Failure]) -> list[ObjectChange]:
    """Return the likeliest change for each failure in turn, and then the others. Equally likely ones keep their order.

    The weights of different failures are not compared: a minor cause that names its object would outweigh the main one.
    """
    changes = sorted(changes, key=_discount)
    lists = [
        sorted((change for change in changes if can_account(change, failure)), key=partial(_unlikeliness, failure))
        for failure in failures
    ]
    ordered = chain(*(suspects[:1] for suspects in lists), *lists, changes)
    return list({change.stored.key: change for change in ordered}.values())


def _unlikeliness(failure: Failure, change: ObjectChange) -> float:
    return _discount(change) - _match(change, failure)


def _discount(change: ObjectChange) -> int:
    # An operator's object only repeats the edit of its source.
    return 6 * _is_tuning(change) + 6 * change.is_derived


def _match(change: ObjectChange, failure: Failure) -> float:
    """Return the weight of all that a change and a failure have in common."""
    key = change.stored.key
    in_region = sum(key.region in regions for regions in failure.places) / max(len(failure.places), 1)
    values = set().union(*map(_changed_words, change.differences))
    fields = {str(entry.path[-1]).lower() for entry in change.differences}
    nouns = {_CAMEL_CASE_WORD.findall(key.kind)[-1].lower(), change.stored.purpose.value}  # "pool", "database"
    return (
        _layer_weight(change, failure)
        + 3 * (key.region in failure.words)
        + 3 * in_region
        + 4 * _is_named(change, failure)
        + 3 * bool(nouns & failure.words)
        + 2 * (key.name.lower() in failure.names)
        + 5 * bool(values & failure.all_words)
        + 2 * bool(fields & failure.words)
    )


def _layer_weight(change: ObjectChange, failure: Failure) -> float:
    """Return more for an object that configures only the failure's layer than for one that configures many."""
    layers = set(layers_of(change.stored))
    if failure.layer not in layers:
        return 0
    return 2 if failure.layer is Layer.AVAILABILITY else 3 + 3 / len(layers - {Layer.AVAILABILITY})


def _is_tuning(change: ObjectChange) -> bool:
    """Return whether only minor fields have changed. Labels are minor unless the object is selected by them."""
    is_selected = kind_of(change.stored.key) in (NODE, SERVICE) or change.stored.purpose is Purpose.POLICY
    minor = (is_minor(entry) and not (is_selected and entry.path[0] == "metadata") for entry in change.differences)
    return bool(change.differences) and all(minor)


def _is_named(change: ObjectChange, failure: Failure) -> bool:
    key = change.stored.key
    return {key.region, key.name.lower()} <= failure.words and key.kind.lower() in failure.text.lower()


def _changed_words(difference: Difference) -> set[str]:
    return {word for field in describe(difference) for word in _words(field.before) ^ _words(field.after)} - {"absent"}


def _words(text: str) -> set[str]:
    return set(_WORD.findall(text.lower()))
