"""Generated faults, and the comparison of their hops with the traces."""

from types import SimpleNamespace

import pytest

from meshproof.analysis.trace import Hop, Loss, LossKind
from meshproof.lab.topology import TOPOLOGIES
from meshproof.model.subjects import NodeRef
from tests.trials.faults import CATALOGUES
from tests.trials.faults.generated import generate
from tests.trials.placement import AMONG_TWO, RIGHT, UNPLACED, WRONG, judge_placement
from tests.unit.analysis.test_trace import FLOW


@pytest.mark.parametrize("profile", CATALOGUES)
def test_seeds_are_reproducible_and_reach_every_place(profile):
    lab = TOPOLOGIES[profile]("faults", database=True)
    faults = [generate(lab, seed) for seed in range(200)]
    assert generate(lab, 7).summary == faults[7].summary
    pods = (f"{region.name}/cockroachdb-0" for region in lab.regions)
    assert {fault.hop for fault in faults} == {
        "network",
        *(NodeRef(node.region, node.name) for node in lab.nodes),
        *pods,
    }


@pytest.mark.parametrize(
    ("named", "placement"),
    [
        (["network"], RIGHT),
        ([], UNPLACED),
        (["network target-node"], AMONG_TWO),
        (["source-node network target-node"], UNPLACED),
        (["network", "target-node"], WRONG),
    ],
)
def test_placement(named, placement):
    losses = (Loss(LossKind.DROPPED, tuple(map(Hop, hops.split())), reply=False) for hops in named)
    assert (
        judge_placement(["network"], (SimpleNamespace(flow=FLOW, loss=loss, changes=()) for loss in losses))
        == placement
    )
