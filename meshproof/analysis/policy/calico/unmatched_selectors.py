"""Explain why a satisfiable Calico selector matches no existing endpoint."""

from collections.abc import Iterator

from meshproof.analysis.policy.calico.cluster_view import ClusterView
from meshproof.analysis.policy.model import World
from meshproof.analysis.policy.selectors.label_index import bit_positions
from meshproof.analysis.policy.selectors.terms import And, Equal, Has, In, LabelTest, Not, Selector
from meshproof.model.formatting import format_list, pluralize


def explain_unmatched(view: ClusterView, world: World, selector: Selector, *, subjects: bool) -> str:
    """Name the missing label, or the remote pods that would match.

    Set `subjects` for a selector of the endpoints that a policy applies to, as opposed to a rule's peers.
    """
    remote = view.remote_index.select(selector)
    pods = pluralize(remote.bit_count(), "pod")
    if remote and subjects:
        return f"{pods} in other clusters would match, but a policy applies only to the local cluster"
    if remote and not world.options.federation:
        clusters = format_list(sorted({view.remote_pods[number].cluster for number in bit_positions(remote)}))
        return f"{pods} in {clusters} would match, but remote pods require federation or network sets with these labels"
    for term in _conjuncts(selector):
        if not view.index.select(term):
            return _describe_missing(view, term)
    return f"no endpoint matches {selector.canonical}"


def _conjuncts(selector: Selector) -> Iterator[Selector]:
    if isinstance(selector, And):
        for term in selector.terms:
            yield from _conjuncts(term)
    elif isinstance(selector, LabelTest | Not):
        yield selector


def _describe_missing(view: ClusterView, term: Selector) -> str:
    match term:
        case Has(key):
            return f"no endpoint has the label {key}"
        case Equal(key) | In(key):
            values = view.index.values(key)
            if not values:
                return f"no endpoint has the label {key}"
            return f"no endpoint matches {term.canonical}; found " + format_list(
                [f'"{each}"' for each in sorted(values)]
            )
    return f"no endpoint matches {term.canonical}"
