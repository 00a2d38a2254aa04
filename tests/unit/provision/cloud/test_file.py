"""Parse, validate and judge a cloud facts file."""

from dataclasses import replace
from pathlib import Path

import pytest

from meshproof.model.facts import CloudNetworks
from meshproof.model.verdict import Outcome
from meshproof.provision.environment.errors import EnvironmentFileError
from meshproof.provision.environment.file import read_cloud_file
from meshproof.storage.files import read_bytes
from meshproof.storage.serialization import from_json
from tests.topologies import aws_calico
from tests.unit.analysis.underlay.cloud_world import verdicts, violated, world_of

ROOT = Path(__file__).parents[4]
SAMPLE = ROOT / "docs/guides/cloud-sample.yaml"
REGIONS = ("us-east-1", "us-east-2")


def load_world(path):
    return replace(world_of(aws_calico("demo", regions=2, nodes=2)), networks=read_cloud_file(path, REGIONS))


def test_sample_is_met():
    assert {verdict.outcome for verdict in verdicts(load_world(SAMPLE)).values()} == {Outcome.MET}


@pytest.mark.parametrize(
    ("old", "new", "requirement"),
    [
        pytest.param("via: pcx-0a1}", "via: pcx-0b2}", "NET-UNDR-004", id="unknown peering"),
        pytest.param("protocol: udp, ports: 4789", "protocol: udp, ports: 4798", "NET-UNDR-010", id="wrong port"),
        pytest.param("active: true, state: active", "active: false, state: expired", "NET-UNDR-003", id="expired"),
    ],
)
def test_detects_misconfiguration(tmp_path, old, new, requirement):
    path = tmp_path / "cloud.yaml"
    path.write_text(SAMPLE.read_text().replace(old, new))
    assert violated(load_world(path)) == {requirement}


@pytest.mark.parametrize("recording", ["aws-calico", "azure-cilium"])
def test_recorded_facts_are_a_valid_file(recording, tmp_path):
    path = tmp_path / "networks.json"
    path.write_bytes(read_bytes(ROOT / "tests/recordings" / recording / "facts/networks.json.gz"))
    facts = from_json(CloudNetworks, path.read_bytes())
    assert read_cloud_file(path, [network.region for network in facts.networks]) == facts


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("target: local}", "target: locla}", "12: route_tables[0].routes[0].target is not a known choice"),
        ("groups: [mesh-nodes]}", "group: [mesh-nodes]}", "instances[0].group is an unknown key"),
        ("protocol: udp", "protocol: sctpp", "security_groups[0].rules[7].protocol is not a protocol"),
        ("peer_region: us-east-2", "peer_region: us-east2", "peerings[0].peer_region is not in the environment file"),
        ("cidr: 10.0.0.0/16", "cidr: 10.0.1.0/16", "networks[0].cidr has host bits set"),
        ("\nnetworks:", "\nnetwork:", "networks is missing"),
    ],
)
def test_reports_errors_with_location(tmp_path, old, new, message):
    path = tmp_path / "cloud.yaml"
    path.write_text(SAMPLE.read_text().replace(old, new, 1))
    with pytest.raises(EnvironmentFileError) as caught:
        read_cloud_file(path, REGIONS)
    assert message in str(caught.value)
    assert str(caught.value).startswith(f"{path}:")


def test_rejects_empty_file(tmp_path):
    path = tmp_path / "cloud.yaml"
    path.write_text("\n")
    with pytest.raises(EnvironmentFileError, match=r"is empty\n  expected  networks: with"):
        read_cloud_file(path, REGIONS)
