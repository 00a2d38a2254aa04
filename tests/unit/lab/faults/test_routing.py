"""Faults of routing daemons: some are noticed at once, and some when the daemon is started anew."""

import pytest

from lab.faults.model import Finished
from lab.faults.steps.calico.bird import BirdConfig, will_refuse
from lab.faults.steps.calico.topology import EAST, OHIO

NODE, BLOCK = EAST.nodes[-1], OHIO.nodes[1].block
BEFORE = "filter in {\n  accept;\n}\n"


class Node:
    """A node with a file and a daemon that reads it when it is told to."""

    def __init__(self):
        self.file = self.loaded = BEFORE
        self.routes = "[{}]"

    def run(self, _place, argv, *, text=None, check=True):
        if argv[0] == "tee":
            self.file = text
        if argv[0] == "birdcl":
            self.loaded = self.file
        said = {"cat": self.file, "birdcl": "Reconfigured", "ip": self.routes}
        return Finished(0, said.get(argv[0], ""), "")


@pytest.mark.parametrize("loaded", [True, False])
def test_a_changed_configuration_is_loaded_or_waits_for_the_next_start(loaded):
    node = Node()
    change = BirdConfig(NODE, replace=(("accept", f"if net = {BLOCK} then reject; accept"),), loaded=loaded)

    memory = change.apply(node)
    assert "reject" in node.file
    assert ("reject" in node.loaded) is loaded

    change.heal(node, memory)
    assert node.file == node.loaded == BEFORE


def test_a_route_that_will_go_is_there_still():
    node = Node()
    assert not will_refuse(NODE, BLOCK)(node)
    node.file = f"if net = {BLOCK} then reject;"
    assert will_refuse(NODE, BLOCK)(node)
    node.routes = "[]"
    assert not will_refuse(NODE, BLOCK)(node)
