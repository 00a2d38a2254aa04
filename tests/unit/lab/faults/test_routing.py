"""Tests for the fault steps that edit bird.cfg, with immediate or deferred effect."""

import pytest

from meshproof.lab.admin import CommandOutput
from meshproof.lab.topology import aws_calico
from tests.trials.faults.steps.calico import EditBirdConfig, rejects_after_restart

EAST, OHIO, _ = aws_calico("faults").regions
NODE, BLOCK = EAST.nodes[-1], OHIO.nodes[1].block
BEFORE = "filter in {\n  accept;\n}\n"


class FakeNode:
    """A fake node whose BIRD loads the configuration file on any `birdcl` command."""

    def __init__(self):
        self.file = self.loaded = BEFORE
        self.routes = "[{}]"

    def run(self, _location, argv, *, text=None, check=True):
        program = next(name for name in ("tee", "cat", "birdcl", "bird", "ip") if name in argv)
        if program == "tee":
            self.file = text
        if program == "birdcl":
            self.loaded = self.file
        outputs = {"cat": self.file, "birdcl": "Reconfigured", "ip": self.routes}
        return CommandOutput(0, outputs.get(program, ""), "")


@pytest.mark.parametrize("loaded", [True, False])
def test_config_edit_reloads_on_request(loaded):
    node = FakeNode()
    change = EditBirdConfig(NODE, replace=(("accept", f"if net = {BLOCK} then reject; accept"),), loaded=loaded)

    saved = change.apply(node)
    assert "reject" in node.file
    assert ("reject" in node.loaded) is loaded

    change.heal(node, saved)
    assert node.file == node.loaded == BEFORE


def test_pending_rejection_requires_installed_route():
    node = FakeNode()
    assert not rejects_after_restart(NODE, BLOCK)(node)
    node.file = f"if net = {BLOCK} then reject;"
    assert rejects_after_restart(NODE, BLOCK)(node)
    node.routes = "[]"
    assert not rejects_after_restart(NODE, BLOCK)(node)
