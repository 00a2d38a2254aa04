"""The answers of a failed run keep their limits, and name only the places where something failed."""

import shutil
from pathlib import Path

from tests.cases.replays import replay_in_process


def test_a_wrong_forward_in_one_region(tmp_path):
    recording = shutil.copytree(Path(__file__).with_name("forward-address"), tmp_path / "run")

    screen = replay_in_process(recording, tmp_path / "reports")["screen"]
    answers = [" ".join(line.split()) for line in screen[2:6]]

    assert answers == [
        "Route exchange yes Probes from all 6 nodes find routes to remote pods",
        "Pod reachability yes Probe pods on all 6 nodes reach remote pods",
        "MTU and encapsulation yes Probe packets of 1480 bytes fit the inferred tunnel",
        "Cross-cluster DNS no A database name does not resolve correctly, in us-east-1",
    ]
