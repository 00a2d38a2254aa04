"""The text and the places of a finding's subject."""

import pickle

import pytest

from meshproof import ClusterRef, NodeRef, ObjectRef, PathRef, PodRef, RegionRef
from meshproof.model.formatting import describe_members, format_list
from meshproof.model.subjects import Location, Place, locate

NODES = [(region, name) for region in ("east", "west") for name in "ab"]


@pytest.mark.parametrize(
    ("subject", "text", "places"),
    [
        (ClusterRef("east") + ": zone west", "cluster east: zone west", [Place("east")]),
        ("node " + NodeRef("east", "a"), "node east/a", [Place("east", "a")]),
        (NodeRef("east", "east-1"), "east-1", [Place("east", "east-1")]),
        (PodRef("east", "db-0"), "east/db-0", [Place("east", pod="db-0")]),
        (ObjectRef("east", "pool west"), "east: pool west", [Place("east")]),
        (format_list(map(RegionRef, "abc"), limit=1), "a and 2 more", [Place(name) for name in "abc"]),
        (describe_members(NODES, NODES, "nodes"), "all 4 nodes", [Place("east"), Place("west")]),
        (describe_members(NODES[:3], NODES, "nodes"), "all nodes but west/b", [Place("east"), Place("west", "a")]),
        ("the database", "the database", []),
    ],
)
def test_places_do_not_depend_on_the_text(subject, text, places):
    assert (subject, locate(subject)) == (text, Location(tuple(places)))


def test_path_keeps_its_ends_apart():
    path = pickle.loads(pickle.dumps("TCP " + PathRef(NodeRef("east", "a"), ClusterRef("west")) + " (53)"))
    assert path == "TCP east/a -> cluster west (53)"
    assert path.location == Location((Place("east", "a"),), (Place("west"),))
