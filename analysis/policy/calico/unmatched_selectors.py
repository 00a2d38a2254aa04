"""Explain why a satisfiable Calico selector matches no existing endpoint."""

from __future__ import annotations

from collections.abc import Iterator

from analysis.core.formatting import count, listed
from analysis.policy.calico.cluster_view import ClusterView
from analysis.policy.model import World
from analysis.policy.selectors.label_index import numbers_of
from analysis.policy.selectors.terms import And, Equal, Has, In, LabelTest, Not, Selector


def why_nobody(view: ClusterView, world: World, selector: Selector, *, subjects: bool) -> str:
    """Name the missing label, or the remote pods that would match.

    Set `subjects` for a selector of the endpoints that a policy applies to, as opposed to a rule's peers.
    """
    remote = view.abroad_index.select(selector)
    pods = count(remote.bit_count(), "pod")
    if remote and subjects:
        return f"{pods} in other clusters would match, but a policy applies only to the local cluster"
    if remote and not world.options.federation:
        clusters = listed(sorted({view.abroad[number].cluster for number in numbers_of(remote)}))
        return f"{pods} in {clusters} would match, but remote pods require federation or network sets with these labels"
    for term in _tests(selector):
        if not view.index.select(term):
            return _missing(view, term)
    return f"no endpoint matches {selector.canonical}"


def _tests(selector: Selector) -> Iterator[Selector]:
    if isinstance(selector, And):
        for term in selector.terms:
            yield from _tests(term)
    elif isinstance(selector, LabelTest | Not):
        yield selector


def _missing(view: ClusterView, term: Selector) -> str:
    match term:
        case Has(key):
            return f"no endpoint has the label {key}"
        case Equal(key) | In(key):
            values = view.index.values(key)
            if not values:
                return f"no endpoint has the label {key}"
            return f"no endpoint matches {term.canonical}; found " + listed([f'"{each}"' for each in sorted(values)])
    return f"no endpoint matches {term.canonical}"
