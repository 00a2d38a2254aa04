"""The selector overlap prefilter has no false negatives and excludes conflicting label values."""

from hypothesis import given
from hypothesis import strategies as st

from meshproof.analysis.policy.selectors.label_index import OverlapIndex, bit_positions, required_labels
from meshproof.analysis.policy.selectors.label_selector import parse_label_selector
from meshproof.analysis.policy.selectors.syntax import parse_selector

TERMS = ['a == "x"', 'a == "y"', 'b in {"x", "y"}', 'b in {"y", "z"}', 'a != "x"', "has(b)", "all()"]
SELECTORS = st.lists(st.sampled_from(TERMS), min_size=1, max_size=3).map(" && ".join)
LABELS = st.dictionaries(st.sampled_from("ab"), st.sampled_from("xyz"))


@given(st.lists(SELECTORS, min_size=1, max_size=6), SELECTORS, LABELS)
def test_overlapping_selectors_are_candidates(texts: list[str], text: str, labels: dict[str, str]) -> None:
    selector, others = parse_selector(text), [parse_selector(text) for text in texts]
    candidates = set(
        bit_positions(OverlapIndex([required_labels(other) for other in others]).candidates(required_labels(selector)))
    )
    if selector.matches(labels):
        assert {number for number, other in enumerate(others) if other.matches(labels)} <= candidates


def test_excludes_conflicting_values() -> None:
    texts = ['app == "a"', 'app in {"b", "c"}', 'tier == "x"', 'app == "b" && tier == "x"', "all()"]
    overlaps = OverlapIndex([required_labels(parse_selector(text)) for text in texts])
    assert list(bit_positions(overlaps.candidates({"app": frozenset("a")}))) == [0, 2, 4]
    assert list(bit_positions(overlaps.candidates({"app": frozenset("b"), "tier": frozenset("y")}))) == [1, 4]


def test_required_labels_of_kubernetes_selector() -> None:
    document = {"matchLabels": {"a": "x"}, "matchExpressions": [{"key": "b", "operator": "NotIn", "values": ["x"]}]}
    assert required_labels(parse_label_selector(document)) == {"a": frozenset("x")}
