"""Formatting and grouping of objects in findings."""

import pytest

from meshproof.model.formatting import describe_members, format_list, group_by_location, pluralize

NODES = [(region, f"{region}-{n}") for region in ("east", "west") for n in (1, 2, 3)]


@pytest.mark.parametrize(
    ("members", "expected"),
    [
        (NODES, "all 6 nodes"),
        ([member for member in NODES if member[0] == "east"], "all 3 nodes of east"),
        ([("east", "east-2")], "east-2"),
        ([("east", "east-2"), ("west", "west-1")], "east-2 and west-1"),
        ([*NODES[:3], ("west", "west-1")], "all nodes but west-2 and west-3"),
        (NODES[1:], "all nodes but east-1"),
        (NODES[:2], "east-1 and east-2"),
        ([("east", "2")], "east/2"),
    ],
)
def test_members_by_region(members, expected):
    assert describe_members(members, NODES, "nodes") == expected


@pytest.mark.parametrize(
    ("items", "expected"),
    [
        ([], ""),
        (["a"], "a"),
        (["a", "b"], "a and b"),
        (["a", "b", "c", "d"], "a, b, c and d"),
        (["a", "b", "c", "d", "e"], "a, b, c and 2 more"),
    ],
)
def test_lists(items, expected):
    assert format_list(items) == expected


def test_counts():
    assert (pluralize(1, "node"), pluralize(3, "node")) == ("1 node", "3 nodes")


def test_groups_items_with_same_locations():
    groups = group_by_location([("a", 1), ("b", 1), ("a", 2), ("b", 2), ("c", 3)])
    assert groups == [(frozenset("ab"), [1, 2]), (frozenset("c"), [3])]
