"""Replay the trials of `make prove ARGS=--setup`, and judge them as that does. A folder is PROFILE/FAULT."""

import re
from functools import cache
from pathlib import Path

import pytest

from meshproof.lab.topology import TOPOLOGIES
from tests.cases.replays import replay_in_process
from tests.trials.cause_review import review_setup
from tests.trials.faults.setup import missing_steps

pytestmark = pytest.mark.slow

RECORDINGS = sorted(path.parent for path in Path(__file__).parent.glob("*/*/fleet.json"))

UNCONNECTED = {
    Path(__file__).with_name("from-nothing-1"): (
        ["AS numbers", "remote BGPPeers", "IPPools for remote CIDRs", "firewall for the tunnel", "DNS forwarding"],
        "Create the BGPConfiguration default of us-east-2 with `asNumber: 64513`",
    ),
    Path(__file__).with_name("from-nothing-2"): (
        ["DNS forwarding"],
        "Check that the firewalls allow UDP and TCP 30053 from 10.0.1.0/24 and 10.2.1.0/24 to 10.1.1.0/24.",
    ),
}
"""By recording, the missing steps and the start of the first remedy."""

OTHER_CNI = {
    "aws-calico": re.compile("(?i)cilium|clustermesh|kvstore"),
    "azure-cilium": re.compile("(?i)calico|bgp|ippool|typha|felix"),
    "kubeadm": re.compile("(?i)calico|cilium|bgp|tunnel"),
}


@cache
def faults_of(profile):
    return {step.name: step for step in missing_steps(TOPOLOGIES[profile]("demo", database=True))}


@pytest.mark.parametrize("recording", RECORDINGS, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_the_first_cause_is_the_missing_step(recording, tmp_path):
    profile = recording.parent.name

    report = replay_in_process(recording, tmp_path)

    assert review_setup(faults_of(profile)[recording.name], report) == (True, []), "\n".join(report["screen"])
    causes = [report["root_cause"], *report["other_causes"]]
    assert not OTHER_CNI[profile].search(
        " ".join(cause[key] for cause in causes for key in ("text", "remedy", "apply"))
    )


@pytest.mark.parametrize("recording", UNCONNECTED, ids=lambda path: path.name)
def test_unconnected_clusters_get_their_steps_in_order(recording, tmp_path):
    """All of Calico's mesh and DNS steps were undone. The second run follows the commands of the first."""
    steps, remedy = UNCONNECTED[recording]

    report = replay_in_process(recording, tmp_path)

    assert [cause["step"] for cause in (report["root_cause"], *report["other_causes"])] == steps
    assert report["root_cause"]["remedy"].startswith(remedy)
